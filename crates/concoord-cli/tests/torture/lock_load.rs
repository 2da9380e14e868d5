//! Clients that contend for locks and write under their fencing tokens.
//!
//! ```text
//! thread ─ acquire ─▶ lock ─ token ─▶ guarded write ─▶ log of the lock ─▶ release
//!   │                                       ▲
//!   └─ after the release, or after a pause longer than the session: refused
//! ```
//!
//! The log of a lock contains the tokens in the order of the writes, so it shows whether a holder
//! wrote after the next one.

use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write as _, stdin};
use std::path::PathBuf;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use concoord::{
    Arguments, CallOptions, Client, Error, Guard, ObjectName, Options, Refusal, ReleaseOnCancel,
    ReleaseWhen, Value,
};
use concoord_test::lock_checker::{Grant, Write, WriteOutcome, check_lock};
use concoord_test::{Random, until};
use rustix::process::{Pid, Signal, kill_process};

const LOCK: &str = "concoord.object.lock.Lock";
const LOG: &str = "concoord.object.log.Log";

/// Sessions, and threads that share each of them.
const CLIENTS: usize = 8;
const THREADS: usize = 4;

/// Locks for which all threads contend. One more lock is held by paused processes. It changes hands
/// only when their sessions expire.
const LOCKS: u64 = 3;
const PAUSED: u64 = LOCKS;

/// The limit for a call, including the wait for a lock. A longer wait means that the waiter was
/// lost.
const TIMEOUT: Duration = Duration::from_secs(60);

/// How many entries of a log are read at a time.
const PAGE: i64 = 10_000;

/// A client in its own process, which is paused while it holds a lock.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Pausable {
    #[arg(long)]
    boot: String,
    /// Number of its first write; the one after the pause has the next number
    #[arg(long)]
    number: i64,
}

/// The running clients.
pub(crate) struct LockLoad {
    shared: Arc<Shared>,
    /// Where the record is saved, to examine a failure.
    file: PathBuf,
    threads: Vec<JoinHandle<()>>,
    /// When the load was told to stop. Calls are rare after that.
    stopped: u64,
}

struct Shared {
    bootstrap: String,
    begin: Instant,
    stop: AtomicBool,
    number: AtomicI64,
    /// Replies per thread.
    answered: Vec<AtomicU64>,
    record: Mutex<Record>,
    failed: OnceLock<String>,
}

#[derive(Debug, Default)]
struct Record {
    grants: Vec<Grant>,
    writes: Vec<Write>,
    /// When calls ended.
    ends: Vec<u64>,
    unknown: u64,
    /// Acquires that did not get the lock: without waiting, after a timeout, or cancelled.
    not_acquired: u64,
    /// Holders that were paused for longer than their session.
    paused: u64,
}

impl LockLoad {
    pub(crate) fn start(bootstrap: String, seed: u64, file: PathBuf) -> Self {
        let shared = Arc::new(Shared {
            bootstrap,
            begin: Instant::now(),
            stop: AtomicBool::new(false),
            number: AtomicI64::new(0),
            answered: (0..CLIENTS * THREADS).map(|_| AtomicU64::new(0)).collect(),
            record: Mutex::default(),
            failed: OnceLock::new(),
        });
        let mut threads = Vec::new();
        for nth in 0..CLIENTS {
            let client = Arc::new(shared.client());
            for thread in nth * THREADS..(nth + 1) * THREADS {
                let random = Random::new(seed.wrapping_add(thread as u64));
                let (shared, client) = (Arc::clone(&shared), Arc::clone(&client));
                let turns =
                    move || Contender { shared: &shared, client: &client, random }.run(thread);
                threads.push(thread::spawn(turns));
            }
        }
        let late = Arc::clone(&shared);
        threads.push(thread::spawn(move || late.pause_holders()));
        Self { shared, file, threads, stopped: u64::MAX }
    }

    /// Waits until each thread has received replies to calls that it made after this moment.
    pub(crate) fn wait_for_progress(&self) {
        let counts = || self.shared.answered.iter().map(|count| count.load(Relaxed));
        // The first reply may belong to an earlier call.
        let goals: Vec<u64> = counts().map(|count| count + 2).collect();
        until("each thread gets replies", || {
            self.check();
            counts().zip(&goals).all(|(count, goal)| count >= *goal)
        });
    }

    /// Panics if a call ended with an unexpected result.
    pub(crate) fn check(&self) {
        assert_eq!(self.shared.failed.get(), None);
    }

    /// Ends the load. All waiters get their locks, and then all locks must be free.
    pub(crate) fn stop(&mut self) {
        self.stopped = self.shared.now();
        self.shared.stop.store(true, Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().expect("a client does not panic");
        }
        self.check();
        let client = self.shared.client();
        for lock in 0..=PAUSED {
            until(&format!("lock {lock} is free"), || is_free(&client, lock));
        }
    }

    /// Checks the record and returns its figures. Panics if the record is wrong, or if a call
    /// failed and `may_fail` is false.
    pub(crate) fn finish(&self, faults: u64, may_fail: bool) -> serde_json::Value {
        self.save();
        let client = self.shared.client();
        let record = self.shared.record();
        assert!(may_fail || record.unknown == 0, "{} calls failed", record.unknown);
        assert!(record.paused > 0, "no holder was paused for longer than its session");
        for lock in 0..=PAUSED {
            let judged = check_lock(lock, &record.grants, &record.writes, &log(&client, lock));
            judged.unwrap_or_else(|why| panic!("lock {lock}: {why}"));
        }
        let mut ends = record.ends.clone();
        ends.sort_unstable();
        let busy = &ends[..ends.partition_point(|end| *end < self.stopped)];
        let gap = busy.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default();
        let refused =
            record.writes.iter().filter(|write| write.ended == WriteOutcome::Refused).count();
        let verdict = format!(
            "one holder: {} tokens, {} not acquired, {refused} writes refused, {} paused",
            record.grants.len(),
            record.not_acquired,
            record.paused,
        );
        serde_json::json!({
            "faults": faults,
            "ok": ends.len(),
            "unknown": record.unknown,
            "gap_ms": gap / 1_000_000,
            "verdict": verdict,
        })
    }

    /// Saves the record, one event per line.
    fn save(&self) {
        let mut file = BufWriter::new(File::create(&self.file).expect("the folder exists"));
        let record = self.shared.record();
        let lines = record.grants.iter().map(|grant| format!("{grant:?}"));
        for line in lines.chain(record.writes.iter().map(|write| format!("{write:?}"))) {
            writeln!(file, "{line}").expect("the disk has room");
        }
        file.flush().expect("the disk has room");
    }
}

impl Drop for LockLoad {
    fn drop(&mut self) {
        if thread::panicking() {
            self.save();
        }
    }
}

impl Shared {
    fn client(&self) -> Client {
        connect(&self.bootstrap)
    }

    fn now(&self) -> u64 {
        u64::try_from(self.begin.elapsed().as_nanos()).expect("a run is short")
    }

    fn record(&self) -> std::sync::MutexGuard<'_, Record> {
        self.record.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_over(&self) -> bool {
        self.stop.load(Relaxed) || self.failed.get().is_some()
    }

    /// Starts processes that hold a lock, and pauses each until another client has acquired the
    /// lock. Then the process continues and writes under its old token.
    fn pause_holders(&self) {
        let client = self.client();
        let mut contender = Contender { shared: self, client: &client, random: Random::new(0) };
        // At least one holder must be paused, even if the run is over.
        while !self.is_over() || self.failed.get().is_none() && self.record().paused == 0 {
            let number = self.number.fetch_add(2, Relaxed);
            let mut paused = PausedHolder::start(&self.bootstrap, number);
            let asked = self.now();
            let Some(said) = paused.next_line() else { continue };
            let (token, first) = said.split_once(' ').expect("the line has a token and a result");
            let token = token.parse().expect("a token is a number");
            let first = outcome(first);
            let acquired = self.now();
            paused.signal(Signal::STOP);
            self.record().grants.push(Grant {
                lock: PAUSED,
                token,
                acquired,
                held_until: asked,
                is_released: false,
            });
            let grant = contender.acquire(PAUSED, &Wait::Forever);
            paused.signal(Signal::CONT);
            let ended = paused.write_late();
            let write =
                |number, is_late, ended| Write { lock: PAUSED, token, number, is_late, ended };
            let mut record = self.record();
            record.writes.push(write(number, false, first));
            // If nobody else acquired the lock, the process may still hold it.
            record.writes.push(write(number + 1, grant.is_some(), ended));
            record.paused += u64::from(grant.is_some() && ended == WriteOutcome::Refused);
            record.ends.push(self.now());
            drop(record);
            if let Some(grant) = grant {
                contender.hold(grant);
            }
        }
    }
}

fn connect(bootstrap: &str) -> Client {
    let options = Options { class: Some(LOCK.into()), timeout: TIMEOUT, name: "0".into() };
    Client::lazy(bootstrap, options).expect("the addresses are valid")
}

/// How long an acquire waits.
enum Wait {
    Forever,
    None,
    Ms(u64),
    /// Until its caller cancels it.
    CancelledAfter(Duration),
}

/// One thread of a client.
struct Contender<'a> {
    shared: &'a Shared,
    client: &'a Client,
    random: Random,
}

impl Contender<'_> {
    fn run(mut self, nth: usize) {
        while !self.shared.is_over() {
            let lock = self.random.below(LOCKS);
            let wait = match self.random.below(10) {
                0 => Wait::None,
                1 | 2 => Wait::Ms(1 + self.random.below(300)),
                3 => Wait::CancelledAfter(Duration::from_millis(self.random.below(150))),
                _ => Wait::Forever,
            };
            if let Some(grant) = self.acquire(lock, &wait) {
                self.hold(grant);
            }
            self.shared.answered[nth].fetch_add(1, Relaxed);
        }
    }

    /// Writes a few times and releases the lock. Sometimes writes once more after that.
    fn hold(&mut self, mut grant: Grant) {
        for _ in 0..=self.random.below(3) {
            let began = self.shared.now();
            if self.write(&grant, false) == WriteOutcome::Done {
                grant.held_until = began;
            }
        }
        self.release(&mut grant);
        if grant.is_released && self.random.below(4) == 0 {
            self.write(&grant, true);
        }
        self.shared.record().grants.push(grant);
    }

    fn acquire(&mut self, lock: u64, wait: &Wait) -> Option<Grant> {
        let positional = match wait {
            Wait::Forever | Wait::CancelledAfter(_) => vec![],
            Wait::None => vec![Value::Bool(false)],
            Wait::Ms(ms) => vec![Value::Bool(true), Value::Float(*ms as f64 / 1000.0)],
        };
        let call_options = CallOptions {
            object: Some(name(LOCK, lock)),
            release_on_cancel: Some(ReleaseOnCancel {
                method: "release".into(),
                when: ReleaseWhen::GotToken,
            }),
            ..CallOptions::default()
        };
        let (asked, began) = (self.shared.now(), Instant::now());
        let mut is_unwanted = || match wait {
            Wait::CancelledAfter(after) => began.elapsed() >= *after,
            _ => false,
        };
        let arguments = Arguments { positional, keyword: vec![] };
        let result =
            self.client.call_as(&call_options, "acquire", &arguments, TIMEOUT, &mut is_unwanted);
        let acquired = self.ended();
        match result {
            Ok(Value::Int(token)) => {
                let token = token.cast_unsigned();
                let held_until = asked;
                return Some(Grant { lock, token, acquired, held_until, is_released: false });
            }
            Ok(Value::Bool(false)) if !matches!(wait, Wait::Forever) => {
                self.shared.record().not_acquired += 1;
            }
            Err(Error::Interrupted) if matches!(wait, Wait::CancelledAfter(_)) => {
                self.shared.record().not_acquired += 1;
            }
            Err(Error::SessionExpired) => self.shared.record().unknown += 1,
            other => self.fail("acquire", lock, &other),
        }
        None
    }

    fn write(&self, grant: &Grant, is_late: bool) -> WriteOutcome {
        let (lock, token) = (grant.lock, grant.token);
        let number = self.shared.number.fetch_add(1, Relaxed);
        let result = write(self.client, lock, token, number);
        self.ended();
        let ended = match &result {
            Ok(_) => WriteOutcome::Done,
            Err(Error::Refusal(Refusal::Fenced { .. })) => WriteOutcome::Refused,
            Err(error) => {
                if *error != Error::SessionExpired {
                    self.fail("write", lock, &result);
                }
                self.shared.record().unknown += 1;
                WriteOutcome::Unknown
            }
        };
        self.shared.record().writes.push(Write { lock, token, number, is_late, ended });
        ended
    }

    /// Releases the lock if it is still held.
    fn release(&self, grant: &mut Grant) {
        let call_options = CallOptions {
            object: Some(name(LOCK, grant.lock)),
            guard: Some(guard(grant.lock, grant.token)),
            ..CallOptions::default()
        };
        let began = self.shared.now();
        let arguments = Arguments::default();
        let result =
            self.client.call_as(&call_options, "release", &arguments, TIMEOUT, &mut || false);
        self.ended();
        match result {
            Ok(_) => (grant.held_until, grant.is_released) = (began, true),
            Err(Error::Refusal(Refusal::Fenced { .. })) => {}
            Err(Error::SessionExpired) => self.shared.record().unknown += 1,
            other => self.fail("release", grant.lock, &other),
        }
    }

    /// Records that a call has ended. Returns the time.
    fn ended(&self) -> u64 {
        let now = self.shared.now();
        self.shared.record().ends.push(now);
        now
    }

    fn fail(&self, what: &str, lock: u64, result: &Result<Value, Error>) {
        let said = format!("{what} of lock {lock}: {result:?}");
        self.shared.failed.set(said).unwrap_or_default();
    }
}

fn name(class: &str, lock: u64) -> ObjectName {
    ObjectName { class: class.into(), name: lock.to_string() }
}

fn guard(lock: u64, token: u64) -> Guard {
    Guard { object: name(LOCK, lock), token }
}

/// Appends the token and a number to the log of the lock, if the token still holds the lock.
fn write(client: &Client, lock: u64, token: u64, number: i64) -> Result<Value, Error> {
    let call_options = CallOptions {
        object: Some(name(LOG, lock)),
        guard: Some(guard(lock, token)),
        ..CallOptions::default()
    };
    let entry = Value::Tuple(vec![Value::Int(token.cast_signed()), Value::Int(number)]);
    let arguments = Arguments { positional: vec![entry], keyword: vec![] };
    client.call_as(&call_options, "append", &arguments, TIMEOUT, &mut || false)
}

fn read(client: &Client, class: &str, lock: u64, method: &str, positional: Vec<Value>) -> Value {
    let call_options = CallOptions { object: Some(name(class, lock)), ..CallOptions::default() };
    let arguments = Arguments { positional, keyword: vec![] };
    let result = client.call_as(&call_options, method, &arguments, TIMEOUT, &mut || false);
    result.expect("the faults are over")
}

fn is_free(client: &Client, lock: u64) -> bool {
    read(client, LOCK, lock, "locked", vec![]) == Value::Bool(false)
}

/// The tokens and numbers in the log of a lock.
fn log(client: &Client, lock: u64) -> Vec<(u64, i64)> {
    let mut entries = Vec::new();
    loop {
        let from = i64::try_from(entries.len()).expect("there are few entries");
        let page = read(client, LOG, lock, "read", vec![Value::Int(from), Value::Int(PAGE)]);
        let Value::List(page) = page else { panic!("{page:?}") };
        if page.is_empty() {
            return entries;
        }
        entries.extend(page.iter().map(|entry| match entry {
            Value::Tuple(pair) => match pair[..] {
                [Value::Int(token), Value::Int(number)] => (token.cast_unsigned(), number),
                _ => panic!("{entry:?}"),
            },
            _ => panic!("{entry:?}"),
        }));
    }
}

impl Pausable {
    /// Acquires the lock, prints the token, and writes once more after a line of input or its end.
    #[expect(clippy::print_stdout, reason = "the parent process reads it")]
    pub(crate) fn run(&self) -> ExitCode {
        let client = connect(&self.boot);
        let token = read(&client, LOCK, PAUSED, "acquire", vec![]);
        let Value::Int(token) = token else { panic!("{token:?}") };
        let token = token.cast_unsigned();
        println!("{token} {:?}", write(&client, PAUSED, token, self.number));
        stdin().read_line(&mut String::new()).expect("standard input is a pipe");
        let mut late = write(&client, PAUSED, token, self.number + 1);
        if late == Err(Error::SessionExpired) {
            // A new session repeats the write with the old token.
            late = write(&client, PAUSED, token, self.number + 1);
        }
        println!("{late:?}");
        ExitCode::SUCCESS
    }
}

/// A process that holds a lock.
struct PausedHolder {
    child: Child,
    said: std::io::Lines<BufReader<std::process::ChildStdout>>,
}

impl PausedHolder {
    fn start(bootstrap: &str, number: i64) -> Self {
        let mut command = Command::new(std::env::current_exe().expect("the program is running"));
        command.args(["pausable", "--boot", bootstrap, "--number", &number.to_string()]);
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().expect("the program exists");
        let output = child.stdout.take().expect("the stream is piped");
        Self { child, said: BufReader::new(output).lines() }
    }

    fn next_line(&mut self) -> Option<String> {
        self.said.next()?.ok()
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("it lives");
    }

    /// Lets the process make its late write. Returns the result.
    fn write_late(&mut self) -> WriteOutcome {
        drop(self.child.stdin.take());
        self.next_line().as_deref().map_or(WriteOutcome::Unknown, outcome)
    }
}

/// The result of a write that a process printed.
fn outcome(said: &str) -> WriteOutcome {
    match said {
        done if done.starts_with("Ok") => WriteOutcome::Done,
        refused if refused.contains("Fenced") => WriteOutcome::Refused,
        _ => WriteOutcome::Unknown,
    }
}

impl Drop for PausedHolder {
    fn drop(&mut self) {
        self.child.kill().unwrap_or_default();
        self.child.wait().map(drop).unwrap_or_default();
    }
}
