//! Sends one DNS question: by UDP, and again by TCP if the answer does not fit.
//!
//! The servers are asked in turn, starting with the server that answered last. Each query has a
//! random id and a socket of its own. An answer that is malformed, or has another id or question,
//! is ignored, since the right one may still come. DNSSEC is not checked.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use domain::base::iana::Rcode;
use domain::base::{Header, Message};

use super::message::{Question, Response, UDP_BYTES_MAX, decode, encode};
use super::resolver::Resolver;

/// Whether a server should ask other servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recursion {
    /// For a resolver.
    Desired,
    /// For a name server that must know the answer itself.
    Off,
}

/// The answer of a server to a question.
pub struct DnsAnswer {
    /// The whole message.
    pub message: Message<Vec<u8>>,
    pub(super) server: SocketAddr,
    /// The parts of the message that lead to replicas.
    pub(super) response: Response,
}

impl DnsAnswer {
    /// Returns `None` if the bytes don't answer the query.
    fn decode(server: SocketAddr, bytes: &[u8], id: u16, question: &Question) -> Option<Self> {
        let response = decode(bytes, id, question)?;
        Some(Self { message: Message::from_octets(bytes.to_vec()).ok()?, server, response })
    }

    pub(super) fn is_name_unknown(&self) -> bool {
        self.response.code == Rcode::NXDOMAIN
    }
}

/// Why a server gave no usable answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ServerFailure {
    #[error("{0} does not answer")]
    NoReply(SocketAddr),
    #[error("{0}: {1}")]
    Socket(SocketAddr, String),
    #[error("{0} answers {1}")]
    Code(SocketAddr, Rcode),
    #[error("there was no time left to ask")]
    NoTime,
}

/// Asks the servers in turn, and starts with the server that answered last. Returns the first
/// answer with code NOERROR or NXDOMAIN.
///
/// # Errors
/// One failure for each distinct cause, if no server has answered before `end`.
pub(super) fn query_servers(
    resolver: &Resolver,
    question: &Question,
    end: Instant,
) -> Result<DnsAnswer, Vec<ServerFailure>> {
    let mut failures: Vec<ServerFailure> = Vec::new();
    let first = resolver.last_answered.get();
    for attempt in 0..resolver.attempts {
        let servers = resolver.servers.iter().enumerate();
        // The servers after the first one, then those before it.
        for (nth, server) in servers.clone().skip(first).chain(servers.take(first)) {
            let timeout = resolver.timeout * (1 << attempt);
            let end = end.min(Instant::now() + timeout);
            match query_server(*server, question, Recursion::Desired, end) {
                Ok(answer) if [Rcode::NOERROR, Rcode::NXDOMAIN].contains(&answer.response.code) => {
                    resolver.last_answered.set(nth);
                    return Ok(answer);
                }
                Ok(answer) => {
                    add_failure(&mut failures, ServerFailure::Code(*server, answer.response.code));
                }
                Err(error) => add_failure(&mut failures, failure(*server, &error)),
            }
        }
    }
    if failures.is_empty() {
        failures.push(ServerFailure::NoTime);
    }
    Err(failures)
}

/// Adds a failure, unless the list contains it.
fn add_failure(failures: &mut Vec<ServerFailure>, failure: ServerFailure) {
    if !failures.contains(&failure) {
        failures.push(failure);
    }
}

/// Asks one server, and blocks until it has answered with any code.
///
/// # Errors
/// [`ErrorKind::TimedOut`] if it has not answered before `end`, or the error of a socket.
pub fn query_server(
    server: SocketAddr,
    question: &Question,
    recursion: Recursion,
    end: Instant,
) -> io::Result<DnsAnswer> {
    let mut answer = query_by_udp(server, question, recursion, true, end)?;
    // A server without EDNS answers FORMERR (RFC 6891, 7).
    if answer.response.code == Rcode::FORMERR {
        answer = query_by_udp(server, question, recursion, false, end)?;
    }
    if !answer.response.truncated {
        return Ok(answer);
    }
    query_by_tcp(server, question, recursion, end)
        .map_err(|error| io::Error::new(error.kind(), format!("by TCP: {error}")))
}

/// Returns a random id, and a query with it.
fn new_query(question: &Question, recursion: Recursion, edns: bool) -> io::Result<(u16, Vec<u8>)> {
    let id = random_id()?;
    let mut query = encode(id, question, edns);
    Header::for_message_slice_mut(&mut query).set_rd(recursion == Recursion::Desired);
    Ok((id, query))
}

fn query_by_udp(
    server: SocketAddr,
    question: &Question,
    recursion: Recursion,
    edns: bool,
    end: Instant,
) -> io::Result<DnsAnswer> {
    let (id, query) = new_query(question, recursion, edns)?;
    let any: SocketAddr = match server {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    // The kernel chooses a random port, and drops packets from other senders than the server.
    let socket = UdpSocket::bind(any)?;
    socket.connect(server)?;
    socket.send(&query)?;
    let mut buffer = [0; UDP_BYTES_MAX as usize];
    loop {
        let left = time_left(end)?;
        socket.set_read_timeout(Some(left))?;
        let bytes = match socket.recv(&mut buffer) {
            Ok(bytes) => bytes,
            Err(error) if is_pause(&error) => continue,
            Err(error) => return Err(error),
        };
        // Other messages may be forged or late. Keep waiting: the right answer may still arrive.
        let received = buffer.get(..bytes).unwrap_or_default();
        if let Some(answer) = DnsAnswer::decode(server, received, id, question) {
            return Ok(answer);
        }
    }
}

fn query_by_tcp(
    server: SocketAddr,
    question: &Question,
    recursion: Recursion,
    end: Instant,
) -> io::Result<DnsAnswer> {
    let (id, message) = new_query(question, recursion, true)?;
    let left = time_left(end)?;
    let mut stream = TcpStream::connect_timeout(&server, left)?;
    let left = time_left(end)?;
    stream.set_write_timeout(Some(left))?;
    // By TCP, each message follows its length. Write both at once, since some servers don't wait
    // for the rest (RFC 7766, 8).
    let length = u16::try_from(message.len()).expect("a question takes some 300 bytes at most");
    let bytes = [&length.to_be_bytes()[..], &message].concat();
    stream.write_all(&bytes)?;
    let mut length = [0; 2];
    read_exact(&mut stream, &mut length, end)?;
    let mut answer = vec![0; usize::from(u16::from_be_bytes(length))];
    read_exact(&mut stream, &mut answer, end)?;
    DnsAnswer::decode(server, &answer, id, question)
        .ok_or_else(|| io::Error::other("what it sends is no answer"))
}

/// Fills `buffer`, or fails at `end`, even if the server keeps sending single bytes.
fn read_exact(stream: &mut TcpStream, mut buffer: &mut [u8], end: Instant) -> io::Result<()> {
    while !buffer.is_empty() {
        let left = time_left(end)?;
        stream.set_read_timeout(Some(left))?;
        match stream.read(buffer) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(bytes) => buffer = buffer.get_mut(bytes..).unwrap_or_default(),
            Err(error) if is_pause(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Whether a signal or the timeout of the socket has ended a read. [`time_left`] then decides.
fn is_pause(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock)
}

/// Returns the time until `end`. It is never zero, which a socket would take as no timeout.
fn time_left(end: Instant) -> io::Result<Duration> {
    let time_left = end.saturating_duration_since(Instant::now());
    if time_left.is_zero() { Err(ErrorKind::TimedOut.into()) } else { Ok(time_left) }
}

fn failure(server: SocketAddr, error: &io::Error) -> ServerFailure {
    if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) {
        ServerFailure::NoReply(server)
    } else if error.kind() == ErrorKind::ConnectionRefused {
        ServerFailure::Socket(server, "no DNS server listens there".into())
    } else {
        ServerFailure::Socket(server, error.to_string())
    }
}

fn random_id() -> io::Result<u16> {
    let drawn = getrandom::u32()
        .map_err(|error| io::Error::other(format!("this host has no random numbers: {error}")))?;
    Ok((drawn & 0xffff) as u16)
}
