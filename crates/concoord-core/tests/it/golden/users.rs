//! Clients and operators.

use std::collections::{BTreeMap, BTreeSet};

use concoord_core::builtin::lock;
use concoord_core::format::durable::Snapshot;
use concoord_core::replica::Event;
use concoord_protocol::call::{Call, ConnectionId, ObjectName, Origin, Outcome, SessionId};
use concoord_protocol::classes::UpgradeRequest;
use concoord_protocol::message::{AdminRequest, AdminResponse, Answer, Request};
use concoord_protocol::operation::Operation;
use concoord_protocol::value::{Arguments, Value};

use super::cluster::Cluster;
use super::describe::describe_request;
use super::golden_counter::COUNTER;
use crate::list::code;

#[derive(Default)]
pub(super) struct Users {
    clients: BTreeMap<String, Client>,
    connections: u64,
}

/// A client with one session.
#[derive(Default)]
struct Client {
    /// The node that the client is connected to.
    at: usize,
    connection: Option<ConnectionId>,
    session: SessionId,
    calls: BTreeMap<u64, Call>,
    /// Calls without a reply, and those among them that are parked.
    open: BTreeSet<u64>,
    parked: BTreeSet<u64>,
    /// Parked calls whose reply the next call acknowledges.
    received: Vec<u64>,
    /// Why its calls wait, as a replica has reported last.
    waits: String,
}

impl Client {
    /// The greatest number below which all replies have arrived, except the replies of parked calls.
    fn acked(&self) -> u64 {
        let next = self.calls.len() as u64 + 1;
        self.open.difference(&self.parked).next().copied().unwrap_or(next)
    }
}

impl Cluster {
    fn new_connection(&mut self, node: usize) -> ConnectionId {
        self.users.connections += 1;
        let connection = ConnectionId(self.users.connections);
        self.step(node, Event::Connected(connection, Origin::default()));
        connection
    }

    /// Connects a client, if it is not connected to that node.
    fn connect_client(&mut self, name: &str, at: Option<usize>) -> (usize, ConnectionId) {
        let client = self.users.clients.entry(name.into()).or_default();
        let at = at.unwrap_or(client.at);
        if let Some(connection) = client.connection.filter(|_| client.at == at) {
            return (at, connection);
        }
        self.disconnect(name);
        let connection = self.new_connection(at);
        let client = self.users.clients.get_mut(name).unwrap();
        (client.at, client.connection) = (at, Some(connection));
        (at, connection)
    }

    /// Sends a request of a client and prints it.
    fn request(&mut self, name: &str, at: Option<usize>, text: &str, request: Request) {
        let (at, connection) = self.connect_client(name, at);
        self.print(format_args!("{name} -> {at} {text}"));
        self.step(at, Event::Request(connection, request));
    }

    pub(super) fn open(&mut self, name: &str, at: Option<usize>) {
        self.request(name, at, "open a session", Request::Open);
    }

    pub(super) fn keep_alive(&mut self, name: &str, at: Option<usize>) {
        let session = self.users.clients[name].session;
        self.request(name, at, &format!("keep session {session}"), Request::KeepAlive(session));
    }

    pub(super) fn disconnect(&mut self, name: &str) {
        let Some(client) = self.users.clients.get_mut(name) else { return };
        let at = client.at;
        if let Some(connection) = client.connection.take() {
            self.step(at, Event::Disconnected(connection));
        }
    }

    /// Calls a method of the counter, or of a lock if the method has the form `lock.acquire`.
    pub(super) fn call(
        &mut self,
        name: &str,
        method: &str,
        arguments: &[(&str, &str)],
        at: Option<usize>,
    ) {
        let value = |(key, value): &(&str, &str)| {
            let number: i64 = value.parse().unwrap();
            let value = match *key {
                "padding" => Value::Bytes(vec![0; usize::try_from(number).unwrap()]),
                _ => Value::Int(number),
            };
            ((*key).to_owned(), value)
        };
        let arguments =
            Arguments { positional: vec![], keyword: arguments.iter().map(value).collect() };
        let (method, arguments) = match (method, &arguments.keyword[..]) {
            // The version is the number of the replica on which the migration fails.
            ("upgrade", [(_, Value::Int(fails_on))]) => {
                (Operation::Upgrade.method(), upgrade(*fails_on))
            }
            ("upgrade", _) => (Operation::Upgrade.method(), upgrade(0)),
            _ => (method, arguments),
        };
        let (object, method) = match method.split_once('.') {
            Some((lock, method)) => {
                (ObjectName { class: lock::CLASS.into(), name: lock.into() }, method)
            }
            None => (ObjectName::default(), method),
        };
        let client = self.users.clients.get_mut(name).expect("the client has a session");
        let sequence = client.calls.len() as u64 + 1;
        let call = Call {
            session: client.session,
            sequence,
            acked: client.acked(),
            received: std::mem::take(&mut client.received),
            object,
            method: method.into(),
            arguments: arguments.encode().unwrap(),
            ..Call::default()
        };
        client.calls.insert(sequence, call);
        client.open.insert(sequence);
        self.repeat(name, sequence, at);
    }

    /// Sends a copy of a call.
    pub(super) fn repeat(&mut self, name: &str, sequence: u64, at: Option<usize>) {
        let call = self.users.clients[name].calls[&sequence].clone();
        let text = format!("call {}.{sequence} {}", call.session, call.method);
        self.request(name, at, &text, Request::Call(call));
    }

    pub(super) fn admin(&mut self, at: usize, request: AdminRequest) {
        let connection = self.new_connection(at);
        self.print(format_args!("operator -> {at} {}", describe_request(request.clone())));
        self.step(at, Event::Request(connection, Request::Admin(request)));
    }

    pub(super) fn backup(&mut self, at: usize) {
        let connection = self.new_connection(at);
        self.print(format_args!("operator -> {at} backup"));
        self.step(at, Event::Request(connection, Request::Backup));
    }

    pub(super) fn back_up(&mut self, at: usize, connection: ConnectionId, snapshot: Snapshot) {
        let user = self.user(connection);
        self.print(format_args!("{at} -> {user} backup index={}", snapshot.index));
        self.last_backup = Some(snapshot);
    }

    /// Returns the name of the client with that connection. All others are of operators.
    pub(super) fn user(&self, connection: ConnectionId) -> String {
        let mut clients = self.users.clients.iter();
        let client = clients.find(|(_, client)| client.connection == Some(connection));
        client.map_or_else(|| "operator".into(), |(name, _)| name.clone())
    }

    pub(super) fn answer(&mut self, at: usize, connection: ConnectionId, answer: Answer) {
        let name = self.user(connection);
        let mut ignored = Client::default();
        let client = self.users.clients.get_mut(&name).unwrap_or(&mut ignored);
        let session = client.session;
        let text = match answer {
            Answer::Opened(session) => {
                client.session = session;
                format!("session {session} is open")
            }
            Answer::Reply { sequence, outcome } => {
                client.open.remove(&sequence);
                if client.parked.remove(&sequence) {
                    client.received.push(sequence);
                }
                let outcome = match outcome {
                    Outcome::Returned(bytes) => match Value::decode(&bytes).unwrap() {
                        Value::Int(int) => format!("= {int}"),
                        Value::Bool(false) => "= False".into(),
                        value => format!("= {value:?}"),
                    },
                    Outcome::Raised(bytes) => match Value::decode(&bytes).unwrap() {
                        Value::Exception(raised) => {
                            format!("raises {} {:?}", raised.name, raised.args)
                        }
                        other => unreachable!("{other:?} is no exception"),
                    },
                    Outcome::Refused(refusal) => format!("refused: {refusal}"),
                };
                format!("reply {session}.{sequence} {outcome}")
            }
            Answer::Parked { sequence } => {
                client.parked.insert(sequence);
                format!("call {session}.{sequence} is parked")
            }
            Answer::Alive(session) => format!("session {session} is open"),
            Answer::Expired(session) => format!("session {session} has expired"),
            Answer::Waiting(reason) if reason == client.waits => return,
            Answer::Waiting(reason) => {
                client.waits.clone_from(&reason);
                format!("calls wait: {reason}")
            }
            Answer::Admin(response) => match response {
                AdminResponse::Done(text) => format!("done: {text}"),
                AdminResponse::Waiting(text) => text,
                AdminResponse::Refused(text) => format!("refused: {text}"),
                AdminResponse::NotNow(text) => format!("not now: {text}"),
            },
            Answer::NoBackup(reason) => format!("no backup: {reason}"),
            // News that clients use to choose a replica.
            Answer::Leader(_) | Answer::Members(_) => return,
            answer => format!("{answer:?}"),
        };
        self.print(format_args!("{at} -> {name} {text}"));
    }
}

fn upgrade(version: i64) -> Arguments {
    UpgradeRequest::of(code(&COUNTER, version), std::time::Duration::from_secs(20)).to_arguments()
}
