//! Clients that contend for a lock and write while they hold it. Some wait, some give up, and some
//! stall for so long that they lose the lock and then continue.
//!
//! Each write appends the fencing token to a log that the lock guards. If two clients had held the
//! lock at once, the tokens in the log would not be in order.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use concoord::without_io::{NewCall, Reply, value};
use concoord::{Error, KnownToken, Loss};
use concoord_protocol::call::{Guard, ObjectName, Refusal};
use concoord_protocol::value::Value;

use super::clients::{ClientId, Workload, new_call, object};
use super::{SimEvent, Time, World};

const SECOND: Time = 1_000_000;

/// How long a session may be silent.
pub(super) const SESSION_TIMEOUT: Time = 10 * SECOND;

/// The thread that makes the calls of a lock client.
const THREAD: u64 = 1;

#[derive(Default)]
pub(super) struct LockClients {
    all: Vec<LockClient>,
    /// The tokens that clients have received.
    tokens: BTreeSet<u64>,
    /// Acknowledged writes: number and token.
    written: BTreeMap<i64, u64>,
    /// Numbers of refused writes.
    refused: Vec<i64>,
    numbers: i64,
    /// Whether the run is ending: lock clients no longer acquire, stall or cancel.
    ending: bool,
}

struct LockClient {
    client: ClientId,
    open: Option<LockCall>,
    /// What the program has acquired and not released. It may be lost.
    holding: Option<Holding>,
    left: usize,
}

#[derive(Clone, Copy, Debug)]
struct Holding {
    token: u64,
    /// How many sessions of the client had ended before.
    losses: u64,
    /// Whether a write was refused, so that the program knows of its loss.
    is_fenced: bool,
}

#[derive(Clone, Copy, Debug)]
enum LockCall {
    /// With the greatest token that any client had received when the call was made.
    Acquire {
        greatest: u64,
    },
    Write {
        number: i64,
        token: u64,
    },
    Release,
}

impl World {
    /// Adds a client that makes the given number of attempts to acquire the lock.
    pub(crate) fn add_lock_client(&mut self, times: usize) {
        let number = self.lock_clients.all.len();
        let client = self.client_of(Workload::Lock(number));
        self.lock_clients.all.push(LockClient { client, open: None, holding: None, left: times });
        self.schedule(self.now, SimEvent::LockTimer(number));
    }

    /// Lets lock clients finish what they have begun, and nothing more. Their sessions stay open.
    pub(crate) fn end_lock_clients(&mut self) {
        self.lock_clients.ending = true;
        for number in 0..self.lock_clients.all.len() {
            self.pause_client(self.lock_clients.all[number].client, 0);
        }
    }

    pub(crate) fn are_lock_clients_done(&self) -> bool {
        self.lock_clients.all.iter().all(|this| this.open.is_none() && this.holding.is_none())
    }

    pub(super) fn unfinished_lock_clients(&self) -> String {
        let all = self.lock_clients.all.iter();
        let unfinished = all.filter(|this| this.open.is_some() || this.holding.is_some());
        let line = |this: &LockClient| {
            format!("client {} calls {:?}, holds {:?}\n", this.client.0, this.open, this.holding)
        };
        unfinished.map(line).collect()
    }

    pub(super) fn has_parked(&self) -> bool {
        self.lock_clients.all.iter().any(|this| self.waits_for_lock(this))
    }

    fn waits_for_lock(&self, this: &LockClient) -> bool {
        matches!(this.open, Some(LockCall::Acquire { .. }))
            && self.clients[this.client.0].latest_call.was_parked
    }

    /// Reads the log and the lock, and checks that writes are in order and that nobody holds the
    /// lock or waits for it.
    pub(crate) fn check_lock_clients(&mut self) {
        let client = self.client();
        let entries = self.call(client, log(), "read", vec![]).unwrap();
        self.check_written(&entries);
        let said = self.call(client, lock(), "__concoorddescribe__", vec![]).unwrap();
        let said = format!("{said:?}");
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

    /// Lets a lock client stall, give up its `acquire`, or make its next call.
    pub(super) fn run_lock_client(&mut self, number: usize) {
        let next = self.now + SECOND / 20 + self.random.below(SECOND);
        self.schedule(next, SimEvent::LockTimer(number));
        let (ending, this) = (self.lock_clients.ending, &self.lock_clients.all[number]);
        if self.is_client_paused(this.client) {
            return;
        }
        if !ending && self.random.chance(5) {
            return self.stall(number);
        }
        match this.open {
            None => self.next_lock_call(number),
            Some(LockCall::Acquire { .. }) if !ending && self.random.chance(15) => {
                self.give_up(number);
            }
            Some(_) => {}
        }
    }

    fn stall(&mut self, number: usize) {
        let this = &self.lock_clients.all[number];
        let (client, holds, waits) =
            (this.client, this.holding.is_some(), self.waits_for_lock(this));
        let time = self.random.below(25 * SECOND);
        self.pause_client(client, time);
        if holds {
            self.record("holder stalled");
        }
        if waits {
            self.record("waiter stalled");
        }
    }

    /// Stops waiting for an `acquire`. The session must release the lock if it comes nevertheless.
    fn give_up(&mut self, number: usize) {
        let this = &mut self.lock_clients.all[number];
        this.open = None;
        let client = this.client;
        self.abandon_latest_call(client);
    }

    fn next_lock_call(&mut self, number: usize) {
        let ending = self.lock_clients.ending;
        let this = &self.lock_clients.all[number];
        match this.holding {
            // A holder that has lost its session does not notice, and writes until it is refused.
            Some(Holding { token, is_fenced: false, .. })
                if self.has_lost_session(this) || !ending && self.random.chance(60) =>
            {
                self.write(number, token);
            }
            Some(_) => {
                self.start_lock_call(number, LockCall::Release, lock_call("release", vec![]));
            }
            None if this.left > 0 && !ending => self.acquire(number),
            None => {}
        }
    }

    fn acquire(&mut self, number: usize) {
        self.lock_clients.all[number].left -= 1;
        let arguments = match self.random.below(5) {
            0 => vec![Value::Bool(false)],
            1 | 2 => {
                let seconds = self.random.below(4_000) as f64 / 1000.0;
                vec![Value::Bool(true), Value::Float(seconds)]
            }
            _ => vec![],
        };
        let greatest = self.lock_clients.tokens.last().copied().unwrap_or_default();
        let call = lock_call("acquire", arguments);
        self.start_lock_call(number, LockCall::Acquire { greatest }, call);
        // The call and its cancellation are under way together.
        if self.random.chance(5) {
            self.give_up(number);
        }
    }

    fn write(&mut self, number: usize, token: u64) {
        self.lock_clients.numbers += 1;
        let write = LockCall::Write { number: self.lock_clients.numbers, token };
        let entry = vec![Value::Int(token as i64), Value::Int(self.lock_clients.numbers)];
        let call = NewCall {
            thread: THREAD,
            guard: Some(Box::new(Guard { object: lock(), token })),
            ..new_call(log(), "append", vec![Value::List(entry)])
        };
        self.start_lock_call(number, write, call);
    }

    fn start_lock_call(&mut self, number: usize, what: LockCall, call: NewCall) {
        self.lock_clients.all[number].open = Some(what);
        let client = self.lock_clients.all[number].client;
        self.start_call(client, call);
    }

    fn losses(&self, client: ClientId) -> u64 {
        self.clients[client.0].session.health(Duration::from_micros(self.now)).losses
    }

    /// Whether the session has ended in which the client acquired the lock.
    fn has_lost_session(&self, this: &LockClient) -> bool {
        this.holding.is_some_and(|holding| holding.losses != self.losses(this.client))
    }

    /// Checks that no ledger tells its program that it holds the lock under an outdated token. A
    /// stalled client can receive its token after its successor does.
    fn assert_one_holder(&mut self) {
        let newest = self.lock_clients.tokens.last().copied();
        let mut is_doubted = false;
        for (number, this) in self.lock_clients.all.iter().enumerate() {
            let ledger = self.clients[this.client.0].session.shared_ledger().lock().unwrap();
            let KnownToken::Known(token) = ledger.token(&lock(), THREAD) else { continue };
            is_doubted |= Some(token) != newest;
            assert!(
                Some(token) == newest || ledger.is_lost(&lock(), Duration::from_micros(self.now)),
                "client {number} believes to hold the lock with {token}, after {newest:?}"
            );
        }
        if is_doubted {
            self.record("outdated token doubted");
        }
    }

    pub(super) fn finish_lock_call(&mut self, number: usize, reply: Result<Reply, Error>) {
        let this = &self.lock_clients.all[number];
        let (client, waited) = (this.client, self.waits_for_lock(this));
        let (is_late, losses) = (self.has_lost_session(this), self.losses(client));
        let this = &mut self.lock_clients.all[number];
        let what = this.open.take().unwrap();
        match (what, reply.clone().and_then(value)) {
            (LockCall::Acquire { greatest }, Ok(Value::Int(token))) => {
                let token = u64::try_from(token).unwrap();
                assert!(token > greatest, "token {token} after {greatest}");
                assert!(self.lock_clients.tokens.insert(token), "two have the token {token}");
                if self.lock_clients.tokens.last() != Some(&token) {
                    self.record("token received after its successor");
                }
                self.assert_one_holder();
                if !self.lock_clients.ending && self.random.chance(5) {
                    // The program is interrupted just as the reply arrives.
                    self.record("token not delivered");
                    self.with_session(client, |it, now| it.release_undelivered(now, reply));
                } else {
                    let holding = Holding { token, losses, is_fenced: false };
                    self.lock_clients.all[number].holding = Some(holding);
                    self.record(if waited {
                        "lock acquired after waiting"
                    } else {
                        "lock acquired at once"
                    });
                }
            }
            (LockCall::Acquire { .. }, Ok(Value::Bool(false))) => {
                self.record(if waited { "acquire timed out" } else { "lock not acquired" });
            }
            (LockCall::Acquire { .. }, Err(Error::SessionExpired)) if waited => {
                self.record("waiter expired");
            }
            (LockCall::Acquire { .. }, Err(Error::SessionExpired | Error::Unreachable { .. }))
            | (LockCall::Write { .. }, Err(Error::SessionExpired)) => {}
            (LockCall::Write { number, token }, Ok(Value::Int(_))) => {
                assert!(!is_late, "a write ran under token {token}, whose session was over");
                self.lock_clients.written.insert(number, token);
            }
            (LockCall::Write { number, .. }, Err(Error::Refusal(Refusal::Fenced { .. })))
                if is_late =>
            {
                this.holding.as_mut().unwrap().is_fenced = true;
                self.lock_clients.refused.push(number);
                self.record("late write refused");
            }
            (LockCall::Release, Ok(Value::None)) if !is_late => this.holding = None,
            (LockCall::Release, Err(Error::Lost { why: Loss::SessionEnded, .. })) if is_late => {
                this.holding = None;
                self.record("holder expired");
            }
            (_, Err(Error::Lost { .. } | Error::Refusal(Refusal::Fenced { .. }))) => {
                panic!("the lock was lost while the session lived\n{}", self.dump());
            }
            (_, other) => panic!("{what:?} ended as {other:?}\n{}", self.dump()),
        }
        if self.random.chance(70) {
            self.next_lock_call(number);
        }
    }
}

/// Returns a call of the lock. The session records it in its ledger, as it does for a program.
fn lock_call(method: &str, arguments: Vec<Value>) -> NewCall {
    NewCall { thread: THREAD, updates_ledger: true, ..new_call(lock(), method, arguments) }
}

fn lock() -> ObjectName {
    object("concoord.object.lock.Lock", "l")
}

fn log() -> ObjectName {
    object("concoord.object.log.Log", "l")
}
