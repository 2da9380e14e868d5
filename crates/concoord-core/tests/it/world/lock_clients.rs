//! Clients that contend for a lock and write while they hold it. Some wait, some give up, and some
//! stall for so long that they lose the lock and then continue.
//!
//! Each write appends the fencing token to a log that the lock guards. If two clients had held the
//! lock at once, the tokens in the log would not be in order.

use std::collections::BTreeMap;

use concoord_core::replica::Event;
use concoord_protocol::call::SessionId;
use concoord_protocol::call::{Call, CallId, ConnectionId, Guard, ObjectName, Outcome, Refusal};
use concoord_protocol::message::{Answer, ClientHello, Request, Welcome};
use concoord_protocol::value::{Arguments, Value};

use super::{SimEvent, Time, World};

/// Owners of connections from this number on are lock clients.
pub(super) const LOCK_CLIENTS: usize = 1_000_000;

const SECOND: Time = 1_000_000;

/// How long a session may be silent.
pub(super) const SESSION_TIMEOUT: Time = 10 * SECOND;

/// How long a lock client waits for an answer before it tries another replica.
const RETRY_AFTER: Time = SECOND;

#[derive(Default)]
pub(super) struct LockClients {
    all: Vec<LockClient>,
    /// The greatest token that any client has received.
    greatest: u64,
    /// Acknowledged writes: number and token.
    written: BTreeMap<i64, u64>,
    /// Numbers of refused writes.
    refused: Vec<i64>,
    numbers: i64,
    /// Whether the run is ending: lock clients no longer acquire, stall or cancel.
    ending: bool,
}

struct LockClient {
    at: usize,
    connection: ConnectionId,
    session: Option<SessionId>,
    opening: bool,
    sequence: u64,
    open: Option<Open>,
    /// Replies of parked calls that the client has not acknowledged.
    received: Vec<u64>,
    /// The token held in the current session.
    token: Option<u64>,
    /// The token held in a session that has expired.
    late: Option<u64>,
    heard_at: Time,
    /// When the pending keep-alive was sent.
    asked_at: Option<Time>,
    /// When the last confirmed keep-alive was sent. The session existed at some later time.
    confirmed_at: Time,
    /// The client does nothing until then.
    stalled_until: Time,
    timer: u64,
    left: usize,
}

/// A call without a reply.
struct Open {
    call: Call,
    what: LockCall,
    parked: bool,
    cancelled: bool,
    repeated: bool,
}

#[derive(Clone, Copy)]
enum LockCall {
    /// With the greatest token that any client had received when the call was made.
    Acquire {
        greatest: u64,
    },
    /// Under the token of the current session, or of an expired one if `late`.
    Write {
        number: i64,
        token: u64,
        late: bool,
    },
    Release,
}

impl World {
    pub(crate) fn add_lock_client(&mut self, times: usize) {
        let client = self.lock_clients.all.len();
        self.lock_clients.all.push(LockClient {
            at: 0,
            connection: ConnectionId(0),
            session: None,
            opening: false,
            sequence: 0,
            open: None,
            received: Vec::new(),
            token: None,
            late: None,
            heard_at: 0,
            asked_at: None,
            confirmed_at: 0,
            stalled_until: 0,
            timer: 0,
            left: times,
        });
        self.connect_lock_client(client);
        self.schedule_lock_client(client, 0);
    }

    /// Lets lock clients finish what they have begun, and nothing more.
    pub(crate) fn end_lock_clients(&mut self) {
        self.lock_clients.ending = true;
        for client in 0..self.lock_clients.all.len() {
            self.lock_clients.all[client].stalled_until = 0;
            self.schedule_lock_client(client, 0);
        }
    }

    pub(crate) fn are_lock_clients_done(&self) -> bool {
        let is_done = |client: &LockClient| {
            client.open.is_none() && client.token.is_none() && client.late.is_none()
        };
        self.lock_clients.all.iter().all(is_done)
    }

    pub(super) fn has_parked(&self) -> bool {
        let parked = |client: &LockClient| client.open.as_ref().is_some_and(|open| open.parked);
        self.lock_clients.all.iter().any(parked)
    }

    /// Reads the log and the lock, and checks that writes are in order and that nobody holds the
    /// lock or waits for it.
    pub(crate) fn check_lock_clients(&mut self) {
        let leader = self.leader();
        let connection = self.connection();
        self.request(leader, connection, Request::Open);
        let opened = |answer: &Answer| matches!(answer, Answer::Opened(_));
        self.run_until(SECOND, |world| world.answers(connection).any(opened));
        let session = self.answers(connection).find_map(|answer| match answer {
            Answer::Opened(session) => Some(*session),
            _ => None,
        });
        let call = |sequence, object: ObjectName, method: &str| {
            Request::Call(Call {
                session: session.unwrap(),
                sequence,
                acked: 1,
                object,
                method: method.into(),
                ..Call::default()
            })
        };
        self.request(leader, connection, call(1, log(), "read"));
        self.request(leader, connection, call(2, lock(), "__concoorddescribe__"));
        let replies = |world: &Self| {
            let reply = |answer: &Answer| match answer {
                Answer::Reply { sequence, outcome: Outcome::Returned(bytes) } => {
                    Some((*sequence, Value::decode(bytes).unwrap()))
                }
                _ => None,
            };
            world.answers(connection).filter_map(reply).collect::<BTreeMap<_, _>>()
        };
        self.run_until(SECOND, |world| replies(world).len() == 2);
        let replies = replies(self);
        self.check_written(&replies[&1]);
        let said = format!("{:?}", replies[&2]);
        assert!(!said.contains("token"), "the lock is still held: {said}\n{}", self.dump());
        assert!(
            said.contains("(Str(\"parked\"), Int(0))"),
            "a call still waits for the lock: {said}"
        );
    }

    fn check_written(&self, entries: &Value) {
        let Value::List(entries) = entries else { panic!("{entries:?} is no log") };
        let mut last = 0;
        let mut numbers = BTreeMap::new();
        for entry in entries {
            let Value::List(entry) = entry else { panic!("{entry:?} was never written") };
            let [Value::Int(token), Value::Int(number)] = entry[..] else { panic!("{entry:?}") };
            let token = u64::try_from(token).unwrap();
            assert!(token >= last, "token {token} wrote after {last}: two held the lock");
            last = token;
            assert!(numbers.insert(number, token).is_none(), "{number} was written twice");
        }
        for (number, token) in &self.lock_clients.written {
            let found = numbers.get(number);
            assert_eq!(found, Some(token), "the acknowledged write {number} is missing");
        }
        for number in &self.lock_clients.refused {
            assert!(!numbers.contains_key(number), "the refused write {number} is in the log");
        }
    }

    fn schedule_lock_client(&mut self, client: usize, time: Time) {
        let this = &mut self.lock_clients.all[client];
        this.timer += 1;
        let timer = this.timer;
        self.schedule(self.now + time, SimEvent::LockTimer(client, timer));
    }

    /// Runs the periodic actions of a lock client.
    pub(super) fn run_lock_client(&mut self, client: usize, timer: u64) {
        let this = &self.lock_clients.all[client];
        if this.timer != timer {
            return;
        }
        if this.stalled_until > self.now {
            let still = this.stalled_until - self.now;
            return self.schedule_lock_client(client, still);
        }
        let next = SECOND / 20 + self.random.below(SECOND);
        self.schedule_lock_client(client, next);
        if !self.lock_clients.ending && self.random.chance(5) {
            return self.stall(client);
        }
        let this = &self.lock_clients.all[client];
        if self.now > this.heard_at + RETRY_AFTER {
            return self.connect_lock_client(client);
        }
        if let Some(session) = this.session {
            self.lock_clients.all[client].asked_at.get_or_insert(self.now);
            self.send_lock_request(client, Request::KeepAlive(session));
        }
        let this = &mut self.lock_clients.all[client];
        match (&mut this.open, this.session) {
            (None, _) => self.continue_lock_client(client),
            (Some(open), Some(session)) if open.parked && !open.cancelled => {
                if !self.lock_clients.ending && self.random.chance(15) {
                    open.cancelled = true;
                    let cancelled = CallId { session, sequence: open.call.sequence };
                    self.send_lock_request(client, Request::Cancel(cancelled));
                }
            }
            (Some(_), _) => {}
        }
    }

    fn stall(&mut self, client: usize) {
        let time = self.random.below(25 * SECOND);
        let this = &mut self.lock_clients.all[client];
        this.stalled_until = self.now + time;
        let holds = this.token.is_some();
        let waits = this.open.as_ref().is_some_and(|open| open.parked);
        self.schedule_lock_client(client, time);
        if holds {
            self.record("holder stalled");
        }
        if waits {
            self.record("waiter stalled");
        }
    }

    /// Connects to any replica and repeats the open call there.
    fn connect_lock_client(&mut self, client: usize) {
        let at = self.random.below(self.nodes.len() as u64) as usize;
        self.count += 1;
        let connection = ConnectionId(self.count);
        let this = &mut self.lock_clients.all[client];
        let before = (this.at, this.connection);
        (this.at, this.connection, this.opening) = (at, connection, false);
        (this.heard_at, this.asked_at) = (self.now, None);
        self.owner.remove(&before.1);
        self.owner.insert(connection, LOCK_CLIENTS + client);
        let incarnation = self.nodes[before.0].incarnation;
        self.schedule(
            self.now + 50,
            SimEvent::Input(before.0, incarnation, Event::Disconnected(before.1)),
        );
        let hello = ClientHello::default();
        let replica_there = self.nodes[at].replica.as_ref().filter(|_| !self.is_paused(at));
        let greeted = replica_there.map(|replica| replica.answer_client_hello(&hello));
        if !matches!(greeted, Some(Welcome::Client { .. })) {
            return;
        }
        let this = &mut self.lock_clients.all[client];
        let (Some(session), Some(open)) = (this.session, &mut this.open) else {
            return self.continue_lock_client(client);
        };
        let parked = open.parked;
        open.repeated = true;
        let request = if open.cancelled {
            Request::Cancel(CallId { session, sequence: open.call.sequence })
        } else {
            Request::Call(open.call.clone())
        };
        self.send_lock_request(client, request);
        if parked {
            self.record("parked call repeated");
        }
    }

    fn send_lock_request(&mut self, client: usize, request: Request) {
        let this = &self.lock_clients.all[client];
        let (at, connection) = (this.at, this.connection);
        let when = self.now + 30 + self.random.below(300);
        if self.random.chance(3) {
            let again = when + self.random.below(1000);
            self.schedule(again, SimEvent::ToReplica(at, connection, request.clone()));
        }
        self.schedule(when, SimEvent::ToReplica(at, connection, request));
    }

    /// Makes the next call.
    fn continue_lock_client(&mut self, client: usize) {
        let ending = self.lock_clients.ending;
        let this = &mut self.lock_clients.all[client];
        if this.open.is_some() || this.opening {
            return;
        }
        let idle = this.token.is_none() && this.late.is_none() && (this.left == 0 || ending);
        if this.session.is_none() {
            if !idle {
                this.opening = true;
                self.send_lock_request(client, Request::Open);
            }
            return;
        }
        if let Some(token) = this.token {
            if !ending && self.random.chance(60) {
                return self.write(client, token, false);
            }
            let guard = Some(token);
            return self.make_lock_call(
                client,
                LockCall::Release,
                lock(),
                "release",
                vec![],
                guard,
            );
        }
        if let Some(token) = this.late {
            return self.write(client, token, true);
        }
        if idle {
            return;
        }
        this.left -= 1;
        let arguments = match self.random.below(5) {
            0 => vec![Value::Bool(false)],
            1 | 2 => {
                let seconds = self.random.below(4_000) as f64 / 1000.0;
                vec![Value::Bool(true), Value::Float(seconds)]
            }
            _ => vec![],
        };
        let what = LockCall::Acquire { greatest: self.lock_clients.greatest };
        self.make_lock_call(client, what, lock(), "acquire", arguments, None);
    }

    fn write(&mut self, client: usize, token: u64, late: bool) {
        self.lock_clients.numbers += 1;
        let number = self.lock_clients.numbers;
        let entry = vec![Value::Int(token as i64), Value::Int(number)];
        let what = LockCall::Write { number, token, late };
        self.make_lock_call(client, what, log(), "append", vec![Value::List(entry)], Some(token));
    }

    fn make_lock_call(
        &mut self,
        client: usize,
        what: LockCall,
        object: ObjectName,
        method: &str,
        positional: Vec<Value>,
        guard: Option<u64>,
    ) {
        let this = &mut self.lock_clients.all[client];
        this.sequence += 1;
        let call = Call {
            session: this.session.unwrap(),
            sequence: this.sequence,
            acked: this.sequence,
            received: std::mem::take(&mut this.received),
            thread: 1,
            guard: guard.map(|token| Box::new(Guard { object: lock(), token })),
            idempotency_key: None,
            object,
            method: method.into(),
            arguments: Arguments { positional, keyword: vec![] }.encode().unwrap(),
        };
        let request = Request::Call(call.clone());
        this.open = Some(Open { call, what, parked: false, cancelled: false, repeated: false });
        self.send_lock_request(client, request);
    }

    pub(super) fn handle_lock_answer(
        &mut self,
        client: usize,
        connection: ConnectionId,
        answer: Answer,
    ) {
        let this = &mut self.lock_clients.all[client];
        if this.connection != connection {
            return;
        }
        if this.stalled_until > self.now {
            // A stalled client reads its answers when it continues.
            let when = this.stalled_until;
            return self
                .schedule(when, SimEvent::ToClient(LOCK_CLIENTS + client, connection, answer));
        }
        match answer {
            Answer::Opened(session) if this.opening => {
                this.heard_at = self.now;
                (this.opening, this.session, this.sequence) = (false, Some(session), 0);
                self.continue_lock_client(client);
            }
            Answer::Alive(_) => {
                this.heard_at = self.now;
                this.confirmed_at = this.asked_at.take().unwrap_or(this.confirmed_at);
            }
            Answer::Parked { sequence } => {
                this.heard_at = self.now;
                if let Some(open) = this.open.as_mut().filter(|it| it.call.sequence == sequence) {
                    open.parked = true;
                }
            }
            Answer::Expired(session) if this.session == Some(session) => {
                self.expire_lock_client(client);
            }
            Answer::Reply { sequence, outcome } => {
                this.heard_at = self.now;
                let Some(open) = this.open.take_if(|open| open.call.sequence == sequence) else {
                    return;
                };
                if outcome == Outcome::Refused(Refusal::SessionExpired) {
                    this.open = Some(open);
                    return self.expire_lock_client(client);
                }
                if open.parked || open.repeated {
                    this.received.push(sequence);
                }
                self.finish_lock_call(client, &open, &outcome);
                if self.random.chance(70) {
                    self.continue_lock_client(client);
                }
            }
            _ => {}
        }
    }

    /// Handles the end of the session: the client loses the lock, and its open call.
    fn expire_lock_client(&mut self, client: usize) {
        let this = &mut self.lock_clients.all[client];
        this.session = None;
        this.received.clear();
        let (held, waited) = (this.token.take(), this.open.take());
        this.late = held.or(this.late);
        if held.is_some() {
            self.record("holder expired");
        }
        if waited.is_some_and(|open| open.parked) {
            self.record("waiter expired");
        }
        self.connect_lock_client(client);
    }

    /// Checks that no client may rely on a token that is older than that of another holder. A
    /// client may rely on its token for the session timeout, counted from when it sent its last
    /// confirmed keep-alive. A stalled client can receive its token after its successor does.
    fn assert_one_holder(&self) {
        let all = &self.lock_clients.all;
        let newest = all.iter().filter_map(|client| client.token).max();
        for (client, LockClient { token, open, confirmed_at, .. }) in all.iter().enumerate() {
            let releases = open.as_ref().is_some_and(|open| matches!(open.what, LockCall::Release));
            let relies = token.is_some() && !releases && self.now < confirmed_at + SESSION_TIMEOUT;
            assert!(
                !relies || *token == newest,
                "client {client} believes to hold the lock with {token:?}, after {newest:?}"
            );
        }
        let holders = all.iter().filter(|client| client.token == newest);
        assert_eq!(holders.count(), 1, "two clients have the token {newest:?}");
    }

    fn finish_lock_call(&mut self, client: usize, open: &Open, outcome: &Outcome) {
        let returned = match outcome {
            Outcome::Returned(bytes) => Some(Value::decode(bytes).unwrap()),
            Outcome::Refused(_) | Outcome::Raised(_) => None,
        };
        let fenced = matches!(outcome, Outcome::Refused(Refusal::Fenced { .. }));
        let this = &mut self.lock_clients.all[client];
        match (open.what, returned) {
            (LockCall::Acquire { greatest }, Some(Value::Int(token))) => {
                let token = u64::try_from(token).unwrap();
                assert!(token > greatest, "token {token} after {greatest}");
                this.token = Some(token);
                self.assert_one_holder();
                if open.cancelled {
                    self.record("acquire cancelled too late");
                } else {
                    self.lock_clients.greatest = self.lock_clients.greatest.max(token);
                    self.record(if open.parked {
                        "lock acquired after waiting"
                    } else {
                        "lock acquired at once"
                    });
                }
            }
            (LockCall::Acquire { .. }, Some(Value::Bool(false))) => {
                self.record(if open.parked { "acquire timed out" } else { "lock not acquired" });
            }
            (LockCall::Acquire { .. }, None)
                if open.cancelled && *outcome == Outcome::Refused(Refusal::Cancelled) =>
            {
                self.record("acquire cancelled");
            }
            (LockCall::Write { number, token, late: false }, Some(Value::Int(_))) => {
                self.lock_clients.written.insert(number, token);
            }
            (LockCall::Write { number, late: true, .. }, None) if fenced => {
                this.late = None;
                self.lock_clients.refused.push(number);
                self.record("late write refused");
            }
            (LockCall::Write { late: true, token, .. }, Some(_)) => {
                panic!("a write ran under token {token}, whose session was over");
            }
            (LockCall::Release, Some(Value::None)) => this.token = None,
            (LockCall::Write { .. } | LockCall::Release, None) if fenced => {
                panic!("the lock was lost while the session lived\n{}", self.dump());
            }
            (_, _) => panic!("{} ended as {outcome:?}", open.call.method),
        }
    }
}

fn lock() -> ObjectName {
    ObjectName { class: "concoord.object.lock.Lock".into(), name: "l".into() }
}

fn log() -> ObjectName {
    ObjectName { class: "concoord.object.log.Log".into(), name: "l".into() }
}
