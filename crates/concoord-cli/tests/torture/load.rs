//! Clients that call an object all the time and record their calls.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use concoord::{Arguments, Client, Error, Options, Value};
use concoord_test::history::{Answer, Call, Operation};
use concoord_test::{Random, until};

use crate::gateways;

/// The number of concurrent clients.
pub(crate) const CLIENTS: usize = 6;

/// The longest pause between two calls of a client. It keeps histories short enough to be checked.
pub(crate) const PAUSE_MS: u64 = 8;

/// How long a call may take. Half of the clients wait for the end of a fault. The others give up
/// earlier, so that histories contain calls with an unknown outcome.
pub(crate) const TIMEOUTS: [Duration; 2] = [Duration::from_secs(60), Duration::from_millis(900)];

/// How many calls of one client in a row may go without a reply. With the shorter timeout that
/// takes longer than any fault.
const UNANSWERED_MAX: usize = 30;

/// The kind of object that is replicated and called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Register,
    Counter,
    FetchAdd,
    Queue,
    Lock,
    /// Locks, and writes under their fencing tokens: see [`crate::lock_load`].
    Holders,
    /// As `FetchAdd`, over HTTP: see [`crate::gateways`].
    Gateway,
    /// Transfers between accounts: see [`crate::bank`].
    Bank,
    /// Transactions over several lists: see [`crate::lists`].
    Lists,
    /// Clients and watchers of etcd's API: see [`crate::etcd_load`].
    Etcd,
    /// Readers of events: see [`crate::event_load`].
    Events,
    /// Races for the values of a unique index: see [`crate::claims`].
    Claims,
    /// Races to add children and to remove parents: see [`crate::families`].
    Families,
}

impl Kind {
    pub(crate) const ALL: [Self; 13] = [
        Self::Register,
        Self::Counter,
        Self::FetchAdd,
        Self::Queue,
        Self::Lock,
        Self::Holders,
        Self::Gateway,
        Self::Bank,
        Self::Lists,
        Self::Etcd,
        Self::Events,
        Self::Claims,
        Self::Families,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Register => "register",
            Self::Counter => "counter",
            Self::FetchAdd => "fetch-add",
            Self::Queue => "queue",
            Self::Lock => "lock",
            Self::Holders => "holders",
            Self::Gateway => "gateway",
            Self::Bank => "bank",
            Self::Lists => "lists",
            Self::Etcd => "etcd",
            Self::Events => "events",
            Self::Claims => "claims",
            Self::Families => "families",
        }
    }

    /// The class with which replicas are started.
    pub(crate) const fn class(self) -> &'static str {
        match self {
            Self::Register => "objects.Register",
            Self::Counter => concoord::proxy::Counter::CLASS,
            Self::FetchAdd | Self::Gateway => "objects.FetchAdd",
            Self::Queue => "objects.Queue",
            Self::Lock => "objects.Lock",
            Self::Holders => "concoord.object.lock.Lock",
            Self::Bank => "transactions.Account",
            Self::Lists => "transactions.List",
            Self::Etcd => "concoord.object.keyspace.Keyspace",
            Self::Events => "objects.Feed",
            Self::Claims => "transactions.Member",
            Self::Families => "transactions.Relative",
        }
    }

    pub(crate) const fn has_transactions(self) -> bool {
        matches!(self, Self::Bank | Self::Lists | Self::Claims | Self::Families)
    }

    /// How many calls a key gets before the clients use the next one. Queues have short histories,
    /// because the order of concurrent enqueues shows only when the items are dequeued. The
    /// built-in counter has a single key.
    const fn calls_per_key(self) -> u64 {
        match self {
            Self::Register | Self::FetchAdd | Self::Lock | Self::Gateway => 100,
            Self::Queue => 40,
            _ => u64::MAX,
        }
    }

    /// The call that reads the final state of a key.
    const fn last(self) -> Call {
        match self {
            Self::Register
            | Self::Counter
            | Self::Holders
            | Self::Bank
            | Self::Lists
            | Self::Claims
            | Self::Families
            | Self::Etcd
            | Self::Events => Call::Read,
            Self::FetchAdd | Self::Gateway => Call::Add(0),
            Self::Queue => Call::Dequeue,
            Self::Lock => Call::Acquire(-1),
        }
    }
}

/// Makes the log grow beyond the space that a replica has allocated. The object refuses these calls
/// because of their large arguments, but they are logged.
pub(crate) fn grow_log(kind: Kind, bootstrap: &str) {
    const CALLS: usize = 16;
    const BYTES: usize = 3 << 20;
    let options =
        Options { class: Some(kind.class().into()), timeout: TIMEOUTS[0], ..Options::default() };
    let client = Client::connect(bootstrap, options).expect("the majority serves");
    let positional = vec![Value::Bytes(vec![0; BYTES])];
    let arguments = Arguments { positional, keyword: vec![] };
    let method = match kind {
        Kind::Register => "write",
        Kind::Counter => "increment",
        Kind::FetchAdd | Kind::Gateway => "add",
        Kind::Queue => "enqueue",
        Kind::Lock => "acquire",
        Kind::Holders => "release",
        Kind::Bank => "book",
        Kind::Lists => "fail",
        Kind::Etcd => "compact",
        Kind::Events => "post",
        Kind::Claims => "claim",
        Kind::Families => "bear",
    };
    for _ in 0..CALLS {
        let result = client.call(method, &arguments);
        assert!(matches!(result, Err(Error::Raised(_))), "{result:?}");
    }
}

/// The running clients.
pub(crate) struct Load {
    shared: Arc<Shared>,
    /// Where the history is saved, to examine a failure.
    file: PathBuf,
    clients: Vec<JoinHandle<()>>,
}

struct Shared {
    /// Whether the fault may make calls fail.
    may_fail: bool,
    kind: Kind,
    bootstrap: String,
    begin: Instant,
    stop: AtomicBool,
    calls: AtomicU64,
    /// Replies per client.
    answered: Vec<AtomicU64>,
    history: Mutex<Vec<Operation>>,
    failed: OnceLock<String>,
}

impl Load {
    pub(crate) fn start(
        kind: Kind,
        bootstrap: String,
        seed: u64,
        file: PathBuf,
        may_fail: bool,
    ) -> Self {
        if kind == Kind::Gateway {
            gateways::start(bootstrap.clone());
        }
        let shared = Arc::new(Shared {
            may_fail,
            kind,
            bootstrap,
            begin: Instant::now(),
            stop: AtomicBool::new(false),
            calls: AtomicU64::new(0),
            answered: (0..CLIENTS).map(|_| AtomicU64::new(0)).collect(),
            history: Mutex::new(Vec::new()),
            failed: OnceLock::new(),
        });
        let start = |nth| {
            let shared = Arc::clone(&shared);
            thread::spawn(move || Caller::new(&shared, nth, seed).run())
        };
        let clients = (0..CLIENTS).map(start).collect();
        Self { shared, file, clients }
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

    /// Ends the load and reads the final state of each key.
    pub(crate) fn stop(mut self) -> Vec<Operation> {
        self.shared.stop.store(true, Relaxed);
        for client in self.clients.drain(..) {
            client.join().expect("a client does not panic");
        }
        let mut last = Caller::new(&self.shared, CLIENTS, 0);
        for key in 0..=self.shared.key() {
            while last.call(key, self.shared.kind.last()) != Answer::Nothing.into()
                && self.shared.kind == Kind::Queue
            {}
        }
        self.check();
        self.save();
        std::mem::take(&mut *self.shared.history())
    }

    /// Saves the history, one call per line.
    fn save(&self) {
        let file = File::create(&self.file).expect("the folder exists");
        let mut file = BufWriter::new(file);
        for operation in &*self.shared.history() {
            writeln!(file, "{operation}").expect("the disk has room");
        }
        file.flush().expect("the disk has room");
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        if thread::panicking() {
            self.save();
        }
    }
}

impl From<Answer> for CallOutcome {
    fn from(answer: Answer) -> Self {
        Self::Answered(answer)
    }
}

/// The result of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CallOutcome {
    Answered(Answer),
    /// The call may have run, may still run, or may never run.
    Unknown,
    /// The call has not run and never will.
    NotRun,
}

impl Shared {
    /// The key that clients currently use.
    fn key(&self) -> i64 {
        (self.calls.load(Relaxed) / self.kind.calls_per_key()).cast_signed()
    }

    fn now(&self) -> u64 {
        u64::try_from(self.begin.elapsed().as_nanos()).expect("a run is short")
    }

    fn history(&self) -> std::sync::MutexGuard<'_, Vec<Operation>> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One client. After a call with an unknown outcome it continues under a new identity, so that
/// later calls are not confused with that one.
struct Caller<'a> {
    shared: &'a Shared,
    nth: usize,
    client: Option<Client>,
    random: Random,
    /// Unique numbers of this client: the next value to write or enqueue, and its identity as the
    /// owner of a lock.
    number: i64,
    owner: i64,
    /// The last key and value that it read.
    seen: (i64, i64),
    holds: Option<i64>,
}

impl<'a> Caller<'a> {
    fn new(shared: &'a Shared, nth: usize, seed: u64) -> Self {
        let number = (nth as i64 + 1) * 1_000_000;
        let random = Random::new(seed.wrapping_add(nth as u64));
        Self { shared, nth, client: None, random, number, owner: number, seen: (0, 0), holds: None }
    }

    fn run(mut self) {
        let mut unanswered = 0;
        while !self.shared.stop.load(Relaxed) && self.shared.failed.get().is_none() {
            let key = self.shared.key();
            let call = self.choose(key);
            let ended = self.call(key, call);
            self.remember(key, call, ended);
            match ended {
                CallOutcome::Answered(_) => {
                    self.shared.answered[self.nth].fetch_add(1, Relaxed);
                    unanswered = 0;
                }
                CallOutcome::Unknown => unanswered += 1,
                CallOutcome::NotRun => {}
            }
            if unanswered == UNANSWERED_MAX {
                let state = format!("{:?}", self.client);
                let said = format!("client {} gets no replies: {state:.4000}", self.nth);
                self.shared.failed.set(said).unwrap_or_default();
            }
            thread::sleep(Duration::from_millis(self.random.below(PAUSE_MS)));
        }
    }

    fn choose(&mut self, key: i64) -> Call {
        self.number += 1;
        match (self.shared.kind, self.random.below(3)) {
            (Kind::Register | Kind::Counter, 0) => Call::Read,
            (Kind::Register, 1) => Call::Write(self.number),
            (Kind::Register, _) => Call::Swap { old: self.seen_under(key), new: self.number },
            (Kind::Counter, _) => Call::Increment,
            (Kind::FetchAdd | Kind::Gateway, by) => Call::Add(by.cast_signed()),
            (Kind::Queue, _) if self.random.below(5) < 2 => Call::Enqueue(self.number),
            (Kind::Queue, _) => Call::Dequeue,
            (Kind::Lock, _) if self.holds == Some(key) => Call::Release(self.owner),
            (Kind::Lock, _) => Call::Acquire(self.owner),
            (
                Kind::Holders
                | Kind::Bank
                | Kind::Lists
                | Kind::Claims
                | Kind::Families
                | Kind::Etcd
                | Kind::Events,
                _,
            ) => {
                unreachable!("it has its own clients")
            }
        }
    }

    fn seen_under(&self, key: i64) -> i64 {
        if self.seen.0 == key { self.seen.1 } else { 0 }
    }

    fn remember(&mut self, key: i64, call: Call, ended: CallOutcome) {
        match (call, ended) {
            (Call::Read, CallOutcome::Answered(Answer::Number(number))) => {
                self.seen = (key, number);
            }
            (Call::Acquire(_), CallOutcome::Answered(Answer::Flag(true))) => self.holds = Some(key),
            (Call::Release(_), CallOutcome::Answered(_)) => self.holds = None,
            (_, CallOutcome::Unknown) => {
                self.number += 1;
                self.owner = self.number;
                self.holds = None;
            }
            _ => {}
        }
    }

    /// Makes a call and records it.
    fn call(&mut self, key: i64, call: Call) -> CallOutcome {
        self.shared.calls.fetch_add(1, Relaxed);
        let start = self.shared.now();
        let result = self.send(key, call);
        let end = self.shared.now();
        let ended = match &result {
            Ok(value) => to_answer(value).map_or(CallOutcome::Unknown, CallOutcome::Answered),
            Err(error) if error.outcome_unknown() => CallOutcome::Unknown,
            Err(Error::Unreachable { .. } | Error::Refusal(_)) => CallOutcome::NotRun,
            Err(error) if error.is_overloaded() => CallOutcome::NotRun,
            Err(_) => CallOutcome::Unknown,
        };
        let expected = match &result {
            Ok(_) => matches!(ended, CallOutcome::Answered(_)),
            Err(_) if !self.shared.may_fail => false,
            Err(error) => error.outcome_unknown() || ended == CallOutcome::NotRun,
        };
        if !expected {
            let said = format!("client {}: {call:?} under key {key}: {result:?}", self.nth);
            self.shared.failed.set(said).unwrap_or_default();
        }
        let end = match ended {
            CallOutcome::Answered(answer) => Some((end, answer)),
            CallOutcome::Unknown => None,
            CallOutcome::NotRun => return ended,
        };
        self.shared.history().push(Operation { client: self.nth, key, call, start, end });
        ended
    }

    fn send(&mut self, key: i64, call: Call) -> Result<Value, Error> {
        if let (Kind::Gateway, Call::Add(by)) = (self.shared.kind, call) {
            return gateways::add(key, by, &mut self.random).map_err(Error::Refused);
        }
        let client = if let Some(client) = &self.client {
            client
        } else {
            let timeout =
                TIMEOUTS[if self.shared.may_fail { self.nth % TIMEOUTS.len() } else { 0 }];
            let options = Options {
                class: Some(self.shared.kind.class().into()),
                timeout,
                ..Options::default()
            };
            let reads = if self.nth.is_multiple_of(2) { "followers" } else { "leader" };
            let bootstrap = format!("{}?reads={reads}", self.shared.bootstrap);
            self.client.insert(Client::connect(&bootstrap, options)?)
        };
        let (method, mut positional) = request(self.shared.kind, call);
        if self.shared.kind != Kind::Counter {
            positional.insert(0, Value::Int(key));
        }
        client.call(method, &Arguments { positional, keyword: vec![] })
    }
}

fn request(kind: Kind, call: Call) -> (&'static str, Vec<Value>) {
    match call {
        Call::Read if kind == Kind::Counter => ("getvalue", vec![]),
        Call::Read => ("read", vec![]),
        Call::Write(number) => ("write", vec![Value::Int(number)]),
        Call::Swap { old, new } => ("swap", vec![Value::Int(old), Value::Int(new)]),
        Call::Increment => ("increment", vec![]),
        Call::Add(by) => ("add", vec![Value::Int(by)]),
        Call::Enqueue(item) => ("enqueue", vec![Value::Int(item)]),
        Call::Dequeue => ("dequeue", vec![]),
        Call::Acquire(owner) => ("acquire", vec![Value::Int(owner)]),
        Call::Release(owner) => ("release", vec![Value::Int(owner)]),
    }
}

fn to_answer(value: &Value) -> Option<Answer> {
    match value {
        Value::None => Some(Answer::Nothing),
        Value::Int(number) => Some(Answer::Number(*number)),
        Value::Bool(flag) => Some(Answer::Flag(*flag)),
        _ => None,
    }
}
