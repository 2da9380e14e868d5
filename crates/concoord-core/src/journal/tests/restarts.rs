//! Calls that kill the replica together with its worker.

use std::collections::BTreeSet;

use concoord_protocol::message::{HostedCall, MethodCall};
use concoord_test::Random;

use super::*;

/// Each entry has this number of steps.
const ENTRY_STEPS: u64 = 3;

/// The last evidence and progress that were written.
#[derive(Clone, Default)]
struct File(Rc<RefCell<(Option<Evidence>, u64)>>);

impl EvidenceWriter for File {
    fn write(&self, evidence: &Evidence) {
        self.0.borrow_mut().0 = Some(evidence.clone());
    }

    fn write_progress(&self, step: u64) -> bool {
        self.0.borrow_mut().1 = step;
        true
    }
}

/// The data folder of a replica, whose log has the steps from 1 to `steps`.
struct Folder {
    file: File,
    boot: u64,
    steps: u64,
    /// The steps that an entry skips, of which the replica knows that it is committed.
    skipped: BTreeSet<u64>,
    starts: u64,
}

/// Why a process has stopped to run calls.
#[derive(Debug, PartialEq, Eq)]
enum End {
    /// It was killed while the worker had this step.
    Killed(u64),
    Reported(u64),
    Idle,
}

struct Process {
    journal: Journal,
    /// Added to a step, this is the number of its call. It differs in each process.
    offset: u64,
    frames: u64,
}

impl Folder {
    /// The first process has created the record before these steps, and was killed.
    fn new(steps: u64) -> Self {
        let (file, skipped) = (File::default(), BTreeSet::new());
        let mut this = Self { file, boot: 0, steps: 0, skipped, starts: 0 };
        this.start();
        Self { steps, ..this }
    }

    /// Starts a process, which replays the log.
    fn start(&mut self) -> Process {
        self.starts += 1;
        let entries = self.steps.div_ceil(ENTRY_STEPS);
        let (evidence, progress) = self.file.0.borrow().clone();
        let (file, found) = (Box::new(self.file.clone()), evidence.map(|it| (it, progress)));
        let record = CrashRecord::open(file, found, self.boot.to_string(), entries);
        let mut journal = Journal::new(MINUTE, MINUTE);
        journal.set_crash_record(Rc::new(RefCell::new(record)));
        let mut process = Process { journal, offset: 1000 * self.starts, frames: 0 };
        let steps: Vec<u64> = (1..=self.steps).collect();
        for (index, steps) in (1..).zip(steps.chunks(ENTRY_STEPS as usize)) {
            process.apply(index, steps);
        }
        for step in &self.skipped {
            process.add(WorkerAction::Skip(process.offset + step));
        }
        process
    }
}

impl Process {
    fn add(&mut self, action: WorkerAction) {
        self.journal.record.borrow_mut().examine(&action, |number| Some(number - self.offset));
        self.journal.add(action);
    }

    fn call(&self, step: u64) -> HostedCall {
        let call = CallId { session: SessionId(1), sequence: step };
        let number = self.offset + step;
        let call = MethodCall { id: call, method: "add".into(), ..MethodCall::default() };
        HostedCall { number, first_token: step, wants_notes: false, step: HostedStep::Call(call) }
    }

    fn apply(&mut self, index: u64, steps: &[u64]) {
        let calls = steps.iter().map(|step| self.call(*step)).collect();
        let version = Version::V2;
        self.add(WorkerAction::Apply { index, time_ms: 0, clock_ms: 0, version, calls });
    }

    fn stop(self) {
        self.journal.record.borrow_mut().stop();
    }

    fn read(&mut self, sequence: u64) {
        let calls = vec![self.call(sequence)];
        self.add(WorkerAction::Read { time_ms: 0, version: Version::V2, calls });
    }

    /// Runs calls until `kills` returns true for one.
    fn run(&mut self, mut kills: impl FnMut(u64) -> bool) -> End {
        loop {
            let mut to = BytesMut::new();
            if self.journal.send(NOW, &mut to) == NextMessage::Nothing {
                return match self.journal.report_suspect() {
                    Some(Event::CallCrashed(number)) => End::Reported(number - self.offset),
                    Some(Event::Done(done, _)) => End::Reported(done[0].number() - self.offset),
                    _ => End::Idle,
                };
            }
            self.frames += 1;
            let frame = take_frame(&mut to, 1 << 20).unwrap().unwrap();
            for call in calls_of(&read_message(&frame).unwrap()) {
                if call.step != HostedStep::Skipped && kills(call.number - self.offset) {
                    return End::Killed(call.number - self.offset);
                }
                self.journal.receive(done(call.number), NOW).unwrap();
            }
        }
    }
}

#[test]
fn call_that_kills_the_replica_is_reported_and_never_runs_again() {
    let mut folder = Folder::new(9);
    assert_eq!(folder.start().run(|step| step == 5), End::Killed(5));
    assert_eq!(folder.start().run(|step| step == 5), End::Killed(5));
    let mut process = folder.start();
    assert_eq!(process.run(|step| step == 5), End::Reported(5));
    assert_eq!(process.run(|_| true), End::Idle, "it waits for the log, and reports once");
    process.add(WorkerAction::Skip(process.offset + 5));
    assert!(!process.journal.is_invalid(), "the worker has not run the call");
    assert_eq!(process.run(|step| step == 5), End::Idle);
    // The next process does not know that the skip is committed.
    assert_eq!(folder.start().run(|step| step == 5), End::Reported(5));
}

#[test]
fn death_of_the_worker_shortly_before_the_replica_is_one_strike() {
    let mut folder = Folder::new(9);
    for _ in 0..2 {
        let mut process = folder.start();
        assert_eq!(process.run(|step| step == 5), End::Killed(5));
        process.journal.worker_ended();
        // A new worker repeats the first steps until the replica is stopped.
        assert_eq!(process.run(|step| step == 2), End::Killed(2));
        process.stop();
    }
    assert_eq!(folder.start().run(|step| step == 5), End::Reported(5));
}

#[test]
fn call_that_only_other_replicas_have_found_does_not_run_after_a_restart() {
    let mut folder = Folder::new(9);
    folder.skipped.insert(5);
    assert_eq!(folder.start().run(|step| step == 5), End::Idle);
    folder.skipped.clear();
    assert_eq!(folder.start().run(|step| step == 5), End::Reported(5));
}

#[test]
fn read_that_kills_the_replica_is_refused_when_its_client_repeats_it() {
    let mut folder = Folder::new(2);
    for end in [End::Killed(7), End::Killed(7), End::Reported(7)] {
        let mut process = folder.start();
        process.read(7);
        assert_eq!(process.run(|step| step == 7), end);
    }
    let mut process = folder.start();
    process.read(8);
    assert_eq!(process.run(|step| step == 8), End::Killed(8), "another read runs");
}

#[test]
fn finished_step_is_never_blamed_and_is_replayed_in_batches() {
    let mut folder = Folder::new(9);
    let process = folder.start();
    process.journal.record.borrow_mut().record_progress(9, NOW);
    for _ in 0..5 {
        assert_eq!(folder.start().run(|step| step == 9), End::Killed(9));
    }
    let mut process = folder.start();
    assert_eq!((process.run(|_| false), process.frames), (End::Idle, 3));
}

#[test]
fn new_calls_run_in_batches_and_write_nothing() {
    let mut folder = Folder::new(3);
    let mut process = folder.start();
    assert_eq!((process.run(|_| false), process.frames), (End::Idle, 3));
    folder.file.0.take();
    process.apply(2, &[4, 5, 6]);
    assert_eq!((process.run(|_| false), process.frames), (End::Idle, 4));
    assert!(matches!(folder.file.0.take(), (None, 0)));
}

#[test]
fn stops_blame_no_call() {
    let mut folder = Folder::new(9);
    for _ in 0..10 {
        let mut process = folder.start();
        assert_eq!(process.run(|step| step == 5), End::Killed(5));
        process.stop();
    }
}

#[test]
fn stop_records_the_latest_progress() {
    let mut folder = Folder::new(9);
    let (process, now) = (folder.start(), NOW);
    for step in [1, 9] {
        process.journal.record.borrow_mut().record_progress(step, now);
    }
    process.stop();
    let mut process = folder.start();
    assert_eq!((process.run(|_| false), process.frames), (End::Idle, 3));
}

#[test]
fn reads_are_suspects_unless_the_replica_has_stopped_with_an_idle_worker() {
    let mut folder = Folder::new(0);
    let mut start_and_read = |is_answered: bool| {
        let mut process = folder.start();
        process.read(1);
        let is_suspect = process.journal.record.borrow().has_suspect(0..=u64::MAX);
        process.run(|_| !is_answered);
        (process, is_suspect)
    };
    start_and_read(false).0.stop();
    let (process, after_busy_stop) = start_and_read(true);
    process.stop();
    let (_, after_idle_stop) = start_and_read(true);
    let (_, after_kill) = start_and_read(true);
    assert_eq!([after_busy_stop, after_idle_stop, after_kill], [true, false, true]);
}

#[test]
fn step_that_may_have_finished_needs_more_strikes() {
    let kills = |folder: &mut Folder, deadly: u64, moves: u64| {
        let mut is_killed = || {
            folder.boot += moves;
            folder.start().run(|step| step == deadly) == End::Killed(deadly)
        };
        (0..20).take_while(|_| is_killed()).count()
    };
    let mut folder = Folder::new(9);
    folder.boot += 1;
    assert_eq!(kills(&mut folder, 5, 0), 5, "after a power failure");
    folder.skipped.insert(5);
    folder.steps = 12;
    assert_eq!(kills(&mut folder, 11, 0), 2, "a later step is not in doubt");

    assert_eq!(kills(&mut Folder::new(9), 5, 1), 5, "the pod moves each time");

    let mut folder = Folder::new(9);
    folder.file.0.take();
    assert_eq!(kills(&mut folder, 5, 0), 1 + 5, "without a record");
}

/// Other crashes hit any step, but no unfinished one twice.
#[test]
fn exactly_the_deadly_steps_are_skipped_among_other_crashes() {
    for seed in 0..200 {
        let mut random = Random::new(seed);
        let mut folder = Folder::new(30);
        let deadly: BTreeSet<u64> = (0..seed % 4).map(|_| 1 + random.below(30)).collect();
        let (mut hit, mut reported) = (BTreeSet::new(), BTreeSet::new());
        let mut process = folder.start();
        loop {
            let kills = |step| deadly.contains(&step) || random.chance(12) && hit.insert(step);
            match process.run(kills) {
                End::Idle => break,
                End::Reported(step) => {
                    reported.insert(step);
                    if random.chance(50) {
                        folder.skipped.insert(step);
                    }
                    process.add(WorkerAction::Skip(process.offset + step));
                }
                End::Killed(_) => {
                    match random.below(4) {
                        0 => folder.boot += 1,
                        1 => drop(process.journal.worker_ended()),
                        _ => {}
                    }
                    process = folder.start();
                }
            }
            assert!(folder.starts < 80, "seed {seed}");
        }
        assert_eq!(reported, deadly, "seed {seed}");
    }
}
