//! Invalid and excessive input from the network.

use std::io::Write;
use std::net::TcpStream;

use bytes::BytesMut;
use concoord_protocol::limits::{CLIENT_FRAME_BYTES_MAX, HELLO_BYTES_MAX};
use concoord_protocol::message::{ClientHello, Hello, PREAMBLE, Request, Welcome, write_frame};
use concoord_protocol::version::{Version, Versions};
use concoord_test::until;

use crate::client::Client;
use crate::threads::Running;
use crate::tls_stream::{assert_bytes_are_refused, assert_plain_bytes_are_refused, token};

#[test]
fn invalid_bytes_close_only_their_own_connection() {
    let replica = Running::start(&[]).wait_until_serving();
    let mut client = Client::open(replica.address);
    let noise: Vec<u8> =
        (0..4096_u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    for first in [0x00, 0x16, 0x80, 0xff] {
        let mut bytes = noise.clone();
        bytes[0] = first;
        assert_plain_bytes_are_refused(replica.address, &bytes);
    }
    let after_preamble = [&PREAMBLE[..], &noise].concat();
    assert_bytes_are_refused(replica.address, &after_preamble);
    assert_bytes_are_refused(replica.address, b"\xC0not our preamble at all");
    client.increment();
    assert_eq!(client.value(), 1);
}

#[test]
fn frame_length_above_the_limit_closes_the_connection() {
    let replica = Running::start(&[]).wait_until_serving();
    let header =
        |bytes: usize| [&u32::try_from(bytes).unwrap().to_le_bytes()[..], &[0; 8]].concat();
    let hello = [&PREAMBLE[..], &header(HELLO_BYTES_MAX + 1)].concat();
    assert_bytes_are_refused(replica.address, &hello);
    let mut client = Client::connect(replica.address);
    client.stream.write_all(&header(CLIENT_FRAME_BYTES_MAX + 1)).unwrap();
    assert_eq!(client.receive::<Welcome>(), None);
}

#[test]
fn invalid_message_closes_the_connection() {
    let replica = Running::start(&[]).wait_until_serving();
    let mut client = Client::connect(replica.address);
    client.send(&u64::MAX);
    assert_eq!(client.receive::<Welcome>(), None);
}

#[test]
fn client_with_another_handshake_is_refused_with_a_reason() {
    let replica = Running::start(&[]).wait_until_serving();
    let mut client = Client::dial(replica.address, &token("operator test"));
    let mut preamble = PREAMBLE;
    preamble[7] += 1;
    client.stream.write_all(&preamble).unwrap();
    let Some(Welcome::Refused(reason)) = client.receive() else { panic!("it is refused") };
    assert!(reason.contains("version"), "{reason}");
}

#[test]
fn thousand_idle_connections_do_not_disturb_clients() {
    let replica = Running::start(&[]).wait_until_serving();
    // Some connections send nothing, some a part of a TLS record, and some belong to clients.
    let idle: Vec<_> = (0..1000)
        .map(|number| {
            let mut stream = TcpStream::connect(replica.address).unwrap();
            stream.write_all(&[0x16, 3, 1, 2, 0, 1, 0][..number % 8]).unwrap();
            stream
        })
        .collect();
    let clients: Vec<_> = (0..50).map(|_| Client::connect(replica.address)).collect();
    let mut client = Client::open(replica.address);
    client.increment();
    assert_eq!(client.value(), 1);
    assert_eq!(client.status().connections, 51);
    drop((idle, clients));
    until("all have disconnected", || client.status().connections == 1);
}

#[test]
fn client_that_never_reads_is_disconnected() {
    let replica = Running::start(&[]).wait_until_serving();
    let mut client = Client::open(replica.address);
    let deaf = Client::connect(replica.address);
    let mut writer = deaf.stream;
    let mut asked = BytesMut::new();
    for _ in 0..1000 {
        write_frame(&Request::Interface(String::new()), &mut asked);
    }
    // Each answer is about a hundred times as long as its request.
    while writer.write_all(&asked).is_ok() {}
    until("it is disconnected", || client.status().connections == 1);
    client.increment();
    assert_eq!(client.value(), 1);
}

#[test]
fn client_is_accepted_only_with_a_common_protocol_version() {
    let replica = Running::start(&[]).wait_until_serving();
    let welcome = |min| {
        let mut client = Client::dial(replica.address, &token("operator test"));
        client.stream.write_all(&PREAMBLE).unwrap();
        let versions = Versions { min: Version(min), max: Version(9) };
        client.send(&Hello::Client(ClientHello { versions, ..ClientHello::default() }));
        client.receive().unwrap()
    };
    assert!(
        matches!(welcome(1), Welcome::Client { version, .. } if version == Versions::SUPPORTED.max)
    );
    assert!(matches!(welcome(8), Welcome::Refused(reason) if reason.contains("the client 8-9")));
}
