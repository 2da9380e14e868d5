//! Tests of a session with simulated replicas, in virtual time.

mod call_tests;
mod connection_tests;
mod creation_tests;
mod expiry_tests;
mod ledger_tests;
mod look_up_tests;
mod overload_tests;
mod parked_call_tests;
mod poll_tests;
mod queue_item_tests;
mod replica_choice_tests;
mod role_tests;
mod silence_tests;

use std::net::SocketAddr;

use bytes::Bytes;
use concoord_protocol::call::{CallId, Refusal};
use concoord_protocol::limits::{FRAME_BYTES_MAX, HELLO_BYTES_MAX, KEEP_ALIVE, SESSION_CALLS_MAX};
use concoord_protocol::message::{
    Answer, ClientHello, Hello, PREAMBLE, Welcome, read_message, take_frame,
};
use concoord_protocol::version::Version;
use concoord_test::Random;

use super::link::{PROBE_DELAY, PROBE_TIMEOUT, STUCK_TIMEOUT};
use super::*;
use crate::route::Dial;

const CLUSTER: ClusterId = ClusterId(1);
const SESSION: SessionId = SessionId(7);

/// A session, and the replica that it is connected to.
struct Harness {
    session: Session,
    now: Duration,
    /// The bytes that the replica has not read yet.
    wire: BytesMut,
    tickets: u64,
}

fn address(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

fn welcome(cluster: ClusterId, replica: u16, leader: u16, members: &[u16]) -> Welcome {
    Welcome::Client {
        cluster,
        replica: address(replica).into(),
        leader: Some(address(leader).into()),
        members: members.iter().copied().map(address).map(Into::into).collect(),
        class: "Counter".into(),
        session_timeout_ms: 10_000,
        version: Version::default(),
    }
}

fn returned(sequence: u64) -> Answer {
    Answer::Reply { sequence, outcome: Outcome::Returned(Bytes::from(vec![1])) }
}

/// Returns `(sequence, acked)` of the calls among these requests.
fn calls(requests: &[Request]) -> Vec<(u64, u64)> {
    let call = |request: &Request| {
        if let Request::Call(call) = request { Some((call.sequence, call.acked)) } else { None }
    };
    requests.iter().filter_map(call).collect()
}

fn cancels(requests: &[Request]) -> Vec<u64> {
    let cancel = |request: &Request| {
        let Request::Cancel(CallId { sequence, .. }) = request else { return None };
        Some(*sequence)
    };
    requests.iter().filter_map(cancel).collect()
}

impl Harness {
    fn new(ports: &[u16]) -> Self {
        let places: Vec<_> = ports.iter().map(|port| address(*port).to_string()).collect();
        Self::of(&places.join(", "))
    }

    fn of(bootstrap: &str) -> Self {
        let bootstrap = bootstrap.parse().unwrap();
        Self {
            session: Session::new(bootstrap, Some("Counter".into())),
            now: Duration::from_secs(1000),
            wire: BytesMut::new(),
            tickets: 0,
        }
    }

    /// Returns a harness with an open session. It is connected to the replica at the first port.
    fn open(ports: &[u16]) -> Self {
        let mut harness = Self::new(ports);
        harness.call();
        harness.serve(ports[0], ports);
        assert_eq!(harness.received(), [Request::Open]);
        harness.send(&Answer::Opened(SESSION));
        assert_eq!(calls(&harness.received()), [(1, 1)]);
        harness.send(&returned(1));
        assert_eq!(harness.results().len(), 1);
        harness
    }

    fn call(&mut self) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let new_call = NewCall { method: "increment".into(), ..NewCall::default() };
        self.session.call(self.now, ticket, new_call);
        ticket
    }

    fn query(&mut self, query: Query) -> Ticket {
        self.tickets += 1;
        self.session.query(self.now, Ticket(self.tickets), query);
        Ticket(self.tickets)
    }

    /// Waits through pauses until the session wants to connect. Returns the port. Look-ups that
    /// start meanwhile do not end.
    fn dial(&mut self) -> u16 {
        for _ in 0..100 {
            match self.session.dial(self.now) {
                Dial::LookUp => {}
                Dial::Connect { address, .. } => return address.port(),
                Dial::WaitUntil(at) => self.now = at,
                Dial::Idle => panic!("the session wants no connection"),
            }
        }
        panic!("the session never connects");
    }

    /// Expects a connection to this port, and lets it fail.
    fn fail(&mut self, port: u16) {
        assert_eq!(self.dial(), port);
        self.session.connection_lost(self.now, "connection refused".into());
    }

    /// Expects a connection to this port, and accepts it. Returns the client's hello.
    fn accept(&mut self, port: u16) -> ClientHello {
        assert_eq!(self.dial(), port);
        self.session.connected(self.now);
        self.wire = self.session.output.split();
        assert_eq!(self.wire.split_to(PREAMBLE.len()), PREAMBLE[..]);
        let frame = take_frame(&mut self.wire, HELLO_BYTES_MAX).unwrap().unwrap();
        match read_message(&frame).unwrap() {
            Hello::Client(hello) => hello,
            Hello::Peer(_) => panic!("a client sends the hello of a client"),
        }
    }

    /// Expects a connection to this port, and welcomes the client as the leader.
    fn serve(&mut self, port: u16, members: &[u16]) -> ClientHello {
        let hello = self.accept(port);
        self.send(&welcome(CLUSTER, port, port, members));
        hello
    }

    fn send<M: serde::Serialize>(&mut self, message: &M) {
        let mut bytes = BytesMut::new();
        write_frame(message, &mut bytes);
        self.session.received(self.now, &mut bytes);
    }

    /// Returns the requests that the replica has received since the last call, except the notices
    /// that a caller has left.
    fn received(&mut self) -> Vec<Request> {
        while !self.session.output().is_empty() {
            let bytes = self.session.output().len();
            self.wire.extend_from_slice(self.session.output());
            self.session.written(self.now, bytes);
        }
        let mut requests = Vec::new();
        while let Some(frame) = take_frame(&mut self.wire, FRAME_BYTES_MAX).unwrap() {
            requests.push(read_message(&frame).unwrap());
        }
        requests.retain(|it| !matches!(it, Request::Deadline(_, Duration::ZERO)));
        requests
    }

    fn results(&mut self) -> Vec<Done> {
        std::iter::from_fn(|| self.session.next_result()).collect()
    }

    fn disconnect(&mut self) {
        self.session.connection_lost(self.now, "it closed the connection".into());
    }

    /// Advances the time, and wakes the session whenever it is due.
    fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(at) = self.session.wake_at().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.session.wake(self.now);
        }
        self.now = end;
    }
}

/// The session must neither panic nor hang, whatever a replica sends.
#[test]
fn random_bytes_do_not_panic() {
    let mut random = Random::new(0);
    for round in 0..2_000 {
        let mut harness = if round % 2 == 0 { Harness::open(&[1]) } else { Harness::new(&[1]) };
        harness.call();
        if round % 2 == 1 {
            harness.accept(1);
        }
        let body: Vec<u8> = (0..random.below(64)).map(|_| random.below(12) as u8).collect();
        let mut bytes = BytesMut::new();
        if round % 3 == 0 {
            bytes.extend_from_slice(&body);
        } else {
            // A valid frame with a random message. Postcard encodes a tuple of bytes without a
            // length.
            frame_around(&body, &mut bytes);
        }
        harness.session.received(harness.now, &mut bytes);
        harness.advance(Duration::from_secs(10));
    }
}

fn frame_around(body: &[u8], to: &mut BytesMut) {
    struct Bare<'a>(&'a [u8]);
    impl serde::Serialize for Bare<'_> {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            use serde::ser::SerializeTuple;
            let mut tuple = serializer.serialize_tuple(self.0.len())?;
            self.0.iter().try_for_each(|byte| tuple.serialize_element(byte))?;
            tuple.end()
        }
    }
    write_frame(&Bare(body), to);
}
