//! Units that hang, crash the worker, or kill the whole replica.

use std::collections::BTreeSet;

use concoord_protocol::message::HostedCall;
use concoord_protocol::unit::{Attempt, Block, Culprit, Mark, MethodName, Restrictions};
use concoord_test::Random;

use super::*;
use crate::replica::Limits;

/// The log has the steps from 1 to this one, three in each entry.
const STEPS: u64 = 30;

#[derive(Clone, Default)]
struct File(Rc<RefCell<Evidence>>);

impl EvidenceWriter for File {
    fn write(&self, evidence: &Evidence, _sync: bool) {
        self.0.replace(evidence.clone());
    }

    fn write_progress(&self, _step: u64) -> bool {
        true
    }
}

/// Why a worker has stopped to run steps.
#[derive(Debug, PartialEq, Eq)]
enum End {
    At(u64),
    Quarantined(u64),
    ReadRefused,
    Idle,
}

#[derive(Default)]
struct Replica {
    journal: Journal,
    file: File,
    mark: Option<Mark>,
    externalized: u64,
    /// Added to a step, this is its number. It differs in each process.
    offset: u64,
}

impl Replica {
    fn new() -> Self {
        let mut this = Self::default();
        this.restart();
        this
    }

    /// Starts a process, which replays the log but knows no verdict yet.
    fn restart(&mut self) {
        let file = Box::new(self.file.clone());
        let evidence = self.file.0.borrow().clone();
        let record = CrashRecord::open(file, evidence, self.externalized, self.mark.take());
        self.journal = Journal::new(MINUTE, MINUTE);
        self.offset += 1000;
        self.journal.set_crash_record(Rc::new(record.into()));
        for index in 0..STEPS / 3 {
            let call =
                |step| HostedCall { number: self.offset + step, ..fake_worker::call(step, "add") };
            let calls = (1..=3).map(|at| call(3 * index + at)).collect();
            self.journal.add(WorkerAction::Apply {
                salt: None,
                rewound_ms: 0,
                index,
                time_ms: 0,
                clock_ms: 0,
                version: Version::V3,
                calls,
            });
        }
    }

    /// Runs steps until it gets to one for which `stops` returns true.
    fn run(&mut self, mut stops: impl FnMut(u64) -> bool) -> End {
        loop {
            let mut to = BytesMut::new();
            if self.journal.send(&mut to) == NextMessage::Nothing {
                return match self.journal.report_quarantined() {
                    Some(Event::VerdictNeeded(_, report)) => End::Quarantined(report.attempt.step),
                    Some(Event::ReadFailed(..)) => End::ReadRefused,
                    _ => End::Idle,
                };
            }
            for call in calls_of(&last_request(to)) {
                if call.step != HostedStep::Skipped && stops(call.first_token) {
                    self.mark = Some(fake_worker::mark(call));
                    self.wait(Duration::ZERO);
                    return End::At(call.first_token);
                }
                self.journal.receive(done(call.number)).unwrap();
                self.externalized = self.externalized.max(call.first_token);
                self.journal.record.borrow_mut().record_progress(self.externalized, MINUTE);
            }
        }
    }

    fn run_to(&mut self, step: u64) -> End {
        self.run(|it| it == step)
    }

    fn wait(&mut self, time: Duration) -> bool {
        self.journal.observe(self.mark.clone(), time)
    }

    /// Returns after how many seconds the running unit is ended.
    fn hang(&mut self) -> usize {
        let seconds = (0..1000).take_while(|_| !self.wait(Duration::from_secs(1))).count();
        self.end_worker();
        seconds
    }

    fn end_worker(&mut self) -> Option<Event> {
        self.mark = None;
        self.journal.worker_ended()
    }

    fn skip(&mut self, step: u64) {
        let unit = SkippedUnit { place: Place::Own, blocks: Vec::new() };
        self.journal.add(WorkerAction::SkipUnit(self.offset + step, unit));
    }

    fn keep(&mut self, decided: u64) {
        self.journal.add(WorkerAction::Limit(Limits { decided, ..Limits::default() }));
    }
}

#[test]
fn one_timeout_leads_to_a_quarantine_that_outlives_the_process_and_the_skip() {
    let mut replica = Replica::new();
    assert_eq!((replica.run_to(5), replica.hang()), (End::At(5), 60));
    assert_eq!([replica.run_to(5), replica.run_to(5)], [End::Quarantined(5), End::Idle]);
    for _ in 0..2 {
        replica.restart();
        assert_eq!(replica.run_to(5), End::Quarantined(5));
        replica.skip(5);
        assert!(!replica.journal.is_invalid(), "the worker has not got the step");
        assert_eq!((replica.run_to(5), replica.externalized), (End::Idle, STEPS));
    }
}

#[test]
fn each_unit_of_a_step_has_the_whole_limit() {
    let mut replica = Replica::new();
    replica.run_to(5);
    for _ in 0..3 {
        replica.mark.as_mut().unwrap().count += 1;
        assert!(!replica.wait(MINUTE) && !replica.wait(MINUTE));
    }
    assert_eq!(replica.hang(), 0);
}

#[test]
fn kept_step_runs_again_with_more_time() {
    let mut replica = Replica::new();
    assert_eq!((replica.run_to(5), replica.hang()), (End::At(5), 60));
    replica.keep(5);
    assert_eq!((replica.run_to(5), replica.hang()), (End::At(5), 240));
    assert_eq!(replica.run_to(5), End::At(5));
    assert!(matches!(replica.end_worker(), Some(Event::WorkerStuck)));
}

#[test]
fn block_shortens_the_limit_of_the_running_unit() {
    let mut replica = Replica::new();
    replica.run_to(5);
    let method = MethodName { class: String::new(), method: "add".into() };
    let restrictions =
        Restrictions { blocks: vec![Block { method, name: None }], penalties: vec![] };
    replica.journal.add(WorkerAction::Limit(Limits { decided: 0, restrictions }));
    assert_eq!(replica.hang(), 2);
}

#[test]
fn slow_step_is_held_until_its_verdict() {
    for is_kept in [true, false] {
        let mut replica = Replica::new();
        replica.run_to(5);
        let event = replica.journal.receive(FromWorker::Slow(replica.offset + 5)).unwrap();
        assert!(matches!(event, Some(Event::VerdictNeeded(_, report)) if report.culprit.is_none()));
        assert!(replica.journal.is_holding() && !replica.wait(10 * MINUTE));
        if !is_kept {
            replica.skip(5);
        }
        replica.keep(6);
        assert!(!replica.journal.is_holding());
        assert_eq!(replica.journal.receive(done(replica.offset + 5)).unwrap().is_some(), is_kept);
    }
}

#[test]
fn step_that_only_other_replicas_have_found_does_not_run_after_a_restart() {
    let mut replica = Replica::new();
    replica.skip(5);
    replica.restart();
    assert_eq!(replica.run_to(5), End::Quarantined(5));
}

#[test]
fn read_that_kills_the_replica_is_refused_when_its_client_repeats_it() {
    let mut replica = Replica::new();
    for end in [End::At(0), End::At(0), End::At(0), End::ReadRefused] {
        replica.restart();
        let calls = vec![fake_worker::read(replica.offset + 99, "total")];
        replica.journal.add(WorkerAction::Read {
            rewound_ms: 0,
            time_ms: 0,
            version: Version::V3,
            calls,
        });
        assert_eq!(replica.run_to(0), end);
    }
    assert_eq!(replica.run_to(0), End::Idle);
}

#[test]
fn externalized_step_is_never_quarantined() {
    let mut replica = Replica::new();
    replica.run_to(6);
    for _ in 0..10 {
        replica.restart();
        assert_eq!(replica.run_to(5), End::At(5));
    }
}

#[test]
fn stop_of_the_replica_makes_no_step_a_suspect() {
    let mut replica = Replica::new();
    for _ in 0..10 {
        assert_eq!(replica.run_to(5), End::At(5));
        replica.journal.record.borrow_mut().stop();
        replica.restart();
    }
}

/// Other crashes hit any step, but none twice.
#[test]
fn exactly_the_deadly_steps_are_skipped_among_other_crashes() {
    for seed in 0..200 {
        let mut random = Random::new(seed);
        let mut replica = Replica::new();
        let deadly: BTreeSet<u64> = (0..seed % 4).map(|_| 1 + random.below(STEPS)).collect();
        let mut hit = BTreeSet::new();
        let mut quarantined = BTreeSet::new();
        for _ in 0..200 {
            match replica
                .run(|step| deadly.contains(&step) || random.chance(12) && hit.insert(step))
            {
                End::Idle | End::ReadRefused => break,
                End::Quarantined(step) => {
                    quarantined.insert(step);
                    replica.skip(step);
                }
                End::At(_) if random.chance(50) => replica.restart(),
                End::At(_) => drop(replica.end_worker()),
            }
        }
        assert_eq!((quarantined, replica.externalized), (deadly, STEPS), "seed {seed}");
    }
}

/// Returns whether the replica has abstained at that step.
fn abstains(replica: &mut Replica, step: u64) -> bool {
    let action = WorkerAction::Abstain(Attempt { step, skips: 0 }, Culprit::default());
    let Some(Event::Abstained(report)) = replica.journal.add(action) else { panic!("no answer") };
    report.culprit.is_some()
}

#[test]
fn abstention_outlasts_a_restart_and_ends_with_the_verdict() {
    let mut replica = Replica::new();
    assert!(abstains(&mut replica, 5));
    replica.restart();
    assert_eq!(replica.run_to(5), End::Quarantined(5));
    replica.keep(5);
    assert_eq!(replica.run_to(5), End::At(5));
}

#[test]
fn abstention_replaces_a_worker_that_has_got_the_step() {
    let mut replica = Replica::new();
    replica.run_to(4);
    assert!(abstains(&mut replica, 9) && !replica.journal.is_invalid());
    assert!(abstains(&mut replica, 5) && replica.journal.is_invalid());
}

#[test]
fn replica_does_not_abstain_at_a_step_that_it_has_answered() {
    let mut replica = Replica::new();
    replica.run_to(5);
    assert!(!abstains(&mut replica, 4));
    replica.restart();
    assert!(!abstains(&mut replica, 4));
    assert_eq!(replica.run_to(5), End::At(5));
}

#[test]
fn abstention_covers_the_earlier_attempts() {
    let mut replica = Replica::new();
    replica.journal.add(WorkerAction::Abstain(Attempt { step: 5, skips: 1 }, Culprit::default()));
    assert_eq!(replica.run_to(5), End::Quarantined(5));
}

#[test]
fn loading_has_a_limit_of_its_own() {
    let mut replica = Replica::new();
    replica.run_to(5);
    let set_loading = |replica: &mut Replica, is_loading| {
        replica.mark.as_mut().unwrap().is_loading = is_loading;
    };
    set_loading(&mut replica, true);
    assert!(!replica.wait(MINUTE));
    set_loading(&mut replica, false);
    assert!(!replica.wait(MINUTE));
    set_loading(&mut replica, true);
    assert!(replica.wait(MINUTE));
}

#[test]
fn repeated_step_with_another_result_is_reported_once() {
    let mut replica = Replica::new();
    replica.run_to(3);
    replica.end_worker();
    replica.run_to(2);
    assert!(replica.journal.take_changed_answer().is_none());
    let other = StepProgress::Ended(replica.offset + 2, Outcome::Returned("other".into()));
    replica.journal.receive(FromWorker::Done { done: vec![other], wake_at: None }).unwrap();
    let event = replica.journal.take_changed_answer();
    assert!(matches!(event, Some(Event::AnswerChanged(step)) if step.method == "add"));
    assert!(replica.journal.take_changed_answer().is_none());
}
