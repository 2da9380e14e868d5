//! Drives the session of the real client, as its threads do in a program: connects, reads, writes
//! and wakes it, but in virtual time. A workload only makes calls and takes their results:
//!
//! ```ignore
//! let client = world.client();
//! let call = world.submit(client, object("test.List", "a"), "append", vec![Value::Int(1)]);
//! world.crash(0, End::Killed);
//! assert_eq!(world.wait_for_result(call), Ok(Value::Int(0)));
//! ```

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::BytesMut;
use concoord::Error;
use concoord::without_io::{Dial, NewCall, Reply, Session, Ticket, value};
use concoord_protocol::address::Address;
use concoord_protocol::call::{ConnectionId, ObjectName, Origin};
use concoord_protocol::value::{Arguments, Value};

use super::client_connections::LatestCall;
use super::{SimEvent, Time, World};

/// The domain name that clients are given. It stands for the addresses of all nodes.
const CLUSTER_NAME: &str = "cluster.test";

/// How long [`World::wait_for_result`] waits.
const CALL_TIME_MAX: Time = 90_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClientId(pub(super) usize);

/// A call that a test has made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Submitted(ClientId, Ticket);

/// Who takes the results of a client's calls.
#[derive(Clone, Copy)]
pub(super) enum Workload {
    /// The test reads them with [`World::result`].
    Test,
    List(usize),
    Lock(usize),
    Reader(usize),
    Writer(usize),
}

pub(super) enum ClientEvent {
    /// The timer that was set for this time.
    Timer(Time),
    /// A pause may have ended.
    Resumed,
    LookedUp,
    Connected,
    Refused,
    Received(ConnectionId, BytesMut),
    Closed(ConnectionId),
}

pub(super) struct Client {
    pub(super) session: Session,
    pub(super) latest_call: LatestCall,
    workload: Workload,
    /// The connection, and the session's number for it.
    link: Option<(ConnectionId, u64)>,
    inbox: BytesMut,
    timer: Option<Time>,
    paused_until: Time,
    /// Events that arrived while the process was paused.
    waiting: Vec<ClientEvent>,
    tickets: u64,
    results: BTreeMap<Ticket, Result<Value, Error>>,
}

/// Names an object. An empty class or name means the default one.
pub(crate) fn object(class: &str, name: &str) -> ObjectName {
    ObjectName { class: class.into(), name: name.into() }
}

pub(super) fn new_call(object: ObjectName, method: &str, arguments: impl IntoArguments) -> NewCall {
    let arguments = arguments.into_arguments().encode().unwrap();
    NewCall { object, method: method.into(), arguments, ..NewCall::default() }
}

/// [`Arguments`], or only positional ones.
pub(crate) trait IntoArguments {
    fn into_arguments(self) -> Arguments;
}

impl IntoArguments for Arguments {
    fn into_arguments(self) -> Arguments {
        self
    }
}

impl IntoArguments for Vec<Value> {
    fn into_arguments(self) -> Arguments {
        Arguments { positional: self, keyword: Vec::new() }
    }
}

impl World {
    /// Creates a client. It connects at its first call.
    pub(crate) fn client(&mut self) -> ClientId {
        self.client_of(Workload::Test)
    }

    /// Makes a call without a timeout, and does not wait for its result.
    pub(crate) fn submit(
        &mut self,
        client: ClientId,
        object: ObjectName,
        method: &str,
        arguments: impl IntoArguments,
    ) -> Submitted {
        Submitted(client, self.start_call(client, new_call(object, method, arguments)))
    }

    /// Like [`World::submit`], for a call of a batch on the default object.
    pub(crate) fn submit_ordered(
        &mut self,
        client: ClientId,
        method: &str,
        arguments: impl IntoArguments,
    ) -> Submitted {
        let call = new_call(ObjectName::default(), method, arguments);
        Submitted(client, self.start_call(client, NewCall { is_ordered: true, ..call }))
    }

    /// The caller stops waiting for that call.
    pub(crate) fn abandon(&mut self, Submitted(client, ticket): Submitted) {
        self.with_session(client, |session, now| session.abandon(now, ticket));
    }

    /// The result of a call, if it has ended.
    pub(crate) fn result(&self, call: Submitted) -> Option<&Result<Value, Error>> {
        self.clients[call.0.0].results.get(&call.1)
    }

    /// Runs until the call has ended.
    #[track_caller]
    pub(crate) fn wait_for_result(&mut self, call: Submitted) -> Result<Value, Error> {
        self.wait_for(CALL_TIME_MAX, |world| world.result(call).is_some());
        self.result(call).unwrap().clone()
    }

    /// Makes a call, and runs until it has ended.
    #[track_caller]
    pub(crate) fn call(
        &mut self,
        client: ClientId,
        object: ObjectName,
        method: &str,
        arguments: impl IntoArguments,
    ) -> Result<Value, Error> {
        let call = self.submit(client, object, method, arguments);
        self.wait_for_result(call)
    }

    pub(super) fn client_of(&mut self, workload: Workload) -> ClientId {
        let mut bootstrap: concoord::Bootstrap = CLUSTER_NAME.parse().unwrap();
        if self.clients.len() % 2 == 1 {
            bootstrap = bootstrap.with_reads_at_followers();
        }
        let mut session = Session::new(bootstrap, None);
        session.set_origin(Origin::default());
        // If all clients moved to the leader, followers would rarely forward a call.
        if self.random.chance(60) && !self.clients_follow_leader {
            session.set_bootstrap_only();
        }
        self.clients.push(Client {
            session,
            latest_call: LatestCall::default(),
            workload,
            link: None,
            inbox: BytesMut::new(),
            timer: None,
            paused_until: 0,
            waiting: Vec::new(),
            tickets: 0,
            results: BTreeMap::new(),
        });
        ClientId(self.clients.len() - 1)
    }

    pub(super) fn start_call(&mut self, client: ClientId, call: NewCall) -> Ticket {
        self.clients[client.0].tickets += 1;
        let ticket = Ticket(self.clients[client.0].tickets);
        self.with_session(client, |session, now| session.call(now, ticket, call));
        ticket
    }

    /// Checks the timeout of the client's latest call, which began at `start`.
    pub(super) fn check_timeout(&mut self, client: ClientId, start: Time, timeout: Time) {
        let (ticket, mut checked) = (Ticket(self.clients[client.0].tickets), Ok(Duration::ZERO));
        let [start, timeout] = [start, timeout].map(Duration::from_micros);
        self.with_session(client, |it, now| {
            checked = it.check_timeout(now, ticket, start, timeout);
        });
        if let Err(error) = checked {
            self.deliver_result(client, ticket, Err(error));
        }
    }

    /// The caller stops waiting for the latest call of the client.
    pub(super) fn abandon_latest_call(&mut self, client: ClientId) {
        let ticket = Ticket(self.clients[client.0].tickets);
        self.with_session(client, |session, now| session.abandon(now, ticket));
    }

    /// Changes the session, and does the I/O that it wants then.
    pub(super) fn with_session(
        &mut self,
        client: ClientId,
        change: impl FnOnce(&mut Session, Duration),
    ) {
        change(&mut self.clients[client.0].session, Duration::from_micros(self.now));
        self.write_output(client);
        self.dial_and_set_timer(client);
        while let Some((ticket, result)) = self.clients[client.0].session.next_result() {
            self.deliver_result(client, ticket, result);
        }
    }

    /// Pauses the process of the client for this time from now; 0 ends a pause.
    pub(crate) fn pause_client(&mut self, client: ClientId, time: Time) {
        self.clients[client.0].paused_until = self.now + time;
        self.schedule(self.now + time, SimEvent::ToClient(client, ClientEvent::Resumed));
    }

    pub(super) fn is_client_paused(&self, client: ClientId) -> bool {
        self.clients[client.0].paused_until > self.now
    }

    /// Ends the program of the client: it closes its session, or hangs so that the session expires.
    pub(crate) fn end_client(&mut self, client: ClientId) {
        if self.random.chance(50) {
            self.with_session(client, |session, _| session.close());
        }
        self.clients[client.0].paused_until = Time::MAX;
    }

    pub(super) fn step_client(&mut self, client: ClientId, event: ClientEvent) {
        self.clients[client.0].waiting.push(event);
        while !self.is_client_paused(client) && !self.clients[client.0].waiting.is_empty() {
            let event = self.clients[client.0].waiting.remove(0);
            self.handle_client_event(client, event);
        }
    }

    fn handle_client_event(&mut self, client: ClientId, event: ClientEvent) {
        let now = Duration::from_micros(self.now);
        let this = &mut self.clients[client.0];
        let current = this.link.map(|(connection, _)| connection);
        match event {
            ClientEvent::Timer(at) if this.timer == Some(at) => {
                this.timer = None;
                this.session.wake(now);
            }
            ClientEvent::LookedUp => {
                let ip = |address: &Address| match address {
                    Address::Ip(address) => *address,
                    other => panic!("{other} is no IP address"),
                };
                let mut found: Vec<_> = self.nodes.iter().map(|node| ip(&node.address)).collect();
                found.sort_by_cached_key(|_| self.random.number());
                this.session.name_looked_up(0, Ok(found));
            }
            ClientEvent::Connected => this.session.connected(now),
            ClientEvent::Refused => {
                this.session.connect_failed(now, &io::ErrorKind::ConnectionRefused.into());
            }
            ClientEvent::Received(connection, bytes) if current == Some(connection) => {
                this.inbox.unsplit(bytes);
                this.session.received(now, &mut this.inbox);
            }
            ClientEvent::Closed(connection) if current == Some(connection) => {
                this.session.connection_lost(now, "it closed the connection".into());
            }
            ClientEvent::Timer(_)
            | ClientEvent::Resumed
            | ClientEvent::Received(..)
            | ClientEvent::Closed(_) => return,
        }
        self.with_session(client, |_, _| {});
    }

    /// Sends the output of the session, or closes the connection that it has left.
    fn write_output(&mut self, client: ClientId) {
        let this = &mut self.clients[client.0];
        let Some((connection, number)) = this.link else { return };
        if number != this.session.link_number() {
            this.link = None;
            this.inbox.clear();
            return self.hang_up(connection);
        }
        let mut bytes = BytesMut::new();
        while let length @ 1.. = this.session.output().len() {
            bytes.extend_from_slice(this.session.output());
            this.session.written(Duration::from_micros(self.now), length);
        }
        if !bytes.is_empty() {
            self.send_to_replica(connection, bytes);
        }
    }

    fn dial_and_set_timer(&mut self, client: ClientId) {
        let dial_at = loop {
            match self.clients[client.0].session.dial(Duration::from_micros(self.now)) {
                Dial::LookUp => {
                    let when = self.now + self.latency();
                    self.schedule(when, SimEvent::ToClient(client, ClientEvent::LookedUp));
                }
                Dial::Connect { address, .. } => {
                    let number = self.clients[client.0].session.link_number();
                    let connection = self.connect(client, &address);
                    self.clients[client.0].link = connection.map(|it| (it, number));
                }
                Dial::WaitUntil(at) => break Some(at),
                Dial::Idle => break None,
            }
        };
        let this = &mut self.clients[client.0];
        let Some(at) = this.session.wake_at().into_iter().chain(dial_at).min() else { return };
        let at = self.now.max(at.as_nanos().div_ceil(1000) as Time);
        // A timer that fires too early does no harm.
        if this.timer.is_none_or(|set| at < set) {
            this.timer = Some(at);
            self.schedule(at, SimEvent::ToClient(client, ClientEvent::Timer(at)));
        }
    }

    fn deliver_result(&mut self, client: ClientId, ticket: Ticket, result: Result<Reply, Error>) {
        match self.clients[client.0].workload {
            Workload::Test => {
                self.clients[client.0].results.insert(ticket, result.and_then(value));
            }
            Workload::List(number) => self.finish_list_call(number, result.and_then(value)),
            Workload::Reader(number) => self.finish_poll(number, result.and_then(value)),
            Workload::Writer(number) => self.finish_put(number, result.and_then(value)),
            Workload::Lock(number) => self.finish_lock_call(number, result),
        }
    }
}
