//! Steps a single replica that hosts its object in a worker, and checks which requests the worker
//! gets and when.

use std::time::Duration;

use bytes::Bytes;
use concoord_core::format::durable::{Persist, Record, RecordKind, Recovered};
use concoord_core::format::entry::Command;
use concoord_core::peer::{PeerMessage, StepReport};
use concoord_core::replica::{
    Action, Config, Event, Hosting, QuotaConfig, Replica, SavedChanges, WorkerAction,
};
use concoord_protocol::activity::{RunTime, WorkerReport};
use concoord_protocol::address::Address;
use concoord_protocol::call::{
    Call, ConnectionId, IdempotencyKey, ObjectName, Origin, Outcome, Refusal, SessionId,
};
use concoord_protocol::error::ExternalError;
use concoord_protocol::limits::{
    CONNECTION_BYTES_MAX, CONNECTION_HOSTED_READS_MAX, FORWARDED_WAITING_BYTES_MAX,
    HOSTED_READS_BYTES_MAX, RESULT_BYTES_MAX, SESSION_REPLY_BYTES_MAX, UNFINISHED_BYTES_MAX,
    WAITING_BYTES_MAX,
};
use concoord_protocol::message::{Answer, HostedCall, Request, StepProgress, Welcome};
use concoord_protocol::unit::{Attempt, Culprit, MethodName};
use concoord_protocol::view::{ClusterId, ForkPoint, Member, ReplicaId, Role, View};
use concoord_protocol::worker::Salt;
use concoord_store::{NamedChanges, Tables};

use crate::list::LIST;

const TICK: Duration = Duration::from_millis(10);
const WORKER_TIMEOUT: Duration = Duration::from_secs(5);
const MIB: usize = 1 << 20;

/// A replica and the actions that a test has not looked at yet.
struct Harness {
    replica: Replica,
    now: Duration,
    /// Calls and reads that the worker has received and not run.
    open_calls: Vec<HostedCall>,
    /// The time that the worker was given with each batch of reads, in milliseconds.
    read_times_ms: Vec<u64>,
    answers: Vec<(ConnectionId, Answer)>,
    disconnected: Vec<ConnectionId>,
    /// Connections that must report when they have sent everything.
    drains: Vec<ConnectionId>,
    /// Calls that the worker was told to skip.
    skipped: Vec<u64>,
    /// Checkpoints for which the worker was asked to save its changes.
    open_changes: Vec<u64>,
    /// Writes that are not persisted yet.
    persists: Vec<Persist>,
    notes: Vec<String>,
    sessions: Vec<SessionId>,
    sequence: u64,
}

impl Harness {
    /// Starts a replica with that many sessions, each on a connection with its own number.
    fn new(sessions: u64) -> Self {
        Self::with_timeout(sessions, Duration::from_secs(3600))
    }

    /// Starts a replica with that many sessions, and with that session timeout.
    fn with_timeout(sessions: u64, session_timeout: Duration) -> Self {
        let config = Config { session_timeout, ..config(false) };
        let mut harness = Self::wrap(Replica::new(config, hosting()));
        harness.serve(sessions);
        harness
    }

    fn wrap(replica: Replica) -> Self {
        Self {
            replica,
            now: Duration::ZERO,
            open_calls: vec![],
            read_times_ms: vec![],
            answers: vec![],
            disconnected: vec![],
            drains: vec![],
            skipped: vec![],
            open_changes: vec![],
            persists: vec![],
            notes: vec![],
            sessions: vec![],
            sequence: 0,
        }
    }

    /// Runs the replica until it serves and opens the sessions. Returns everything that it
    /// persisted.
    fn serve(&mut self, sessions: u64) -> Vec<Persist> {
        let mut persisted_data = Vec::new();
        for _ in 0..200 {
            self.advance(TICK);
            persisted_data.extend(self.persist_all());
        }
        // The replica asks the worker when its first timer is due.
        self.work();
        for session in 1..=sessions {
            self.step(Event::Request(ConnectionId(session), Request::Open));
            persisted_data.extend(self.persist_all());
            let Some((_, Answer::Opened(session))) = self.answers.pop() else {
                panic!("it does not serve: {:?}", self.reason())
            };
            self.sessions.push(session);
        }
        persisted_data
    }

    /// Confirms all writes as persisted, and returns them.
    fn persist_all(&mut self) -> Vec<Persist> {
        let mut persisted_data = Vec::new();
        while !self.persists.is_empty() {
            persisted_data.append(&mut self.persists);
            self.step(Event::Persisted(persisted_data.last().unwrap().number));
        }
        persisted_data
    }

    fn step(&mut self, event: Event) {
        self.replica.step(event);
        self.turn();
    }

    fn turn(&mut self) {
        let mut actions = Vec::new();
        let wall_ms = 1_800_000_000_000 + u64::try_from(self.now.as_millis()).unwrap();
        self.replica.turn(self.now, wall_ms, &mut actions);
        for action in actions {
            match action {
                Action::Worker(WorkerAction::Apply { calls, .. }) => self.open_calls.extend(calls),
                Action::Worker(WorkerAction::Read { time_ms, calls, .. }) => {
                    self.read_times_ms.push(time_ms);
                    self.open_calls.extend(calls);
                }
                Action::Answer(connection, answer) => self.answers.push((connection, answer)),
                Action::Disconnect(connection) => self.disconnected.push(connection),
                Action::Drain(connection) => self.drains.push(connection),
                Action::Worker(WorkerAction::SkipUnit(number, _)) => self.skipped.push(number),
                Action::Worker(WorkerAction::SaveChanges(number, _)) => {
                    self.open_changes.push(number);
                }
                Action::Persist(persist) => self.persists.push(persist),
                Action::Note(_, text) => self.notes.push(text),
                _ => {}
            }
        }
    }

    fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += TICK;
            self.step(Event::Tick);
        }
    }

    /// Makes a call of that session on that connection, with arguments of the given size.
    fn call(&mut self, at: usize, connection: u64, method: &str, bytes: usize) {
        let call = self.next_call(at, method, bytes);
        self.step(Event::Request(ConnectionId(connection), Request::Call(call)));
    }

    fn next_call(&mut self, at: usize, method: &str, bytes: usize) -> Call {
        self.sequence += 1;
        Call {
            session: self.sessions[at],
            sequence: self.sequence,
            acked: self.sequence.saturating_sub(200),
            method: method.into(),
            arguments: Bytes::from(vec![0; bytes]),
            ..Call::default()
        }
    }

    /// Delivers a command that another replica forwards for its clients.
    fn forward(&mut self, command: Command) {
        self.step(Event::Message(ReplicaId(2), PeerMessage::Forward(vec![command])));
    }

    /// Makes calls of 1 MiB in these sessions, more than the worker may have open. The gate has
    /// room for the rest, and for a few further ones. Returns how many.
    fn fill(&mut self, sessions: usize) -> usize {
        let calls = 5 * UNFINISHED_BYTES_MAX / 4 / MIB;
        for call in 0..calls {
            self.call(call % sessions, (call % sessions) as u64 + 1, "append", MIB);
        }
        assert!(!self.answers.iter().any(|(_, answer)| matches!(answer, Answer::Busy { .. })));
        let given = self.open_bytes();
        assert!((MIB..=UNFINISHED_BYTES_MAX + MIB).contains(&given), "{given}");
        calls
    }

    /// The same as [`Self::fill`], and then closes these sessions. That lets their calls pass the gate, so the
    /// worker is full, and all further commands wait in the queue. Returns the number of calls and ends of sessions.
    fn fill_past_gate(&mut self, sessions: usize) -> usize {
        let calls = self.fill(sessions);
        for at in 0..sessions {
            let close = Request::Close(self.sessions[at]);
            self.step(Event::Request(ConnectionId(at as u64 + 1), close));
        }
        assert!(self.open_bytes() >= UNFINISHED_BYTES_MAX, "{}", self.open_bytes());
        calls + sessions
    }

    /// Lets the worker run calls until none are left. Returns how many.
    fn finish_work(&mut self) -> usize {
        let mut done = 0;
        while !self.open_calls.is_empty() {
            done += self.work();
        }
        done
    }

    /// Lets the worker run the calls that it has. Returns how many of them came from clients.
    fn work(&mut self) -> usize {
        let given = std::mem::take(&mut self.open_calls);
        let outcome = Outcome::Returned(Bytes::from_static(&[0xf6]));
        let done =
            given.iter().map(|call| StepProgress::Ended(call.number, outcome.clone())).collect();
        self.step(Event::Done(done, None));
        given.iter().filter(|call| call.step.label().0.session.0 > 0).count()
    }

    fn open_bytes(&self) -> usize {
        self.open_calls
            .iter()
            .filter_map(|it| it.step.call())
            .map(|call| call.arguments.len())
            .sum()
    }

    /// Why the replica is not ready; `None` if it is.
    fn reason(&self) -> Option<String> {
        let status = self.replica.status();
        (!status.ready).then_some(status.reason)
    }
}

pub(crate) fn config(durable: bool) -> Config {
    let address = ([127, 0, 0, 1], 14000).into();
    Config {
        member: Member { durable, ..Member::new(ReplicaId(1), address) },
        bootstrap: vec![],
        restore: None,
        seed: 1,
        tick: TICK,
        election_timeout: Duration::from_millis(500),
        heartbeat: Duration::from_millis(50),
        session_timeout: Duration::from_secs(3600),
        dead_timeout: Duration::from_secs(3),
        snapshot_bytes: if durable { MIB } else { 1 << 30 },
        disk_timeout: Duration::from_secs(1),
        worker_timeout: WORKER_TIMEOUT,
        compare_interval: Duration::from_secs(50),
        refused_is_dead: false,
        session_secret: [1; 32],
        salt: Salt([1; 16]),
        stays_alone: false,
        awaits_upgrade: false,
        founders: Vec::new(),
        removes_durable: false,
        greeting: Duration::ZERO,
        quotas: QuotaConfig::UNLIMITED,
        keeps_history: false,
        rejoins: None,
        former_members: None,
        fresh_start: String::new(),
        backlog_limit: None,
    }
}

fn hosting() -> Hosting {
    crate::list::hosted(&LIST)
}

#[test]
fn reads_in_the_worker_count_against_the_limit_of_their_connection() {
    let mut harness = Harness::new(1);
    let most = CONNECTION_BYTES_MAX / MIB;
    for _ in 0..3 * most {
        harness.call(0, 1, "length", MIB);
        assert_eq!(harness.work(), 1);
    }
    assert_eq!((harness.answers.len(), harness.disconnected.len()), (3 * most, 0));
    for _ in 0..most {
        harness.call(0, 1, "length", MIB);
    }
    assert!(harness.disconnected.is_empty());
    harness.call(0, 1, "length", MIB);
    assert_eq!(harness.disconnected, [ConnectionId(1)]);
}

#[test]
fn reads_in_the_worker_are_limited_although_clients_come_and_go() {
    let mut harness = Harness::new(1);
    for connection in 1..=10 {
        for _ in 0..30 {
            harness.call(0, connection, "length", MIB);
        }
        if connection != 10 {
            harness.step(Event::Disconnected(ConnectionId(connection)));
        }
        assert!(harness.open_bytes() <= HOSTED_READS_BYTES_MAX + MIB);
    }
    let reads = harness.finish_work();
    assert!(reads < 120, "reads of disconnected clients ran: {reads}");
    let answered = harness.answers.iter().filter(|(connection, _)| *connection == ConnectionId(10));
    assert_eq!(answered.count(), 30);
}

#[test]
fn reads_see_the_time_of_the_state() {
    let mut harness = Harness::new(1);
    harness.call(0, 1, "length", 0);
    let opened = harness.read_times_ms[0];
    assert!(opened >= 1_800_000_000_000);
    harness.advance(Duration::from_secs(7));
    harness.call(0, 1, "append", 0);
    harness.call(0, 1, "length", 0);
    assert!(harness.read_times_ms[1] >= opened + 7_000, "{:?}", harness.read_times_ms);
}

#[test]
fn lagging_worker_receives_a_bounded_number_of_bytes() {
    let mut harness = Harness::new(4);
    let calls = harness.fill(4);
    assert!(harness.disconnected.is_empty());
    assert_eq!((harness.finish_work(), harness.answers.len()), (calls, calls));
}

#[test]
fn calls_of_disconnected_clients_leave_the_gate() {
    let mut harness = Harness::new(5);
    let calls = harness.fill(4);
    harness.call(4, 10, "append", MIB);
    harness.step(Event::Disconnected(ConnectionId(10)));
    assert_eq!(harness.finish_work(), calls);
}

#[test]
fn queued_calls_of_disconnected_clients_are_dropped() {
    let mut harness = Harness::new(5);
    let calls = harness.fill_past_gate(4);
    for connection in 10..20 {
        for _ in 0..30 {
            harness.call(4, connection, "append", MIB);
        }
        harness.step(Event::Disconnected(ConnectionId(connection)));
    }
    for connection in 20..40 {
        harness.step(Event::Request(ConnectionId(connection), Request::Open));
        harness.step(Event::Disconnected(ConnectionId(connection)));
    }
    assert_eq!(harness.finish_work(), calls);
    assert_eq!(harness.replica.status().sessions, 1);
}

#[test]
fn forwarded_calls_of_built_in_objects_wait_in_bounded_memory() {
    let mut harness = Harness::new(5);
    harness.fill_past_gate(4);
    let queued = |harness: &Harness| {
        let lengths = harness.replica.queue_lengths();
        lengths.into_iter().find(|(name, _)| *name == "proposals").unwrap().1 as usize
    };
    let before = queued(&harness);
    for _ in 0..100 {
        let mut call = harness.next_call(4, "append", MIB);
        call.object.class = "concoord.object.log.Log".into();
        harness.forward(Command::Call(call));
    }
    let most = FORWARDED_WAITING_BYTES_MAX / MIB;
    let added = queued(&harness) - before;
    assert!((most - 1..=most).contains(&added), "{added}");
    harness.finish_work();
    assert_eq!(queued(&harness), 0);
}

#[test]
fn forwarded_calls_wait_at_the_gate_in_bounded_memory_and_end_with_their_session() {
    let mut harness = Harness::new(1);
    let call = harness.next_call(0, "append", MIB);
    for sequence in 1..400 {
        harness.forward(Command::Call(Call { sequence, ..call.clone() }));
    }
    assert_eq!(harness.replica.activity().waiting as usize, 2 * WAITING_BYTES_MAX / MIB);
    harness.forward(Command::Expire(call.session));
    harness.turn();
    assert_eq!(harness.replica.activity().waiting, 0);
}

#[test]
fn calls_at_the_gate_run_if_their_client_closes_and_hangs_up() {
    let mut harness = Harness::new(1);
    (0..100).for_each(|_| harness.call(0, 1, "append", 0));
    harness.replica.step(Event::Request(ConnectionId(1), Request::Close(harness.sessions[0])));
    harness.step(Event::Disconnected(ConnectionId(1)));
    assert_eq!(harness.open_calls.iter().filter_map(|it| it.step.call()).count(), 100);
}

#[test]
fn copy_of_a_logged_call_and_retry_of_its_key_pass_a_shut_gate() {
    let mut harness = Harness::new(2);
    let idempotency_key = Some(IdempotencyKey::new("a"));
    let first = Call { idempotency_key, ..harness.next_call(0, "append", 0) };
    harness.forward(Command::Call(first.clone()));
    (0..100).for_each(|_| harness.call(1, 2, "append", 0));
    let waiting = harness.replica.activity().waiting;
    harness.forward(Command::Call(first.clone()));
    harness.forward(Command::Call(Call { sequence: 2, ..first }));
    assert_eq!(harness.replica.activity().waiting, waiting);
}

#[test]
fn refusal_of_a_forwarded_call_survives_the_end_of_another_connection() {
    let mut harness = Harness::new(2);
    (0..100).for_each(|_| harness.call(0, 1, "append", 0));
    harness.call(0, 3, "append", 0);
    let call = harness.next_call(1, "append", 0);
    harness.forward(Command::Call(call.clone()));
    harness.replica.step(Event::Disconnected(ConnectionId(3)));
    let deadline = PeerMessage::Deadlines(vec![(call.id(), Duration::ZERO)]);
    harness.step(Event::Message(ReplicaId(2), deadline));
    harness.finish_work();
    harness.forward(Command::Call(call));
    assert_eq!(harness.finish_work(), 0);
}

#[test]
fn large_results_of_many_connections_take_turns_within_the_budget() {
    let mut config = config(false);
    config.quotas.defaults.memory = 80 * MIB as u64;
    let mut harness = Harness::wrap(Replica::new(config, hosting()));
    harness.serve(20);
    (0..60).for_each(|at| harness.call(at % 20, at as u64 % 20 + 1, "length", 0));
    let large = Outcome::Returned(Bytes::from(vec![0; RESULT_BYTES_MAX]));
    let mut runs = 0;
    for _ in 0..100 {
        let given = std::mem::take(&mut harness.open_calls);
        runs += given.len();
        let done = given.iter().map(|it| StepProgress::Ended(it.number, large.clone())).collect();
        harness.step(Event::Done(done, None));
        assert!(harness.drains.len() <= 3);
        for connection in std::mem::take(&mut harness.drains) {
            harness.step(Event::Drained(connection));
        }
        harness.advance(TICK);
    }
    assert_eq!(replies(&mut harness), 60);
    assert!(runs < 4 * 60, "{runs}");
}

#[test]
fn repeated_forwarded_requests_open_one_session() {
    let mut harness = Harness::new(4);
    harness.fill_past_gate(4);
    for _ in 0..10 {
        harness.forward(Command::Open(ReplicaId(2), ConnectionId(1), Origin::default()));
    }
    harness.finish_work();
    assert_eq!(harness.replica.status().sessions, 1);
    harness.forward(Command::Open(ReplicaId(2), ConnectionId(1), Origin::default()));
    assert_eq!(harness.replica.status().sessions, 2);
}

/// The client has moved from this replica to the other one.
#[test]
fn forwarded_call_survives_the_end_of_its_earlier_connection() {
    let mut harness = Harness::new(5);
    let calls = harness.fill(4);
    let call = harness.next_call(4, "append", MIB);
    harness.step(Event::Request(ConnectionId(10), Request::Call(call.clone())));
    harness.forward(Command::Call(call));
    harness.step(Event::Disconnected(ConnectionId(10)));
    assert_eq!(harness.finish_work(), calls + 1);
}

/// Skipping the call makes room for others.
#[test]
fn call_that_crashes_a_lagging_worker_is_skipped() {
    let mut harness = Harness::new(4);
    let calls = harness.fill_past_gate(4);
    let HostedCall { number: deadly, first_token: step, .. } = harness.open_calls.remove(0);
    let report =
        StepReport { attempt: Attempt { step, skips: 0 }, culprit: Some(Culprit::default()) };
    harness.step(Event::VerdictNeeded(deadly, report));
    assert_eq!(harness.skipped, [deadly]);
    let crashed = Outcome::Refused(Refusal::ObjectCrashed);
    harness.step(Event::Done(vec![StepProgress::Ended(deadly, crashed)], None));
    assert_eq!(harness.finish_work(), calls - 1);
}

/// No other replica would do better, and locks must go on.
#[test]
fn only_replica_stays_ready_while_its_worker_lags() {
    for method in ["append", "length"] {
        let mut harness = Harness::new(1);
        harness.call(0, 1, method, 0);
        harness.advance(2 * WORKER_TIMEOUT);
        assert_eq!((harness.reason(), harness.work()), (None, 1));
    }
}

#[test]
fn replica_is_not_ready_while_no_worker_can_be_started() {
    let mut harness = Harness::new(1);
    harness.step(Event::WorkerAvailable(Err("its source has changed".into())));
    let reason = harness.reason().unwrap();
    assert!(reason.contains("its source has changed"), "{reason}");
    harness.step(Event::WorkerAvailable(Ok(())));
    assert_eq!(harness.reason(), None);
}

/// A call that has run can't be skipped, because its client has the reply.
#[test]
fn status_reports_workers_that_crash_on_a_call_that_ran_before() {
    let mut harness = Harness::new(1);
    harness.call(0, 1, "append", 0);
    assert_eq!((harness.work(), harness.reason()), (1, None));
    harness.step(Event::WorkerStuck);
    let reason = harness.reason().unwrap();
    assert!(reason.contains("has run before"), "{reason}");
    harness.advance(Duration::from_secs(1));
    assert!(harness.skipped.is_empty());
    assert!(harness.notes.iter().any(|text| text.contains("has run before")));
}

#[test]
fn pause_of_the_replica_does_not_count_as_worker_lag() {
    let mut harness = Harness::new(1);
    harness.call(0, 1, "append", 0);
    harness.advance(WORKER_TIMEOUT / 2);
    harness.now += 10 * WORKER_TIMEOUT;
    harness.advance(WORKER_TIMEOUT / 2);
    assert_eq!(harness.reason(), None);
}

#[test]
fn session_that_acknowledges_no_replies_expires() {
    let mut harness = Harness::new(2);
    exceed_reply_limit(&mut harness);
    harness.answers.clear();
    harness.advance(Duration::from_secs(1));
    let expired = (ConnectionId(1), Answer::Expired(harness.sessions[0]));
    assert_eq!(harness.answers, [expired]);
    harness.work();
    harness.call(1, 2, "append", 0);
    assert_eq!(harness.work(), 1);
}

/// Even if the log has no room for it for a long time.
#[test]
fn expiry_of_a_session_is_proposed_once() {
    let mut harness = Harness::new(5);
    exceed_reply_limit(&mut harness);
    // The other sessions move to the first four connections.
    harness.sessions.rotate_left(1);
    (2..=5).for_each(|number| harness.step(Event::Disconnected(ConnectionId(number))));
    harness.fill_past_gate(4);
    harness.advance(Duration::from_secs(3));
    let ends = harness.notes.iter().filter(|text| text.contains("does not acknowledge replies"));
    assert_eq!(ends.count(), 1);
}

#[test]
fn session_that_returns_before_its_expiry_is_logged_stays_alive() {
    let timeout = Duration::from_secs(3);
    let mut harness = Harness::with_timeout(6, timeout);
    harness.fill_past_gate(4);
    harness.advance(timeout / 2);
    let alive = |harness: &mut Harness, at: usize| {
        let session = harness.sessions[at];
        harness.step(Event::Request(ConnectionId(at as u64 + 1), Request::KeepAlive(session)));
        // A leader confirms sessions once a tick, so the answer may come with the next tick.
        harness.advance(TICK);
        let about = |(_, answer): &(ConnectionId, Answer)| {
            [Answer::Alive(session), Answer::Expired(session)].contains(answer)
        };
        harness.answers.drain(..).find(about)
    };
    // The other sessions are silent for too long, but the log has no room for their expiry.
    harness.advance(timeout);
    let here = ConnectionId(5);
    assert_eq!(alive(&mut harness, 4), Some((here, Answer::Alive(harness.sessions[4]))));
    harness.finish_work();
    harness.advance(timeout / 2);
    assert_eq!(alive(&mut harness, 4), Some((here, Answer::Alive(harness.sessions[4]))));
    let over = Answer::Expired(harness.sessions[5]);
    assert_eq!(alive(&mut harness, 5), Some((ConnectionId(6), over)));
}

/// Gives the first session more unacknowledged replies than a session may have. They are replies of
/// parked calls. Returns the numbers of these calls.
fn exceed_reply_limit(harness: &mut Harness) -> Vec<u64> {
    let large = Outcome::Returned(Bytes::from(vec![0; RESULT_BYTES_MAX]));
    let small = Outcome::Returned(Bytes::from_static(&[0xf6]));
    let mut parked = Vec::new();
    for _ in 0..=SESSION_REPLY_BYTES_MAX / RESULT_BYTES_MAX {
        harness.call(0, 1, "append", 0);
        let waiting = harness.open_calls.pop().unwrap();
        harness.step(Event::Done(vec![StepProgress::Parked(waiting.number)], None));
        harness.call(0, 1, "append", 0);
        let number = harness.open_calls.pop().unwrap().number;
        let woken = StepProgress::Woken(number, waiting.step.label().0, large.clone());
        harness.step(Event::Done(vec![woken, StepProgress::Ended(number, small.clone())], None));
        parked.push(waiting.step.label().0.sequence);
    }
    parked
}

#[test]
fn acknowledgement_of_an_idle_client_deletes_its_replies() {
    let mut harness = Harness::new(1);
    let received = exceed_reply_limit(&mut harness);
    let (session, acked) = (harness.sessions[0], harness.sequence + 1);
    let acknowledge = Request::Acknowledge { session, acked, received };
    harness.step(Event::Request(ConnectionId(1), acknowledge));
    harness.advance(Duration::from_secs(1));
    harness.call(0, 1, "append", 0);
    assert_eq!(harness.work(), 1, "the session lives");
}

/// The client waited for ever, and with it all of its later calls.
#[test]
fn cancellation_is_answered_although_the_old_connection_of_its_call_seems_open() {
    let mut harness = Harness::new(1);
    harness.call(0, 1, "append", 0);
    let parked = harness.open_calls.pop().unwrap();
    harness.step(Event::Done(vec![StepProgress::Parked(parked.number)], None));
    let call = parked.step.label().0;
    harness.step(Event::Request(ConnectionId(2), Request::Cancel(call)));
    harness.work();
    let outcome = Outcome::Refused(Refusal::Cancelled);
    let reply = (ConnectionId(2), Answer::Reply { sequence: call.sequence, outcome });
    assert!(harness.answers.contains(&reply), "{:?}", harness.answers);
}

/// TCP may deliver a call after the client has closed its connection and has sent it on a new one.
#[test]
fn late_copy_of_a_call_does_not_divert_its_reply() {
    let mut harness = Harness::new(1);
    let call = harness.next_call(0, "append", 0);
    let (old, new) = (ConnectionId(1), ConnectionId(2));
    harness.step(Event::Request(new, Request::Call(call.clone())));
    harness.step(Event::Request(old, Request::KeepAlive(call.session)));
    harness.step(Event::Request(old, Request::Call(call)));
    assert_eq!(harness.disconnected, [old]);
    assert_eq!(harness.work(), 1);
    assert!(matches!(harness.answers.pop(), Some((to, Answer::Reply { .. })) if to == new));
}

#[test]
fn object_name_may_have_1024_bytes() {
    let mut harness = Harness::new(1);
    for (bytes, runs) in [(1024, 1), (1025, 0)] {
        let object = ObjectName { class: String::new(), name: "n".repeat(bytes) };
        let call = Call { object, ..harness.next_call(0, "append", 0) };
        harness.step(Event::Request(ConnectionId(1), Request::Call(call)));
        assert_eq!(harness.work(), runs, "{bytes} bytes");
    }
}

/// Counts the replies sent since the last call of this function.
fn replies(harness: &mut Harness) -> usize {
    let is_reply = |(_, answer): &(ConnectionId, Answer)| matches!(answer, Answer::Reply { .. });
    harness.answers.extract_if(.., |answer| is_reply(answer)).count()
}

#[test]
fn large_replies_are_sent_as_the_connection_takes_them() {
    let mut harness = Harness::new(1);
    harness.answers.clear();
    for _ in 0..9 {
        harness.call(0, 1, "append", 0);
    }
    let large = Outcome::Returned(Bytes::from(vec![0; RESULT_BYTES_MAX]));
    let given = std::mem::take(&mut harness.open_calls);
    let done = given.iter().map(|call| StepProgress::Ended(call.number, large.clone())).collect();
    harness.step(Event::Done(done, None));
    for reply in 1..=9 {
        assert_eq!(replies(&mut harness), 1, "reply {reply}");
        let session = harness.sessions[0];
        harness.step(Event::Request(ConnectionId(1), Request::KeepAlive(session)));
        harness.advance(TICK);
        assert_eq!(
            harness.answers,
            [(ConnectionId(1), Answer::Alive(session))],
            "it passes the others"
        );
        harness.answers.clear();
        assert_eq!(std::mem::take(&mut harness.drains), [ConnectionId(1)]);
        harness.step(Event::Drained(ConnectionId(1)));
    }
    assert_eq!((replies(&mut harness), harness.disconnected.len()), (0, 0));
}

#[test]
fn unread_replies_limit_concurrent_reads() {
    const ASKED: usize = 3 * CONNECTION_HOSTED_READS_MAX;
    let mut harness = Harness::new(2);
    // Otherwise the estimated time of the reads would be the tighter limit.
    let length = MethodName { class: LIST.class.clone(), method: "length".into() };
    let methods = [(length, RunTime::of_one(Duration::from_micros(1)))].into();
    harness.step(Event::WorkerReport(WorkerReport { methods, ..WorkerReport::default() }.into()));
    harness.answers.clear();
    for _ in 0..ASKED {
        harness.call(0, 1, "length", 0);
    }
    harness.advance(TICK);
    let large = Outcome::Returned(Bytes::from(vec![0; RESULT_BYTES_MAX]));
    let work = |harness: &mut Harness| {
        let given = std::mem::take(&mut harness.open_calls);
        let done =
            given.iter().map(|call| StepProgress::Ended(call.number, large.clone())).collect();
        harness.step(Event::Done(done, None));
        given.len()
    };
    assert_eq!(work(&mut harness), CONNECTION_HOSTED_READS_MAX);
    harness.advance(TICK);
    assert_eq!(work(&mut harness), 0, "further reads wait until the client reads");
    harness.call(1, 2, "length", 0);
    harness.advance(TICK);
    assert_eq!(harness.work(), 1, "another client does not wait");
    harness.answers.clear();
    let mut ran = CONNECTION_HOSTED_READS_MAX;
    for _ in 1..ASKED {
        harness.step(Event::Drained(ConnectionId(1)));
        ran += work(&mut harness);
    }
    assert_eq!((ran, replies(&mut harness)), (ASKED, ASKED - 1));
}

/// What a durable replica finds after it has persisted these writes.
fn recovered(persists: Vec<Persist>) -> Recovered {
    let first = persists.iter().find_map(|persist| persist.snapshot.clone());
    let records = persists.into_iter().flat_map(|persist| persist.records).collect();
    Recovered { snapshot: first.unwrap(), records }
}

/// The data of a replica that has crashed after a call.
fn crashed_before_checkpoint() -> Recovered {
    let mut harness = Harness::wrap(Replica::new(config(true), hosting()));
    let mut persisted_data = harness.serve(1);
    harness.call(0, 1, "append", 1);
    harness.advance(2 * TICK);
    persisted_data.append(&mut harness.persists);
    recovered(persisted_data)
}

/// A learner that was forced to continue alone once persisted such a view.
#[test]
fn view_without_a_voter_is_refused_with_advice() {
    let mut found = crashed_before_checkpoint();
    let mut view = View::first(ClusterId(1), config(true).member, ForkPoint::default());
    (view.recovery_epoch, view.members[0].1) = (1, Role::Learner);
    let payload = postcard::to_vec(&view).unwrap().into();
    let index = found.snapshot.index;
    found.records.push(Record { kind: RecordKind::Alone, index, term: 9, payload });
    let refused = Replica::recover(config(true), hosting(), found).err().unwrap().to_string();
    assert!(refused.contains("concoord rebuild"), "{refused}");
}

/// A replica that ignored such an entry would differ from those that can decode it.
#[test]
fn malformed_entry_is_an_error() {
    let mut found = crashed_before_checkpoint();
    let last = found.records.iter().rfind(|record| record.kind == RecordKind::Entry).unwrap();
    let index = last.index + 1;
    let no_vote = Bytes::copy_from_slice(&[0; 8]);
    for (kind, payload) in
        [(RecordKind::Entry, Bytes::from("garbage")), (RecordKind::HardState, no_vote)]
    {
        found.records.push(Record { kind, index, term: 9, payload });
    }
    let refused = Replica::recover(config(true), hosting(), found).err().unwrap().to_string();
    assert!(refused.contains(&format!("entry {index} can't be decoded")), "{refused}");
}

/// A member at a wrong address would take the quorum away as soon as it votes.
#[test]
fn newcomer_is_added_once_it_answers_at_its_address() {
    let mut harness = Harness::new(0);
    let members = |harness: &Harness| harness.replica.status().view.unwrap().members.len();
    let address: Address = "127.0.0.1:9".parse().unwrap();
    let newcomer = Member { id: ReplicaId(77), address: address.clone(), ..config(false).member };
    let answers = |member: &Member| {
        Event::Welcomed(
            address.clone(),
            Welcome::Peer { member: member.clone(), view: None, code: None },
        )
    };
    harness.step(Event::Message(newcomer.id, PeerMessage::Join(newcomer.clone())));
    assert!(harness.replica.contacts().iter().any(|contact| contact.address == address));
    harness.step(Event::Unreached(address.clone(), true));
    assert!(harness.notes.iter().any(|note| note.contains("can't connect to it")));
    harness.step(answers(&Member { id: ReplicaId(78), ..newcomer.clone() }));
    assert_eq!(members(&harness), 1, "another replica answers there");
    harness.step(answers(&newcomer));
    assert_eq!(members(&harness), 2);
}

/// Answers the request to save the hosted objects. Returns whether there was one.
fn save(harness: &mut Harness, result: Result<(), ExternalError>) -> bool {
    if let Some(number) = harness.open_changes.pop() {
        let complete = |()| SavedChanges::Complete(Tables::new(), NamedChanges::default());
        harness.step(Event::Changes(number, result.map_or_else(SavedChanges::Failed, complete)));
    } else {
        return false;
    }
    true
}

#[test]
fn state_that_cannot_be_saved_is_reported_and_tried_ever_more_rarely() {
    // Comparisons make partial checkpoints, at their own pace.
    let config = Config { compare_interval: Duration::from_hours(1), ..config(false) };
    let mut harness = Harness::wrap(Replica::new(config, hosting()));
    harness.serve(1);
    harness.step(Event::Request(ConnectionId(1), Request::Backup));
    let mut attempts = Vec::new();
    while attempts.len() < 8 {
        if save(&mut harness, Err("a lambda".into())) {
            attempts.push(harness.now);
        }
        harness.advance(TICK);
        assert!(harness.now < Duration::from_secs(200), "{attempts:?}");
    }
    let pauses = Vec::from_iter(attempts.windows(2).map(|pair| (pair[1] - pair[0]).as_secs()));
    assert_eq!(pauses, [1, 2, 4, 8, 16, 30, 30]);
    let status = harness.replica.status();
    assert_eq!((status.ready, &*status.reason), (true, "the state can't be saved: a lambda"));

    // A backup does not wait for the pause, and its success ends the report.
    harness.step(Event::Request(ConnectionId(1), Request::Backup));
    assert!(save(&mut harness, Ok(())), "the worker is asked at once");
    assert_eq!(harness.replica.status().reason, "");
    harness.advance(Duration::from_secs(40));
    assert!(!save(&mut harness, Ok(())));
}

#[test]
fn leader_asks_for_a_turn_at_the_end_of_its_collecting() {
    let mut harness = Harness::wrap(Replica::new(config(true), hosting()));
    harness.serve(1);
    harness.advance(TICK);
    harness.persist_all();
    harness.call(0, 1, "append", 1);
    assert_eq!((harness.persists.len(), harness.replica.next_timer()), (1, None));
    // These wait while that entry is uncommitted.
    for _ in 0..3 {
        harness.call(0, 1, "append", 1);
    }
    let end = harness.replica.next_timer().expect("no other event may come");
    harness.now = end - Duration::from_micros(1);
    harness.turn();
    assert_eq!(harness.persists.len(), 1);
    harness.now = end;
    harness.turn();
    let [_, Persist { records, .. }] = &*harness.persists else { panic!("it has not proposed") };
    assert_eq!(records.len(), 1, "the three calls share an entry");
    assert_eq!(harness.replica.next_timer(), None);
}
