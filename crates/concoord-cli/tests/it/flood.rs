//! Floods of invalid and excessive input to a replica that serves clients.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;

use bytes::{Bytes, BytesMut};
use concoord_protocol::call::{Call, Outcome, Refusal, SessionId};
use concoord_protocol::limits::{
    ARGUMENT_BYTES_MAX, CLIENT_BEGUN_BYTES_MAX, CLIENT_FRAME_BYTES_MAX, HANDSHAKE_TIMEOUT,
    LOG_HELD_BYTES_MAX, PEER_UNREAD_BYTES_MAX,
};
use concoord_protocol::message::{
    Answer, ClientHello, HEADER_BYTES, Hello, PREAMBLE, Request, Welcome, write_frame,
};
use concoord_test::{SOON, until};

use crate::client::Client;
use crate::processes::{Host, Load, Replica, bootstrap, client, leader, raise_file_limit, report};
use crate::tls_stream::{
    TlsStream, assert_bytes_are_refused, assert_plain_bytes_are_refused, exchange,
};

/// The arguments of the flood take 320 MiB. If a follower gets no processor time, the leader also
/// keeps its log for it, and fills a buffer that may have twice the size of its content. The last
/// 64 MiB are for the program and the uncommitted entries.
const FLOOD_MIB_MAX: u64 = 320
    + ((CLIENT_BEGUN_BYTES_MAX + LOG_HELD_BYTES_MAX + 2 * PEER_UNREAD_BYTES_MAX) >> 20) as u64
    + 64;

/// Several times the normal memory use, but a small part of what the attackers announce.
const RESIDENT_MIB_MAX: u64 = 200;

#[test]
fn replica_serves_clients_and_bounds_its_memory_during_attacks() {
    raise_file_limit();
    let host = Host::new();
    let replica = host.start(&[]);
    let address = replica.address;
    let load = Load::start(&address.to_string(), 2);
    load.wait_for_progress();
    let idle = idle(address);
    thread::scope(|scope| {
        let attacks = [
            noise,
            huge_lengths,
            invalid_http,
            tls,
            slow_hello,
            slow_first_bytes,
            unknown_methods,
            oversized_arguments,
            unfinished_frames,
            damage,
        ];
        let attacks: Vec<_> =
            attacks.into_iter().map(|attack| scope.spawn(move || attack(address))).collect();
        while !attacks.iter().all(|attack| attack.is_finished()) {
            load.wait_for_progress();
        }
    });
    load.wait_for_progress();
    drop(idle);
    let tally = load.stop();
    assert_eq!(tally.unknown, 0);
    let value = client(&address.to_string(), SOON).getvalue().unwrap();
    assert_eq!(value, tally.acknowledged);
    until("all have disconnected", || replica.status().unwrap().connections <= 1);
    let resident = replica.resident_mib_max();
    report(&format!("{tally:?}, at most {resident} MiB"));
    assert!(resident < RESIDENT_MIB_MAX, "{resident} MiB");
    assert!(!replica.log().contains("please report"), "{}", replica.log());
}

fn dial(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(SOON)).unwrap();
    stream.set_write_timeout(Some(SOON)).unwrap();
    stream
}

/// Opens a thousand idle connections, a quarter of them by clients.
fn idle(address: SocketAddr) -> Vec<TcpStream> {
    let open = |nth| {
        if nth % 4 == 0 { Client::connect(address).stream.socket } else { dial(address) }
    };
    (0..1000).map(open).collect()
}

/// Pseudorandom bytes, the same in every run.
fn random(seed: u64, count: usize) -> Vec<u8> {
    let mut state = seed;
    let step = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    };
    std::iter::repeat_with(step).take(count).collect()
}

fn noise(address: SocketAddr) {
    for seed in 1..=100 {
        let mut bytes = random(seed, 2000);
        // A capital letter would start an HTTP request.
        bytes[0] |= 0x80;
        assert_plain_bytes_are_refused(address, &bytes);
        bytes[..PREAMBLE.len()].copy_from_slice(&PREAMBLE);
        assert_bytes_are_refused(address, &bytes);
        let mut client = Client::connect(address);
        client.stream.write_all(&bytes).unwrap_or(());
        assert_eq!(client.receive::<Welcome>(), None);
    }
}

fn header(length: u32) -> Vec<u8> {
    [&length.to_le_bytes()[..], &[0; HEADER_BYTES - 4]].concat()
}

fn huge_lengths(address: SocketAddr) {
    for length in [1 << 17, 64 << 20, u32::MAX / 2, u32::MAX] {
        for _ in 0..20 {
            assert_bytes_are_refused(address, &[&PREAMBLE[..], &header(length)].concat());
        }
    }
    for length in [CLIENT_FRAME_BYTES_MAX as u32 + 1, 64 << 20, u32::MAX] {
        let mut client = Client::connect(address);
        client.stream.write_all(&header(length)).unwrap();
        assert_eq!(client.receive::<Welcome>(), None);
    }
}

fn invalid_http(address: SocketAddr) {
    let endless = ["GET /".to_owned(), "x".repeat(1 << 20)].concat();
    let headers = ["GET / HTTP/1.1\r\n".to_owned(), "X: y\r\n".repeat(100_000)].concat();
    for request in ["GET\r\n\r\n", "A", "POST / HTTP/9.9\r\n\r\n", &endless, &headers] {
        let mut stream = dial(address);
        stream.write_all(request.as_bytes()).unwrap_or(());
        stream.shutdown(std::net::Shutdown::Write).unwrap_or(());
        let back = exchange(stream, b"");
        assert!(back.is_empty() || back.starts_with(b"HTTP/1.1 4"), "{back:?}");
    }
}

fn tls(address: SocketAddr) {
    // A TLS handshake record (1.0 to 1.3) with a client hello of 508 bytes.
    let hello = [&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3][..], &random(7, 506)].concat();
    for _ in 0..50 {
        assert_plain_bytes_are_refused(address, &hello);
    }
}

/// Sends a hello byte by byte, except for its last byte.
fn slow_hello(address: SocketAddr) {
    let mut hello = BytesMut::from(&PREAMBLE[..]);
    write_frame(&Hello::Client(ClientHello::default()), &mut hello);
    drip(address, &hello[..hello.len() - 1]);
}

/// Sends half of the preamble and then nothing.
fn slow_first_bytes(address: SocketAddr) {
    drip(address, &PREAMBLE[..4]);
}

fn drip(address: SocketAddr, bytes: &[u8]) {
    let mut stream = TlsStream::connect(address).unwrap();
    stream.socket.set_read_timeout(Some(HANDSHAKE_TIMEOUT / 20)).unwrap();
    let mut left = bytes.iter();
    until("it is disconnected", || {
        if let Some(byte) = left.next() {
            stream.write_all(&[*byte]).unwrap_or(());
        }
        match stream.read(&mut [0]) {
            Ok(bytes) => bytes == 0,
            Err(error) => error.kind() == ErrorKind::ConnectionReset,
        }
    });
}

fn unknown_methods(address: SocketAddr) {
    let mut client = Client::open(address);
    let long = "x".repeat(100_000);
    for method in
        ["_value", "__init__", "__class__", "__reduce__", "__dict__", "", "a.b", "\u{0}", &long]
    {
        let number = client.ask(method);
        let outcome = client.reply(number);
        assert!(matches!(outcome, Outcome::Refused(Refusal::NoSuchMethod { .. })), "{outcome:?}");
    }
    assert!(client.value() > 0);
}

fn call(session: SessionId, arguments: Bytes) -> Request {
    Request::Call(Call {
        session,
        sequence: 1,
        method: "increment".into(),
        arguments,
        ..Call::default()
    })
}

/// Sends arguments above the limit in a frame of allowed size, then a frame of 64 MiB.
fn oversized_arguments(address: SocketAddr) {
    let bytes = ARGUMENT_BYTES_MAX + (1 << 19);
    let mut answer = None;
    // The replica may disconnect the client while others use up the room for large frames.
    until("it is answered", || {
        let mut client = Client::open(address);
        let large = call(client.session, Bytes::from(vec![0; bytes]));
        answer = client.try_send(&large).ok().and_then(|()| {
            std::iter::from_fn(|| client.receive()).find(|it| !matches!(it, Answer::Members(_)))
        });
        answer.is_some()
    });
    let refusal = Refusal::TooLarge { bytes: bytes as u64, max: ARGUMENT_BYTES_MAX as u64 };
    assert_eq!(answer, Some(Answer::Reply { sequence: 1, outcome: Outcome::Refused(refusal) }));
    let mut frame = BytesMut::new();
    write_frame(&call(SessionId(1), Bytes::from(vec![0; 64 << 20])), &mut frame);
    let mut client = Client::connect(address);
    client.stream.write_all(&frame).unwrap_or(());
    assert_eq!(client.receive::<Welcome>(), None);
}

/// Sends all but the last byte of frames of the maximum size, on more connections than there is
/// room for. The replica disconnects those that have room and those that wait for it.
fn unfinished_frames(address: SocketAddr) {
    let begun = [header(CLIENT_FRAME_BYTES_MAX as u32), vec![0; CLIENT_FRAME_BYTES_MAX - 1]];
    let begun = begun.concat();
    thread::scope(|scope| {
        for _ in 0..64 {
            scope.spawn(|| {
                let mut client = Client::connect(address);
                client.stream.write_all(&begun).unwrap_or(());
                assert_eq!(client.receive::<Welcome>(), None);
            });
        }
    });
    let mut client = Client::open(address);
    let number = client.ask_with("increment", Bytes::from(vec![0xf6; ARGUMENT_BYTES_MAX]));
    let outcome = client.reply(number);
    assert!(
        matches!(outcome, Outcome::Refused(Refusal::Malformed(_))),
        "there is room for large frames again"
    );
}

fn damage(address: SocketAddr) {
    let mut frame = BytesMut::new();
    write_frame(&Request::Status, &mut frame);
    // The reserved bytes of the header are not checked.
    for at in (4..8).chain(HEADER_BYTES..frame.len()) {
        let mut damaged = frame.clone();
        damaged[at] ^= 1;
        let mut client = Client::connect(address);
        client.stream.write_all(&damaged).unwrap();
        assert_eq!(client.receive::<Welcome>(), None, "byte {at}");
    }
}

/// Several clients each have many calls of the maximum size open: more than the leader proposes
/// ahead, and more than fits into a frame or a stream's buffer.
#[test]
#[ignore = "it belongs to `make test-long`"]
fn leader_stays_a_member_during_a_flood_of_large_arguments() {
    flood(|replicas, leader| replicas[leader].address);
}

/// The flood arrives at a follower, which must keep the calls in order.
#[test]
#[ignore = "it belongs to `make test-long`"]
fn follower_forwards_a_flood_of_large_arguments_in_order() {
    flood(|replicas, leader| replicas[(leader + 1) % 3].address);
}

fn flood(through: impl FnOnce(&[Replica; 3], usize) -> SocketAddr) {
    const CLIENTS: usize = 8;
    const CALLS: u64 = 10;
    let host = Host::new();
    let replicas = host.three();
    let load = Load::start(&bootstrap(&replicas.each_ref()), 2);
    load.wait_for_progress();
    let address = through(&replicas, leader(&replicas));
    thread::scope(|scope| {
        for _ in 0..CLIENTS {
            scope.spawn(move || {
                let mut client = Client::open(address);
                let arguments = Bytes::from(vec![0xf6; ARGUMENT_BYTES_MAX]);
                (0..CALLS).for_each(|_| _ = client.ask_with("increment", arguments.clone()));
                for number in 1..=CALLS {
                    let (sequence, outcome) = client.next_reply();
                    assert_eq!(sequence, number, "replies come in the order of the calls");
                    assert!(!matches!(outcome, Outcome::Returned(_)), "the arguments are invalid");
                }
            });
        }
    });
    load.wait_for_progress();
    assert_eq!(load.stop().unknown, 0);
    for replica in &replicas {
        assert_eq!(replica.members(), 3);
        assert!(!replica.log().contains("restarts as a new member"), "it left during the flood");
        let resident = replica.resident_mib_max();
        report(&format!("{resident} MiB"));
        assert!(resident < FLOOD_MIB_MAX, "{resident} MiB");
    }
}
