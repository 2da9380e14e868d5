//! Clients that append items, and read the length now and then.

use std::time::Duration;

use bytes::Bytes;
use concoord_core::replica::Event;
use concoord_protocol::call::{Call, ConnectionId, Outcome, Refusal, SessionId};
use concoord_protocol::classes::UpgradeRequest;
use concoord_protocol::message::{Answer, ClientHello, Request, Welcome};
use concoord_protocol::operation;
use concoord_protocol::value::{Arguments, Value};

use super::{SimEvent, Time, World};
use crate::history::{Kind, Operation, VERSIONS};
use crate::list::{LIST, code};

/// The shortest time after which a client without a reply tries another replica.
const RETRY_AFTER: Time = 400_000;

pub(super) struct Client {
    pub(super) at: usize,
    pub(super) connection: ConnectionId,
    pub(super) session: Option<SessionId>,
    pub(super) sequence: u64,
    pub(super) open: Option<usize>,
    pub(super) timer: u64,
    pub(super) left: usize,
}

impl World {
    pub(crate) fn add_client(&mut self, calls: usize) {
        let client = self.clients.len();
        let at = self.random.below(self.nodes.len() as u64) as usize;
        self.clients.push(Client {
            at,
            connection: ConnectionId(0),
            session: None,
            sequence: 0,
            open: None,
            timer: 0,
            left: calls,
        });
        self.connect(client);
    }

    /// Lets clients make no further calls.
    pub(crate) fn end_clients(&mut self) {
        self.clients.iter_mut().for_each(|client| client.left = 0);
    }

    pub(crate) fn are_clients_done(&self) -> bool {
        self.clients.iter().all(|client| client.left == 0 && client.open.is_none())
    }

    /// Connects the client to another replica and repeats its open call there.
    pub(super) fn connect(&mut self, client: usize) {
        self.owner.remove(&self.clients[client].connection);
        let before = (self.clients[client].at, self.clients[client].connection);
        let incarnation = self.nodes[before.0].incarnation;
        self.schedule(
            self.now + 50,
            SimEvent::Input(before.0, incarnation, Event::Disconnected(before.1)),
        );
        let at = self.random.below(self.nodes.len() as u64) as usize;
        self.count += 1;
        let connection = ConnectionId(self.count);
        self.owner.insert(connection, client);
        let this = &mut self.clients[client];
        (this.at, this.connection) = (at, connection);
        this.timer += 1;
        let timer = this.timer;
        let retry_after = RETRY_AFTER + self.random.below(RETRY_AFTER);
        self.schedule(self.now + retry_after, SimEvent::ClientTimer(client, timer));
        let hello = ClientHello::default();
        let replica_there = self.nodes[at].replica.as_ref().filter(|_| !self.is_paused(at));
        if !replica_there.is_some_and(|replica| {
            matches!(replica.answer_client_hello(&hello), Welcome::Client { .. })
        }) {
            return;
        }
        match (self.clients[client].session, self.clients[client].open) {
            (None, _) => self.ask(client, Request::Open),
            (Some(_), Some(_)) => {
                self.record("call repeated");
                self.send_call(client);
            }
            (Some(_), None) => self.next_call(client),
        }
    }

    pub(super) fn ask(&mut self, client: usize, request: Request) {
        let (at, connection) = (self.clients[client].at, self.clients[client].connection);
        let when = self.now + 30 + self.random.below(300);
        self.schedule(when, SimEvent::ToReplica(at, connection, request.clone()));
        if self.random.chance(3) {
            let again = when + self.random.below(1000);
            self.schedule(again, SimEvent::ToReplica(at, connection, request));
        }
    }

    pub(super) fn next_call(&mut self, client: usize) {
        if self.clients[client].left == 0 {
            self.clients[client].timer += 1;
            return;
        }
        self.clients[client].left -= 1;
        self.clients[client].sequence += 1;
        let number = self.history.len();
        let kind = if self.random.chance(25) {
            Kind::Length
        } else if self.sends_upgrades && self.random.chance(15) {
            Kind::Upgrade(VERSIONS + number as i64)
        } else if self.sends_poison && self.random.chance(4) {
            Kind::Append(-1 - number as i64)
        } else {
            Kind::Append(number as i64)
        };
        self.history.push(Operation { kind, invoked: self.now, returned: None });
        self.clients[client].open = Some(number);
        self.send_call(client);
    }

    pub(super) fn send_call(&mut self, client: usize) {
        let this = &self.clients[client];
        let (method, arguments) = match self.history[this.open.unwrap()].kind {
            Kind::Length => ("length", Bytes::new()),
            Kind::Upgrade(version) => {
                let mut code = code(&LIST, version);
                // In some versions `length` uses the log.
                code.interfaces[0].methods[1].read_only = version % 8 != 0;
                (
                    operation::Operation::Upgrade.method(),
                    UpgradeRequest::of(code, Duration::from_secs(2))
                        .to_arguments()
                        .encode()
                        .unwrap(),
                )
            }
            Kind::Append(item) => {
                let mut positional = vec![Value::Int(item)];
                if self.padding > 0 {
                    positional.push(Value::Bytes(vec![0; self.padding]));
                }
                let arguments = Arguments { positional, keyword: vec![] };
                ("append", arguments.encode().unwrap())
            }
        };
        let call = Call {
            session: this.session.unwrap(),
            sequence: this.sequence,
            acked: this.sequence,
            method: method.into(),
            arguments,
            ..Call::default()
        };
        self.ask(client, Request::Call(call));
    }

    pub(super) fn handle_answer(
        &mut self,
        client: usize,
        connection: ConnectionId,
        answer: Answer,
    ) {
        if self.clients[client].connection != connection {
            return;
        }
        match answer {
            Answer::Opened(session) if self.clients[client].session.is_none() => {
                self.clients[client].session = Some(session);
                self.next_call(client);
            }
            Answer::Reply { sequence, outcome } if sequence == self.clients[client].sequence => {
                let Some(number) = self.clients[client].open else { return };
                match outcome {
                    Outcome::Returned(_) | Outcome::Raised(_)
                        if matches!(self.history[number].kind, Kind::Upgrade(_)) =>
                    {
                        let is_committed = matches!(outcome, Outcome::Returned(_));
                        self.history[number].returned = Some((self.now, is_committed.into()));
                    }
                    Outcome::Returned(bytes) => match Value::decode(&bytes).unwrap() {
                        Value::Int(int) => self.history[number].returned = Some((self.now, int)),
                        other => panic!("{other:?} came back"),
                    },
                    // The call may have run or not. The client opens a new session.
                    Outcome::Refused(Refusal::SessionExpired) => {
                        self.clients[client].session = None;
                        self.clients[client].sequence = 0;
                        self.clients[client].open = None;
                        self.connect(client);
                        return;
                    }
                    Outcome::Refused(Refusal::ObjectCrashed) if self.hosted => {}
                    other => panic!("call {number} ended as {other:?}"),
                }
                self.clients[client].open = None;
                self.clients[client].timer += 1;
                let (timer, retry_after) =
                    (self.clients[client].timer, RETRY_AFTER + self.random.below(RETRY_AFTER));
                self.schedule(self.now + retry_after, SimEvent::ClientTimer(client, timer));
                self.next_call(client);
            }
            _ => {}
        }
    }
}
