//! The replica of a folder in virtual time: its checkpoints, its stop, its sleep and its salts.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use concoord_core::format::durable::{Record, RecordKind, Recovered, Snapshot};
use concoord_core::replica::{
    Action, Config, Event, Replica, SavedChanges, StoreAction, WorkerAction,
};
use concoord_protocol::call::{Call, ConnectionId, Outcome, SessionId};
use concoord_protocol::message::{Answer, HostedCall, HostedStep, Request, StepProgress};
use concoord_protocol::version::Version;
use concoord_protocol::view::Member;
use concoord_protocol::worker::Salt;
use concoord_store::{Checkpoint, NamedChanges, Store, Tables};
use concoord_test::Random;

use crate::list::{LIST, hosted};
use crate::world::RELEASE_2_3;

const CONNECTION: ConnectionId = ConnectionId(1);
const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Returns the configuration of a process. Each process has another number.
fn config(process: u8) -> Config {
    let config = crate::hosted_replica::config(true);
    Config { stays_alone: true, salt: Salt([process; 16]), snapshot_bytes: 1 << 30, ..config }
}

/// What the server reports later.
#[expect(clippy::large_enum_variant, reason = "few exist at a time")]
enum Pending {
    Event(Event),
    Commit(Checkpoint),
}

/// A replica with a disk, a store and a worker that only take time. It sleeps as in the server.
struct Folder {
    replica: Replica,
    tick: Duration,
    now: Duration,
    last_tick: Duration,
    asleep_until: Option<Duration>,
    wake_ups: u64,
    /// By their time, and then in the order of their creation.
    pending: BTreeMap<(Duration, u64), Pending>,
    scheduled: u64,
    store: Store,
    first_snapshot: Option<Snapshot>,
    records: Vec<Record>,
    /// When each checkpoint was stored.
    checkpoints: Vec<Duration>,
    step_time: Duration,
    save_time: Duration,
    worker_free_at: Duration,
    /// How the worker's next checkpoints end. Further ones are complete.
    next_saves: Vec<SavedChanges>,
    /// Each call and each timer sets a timer with this delay, in milliseconds.
    timer_ms: Option<u64>,
    timer_due_ms: Option<u64>,
    fired_at: Vec<Duration>,
    /// The salt with which the worker has got each call.
    salts: Vec<Option<Salt>>,
    answers: Vec<(Duration, Answer)>,
    session: SessionId,
    sequence: u64,
    has_stopped: bool,
}

impl Folder {
    /// Returns a folder with a session, and with a checkpoint that covers it.
    fn new(config: Config) -> Self {
        let tick = config.tick;
        let mut folder = Self::wrap(Replica::new(config, hosted(&LIST)), tick);
        folder.run(seconds(1));
        folder.open_session();
        folder.run(seconds(3));
        folder.checkpoints.clear();
        folder
    }

    fn wrap(replica: Replica, tick: Duration) -> Self {
        Self {
            replica,
            tick,
            now: Duration::ZERO,
            last_tick: Duration::ZERO,
            asleep_until: None,
            wake_ups: 0,
            pending: BTreeMap::new(),
            scheduled: 0,
            store: Store::in_memory(),
            first_snapshot: None,
            records: Vec::new(),
            checkpoints: Vec::new(),
            step_time: ms(1),
            save_time: ms(5),
            worker_free_at: Duration::ZERO,
            next_saves: Vec::new(),
            timer_ms: None,
            timer_due_ms: None,
            fired_at: Vec::new(),
            salts: Vec::new(),
            answers: Vec::new(),
            session: SessionId(0),
            sequence: 0,
            has_stopped: false,
        }
    }

    /// Starts another process from what a kill would leave now. Its client keeps the session.
    fn copy(&self, config: Config) -> Self {
        let head = self.store.head().unwrap().map(Snapshot::from);
        let snapshot = head.or_else(|| self.first_snapshot.clone()).unwrap();
        let store = Store::in_memory();
        let snapshot = crate::transfer::copy(snapshot, &store).unwrap();
        if let Some(checkpoint) = snapshot.as_checkpoint() {
            store.commit(&checkpoint).unwrap();
        }
        let records = self.records.clone();
        let recovered = Recovered { snapshot, records: records.clone() };
        let replica = Replica::recover(config, hosted(&LIST), recovered).unwrap();
        let Self { session, sequence, tick, .. } = *self;
        Self { store, records, session, sequence, ..Self::wrap(replica, tick) }
    }

    fn open_session(&mut self) {
        self.request(Request::Open);
        self.run(ms(100));
        let Some((_, Answer::Opened(session))) = self.answers.pop() else { panic!("no session") };
        self.session = session;
    }

    fn write(&mut self) {
        self.sequence += 1;
        let Self { session, sequence, .. } = *self;
        let method = "append".into();
        let call = Call { session, sequence, acked: sequence, method, ..Call::default() };
        self.request(Request::Call(call));
    }

    fn request(&mut self, request: Request) {
        self.wake(Some(Event::Request(CONNECTION, request)));
    }

    /// Asks the replica to stop. Returns how long that has taken.
    fn close(&mut self) -> Duration {
        let start = self.now;
        self.wake(Some(Event::Leave));
        while !self.has_stopped {
            assert!(self.now < start + seconds(60), "it does not stop");
            self.run(ms(10));
        }
        self.now - start
    }

    /// Returns how many entries of the log follow the stored checkpoint.
    fn entries_after_checkpoint(&self) -> usize {
        let stored = Snapshot::from(self.store.head().unwrap().unwrap()).index;
        self.records.iter().filter(|it| it.kind == RecordKind::Entry && it.index > stored).count()
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while !self.has_stopped {
            let tick = self.asleep_until.unwrap_or(self.last_tick + self.tick);
            let report = self.pending.first_key_value().map(|((at, _), _)| *at);
            let next = report.map_or(tick, |report| report.min(tick));
            if next > end {
                break;
            }
            self.now = self.now.max(next);
            let event = if report == Some(next) { Some(self.next_report()) } else { None };
            self.wake(event);
        }
        self.now = end;
    }

    fn next_report(&mut self) -> Event {
        match self.pending.pop_first().unwrap().1 {
            Pending::Event(event) => event,
            Pending::Commit(checkpoint) => {
                self.checkpoints.push(self.now);
                let summaries = self.store.commit(&checkpoint).unwrap();
                Event::Stored((checkpoint.index, checkpoint.term), summaries)
            }
        }
    }

    /// Takes a turn with that event, and with the ticks that are due.
    fn wake(&mut self, event: Option<Event>) {
        self.wake_ups += 1;
        if self.asleep_until.take().is_some() {
            self.turn();
        }
        if let Some(event) = event {
            self.replica.step(event);
        }
        while self.last_tick + self.tick <= self.now {
            self.last_tick += self.tick;
            self.replica.step(Event::Tick);
        }
        self.turn();
        self.asleep_until = self.replica.idle_until();
    }

    fn turn(&mut self) {
        let mut actions = Vec::new();
        self.replica.turn(self.now, 1_800_000_000_000 + self.now.as_millis() as u64, &mut actions);
        for action in actions {
            match action {
                Action::Persist(persist) => {
                    self.first_snapshot = persist.snapshot.or_else(|| self.first_snapshot.take());
                    self.records.extend(persist.records);
                    let persisted = Event::Persisted(persist.number);
                    self.schedule(self.now + ms(1), Pending::Event(persisted));
                }
                Action::Store(StoreAction::Commit(checkpoint)) => {
                    self.schedule(self.now + self.save_time, Pending::Commit(checkpoint));
                }
                Action::Store(StoreAction::Run(job)) => {
                    let finished = Event::JobFinished(job.run(&self.store));
                    self.schedule(self.now, Pending::Event(finished));
                }
                Action::Worker(action) => self.work(action),
                Action::Answer(_, answer) => self.answers.push((self.now, answer)),
                Action::Stop(reason) => self.has_stopped = reason.is_ok(),
                _ => {}
            }
        }
    }

    fn work(&mut self, action: WorkerAction) {
        let event = match action {
            WorkerAction::Apply { calls, salt, clock_ms, .. } => {
                let done = calls.iter().map(|call| self.run_step(call, salt, clock_ms)).collect();
                Event::Done(done, self.timer_due_ms)
            }
            WorkerAction::SaveChanges(number, _) => {
                let complete = SavedChanges::Complete(Tables::new(), NamedChanges::default());
                Event::Changes(number, self.next_saves.pop().unwrap_or(complete))
            }
            WorkerAction::Open(_) => Event::Restored(Ok(())),
            _ => return,
        };
        self.worker_free_at = self.worker_free_at.max(self.now) + self.step_time;
        self.schedule(self.worker_free_at, Pending::Event(event));
    }

    fn run_step(&mut self, call: &HostedCall, salt: Option<Salt>, clock_ms: u64) -> StepProgress {
        if self.timer_due_ms.is_some_and(|due| due <= clock_ms) {
            self.fired_at.push(self.now);
            self.timer_due_ms = self.timer_ms.map(|delay| clock_ms + delay);
        }
        if matches!(call.step, HostedStep::Call(_)) {
            self.salts.push(salt);
            self.timer_due_ms = self.timer_ms.map(|delay| clock_ms + delay);
        }
        StepProgress::Ended(call.number, Outcome::Returned(Bytes::from_static(&[0xf6])))
    }

    fn schedule(&mut self, at: Duration, pending: Pending) {
        self.scheduled += 1;
        self.pending.insert((at, self.scheduled), pending);
    }

    /// Writes ten times a second. Returns the times from one checkpoint to the next.
    fn checkpoint_intervals_under_load(&mut self, time: Duration) -> Vec<Duration> {
        let end = self.now + time;
        while self.now < end {
            self.write();
            self.run(ms(100));
        }
        self.checkpoints.windows(2).map(|pair| pair[1] - pair[0]).collect()
    }
}

#[test]
fn one_checkpoint_follows_two_seconds_after_the_last_write() {
    let mut folder = Folder::new(config(1));
    folder.write();
    folder.run(seconds(1));
    folder.write();
    let written = folder.now;
    folder.run(seconds(300));
    let [stored] = folder.checkpoints[..] else { panic!("{:?}", folder.checkpoints) };
    assert!((ms(2000)..ms(2100)).contains(&(stored - written)), "{:?}", stored - written);
    assert_eq!(folder.entries_after_checkpoint(), 0);
}

#[test]
fn replica_of_a_cluster_neither_checkpoints_early_nor_sleeps() {
    let mut replica = Folder::new(Config { stays_alone: false, ..config(1) });
    replica.write();
    replica.run(seconds(20));
    assert_eq!(replica.checkpoints, []);
    assert_eq!(replica.asleep_until, None);
}

#[test]
fn distant_timer_causes_no_further_checkpoints() {
    let mut folder = Folder::new(config(1));
    folder.timer_ms = Some(3_600_000);
    folder.write();
    folder.run(seconds(300));
    assert_eq!(folder.checkpoints.len(), 1);
    assert_eq!(folder.entries_after_checkpoint(), 29, "the log has the time every ten seconds");
}

#[test]
fn checkpoints_come_every_ten_seconds_under_load() {
    let intervals = Folder::new(config(1)).checkpoint_intervals_under_load(seconds(45));
    assert_eq!(intervals.len(), 3);
    assert!(intervals.iter().all(|it| (ms(10_000)..ms(10_200)).contains(it)), "{intervals:?}");
}

#[test]
fn slow_checkpoints_take_a_tenth_of_the_time() {
    let mut folder = Folder::new(config(1));
    folder.save_time = seconds(3);
    let intervals = folder.checkpoint_intervals_under_load(seconds(80));
    assert_eq!(intervals.len(), 2);
    assert!(intervals.iter().all(|it| (ms(29_800)..ms(30_300)).contains(it)), "{intervals:?}");
}

#[test]
fn slow_method_delays_no_later_checkpoint() {
    let mut folder = Folder::new(config(1));
    folder.step_time = seconds(15);
    folder.write();
    folder.run(seconds(1));
    folder.step_time = ms(1);
    folder.run(seconds(20));
    folder.write();
    folder.run(seconds(3));
    assert_eq!(folder.entries_after_checkpoint(), 0);
}

#[test]
fn close_at_any_moment_leaves_no_entry_after_the_checkpoint() {
    for seed in 0..40 {
        let mut random = Random::new(seed);
        let mut folder = Folder::new(config(1));
        folder.step_time = ms(1 + random.below(300));
        folder.save_time = ms(if random.chance(30) { 8000 } else { random.below(100) });
        folder.timer_ms = random.chance(50).then(|| 1 + random.below(500));
        if random.chance(30) {
            folder.next_saves.push(SavedChanges::Incomplete);
        }
        for _ in 0..random.below(6) {
            folder.run(ms(random.below(2500)));
            folder.write();
        }
        let longest_wait = if random.chance(50) { 3 } else { 2500 };
        folder.run(ms(random.below(longest_wait)));
        folder.close();
        assert_eq!(folder.entries_after_checkpoint(), 0, "seed {seed}");
    }
}

#[test]
fn close_right_after_a_kill_covers_the_repeated_calls() {
    let mut folder = Folder::new(config(1));
    folder.write();
    folder.run(ms(100));
    let mut restarted = folder.copy(config(2));
    restarted.close();
    assert_eq!(restarted.salts.len(), 1);
    assert_eq!(restarted.entries_after_checkpoint(), 0);
}

#[test]
fn close_does_not_wait_for_an_object_that_cannot_be_saved() {
    let mut folder = Folder::new(config(1));
    folder.next_saves = vec![SavedChanges::Failed("a socket".into()); 10];
    folder.write();
    assert!(folder.close() < ms(100));
    assert_eq!(folder.next_saves.len(), 9);
}

#[test]
fn close_waits_five_seconds_for_a_call_that_hangs() {
    let mut folder = Folder::new(config(1));
    folder.step_time = seconds(3600);
    folder.write();
    assert_eq!(folder.close().as_secs(), 5);
}

#[test]
fn idle_folder_wakes_twice_in_each_election_timeout() {
    let mut folder = Folder::new(config(1));
    folder.wake_ups = 0;
    folder.run(50 * config(1).election_timeout);
    assert!((99..=101).contains(&folder.wake_ups), "{}", folder.wake_ups);
}

#[test]
fn timer_of_a_sleeping_folder_fires_on_time() {
    let mut folder = Folder::new(config(1));
    folder.timer_ms = Some(7_777);
    folder.run(ms(123));
    folder.write();
    let written = folder.now;
    folder.run(seconds(8));
    let [fired] = folder.fired_at[..] else { panic!("{:?}", folder.fired_at) };
    assert!((ms(7_777)..ms(7_780)).contains(&(fired - written)), "{:?}", fired - written);
}

#[test]
fn session_of_a_sleeping_folder_lasts_for_its_timeout() {
    for phase_ms in (0..250).step_by(40) {
        let mut folder = Folder::new(Config { session_timeout: SESSION_TIMEOUT, ..config(1) });
        folder.run(ms(phase_ms));
        folder.request(Request::KeepAlive(folder.session));
        let renewed = folder.now;
        assert_eq!(folder.answers.last().unwrap().0, renewed, "the answer does not wait");
        folder.run(2 * SESSION_TIMEOUT);
        let Some(&(expired, Answer::Expired(_))) = folder.answers.last() else { panic!() };
        assert!((SESSION_TIMEOUT..SESSION_TIMEOUT + ms(500)).contains(&(expired - renewed)));
    }
}

#[test]
fn pause_of_a_sleeping_folder_ends_no_session() {
    let mut folder = Folder::new(Config { session_timeout: SESSION_TIMEOUT, ..config(1) });
    assert!(folder.asleep_until.is_some());
    folder.now += 3 * SESSION_TIMEOUT;
    folder.run(SESSION_TIMEOUT / 2);
    assert_eq!(folder.replica.status().sessions, 1);
}

#[test]
fn repeated_call_keeps_its_salt_and_new_calls_get_that_of_the_new_process() {
    let mut folder = Folder::new(config(1));
    // The checkpoint covers the entry with the salt, so the salt must come from the stored state.
    assert_eq!(folder.entries_after_checkpoint(), 0);
    folder.write();
    folder.run(ms(100));
    for process in [2, 3] {
        let mut copy = folder.copy(config(process));
        copy.write();
        copy.run(seconds(1));
        assert_eq!(copy.salts, [Some(config(1).salt), Some(config(process).salt)]);
    }
}

#[test]
fn folder_of_release_2_3_runs_no_new_call_without_a_salt() {
    let member = Member { versions: RELEASE_2_3, ..config(1).member };
    let mut old = Folder::new(Config { member, ..config(1) });
    old.write();
    old.run(ms(100));
    assert_eq!(old.replica.version(), Version::V4);
    let mut new = old.copy(config(2));
    // This call arrives before the first tick, at which the leader raises the version.
    new.write();
    new.run(seconds(1));
    assert_eq!(new.salts, [None, Some(config(2).salt)]);
}
