//! Asks another name server one question: by UDP, and again by TCP if the answer does not fit.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use domain::base::iana::{Rcode, Rtype};
use domain::base::{Message, MessageBuilder, Name};
use domain::rdata::AllRecordData;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::DATAGRAM_BYTES_MAX;

/// How many datagrams are sent before a server counts as silent. One may be lost.
const ATTEMPTS: u32 = 2;

/// Whether a server should ask other servers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Recursion {
    Desired,
    Off,
}

/// An answer with the code NOERROR or NXDOMAIN.
pub(crate) struct Answer {
    pub(crate) is_authoritative: bool,
    /// The records of all sections, each with its owner. Names are in lower case, without a dot at
    /// their end.
    pub(crate) records: Vec<(String, Data)>,
}

pub(crate) enum Data {
    Address(IpAddr),
    NameServer(String),
    /// Of an SOA record.
    Serial(u32),
}

/// Asks a server, which may take `limit` for each transport.
pub(crate) async fn ask(
    server: SocketAddr,
    (name, rtype): (&str, Rtype),
    recursion: Recursion,
    limit: Duration,
) -> io::Result<Answer> {
    let mut query = MessageBuilder::new_vec().question();
    let [high, low, ..] = getrandom::u32().map_err(io::Error::other)?.to_be_bytes();
    query.header_mut().set_id(u16::from_be_bytes([high, low]));
    query.header_mut().set_rd(recursion == Recursion::Desired);
    let name = Name::vec_from_str(name).map_err(io::Error::other)?;
    query.push((name, rtype)).expect("a Vec takes any number of bytes");
    let mut query = query.additional();
    let pushed = query.opt(|opt| {
        opt.set_udp_payload_size(DATAGRAM_BYTES_MAX);
        Ok(())
    });
    pushed.expect("a Vec takes any number of bytes");
    let query = query.into_message();

    let mut message = ask_by_udp(server, &query, limit).await?;
    if message.header().tc() {
        let by_tcp = timeout(limit, ask_by_tcp(server, &query)).await.map_err(io::Error::from);
        message = by_tcp.flatten().map_err(|error| io::Error::other(format!("by TCP: {error}")))?;
    }
    let code = message.header().rcode();
    if ![Rcode::NOERROR, Rcode::NXDOMAIN].contains(&code) {
        return Err(io::Error::other(format!("it answers {code}")));
    }
    let records = records(&message).ok_or_else(|| io::Error::other("its answer is damaged"))?;
    Ok(Answer { is_authoritative: message.header().aa(), records })
}

async fn ask_by_udp(
    server: SocketAddr,
    query: &Message<Vec<u8>>,
    limit: Duration,
) -> io::Result<Message<Vec<u8>>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    for _ in 0..ATTEMPTS {
        socket.send(query.as_slice()).await?;
        // Other messages may be forged or late. The right answer may still arrive.
        let received = async {
            loop {
                let mut packet = Vec::with_capacity(DATAGRAM_BYTES_MAX.into());
                socket.recv_buf(&mut packet).await?;
                if let Some(message) = answer_to(query, packet) {
                    return Ok(message);
                }
            }
        };
        if let Ok(result) = timeout(limit / ATTEMPTS, received).await {
            return result;
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

async fn ask_by_tcp(server: SocketAddr, query: &Message<Vec<u8>>) -> io::Result<Message<Vec<u8>>> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(query.as_slice().len()).expect("a question is below 300 bytes");
    stream.write_all(&[&length.to_be_bytes(), query.as_slice()].concat()).await?;
    let mut packet = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut packet).await?;
    answer_to(query, packet).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// Returns a packet as a message, if it answers the query.
fn answer_to(query: &Message<Vec<u8>>, packet: Vec<u8>) -> Option<Message<Vec<u8>>> {
    let message = Message::from_octets(packet).ok()?;
    // An error may come without the question.
    let is_error = message.header().qr() && message.header().rcode() != Rcode::NOERROR;
    let is_bare = is_error && message.header_counts().qdcount() == 0;
    (message.is_answer(query) || is_bare && message.header().id() == query.header().id())
        .then_some(message)
}

fn records(message: &Message<Vec<u8>>) -> Option<Vec<(String, Data)>> {
    let (_, answer, authority, additional) = message.sections().ok()?;
    let mut records = Vec::new();
    for record in [answer, authority, additional].into_iter().flatten() {
        let record = record.ok()?.into_any_record::<AllRecordData<_, _>>().ok()?;
        let data = if let AllRecordData::A(a) = record.data() {
            Data::Address(a.addr().into())
        } else if let AllRecordData::Aaaa(aaaa) = record.data() {
            Data::Address(aaaa.addr().into())
        } else if let AllRecordData::Ns(ns) = record.data() {
            Data::NameServer(ns.nsdname().to_string().to_lowercase())
        } else if let AllRecordData::Soa(soa) = record.data() {
            Data::Serial(soa.serial().into_int())
        } else {
            continue;
        };
        records.push((record.owner().to_string().to_lowercase(), data));
    }
    Some(records)
}
