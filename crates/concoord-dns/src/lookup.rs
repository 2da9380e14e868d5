//! Asks another name server one question, and reads the records that describe a delegation.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use concoord::{Recursion, query_server};
use domain::base::iana::{Rcode, Rtype};
use domain::base::{Message, Name, Question};
use domain::rdata::AllRecordData;
use tokio::task::spawn_blocking;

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

/// Asks a server, which may take `limit`.
pub(crate) async fn ask(
    server: SocketAddr,
    (name, rtype): (&str, Rtype),
    recursion: Recursion,
    limit: Duration,
) -> io::Result<Answer> {
    let question = question(name, rtype)?;
    let asking = spawn_blocking(move || {
        let attempt = || query_server(server, &question, recursion, Instant::now() + limit / 2);
        // One datagram may be lost.
        attempt().or_else(|it| if it.kind() == ErrorKind::TimedOut { attempt() } else { Err(it) })
    });
    let message = asking.await??.message;
    let code = message.header().rcode();
    if ![Rcode::NOERROR, Rcode::NXDOMAIN].contains(&code) {
        return Err(io::Error::other(format!("it answers {code}")));
    }
    let records = records(&message).ok_or_else(|| io::Error::other("its answer is damaged"))?;
    Ok(Answer { is_authoritative: message.header().aa(), records })
}

pub(crate) fn question(name: &str, rtype: Rtype) -> io::Result<Question<Name<Vec<u8>>>> {
    Ok(Question::new_in(Name::vec_from_str(name).map_err(io::Error::other)?, rtype))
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
