//! The connections of clients: streams of frames that break now and then, and a stand-in for the
//! server at their end. It accepts every client, and so needs no passwords.

use bytes::{Buf, BytesMut};
use concoord_core::replica::Event;
use concoord_protocol::address::Address;
use concoord_protocol::call::{CallId, ConnectionId, Outcome, Refusal};
use concoord_protocol::limits::{CLIENT_FRAME_BYTES_MAX, HELLO_BYTES_MAX};
use concoord_protocol::message::{
    Answer, Hello, PREAMBLE, Request, Welcome, read_message, take_frame, write_frame,
};
use concoord_protocol::value::Value;

use super::clients::{ClientEvent, ClientId};
use super::disk::End;
use super::{SimEvent, TICK, Time, World};

/// The share of a client's writes after which its connection breaks.
const BREAK_PERCENT: u64 = 2;

/// The share of calls that a replica gets a second time.
const DUPLICATE_PERCENT: u64 = 3;

/// A connection that is open at the replica's end.
pub(super) struct Connection {
    client: ClientId,
    node: usize,
    is_welcomed: bool,
    /// Whether nothing more gets through, although the replica has not noticed that.
    is_broken: bool,
    /// When the last event arrives at each end. Streams deliver in order.
    at_replica: Time,
    at_client: Time,
}

pub(super) enum ConnectionEvent {
    /// Whole frames.
    Received(BytesMut),
    Duplicate(Request),
    Closed,
}

/// What the frames show of the latest call of a client. It serves only to count situations.
#[derive(Default)]
pub(super) struct LatestCall {
    id: Option<CallId>,
    pub(super) was_parked: bool,
    is_cancelled: bool,
}

impl World {
    /// The time that a packet takes between a client and a server.
    pub(super) fn latency(&mut self) -> Time {
        30 + self.random.below(300)
    }

    /// Connects to that address. Returns `None` if nothing listens there. The client learns either
    /// a little later.
    pub(super) fn connect(&mut self, client: ClientId, address: &Address) -> Option<ConnectionId> {
        let when = self.now + self.latency();
        // The kernel accepts connections for a paused process.
        let node = self.nodes.iter().position(|it| it.address == *address && it.replica.is_some());
        let event = node.map_or(ClientEvent::Refused, |_| ClientEvent::Connected);
        self.schedule(when, SimEvent::ToClient(client, event));
        let connection = Connection {
            client,
            node: node?,
            is_welcomed: false,
            is_broken: false,
            at_replica: when,
            at_client: when,
        };
        let id = ConnectionId(self.connection());
        self.connections.insert(id, connection);
        Some(id)
    }

    /// Sends what a client has written.
    pub(super) fn send_to_replica(&mut self, id: ConnectionId, bytes: BytesMut) {
        if !self.random.chance(BREAK_PERCENT) {
            return self.post_to_replica(id, ConnectionEvent::Received(bytes));
        }
        // The client can't know whether its last requests have arrived.
        if self.random.chance(70) {
            self.post_to_replica(id, ConnectionEvent::Received(bytes));
        }
        self.post_to_client(id, ClientEvent::Closed(id));
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.is_broken = true;
        // The client may be back before the replica notices.
        let when = connection.at_replica.max(self.now) + self.random.below(5_000);
        self.schedule(when, SimEvent::ToReplica(id, ConnectionEvent::Closed));
        self.record("client connection broken");
    }

    /// The client closes its connection.
    pub(super) fn hang_up(&mut self, id: ConnectionId) {
        self.post_to_replica(id, ConnectionEvent::Closed);
    }

    /// The replica closes a connection.
    pub(super) fn disconnect(&mut self, id: ConnectionId) {
        self.post_to_client(id, ClientEvent::Closed(id));
        self.schedule(self.now, SimEvent::ToReplica(id, ConnectionEvent::Closed));
    }

    /// The replica has ended. A host without power does not tell its clients.
    pub(super) fn close_connections(&mut self, node: usize, end: End) {
        let of_node = self.connections.iter().filter(|(_, connection)| connection.node == node);
        for id in of_node.map(|(id, _)| *id).collect::<Vec<_>>() {
            if end == End::Killed {
                self.post_to_client(id, ClientEvent::Closed(id));
            }
            self.connections.remove(&id);
        }
    }

    /// Sends an answer to a client, or stores it for a connection that a test opened itself.
    pub(super) fn answer(&mut self, id: ConnectionId, answer: Answer) {
        let Some(connection) = self.connections.get(&id) else {
            return self.answers.push((id.0, answer));
        };
        self.trace(connection.node, || format!("to client {}: {answer:?}", connection.client.0));
        self.count_answer(connection.client, &answer);
        let mut frame = BytesMut::new();
        write_frame(&answer, &mut frame);
        self.post_to_client(id, ClientEvent::Received(id, frame));
    }

    pub(super) fn serve_connection(&mut self, id: ConnectionId, event: ConnectionEvent) {
        let Some(&Connection { client, node, is_welcomed, .. }) = self.connections.get(&id) else {
            return;
        };
        match event {
            ConnectionEvent::Received(bytes) if !is_welcomed => self.welcome(id, node, bytes),
            ConnectionEvent::Received(mut bytes) => {
                // A request may end the replica.
                while self.connections.contains_key(&id)
                    && let Some(frame) = take_frame(&mut bytes, CLIENT_FRAME_BYTES_MAX).unwrap()
                {
                    let request: Request = read_message(&frame).unwrap();
                    self.trace(node, || format!("from client {}: {request:?}", client.0));
                    self.count_request(client, &request);
                    if matches!(request, Request::Call(_)) && self.random.chance(DUPLICATE_PERCENT)
                    {
                        let when = self.now + self.random.below(1000);
                        let again = ConnectionEvent::Duplicate(request.clone());
                        self.schedule(when, SimEvent::ToReplica(id, again));
                    }
                    self.step_replica(node, Event::Request(id, request));
                }
            }
            ConnectionEvent::Duplicate(request) => {
                self.step_replica(node, Event::Request(id, request));
            }
            ConnectionEvent::Closed => {
                self.connections.remove(&id);
                if is_welcomed {
                    self.step_replica(node, Event::Disconnected(id));
                }
            }
        }
    }

    /// Answers the hello in these bytes. The client sends nothing else until then.
    fn welcome(&mut self, id: ConnectionId, node: usize, mut bytes: BytesMut) {
        if self.is_paused(node) {
            let later = SimEvent::ToReplica(id, ConnectionEvent::Received(bytes));
            return self.schedule(self.now + TICK, later);
        }
        assert!(bytes.starts_with(&PREAMBLE));
        bytes.advance(PREAMBLE.len());
        let frame = take_frame(&mut bytes, HELLO_BYTES_MAX).unwrap().unwrap();
        let Hello::Client(mut hello) = read_message(&frame).unwrap() else {
            panic!("it is no client")
        };
        // A replica of an old release has clients of that release.
        hello.versions.min = hello.versions.min.min(self.nodes[node].versions.min);
        let welcome = self.nodes[node].replica.as_ref().unwrap().answer_client_hello(&hello);
        let mut frame = BytesMut::new();
        write_frame(&welcome, &mut frame);
        self.post_to_client(id, ClientEvent::Received(id, frame));
        if matches!(welcome, Welcome::Client { .. }) {
            self.connections.get_mut(&id).unwrap().is_welcomed = true;
            self.step_replica(node, Event::Connected(id, hello.origin));
        } else {
            self.disconnect(id);
        }
    }

    fn post_to_replica(&mut self, id: ConnectionId, event: ConnectionEvent) {
        let when = self.now + self.latency();
        if let Some(connection) = self.connections.get_mut(&id).filter(|it| !it.is_broken) {
            connection.at_replica = connection.at_replica.max(when);
            let when = connection.at_replica;
            self.schedule(when, SimEvent::ToReplica(id, event));
        }
    }

    fn post_to_client(&mut self, id: ConnectionId, event: ClientEvent) {
        let when = self.now + self.latency();
        if let Some(connection) = self.connections.get_mut(&id).filter(|it| !it.is_broken) {
            connection.at_client = connection.at_client.max(when);
            let (when, client) = (connection.at_client, connection.client);
            self.schedule(when, SimEvent::ToClient(client, event));
        }
    }

    fn count_request(&mut self, client: ClientId, request: &Request) {
        let latest = &mut self.clients[client.0].latest_call;
        match request {
            Request::Call(call) => {
                let id = Some(CallId { session: call.session, sequence: call.sequence });
                if latest.id != id {
                    *latest = LatestCall { id, ..LatestCall::default() };
                } else if latest.was_parked {
                    self.record("parked call repeated");
                } else {
                    self.record("call repeated");
                }
            }
            Request::Cancel(id) => latest.is_cancelled |= latest.id == Some(*id),
            _ => {}
        }
    }

    fn count_answer(&mut self, client: ClientId, answer: &Answer) {
        let latest = &mut self.clients[client.0].latest_call;
        let is_latest = |sequence: &u64| latest.id.is_some_and(|id| id.sequence == *sequence);
        match answer {
            Answer::Busy { .. } => self.record("call dropped"),
            Answer::Parked { sequence } if is_latest(sequence) => latest.was_parked = true,
            Answer::Reply { sequence, outcome } if is_latest(sequence) && latest.is_cancelled => {
                latest.is_cancelled = false;
                match outcome {
                    Outcome::Refused(Refusal::Cancelled) => self.record("acquire cancelled"),
                    Outcome::Returned(bytes)
                        if matches!(Value::decode(bytes), Ok(Value::Int(_))) =>
                    {
                        self.record("acquire cancelled too late");
                    }
                    _ => {}
                }
            }
            _ => {}
        }
    }
}
