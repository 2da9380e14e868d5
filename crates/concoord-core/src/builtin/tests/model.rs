//! Model test of all objects that callers acquire: locks, semaphores and elections.
//!
//! The test makes random calls, advances the clock, cancels calls and ends sessions. After each
//! step it compares the object with a simple model of its holders and waiting calls.

use std::collections::BTreeMap;

use concoord_protocol::call::{CallId, Caller};
use concoord_protocol::value::Value;

use super::harness::{ObjectHarness, SeededRandom, thread};
use crate::object::Object;

/// A pair of methods that acquire and release the object.
struct Mode {
    acquire: &'static str,
    /// Whether the methods behave like a lock's methods: `acquire` has the parameter `blocking` before
    /// the timeout, and a holder may acquire the lock again.
    is_lock: bool,
    release: &'static str,
}

/// The holders by fencing token.
type Holders = BTreeMap<u64, Holder>;

#[derive(Clone, Copy)]
struct Holder {
    caller: Caller,
    /// The index of the mode.
    mode: usize,
    levels: u64,
}

struct ModelTest<O> {
    harness: ObjectHarness<O>,
    random: SeededRandom,
    modes: &'static [Mode],
    /// Returns whether these callers may hold the object at the same time, each in its mode.
    is_allowed: fn(&[(Caller, usize)]) -> bool,
    held: Holders,
    /// The waiting calls, in order.
    waiting: Vec<(CallId, Caller, usize)>,
    /// The number of results that were checked.
    seen: usize,
    last_token: u64,
    /// The number of acquisitions.
    permits: u64,
    /// The fencing tokens that were released.
    released: Vec<u64>,
}

const STEPS: u64 = 3_000;

/// Runs the test with several seeds.
fn run<O: Object>(
    make: impl Fn() -> ObjectHarness<O>,
    modes: &'static [Mode],
    is_allowed: fn(&[(Caller, usize)]) -> bool,
) {
    for seed in 0..8 {
        let mut test = ModelTest {
            harness: make(),
            random: SeededRandom::new(seed),
            modes,
            is_allowed,
            held: Holders::new(),
            waiting: Vec::new(),
            seen: 0,
            last_token: 0,
            permits: 0,
            released: Vec::new(),
        };
        for _ in 0..STEPS {
            test.step();
            test.check();
        }
        assert!(test.permits > STEPS / 20, "the object was hardly ever acquired");
    }
}

impl<O: Object> ModelTest<O> {
    fn step(&mut self) {
        let caller = thread(1 + self.random.below(4), self.random.below(2));
        let is_parked = self.waiting.iter().any(|(_, waiter, _)| *waiter == caller);
        match self.random.below(20) {
            0 => {
                let ms = self.random.below(60);
                self.harness.advance(ms);
            }
            1 if !self.waiting.is_empty() => {
                let at = self.random.below(self.waiting.len() as u64) as usize;
                let (call, ..) = self.waiting.remove(at);
                self.harness.cancel(call);
            }
            2 => {
                let session = caller.session;
                self.held.retain(|_, holder| holder.caller.session != session);
                self.waiting.retain(|(call, ..)| call.session != session);
                self.harness.end_session(session.0);
                // What the session acquired while it ended was released immediately.
                let mut at = 0;
                self.harness.results.retain(|(call, _)| {
                    at += 1;
                    at <= self.seen || call.session != session
                });
            }
            3..10 if !is_parked => self.acquire(caller),
            10.. if !self.held.is_empty() => self.release(),
            _ => {}
        }
        self.check_results();
    }

    fn acquire(&mut self, caller: Caller) {
        let at = self.random.below(self.modes.len() as u64) as usize;
        let mode = &self.modes[at];
        let mut arguments = if mode.is_lock { vec![Value::Bool(true)] } else { vec![Value::None] };
        match self.random.below(3) {
            0 => arguments.clear(),
            1 => arguments.push(Value::Float(self.random.below(100) as f64 / 1000.0)),
            _ if mode.is_lock => arguments = vec![Value::Bool(false)],
            _ => arguments.push(Value::Int(0)),
        }
        match self.harness.call(caller, mode.acquire, arguments) {
            Err(call) => self.waiting.push((call, caller, at)),
            Ok(Ok(Value::Int(token))) => {
                assert!(
                    self.waiting.is_empty() || self.is_holder(caller),
                    "a new call overtakes waiting ones"
                );
                self.acquired(token as u64, caller, at);
            }
            // The object is not free, or the caller can't acquire it in this mode.
            Ok(Ok(Value::Bool(false)) | Err(_)) => {}
            Ok(other) => panic!("{other:?}"),
        }
    }

    fn is_holder(&self, caller: Caller) -> bool {
        self.held.values().any(|holder| holder.caller == caller)
    }

    fn release(&mut self) {
        let at = self.random.below(self.held.len() as u64) as usize;
        let Some(Holder { caller, .. }) = self.held.values().nth(at).copied() else { return };
        if self.waiting.iter().any(|(_, waiter, _)| *waiter == caller) {
            return;
        }
        let last = self.held.iter_mut().rfind(|(_, holder)| holder.caller == caller);
        let Some((token, holder)) = last else { return };
        let (token, mode) = (*token, holder.mode);
        holder.levels -= 1;
        if holder.levels == 0 {
            self.held.remove(&token);
            self.released.push(token);
        }
        self.harness.returns(caller, self.modes[mode].release, vec![]);
    }

    fn acquired(&mut self, token: u64, caller: Caller, mode: usize) {
        if let Some(holder) = self.held.get_mut(&token) {
            assert_eq!(
                (holder.caller, holder.mode),
                (caller, mode),
                "two holders have the same token"
            );
            holder.levels += u64::from(self.modes[mode].is_lock);
            return;
        }
        assert!(token > self.last_token, "token {token} comes after {}", self.last_token);
        self.last_token = token;
        self.permits += 1;
        self.held.insert(token, Holder { caller, mode, levels: 1 });
    }

    /// Checks the results of calls that waited.
    fn check_results(&mut self) {
        let results: Vec<_> = self.harness.results[self.seen..].to_vec();
        self.seen += results.len();
        // Remove calls that timed out first: others may have acquired the object in the same step,
        // since these no longer wait before them.
        for (call, end) in &results {
            if *end == Ok(Value::Bool(false)) {
                self.waiting.retain(|(waiter, ..)| waiter != call);
            }
        }
        for (call, end) in results {
            let Ok(Value::Int(token)) = end else { continue };
            let (first, caller, mode) = self.waiting.remove(0);
            assert_eq!(first, call, "a later call acquires the object first");
            self.acquired(token as u64, caller, mode);
        }
    }

    fn check(&self) {
        let mut holders: Vec<_> =
            self.held.values().map(|holder| (holder.caller, holder.mode)).collect();
        assert!((self.is_allowed)(&holders), "these hold it at the same time: {holders:?}");
        for session in 1..=4 {
            let of_session = self.held.values().filter(|holder| holder.caller.session.0 == session);
            assert_eq!(
                self.harness.hold_count(session),
                of_session.count() as u64,
                "the hold count is wrong"
            );
        }
        assert!(self.held.keys().all(|token| self.harness.object.guards(*token)));
        let late = self.released.iter().rev().take(8);
        assert!(late.into_iter().all(|token| !self.harness.object.guards(*token)));
        if let Some((_, caller, mode)) = self.waiting.first() {
            holders.push((*caller, *mode));
            assert!(
                !(self.is_allowed)(&holders),
                "a call waits although it could acquire the object"
            );
        }
    }
}

const fn mode(acquire: &'static str, release: &'static str) -> Mode {
    Mode { acquire, is_lock: true, release }
}

static PLAIN: [Mode; 1] = [mode("acquire", "release")];

#[test]
fn lock_has_one_holder() {
    run(|| ObjectHarness::new(super::lock::Lock::default()), &PLAIN, |holders| holders.len() <= 1);
}

#[test]
fn rlock_has_one_holder() {
    run(
        || ObjectHarness::new(super::lock::Lock::reentrant()),
        &PLAIN,
        |holders| holders.len() <= 1,
    );
}

#[test]
fn lock_of_condition_has_one_holder() {
    run(
        || ObjectHarness::new(super::condition::Condition::default()),
        &PLAIN,
        |holders| holders.len() <= 1,
    );
}

#[test]
fn semaphore_has_at_most_as_many_holders_as_permits() {
    let make = || {
        let mut harness = ObjectHarness::new(super::semaphore::Semaphore::bounded());
        harness.returns(thread(9, 0), "__concoordinit__", vec![Value::Int(3)]);
        harness
    };
    run(make, &PLAIN, |holders| holders.len() <= 3);
}

#[test]
fn read_write_lock_has_one_writer_or_many_readers() {
    static MODES: [Mode; 2] =
        [mode("acquire_read", "release_read"), mode("acquire_write", "release_write")];
    run(
        || ObjectHarness::new(super::readwritelock::ReadWriteLock::default()),
        &MODES,
        |holders| {
            let writer = holders.iter().find(|(_, mode)| *mode == 1).map(|(caller, _)| *caller);
            // A writer may be the only reader as well.
            writer.is_none_or(|writer| {
                holders.iter().filter(|(_, mode)| *mode == 1).count() == 1
                    && holders.iter().all(|(caller, _)| *caller == writer)
            })
        },
    );
}

#[test]
fn election_has_one_leader() {
    static MODES: [Mode; 1] = [Mode { acquire: "campaign", is_lock: false, release: "resign" }];
    run(
        || ObjectHarness::new(super::election::Election::default()),
        &MODES,
        |holders| holders.len() <= 1,
    );
}
