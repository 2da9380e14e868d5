//! Clients that run transactions over several objects all the time, and record them. A [`Workload`]
//! chooses the transactions and judges the history.
//!
//! Half are methods that use `concoord.get`, and half go through `Client::transaction`. Small caches
//! and constant backups make them use changed, cached and evicted objects.

use std::fmt::{Debug, Write as _};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use concoord::{Arguments, CallOptions, Client, Error, ObjectName, Options, Value};
use concoord_test::transaction::{Outcome, Transaction};
use concoord_test::{Random, until};

use crate::load::{CLIENTS, Kind, PAUSE_MS, TIMEOUTS};

/// A run lasts until this many transactions were recorded, even on a slow machine.
const TRANSACTIONS_MIN: usize = 200;

/// The exceptions with which the classes or their indexes abort a transaction.
const ABORTED: [&str; 3] = ["AbortedError", "BrokenReferenceError", "DuplicateError"];

/// A kind of transactions.
pub(crate) trait Workload: 'static {
    const KIND: Kind;
    type Request: Debug + Send;
    type Reply: Debug + Send;

    /// The call that prepares the objects, if they need one.
    fn opening() -> Option<Call>;

    /// Chooses the transaction with this number. The numbers count from 0.
    fn choose(number: u64, random: &mut Random) -> Self::Request;

    fn is_read_only(request: &Self::Request) -> bool;

    /// The request as a single call of an atomic or read-only method.
    fn as_method(request: &Self::Request) -> Call;

    /// The request as a call for each of its steps. The method returns a list of their results.
    fn as_steps(request: &Self::Request) -> Vec<Call>;

    /// Converts the results of the steps. Returns `None` if the request can't have them.
    fn reply(request: &Self::Request, results: &[Value]) -> Option<Self::Reply>;

    /// Reads the final state, and checks the history. Returns the verdict, or the anomalies.
    fn judge(history: &mut History<Self>, caller: &Caller) -> Result<String, String>;
}

pub(crate) type History<W> = Vec<Transaction<<W as Workload>::Request, <W as Workload>::Reply>>;

/// A call of an object of the workload's class.
pub(crate) struct Call {
    name: String,
    method: &'static str,
    arguments: Arguments,
}

impl Call {
    pub(crate) fn new(name: &impl ToString, method: &'static str, positional: Vec<Value>) -> Self {
        Self {
            name: name.to_string(),
            method,
            arguments: Arguments { positional, keyword: vec![] },
        }
    }
}

/// Returns the numbers in a list.
pub(crate) fn numbers(list: &Value) -> Option<Vec<i64>> {
    let Value::List(items) = list else { return None };
    items.iter().map(number).collect()
}

pub(crate) const fn number(value: &Value) -> Option<i64> {
    if let Value::Int(number) = value { Some(*number) } else { None }
}

/// How clients send their transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Sending {
    /// Half of them as a call of a method, and half through [`Client::transaction`].
    Atomically,
    /// Each step is a call of its own. The checkers must detect this.
    OneByOne,
}

/// The settings of a load.
pub(crate) struct Setup {
    pub(crate) bootstrap: String,
    pub(crate) seed: u64,
    /// Where the history is saved, to examine a failure.
    pub(crate) file: PathBuf,
    /// Whether the fault may make calls fail.
    pub(crate) may_fail: bool,
    pub(crate) sending: Sending,
}

/// The running clients.
pub(crate) struct TransactionLoad<W: Workload> {
    shared: Arc<Shared<W>>,
    clients: Vec<JoinHandle<()>>,
}

struct Shared<W: Workload> {
    setup: Setup,
    begin: Instant,
    stop: AtomicBool,
    started: AtomicU64,
    /// Replies per client.
    answered: [AtomicU64; CLIENTS],
    /// Whether a write has committed as a transaction of the client, and one as a method.
    has_written: [AtomicBool; 2],
    history: Mutex<History<W>>,
    failed: OnceLock<String>,
}

impl<W: Workload> TransactionLoad<W> {
    pub(crate) fn start(setup: Setup) -> Self {
        if let Some(call) = W::opening() {
            let caller = Caller::new(W::KIND, &setup.bootstrap, TIMEOUTS[0]);
            caller.call(&call).expect("no fault has begun");
        }
        let shared = Arc::new(Shared {
            setup,
            begin: Instant::now(),
            stop: AtomicBool::new(false),
            started: AtomicU64::new(0),
            answered: Default::default(),
            has_written: Default::default(),
            history: Mutex::default(),
            failed: OnceLock::new(),
        });
        let start = |nth| {
            let shared: Arc<Shared<W>> = Arc::clone(&shared);
            thread::spawn(move || shared.run_client(nth))
        };
        let clients = (0..CLIENTS).map(start).collect();
        Self { shared, clients }
    }

    /// Waits until each client has received replies to calls that it made after this moment.
    pub(crate) fn wait_for_progress(&self) {
        let counts = || self.shared.answered.iter().map(|count| count.load(Relaxed));
        // The first reply may belong to an earlier call.
        let goals: Vec<u64> = counts().map(|count| count + 2).collect();
        until("each client gets replies", || {
            self.check();
            counts().zip(&goals).all(|(count, goal)| count >= *goal)
        });
    }

    /// Panics if a call ended with an unexpected result.
    pub(crate) fn check(&self) {
        assert_eq!(self.shared.failed.get(), None);
    }

    /// Ends the load and judges it. Returns its figures, or panics.
    pub(crate) fn finish(mut self, faults: u64) -> serde_json::Value {
        until("the history is long enough", || {
            self.check();
            self.shared.history().len() >= TRANSACTIONS_MIN
        });
        self.shared.stop.store(true, Relaxed);
        for client in self.clients.drain(..) {
            client.join().expect("a client does not panic");
        }
        self.check();
        let mut history = self.shared.history();
        let answered = history.iter().filter(|it| !matches!(it.outcome, Outcome::Unknown));
        let mut ends: Vec<u64> = answered.map(|it| it.end).collect();
        ends.sort_unstable();
        let gap = ends.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default();
        let unknown = history.len() - ends.len();
        let aborted = history.iter().filter(|it| matches!(it.outcome, Outcome::Aborted)).count();
        let caller = Caller::new(W::KIND, &self.shared.setup.bootstrap, TIMEOUTS[0]);
        let verdict = W::judge(&mut history, &caller);
        let verdict = verdict.unwrap_or_else(|anomalies| panic!("{anomalies}"));
        let has_written = self.shared.has_written.each_ref().map(|it| it.load(Relaxed));
        assert!(aborted > 0 && has_written == [true; 2], "{aborted} aborted; {has_written:?}");
        serde_json::json!({
            "faults": faults,
            "ok": ends.len(),
            "unknown": unknown,
            "gap_ms": gap / 1_000_000,
            "verdict": format!("{verdict}, {aborted} aborted"),
        })
    }
}

impl<W: Workload> Drop for TransactionLoad<W> {
    /// Saves the history, with the numbers of its lines.
    fn drop(&mut self) {
        let mut text = String::new();
        for (line, transaction) in self.shared.history().iter().enumerate() {
            writeln!(text, "{line}: {transaction:?}").expect("a string grows");
        }
        std::fs::write(&self.shared.setup.file, text).expect("the disk has room");
    }
}

impl<W: Workload> Shared<W> {
    fn run_client(&self, client: usize) {
        let Setup { bootstrap, seed, may_fail, sending, .. } = &self.setup;
        let timeout = TIMEOUTS[if *may_fail { client % TIMEOUTS.len() } else { 0 }];
        let caller = Caller::new(W::KIND, bootstrap, timeout);
        let mut random = Random::new(seed.wrapping_add(client as u64));
        while !self.stop.load(Relaxed) && self.failed.get().is_none() {
            thread::sleep(Duration::from_millis(random.below(PAUSE_MS)));
            let request = W::choose(self.started.fetch_add(1, Relaxed), &mut random);
            let (start, is_method) = (self.now(), random.chance(50));
            let result = match sending {
                Sending::Atomically if is_method => caller.call(&W::as_method(&request)),
                Sending::Atomically => caller.transact(&W::as_steps(&request)),
                Sending::OneByOne => caller.call_each(&W::as_steps(&request)),
            };
            let end = self.now();
            let outcome = match &result {
                Ok(Value::List(results)) => W::reply(&request, results).map(Outcome::Committed),
                Err(Error::Raised(error)) if ABORTED.contains(&&*error.name) => {
                    Some(Outcome::Aborted)
                }
                Err(error) if *may_fail && error.outcome_unknown() => Some(Outcome::Unknown),
                // It has not run. If it has any effect, the checkers find that without a record.
                Err(Error::Unreachable { .. }) if *may_fail => continue,
                Err(error) if *may_fail && error.is_overloaded() => continue,
                _ => None,
            };
            let Some(outcome) = outcome else {
                let said = format!("client {client}: {request:?}: {result:?}");
                return self.failed.set(said).unwrap_or_default();
            };
            if !matches!(outcome, Outcome::Unknown) {
                self.answered[client].fetch_add(1, Relaxed);
            }
            if matches!(outcome, Outcome::Committed(_)) && !W::is_read_only(&request) {
                self.has_written[usize::from(is_method)].store(true, Relaxed);
            }
            self.history().push(Transaction { client, request, start, end, outcome });
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.begin.elapsed().as_nanos()).expect("a run is short")
    }

    fn history(&self) -> MutexGuard<'_, History<W>> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A client of the objects of one class.
pub(crate) struct Caller {
    client: Client,
    class: &'static str,
    timeout: Duration,
}

impl Caller {
    fn new(kind: Kind, bootstrap: &str, timeout: Duration) -> Self {
        let options = Options { class: Some(kind.class().into()), timeout, ..Options::default() };
        let client = Client::lazy(bootstrap, options).expect("the addresses are valid");
        Self { client, class: kind.class(), timeout }
    }

    pub(crate) fn call(&self, call: &Call) -> Result<Value, Error> {
        let options = CallOptions { object: Some(self.object(call)), ..CallOptions::default() };
        self.client.call_as(&options, call.method, &call.arguments, self.timeout, &mut || false)
    }

    fn transact(&self, calls: &[Call]) -> Result<Value, Error> {
        let mut transaction = concoord::Transaction::new();
        for call in calls {
            transaction.call(&self.object(call), call.method, &call.arguments)?;
        }
        Ok(Value::List(self.client.transaction(&transaction)?))
    }

    fn call_each(&self, calls: &[Call]) -> Result<Value, Error> {
        calls.iter().map(|call| self.call(call)).collect::<Result<_, _>>().map(Value::List)
    }

    fn object(&self, call: &Call) -> ObjectName {
        ObjectName { class: self.class.into(), name: call.name.clone() }
    }
}
