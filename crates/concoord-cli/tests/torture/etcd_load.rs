//! Clients of etcd's API at all replicas: callers that read and write a few keys, a caller that
//! compacts, and watchers.
//!
//! Some watchers keep a stream until it fails, others change replicas within 0.4 s, and some wait
//! for a compaction in between. Leases, filters, fragments and JSON are not part of this load.

use std::fmt::Write;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use concoord_etcd::{ClientError, Connection};
use concoord_test::revision_checker::{
    Action, Anomaly, Entry, FIRST_REVISION, KEYS, KeyCall, Reply, Request, answered,
    check_revisions,
};
use concoord_test::transaction::Outcome;
use concoord_test::watch_checker::{Notice, Watching, check_watches};
use concoord_test::{Random, holds_soon};
use tokio::time::{sleep, timeout};

use crate::etcd_client::{Watch, connect, is_of_fault, send};
use crate::faults::between;
use crate::load::{CLIENTS, PAUSE_MS, TIMEOUTS};

const ALL: Range<usize> = 0..KEYS;

/// How often a caller moves to another replica without a reason.
const MOVE_PERCENT: u64 = 3;

/// The pause before a compaction, and how long a watcher that moves uses a stream.
const COMPACTION_PAUSE_MS: (u64, u64) = (20, 400);
const STREAM_MS: (u64, u64) = (20, 400);

/// The pause after a failure, and between two progress requests.
const TICK: Duration = Duration::from_millis(25);

/// When a watcher leaves a stream that works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Habit {
    Stays,
    Moves,
    /// It moves, and waits for a compaction in between.
    Lags,
}

/// The keys, the habit, and whether it requests progress. A watcher of only some keys needs that to
/// reach the end. No compaction passes the first one.
const WATCHERS: [(Range<usize>, Habit, bool); 8] = [
    (ALL, Habit::Moves, false),
    (ALL, Habit::Moves, true),
    (1..2, Habit::Moves, true),
    (ALL, Habit::Lags, false),
    (1..3, Habit::Lags, true),
    (ALL, Habit::Stays, false),
    (ALL, Habit::Stays, true),
    (2..4, Habit::Stays, true),
];

pub(crate) struct EtcdLoad {
    shared: Arc<Shared>,
    /// The watchers, the callers, and the client that compacts.
    clients: Vec<JoinHandle<()>>,
    /// Where the history is saved, to examine a failure.
    file: PathBuf,
}

struct Shared {
    urls: Vec<String>,
    may_fail: bool,
    begin: Instant,
    values: AtomicI64,
    calls: Mutex<Vec<KeyCall>>,
    watchings: Mutex<Vec<Watching>>,
    /// The revision up to which each watcher has all changes.
    reached: [AtomicI64; WATCHERS.len()],
    compacted: AtomicI64,
    /// For each client, how often it has got what it is there for.
    progress: [AtomicU64; WATCHERS.len() + CLIENTS + 1],
    stops_calling: AtomicBool,
    stops_watching: AtomicBool,
}

impl EtcdLoad {
    pub(crate) fn start(urls: Vec<String>, seed: u64, file: PathBuf, may_fail: bool) -> Self {
        let watchings = WATCHERS.map(|(keys, ..)| Watching { keys, notices: Vec::new() });
        let shared = Arc::new(Shared {
            urls,
            may_fail,
            begin: Instant::now(),
            values: AtomicI64::new(1),
            calls: Mutex::default(),
            watchings: Mutex::new(watchings.into()),
            reached: WATCHERS.map(|_| FIRST_REVISION.into()),
            compacted: AtomicI64::new(0),
            progress: Default::default(),
            stops_calling: AtomicBool::new(false),
            stops_watching: AtomicBool::new(false),
        });
        let start = |nth: usize| {
            let (shared, random) =
                (Arc::clone(&shared), Random::new(seed.wrapping_add(nth as u64)));
            thread::spawn(move || Client { shared, nth, random, connection: None }.run())
        };
        Self { clients: (0..shared.progress.len()).map(start).collect(), shared, file }
    }

    /// Waits until each client has got something after this moment. Those that lag must have been
    /// compacted.
    pub(crate) fn wait_for_progress(&self) {
        let counts = || self.shared.progress.each_ref().map(|count| count.load(Relaxed));
        let before = counts();
        let is_done = holds_soon(|| {
            self.check();
            counts().iter().zip(before).all(|(count, before)| *count >= before + 2)
        });
        assert!(is_done, "a client gets no replies or events: {before:?}, then {:?}", counts());
    }

    /// Panics if a client has.
    pub(crate) fn check(&self) {
        assert!(!self.clients.iter().any(JoinHandle::is_finished), "a client has failed");
    }

    /// Ends the load and judges it. Returns its figures, or panics.
    pub(crate) fn finish(mut self, faults: u64) -> serde_json::Value {
        self.stop();
        let calls = self.shared.calls.lock().expect("no thread panics here");
        let watchings = self.shared.watchings.lock().expect("no thread panics here");
        match check_revisions(&calls) {
            Err(Anomaly::NotLinearizable(violation)) => panic!("{violation}"),
            Err(Anomaly::WentBack(first, second)) => {
                panic!("the revision went back:\n{:?}\n{:?}", calls[first], calls[second])
            }
            Ok(()) => {}
        }
        if let Err((anomaly, nth, revision)) = check_watches(&calls, &watchings) {
            panic!("{anomaly:?}: watcher or call {nth}, revision {revision}");
        }
        let mut ends: Vec<u64> = answered(&calls).map(|(_, call, _)| call.end).collect();
        ends.sort_unstable();
        let gap = ends.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default();
        let (mut events, mut progress, mut compacted) = (0, 0, 0);
        for (_, notice) in watchings.iter().flat_map(|it| &it.notices) {
            match notice {
                Notice::Changes(changes) => events += changes.len(),
                Notice::Progress(_) => progress += 1,
                Notice::Compacted(_) => compacted += 1,
                Notice::Read(_) => {}
            }
        }
        serde_json::json!({
            "faults": faults,
            "ok": ends.len(),
            "unknown": calls.iter().filter(|it| it.outcome == Outcome::Unknown).count(),
            "gap_ms": gap / 1_000_000,
            "verdict":
                format!("linearizable; {events} events, {progress} progress, {compacted} compacted"),
        })
    }

    /// Stops the calls, and the watchers once they all have the last revision.
    fn stop(&mut self) {
        let join = |client: JoinHandle<()>| client.join().expect("a client does not fail");
        self.shared.stops_calling.store(true, Relaxed);
        self.clients.drain(WATCHERS.len()..).for_each(join);
        let reached = || self.shared.reached.each_ref().map(|it| it.load(Relaxed));
        let calls = self.shared.calls.lock().expect("no thread panics here");
        let last = answered(&calls).map(|it| it.2.revision).fold(FIRST_REVISION, i64::max);
        drop(calls);
        let is_done = holds_soon(|| {
            self.check();
            let reached = reached();
            reached.iter().all(|it| *it >= last && *it == reached[0])
        });
        assert!(is_done, "the watchers do not reach revision {last}: {:?}", reached());
        self.shared.stops_watching.store(true, Relaxed);
        self.clients.drain(..).for_each(join);
    }
}

impl Drop for EtcdLoad {
    /// Saves the history, also after a failure.
    fn drop(&mut self) {
        let mut text = String::new();
        let calls = self.shared.calls.lock().unwrap_or_else(PoisonError::into_inner);
        for (nth, call) in calls.iter().enumerate() {
            writeln!(text, "call {nth}: {call:?}").expect("a string has room");
        }
        let watchings = self.shared.watchings.lock().unwrap_or_else(PoisonError::into_inner);
        for (nth, watching) in watchings.iter().enumerate() {
            for (time, notice) in &watching.notices {
                writeln!(text, "watcher {nth} at {time}: {notice:?}").expect("a string has room");
            }
        }
        std::fs::write(&self.file, text).expect("the disk has room");
    }
}

struct Client {
    shared: Arc<Shared>,
    nth: usize,
    random: Random,
    connection: Option<Connection>,
}

impl Client {
    fn run(mut self) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("the system has the means").block_on(async {
            match self.nth.checked_sub(WATCHERS.len()) {
                None => self.watch().await,
                Some(CLIENTS) => self.compact().await,
                Some(_) => self.read_and_write().await,
            }
        });
    }

    async fn read_and_write(&mut self) {
        let mut seen = [Entry::default(); KEYS];
        while !self.shared.stops_calling.load(Relaxed) {
            sleep(between(&mut self.random, (0, 2 * PAUSE_MS))).await;
            let key = self.random.below(KEYS as u64) as usize;
            // Ranges of deletions are nested or disjoint, so that the checker needs no search.
            let (one, pair) = (key..key + 1, key / 2 * 2..key / 2 * 2 + 2);
            let new = self.shared.values.fetch_add(1, Relaxed);
            let (keys, action) = match self.random.below(12) {
                0 | 1 => (one, Action::Get),
                2 => (ALL, Action::Get),
                3..=5 => (one, Action::Put(new)),
                6 => (one, Action::Delete),
                7 => (pair, Action::Delete),
                _ => (key..KEYS.min(key + 2), Action::Swap { old: seen[key], new }),
            };
            let request = Request { keys, action };
            let Some(reply) = self.call(&request).await else { continue };
            seen[request.keys.clone()].copy_from_slice(&reply.before);
            for change in request.changes(&reply.before, reply.revision) {
                seen[change.key] = change.entry;
            }
            self.advance();
            if self.random.chance(MOVE_PERCENT) {
                self.connection = None;
            }
        }
    }

    /// Compacts what the first watcher has got, or exactly up to where another one will continue.
    async fn compact(&mut self) {
        while !self.shared.stops_calling.load(Relaxed) {
            sleep(between(&mut self.random, COMPACTION_PAUSE_MS)).await;
            let next = self.random.choose(&self.shared.reached).load(Relaxed) + 1;
            let revision = self.shared.reached[0].load(Relaxed).min(next);
            let request = Request { keys: 0..0, action: Action::Compact(revision) };
            if revision > self.shared.compacted.load(Relaxed) && self.call(&request).await.is_some()
            {
                self.shared.compacted.store(revision, Relaxed);
                self.advance();
            }
            self.connection = None;
        }
    }

    async fn watch(&mut self) {
        let (_, habit, _) = WATCHERS[self.nth];
        // Each replica has a watcher that stays, at least at first.
        let mut url = self.shared.urls[self.nth % self.shared.urls.len()].clone();
        while !self.shared.stops_watching.load(Relaxed) {
            let length = between(&mut self.random, STREAM_MS);
            let length = if habit == Habit::Stays { Duration::MAX } else { length };
            match timeout(length, self.follow(&url)).await {
                Ok(Err(error)) => self.fail(&error).await,
                Ok(Ok(true)) => self.read_again().await,
                Ok(Ok(false)) | Err(_) => {}
            }
            while habit == Habit::Lags
                && self.shared.compacted.load(Relaxed) <= self.reached().load(Relaxed)
                && !self.shared.stops_calling.load(Relaxed)
            {
                sleep(TICK).await;
            }
            url.clone_from(self.random.choose(&self.shared.urls));
        }
    }

    /// Follows one stream. Returns whether a compaction has ended it. It may be cancelled.
    async fn follow(&self, url: &str) -> Result<bool, ClientError> {
        let (keys, habit, asks) = &WATCHERS[self.nth];
        let connection = Connection::open(url, None).await?;
        let start = self.reached().load(Relaxed) + 1;
        let mut watch = Watch::open(&connection, keys, start, *asks).await?;
        let mut ticks = tokio::time::interval(TICK);
        while !self.shared.stops_watching.load(Relaxed) {
            let notice = tokio::select! {
                notice = watch.next() => notice?,
                _ = ticks.tick() => {
                    if *asks {
                        watch.request_progress();
                    }
                    continue;
                }
            };
            let is_compacted = matches!(notice, Notice::Compacted(_));
            let is_awaited = match habit {
                Habit::Lags => is_compacted,
                _ if *asks => matches!(notice, Notice::Progress(_)),
                _ => !is_compacted,
            };
            self.note(notice);
            if is_awaited {
                self.advance();
            }
            if is_compacted {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// After a failure the next stream is compacted, too.
    async fn read_again(&mut self) {
        let request = Request { keys: WATCHERS[self.nth].0.clone(), action: Action::Get };
        if let Some(reply) = self.call(&request).await {
            self.note(Notice::Read(reply.revision));
        }
        self.connection = None;
    }

    /// Makes a call and records it. After a failure the next one goes to any replica.
    async fn call(&mut self, request: &Request) -> Option<Reply> {
        if self.connection.is_none() {
            self.connection = connect(self.random.choose::<String>(&self.shared.urls)).await;
        }
        let Some(connection) = self.connection.take() else {
            sleep(TICK).await;
            return None;
        };
        let limit = TIMEOUTS[if self.shared.may_fail { self.nth % TIMEOUTS.len() } else { 0 }];
        let start = self.now();
        let result = timeout(limit, send(&connection, request)).await;
        let (client, request, end) = (self.nth, request.clone(), self.now());
        let is_compaction = matches!(request.action, Action::Compact(_));
        let outcome = match result {
            Ok(Ok(reply)) => Outcome::Committed(reply),
            // A compaction without a reply has run.
            Ok(Err(error)) if is_compaction && error.to_string().ends_with("been compacted") => {
                Outcome::Aborted
            }
            Ok(Err(error)) => {
                self.fail(&error).await;
                Outcome::Unknown
            }
            Err(_) => Outcome::Unknown,
        };
        let call = KeyCall { client, request, start, end, outcome: outcome.clone() };
        self.shared.calls.lock().expect("no thread panics here").push(call);
        let Outcome::Committed(reply) = outcome else { return None };
        self.connection = Some(connection);
        Some(reply)
    }

    async fn fail(&self, error: &ClientError) {
        assert!(self.shared.may_fail && is_of_fault(error), "client {}: {error:?}", self.nth);
        sleep(TICK).await;
    }

    fn note(&self, notice: Notice) {
        let reached = match &notice {
            Notice::Changes(changes) => changes.last().map(|it| it.revision),
            Notice::Progress(revision) | Notice::Read(revision) => Some(*revision),
            Notice::Compacted(_) => None,
        };
        let mut watchings = self.shared.watchings.lock().expect("no thread panics here");
        watchings[self.nth].notices.push((self.now(), notice));
        reached.inspect(|revision| self.reached().store(*revision, Relaxed));
    }

    fn reached(&self) -> &AtomicI64 {
        &self.shared.reached[self.nth]
    }

    fn advance(&self) {
        self.shared.progress[self.nth].fetch_add(1, Relaxed);
    }

    fn now(&self) -> u64 {
        u64::try_from(self.shared.begin.elapsed().as_nanos()).expect("a run is short")
    }
}
