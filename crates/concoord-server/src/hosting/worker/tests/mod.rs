//! Workers that crash, hang and are replaced.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use concoord_core::replica::{CodeAction, Event, SavedChanges};
use concoord_protocol::call::{Outcome, Refusal};
use concoord_protocol::code::{Migration, UpgradeId};
use concoord_protocol::message::{CacheLimit, HostedCall, StepProgress};
use concoord_protocol::value::Value;
use concoord_protocol::version::Version;
use concoord_store::Checkpoint;
use concoord_test::fake_worker::{
    self, BALLAST_RECORDS, CHANGED, DIES_OF_CHECKPOINT, HANGS_OF_SNAPSHOT,
};
use tokio::task::LocalSet;
use tokio::time::timeout;

use super::*;
use crate::hosting::worker_switch::WorkerSwitch;

/// Far longer than any step takes.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The time limit of calls, in the tests in which a worker hangs.
const HANG_TIMEOUT: Duration = Duration::from_millis(500);

/// Other tests run this program again with only this test.
#[test]
#[ignore = "other tests run it as a process"]
fn fake_worker() {
    fake_worker::run();
}

fn spec(class: &str) -> WorkerSpec {
    WorkerSpec {
        classes: vec![class.into()],
        packages: None,
        cache: CacheLimit::default(),
        is_forgetful: false,
        spool_folder: None,
        breakpoint_lock: None,
        commands: vec![fake_worker::command("hosting::worker::tests::fake_worker")],
        load_timeout: 3 * TIMEOUT,
        apply_timeout: 3 * TIMEOUT,
        slow_call: TIMEOUT,
    }
}

fn monitor() -> Rc<Monitor> {
    Monitor::in_memory().expect("it can be created").into()
}

struct Hosted {
    worker: Worker,
    inbox: Inbox,
    events: Vec<Event>,
    number: u64,
}

impl Hosted {
    async fn load(scratch: &Path) -> Self {
        Self::load_as(spec(scratch.to_str().expect("it is UTF-8"))).await
    }

    async fn load_as(spec: WorkerSpec) -> Self {
        let inbox = Inbox::default();
        let worker = Worker::from_local_files(spec, "", inbox.clone()).await.expect("it loads");
        worker.set_monitor(&monitor());
        Self { worker, inbox, events: Vec::new(), number: 0 }
    }

    fn calls(&mut self, methods: &[&str]) -> Vec<HostedCall> {
        let mut call = |method: &&str| {
            self.number += 1;
            fake_worker::call(self.number, method)
        };
        methods.iter().map(&mut call).collect()
    }

    fn apply(&mut self, methods: &[&str]) {
        let calls = self.calls(methods);
        let index = self.number;
        self.worker.request(WorkerAction::Apply {
            salt: None,
            rewound_ms: 0,
            index,
            time_ms: 0,
            clock_ms: 0,
            version: Version::V2,
            calls,
        });
    }

    fn read(&mut self, method: &str) {
        self.number += 1;
        let calls = vec![fake_worker::read(self.number, method)];
        self.worker.request(WorkerAction::Read {
            rewound_ms: 0,
            time_ms: 0,
            version: Version::V2,
            calls,
        });
    }

    async fn event(&mut self) -> Event {
        while self.events.is_empty() {
            timeout(TIMEOUT, self.inbox.woken()).await.expect("in time");
            self.inbox.take(&mut self.events);
        }
        self.events.remove(0)
    }

    /// Returns the results of the next `count` calls.
    async fn done(&mut self, count: usize) -> Vec<(u64, Result<i64, Refusal>)> {
        let mut all = Vec::new();
        while all.len() < count {
            let event = self.event().await;
            let Event::Done(done, _) = event else {
                assert!(matches!(event, Event::ReadFailed(..)), "{event:?}");
                continue;
            };
            let ended = done.into_iter().map(|done| match done {
                StepProgress::Ended(number, outcome) => (number, outcome),
                StepProgress::Parked(_)
                | StepProgress::Woken(..)
                | StepProgress::Noted(..)
                | StepProgress::SkippedUnit(_)
                | StepProgress::TimersLeft(_)
                | StepProgress::Erased(..)
                | StepProgress::Emitted(..) => {
                    panic!("nothing waits here")
                }
            });
            all.extend(ended.map(|(number, outcome)| match outcome {
                Outcome::Returned(total) => match Value::decode(&total) {
                    Ok(Value::Int(total)) => (number, Ok(total)),
                    other => panic!("{other:?} is no total"),
                },
                Outcome::Refused(refusal) => (number, Err(refusal)),
                Outcome::Raised(_) => panic!("the fake raises nothing"),
            }));
        }
        all
    }
}

/// Runs a test with a loaded worker and a scratch folder.
fn hosted<F: Future<Output = ()>>(test: impl FnOnce(Hosted) -> F) {
    let scratch = tempfile::tempdir().expect("it can be created");
    run_local(async {
        test(Hosted::load(scratch.path()).await).await;
    });
}

/// The same as [`hosted`], for a test with a call that hangs.
fn hosted_with_limit<F: Future<Output = ()>>(test: impl FnOnce(Hosted) -> F) {
    let scratch = tempfile::tempdir().expect("it can be created");
    let class = scratch.path().to_str().expect("it is UTF-8");
    run_local(async {
        test(Hosted::load_as(WorkerSpec { apply_timeout: HANG_TIMEOUT, ..spec(class) }).await)
            .await;
    });
}

fn run_local(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    LocalSet::new().block_on(&runtime.expect("it can be created"), test);
}

#[test]
fn calls_are_answered_in_order() {
    hosted(|mut hosted| async move {
        hosted.apply(&["add", "add"]);
        hosted.read("total");
        hosted.apply(&["add"]);
        assert_eq!(hosted.done(4).await, [(1, Ok(1)), (2, Ok(2)), (3, Ok(2)), (4, Ok(3))]);
    });
}

#[test]
fn call_that_crashes_the_worker_once_is_repeated() {
    hosted(|mut hosted| async move {
        hosted.apply(&["add"]);
        assert_eq!(hosted.done(1).await, [(1, Ok(1))]);
        hosted.apply(&["add", "die_once", "add"]);
        hosted.apply(&["add"]);
        let expected = [(2, Ok(2)), (3, Ok(102)), (4, Ok(103)), (5, Ok(104))];
        assert_eq!(hosted.done(4).await, expected);
    });
}

#[test]
fn changed_package_is_reported_until_it_is_restored() {
    let scratch = tempfile::tempdir().expect("it can be created");
    run_local(async {
        let mut hosted = Hosted::load(scratch.path()).await;
        let changed = scratch.path().join(CHANGED);
        std::fs::write(&changed, "").expect("it can be written");
        hosted.apply(&["add", "die_once"]);
        for _ in 0..2 {
            let Event::WorkerAvailable(Err(reason)) = hosted.event().await else {
                panic!("no report")
            };
            assert!(reason.to_string().contains("fake: 1 needed, 2 found"), "{reason}");
        }
        std::fs::remove_file(&changed).expect("it exists");
        while let Event::WorkerAvailable(found) = hosted.event().await {
            if found.is_ok() {
                break;
            }
        }
        assert_eq!(hosted.done(2).await, [(1, Ok(1)), (2, Ok(101))]);
    });
}

#[test]
fn call_that_hangs_once_is_repeated() {
    hosted_with_limit(|mut hosted| async move {
        hosted.apply(&["add", "hang_once"]);
        assert_eq!(hosted.done(2).await, [(1, Ok(1)), (2, Ok(101))]);
    });
}

#[test]
fn call_that_always_crashes_the_worker_is_reported_and_can_be_skipped() {
    hosted(|mut hosted| async move {
        hosted.apply(&["add", "die", "add"]);
        assert_eq!(hosted.done(1).await, [(1, Ok(1))]);
        assert!(matches!(hosted.event().await, Event::VerdictNeeded(2, _)));
        hosted.apply(&["add"]);
        hosted.worker.request(WorkerAction::Skip(2));
        let expected = [(2, Err(Refusal::ObjectCrashed)), (3, Ok(2)), (4, Ok(3))];
        assert_eq!(hosted.done(3).await, expected);
    });
}

#[test]
fn call_that_always_hangs_is_reported() {
    hosted_with_limit(|mut hosted| async move {
        hosted.apply(&["hang"]);
        assert!(matches!(hosted.event().await, Event::VerdictNeeded(1, _)));
    });
}

#[test]
fn hanging_call_after_a_restored_state_gets_no_more_time() {
    hosted_with_limit(|mut hosted| async move {
        hosted.worker.request(WorkerAction::Restore(vec![0; 8].into()));
        assert!(matches!(hosted.event().await, Event::Restored(Ok(()))));
        // Each new worker restores the state first, for which it has far more time.
        for hanging in 1..=3 {
            hosted.apply(&["hang"]);
            assert!(
                matches!(hosted.event().await, Event::VerdictNeeded(number, _) if number == hanging)
            );
            hosted.worker.request(WorkerAction::Skip(hanging));
            assert_eq!(hosted.done(1).await, [(hanging, Err(Refusal::ObjectCrashed))]);
        }
    });
}

#[test]
fn read_that_crashes_the_worker_is_refused_by_the_replica_alone() {
    hosted(|mut hosted| async move {
        hosted.apply(&["add"]);
        hosted.read("die");
        hosted.apply(&["add"]);
        let expected = [(1, Ok(1)), (2, Err(Refusal::ObjectCrashed)), (3, Ok(2))];
        assert_eq!(hosted.done(3).await, expected);
    });
}

#[test]
fn skipped_call_that_has_already_run_is_undone() {
    hosted(|mut hosted| async move {
        hosted.apply(&["add", "add"]);
        assert_eq!(hosted.done(2).await, [(1, Ok(1)), (2, Ok(2))]);
        hosted.worker.request(WorkerAction::Skip(1));
        hosted.read("total");
        assert_eq!(hosted.done(1).await, [(3, Ok(1))]);
    });
}

#[test]
fn saving_a_state_without_progress_fails_and_calls_continue() {
    let scratch = tempfile::tempdir().expect("it can be created");
    std::fs::write(scratch.path().join(HANGS_OF_SNAPSHOT), "").expect("it can be written");
    let class = scratch.path().to_str().expect("it is UTF-8");
    run_local(async {
        let spec = WorkerSpec {
            load_timeout: Duration::from_secs(2),
            apply_timeout: HANG_TIMEOUT,
            ..spec(class)
        };
        let mut hosted = Hosted::load_as(spec).await;
        hosted.apply(&["add"]);
        assert_eq!(hosted.done(1).await, [(1, Ok(1))]);
        let reason = hosted.worker.export(None).await.expect_err("the worker hangs");
        assert!(reason.to_string().contains("crashes when it saves its state"), "{reason}");
        hosted.apply(&["add"]);
        assert_eq!(hosted.done(1).await, [(2, Ok(2))]);
    });
}

#[test]
fn restored_state_is_restored_again_in_a_new_worker() {
    hosted(|mut hosted| async move {
        hosted.apply(&["add"]);
        assert_eq!(hosted.done(1).await.len(), 1);
        let mut state = vec![0; 3 << 20];
        state[0] = 40;
        hosted.worker.request(WorkerAction::Restore(state.into()));
        hosted.apply(&["add", "die_once"]);
        assert!(matches!(hosted.event().await, Event::Restored(Ok(()))));
        assert_eq!(hosted.done(2).await, [(2, Ok(41)), (3, Ok(141))]);
    });
}

#[test]
fn invalid_state_is_refused_and_the_next_one_is_restored() {
    hosted(|mut hosted| async move {
        hosted.worker.request(WorkerAction::Restore(Bytes::from_static(b"?")));
        assert!(matches!(hosted.event().await, Event::Restored(Err(_))));
        hosted.worker.request(WorkerAction::Restore(vec![0; 8].into()));
        assert!(matches!(hosted.event().await, Event::Restored(Ok(()))));
    });
}

#[test]
fn load_errors_say_why() {
    run_local(async {
        let why = |spec| async move {
            Worker::from_local_files(spec, "", Inbox::default()).await.err().unwrap().to_string()
        };
        assert_eq!(why(spec("fake.Missing")).await, "there is no class Missing in fake");
        let died = why(spec("fake.Dies")).await;
        assert!(died.contains("exit status: 3") && died.contains("something is wrong"), "{died}");
        let mut slow = spec("fake.Hangs");
        slow.load_timeout = Duration::from_millis(200);
        assert!(why(slow).await.starts_with("fake.Hangs did not load within 200ms"));
        let mut absent = spec("fake.Any");
        absent.commands = vec![vec!["/nonexistent/python".into()]];
        assert!(why(absent).await.starts_with("/nonexistent/python can't be started"));
    });
}

/// Writes the checkpoint with that number into the store, as the core would.
async fn store_checkpoint(hosted: &mut Hosted, number: u64) {
    let Event::Changes(reported, SavedChanges::Complete(tables, changes)) = hosted.event().await
    else {
        panic!("no complete checkpoint")
    };
    assert_eq!(reported, number);
    let checkpoint = Checkpoint { index: number, tables, changes, ..Checkpoint::default() };
    hosted.worker.tables().store().store.commit(&checkpoint).expect("it is in memory");
    hosted.worker.request(WorkerAction::Stored(number));
}

#[test]
fn new_worker_reads_the_checkpoint_from_the_store() {
    hosted(|mut hosted| async move {
        hosted.apply(&["add", "add"]);
        assert_eq!(hosted.done(2).await, [(1, Ok(1)), (2, Ok(2))]);
        hosted.worker.request(WorkerAction::SaveChanges(3, Version::V2));
        store_checkpoint(&mut hosted, 3).await;
        hosted.apply(&["add", "die_once", "intact"]);
        let all = BALLAST_RECORDS.try_into().expect("it is small");
        assert_eq!(hosted.done(3).await, [(3, Ok(3)), (4, Ok(103)), (5, Ok(all))]);
    });
}

#[test]
fn checkpoint_after_one_that_crashed_the_workers_has_all_changes() {
    let scratch = tempfile::tempdir().expect("it can be created");
    let deadly = scratch.path().join(DIES_OF_CHECKPOINT);
    std::fs::write(&deadly, "").expect("it can be written");
    run_local(async {
        let mut hosted = Hosted::load(scratch.path()).await;
        hosted.apply(&["add"]);
        assert_eq!(hosted.done(1).await, [(1, Ok(1))]);
        hosted.worker.request(WorkerAction::SaveChanges(2, Version::V2));
        assert!(matches!(hosted.event().await, Event::CheckpointCrashed(2)));
        hosted.worker.request(WorkerAction::Skip(2));
        assert!(matches!(hosted.event().await, Event::Changes(2, SavedChanges::Failed(_))));
        hosted.apply(&["add"]);
        assert_eq!(hosted.done(1).await, [(2, Ok(2))]);
        std::fs::remove_file(&deadly).expect("it exists");
        hosted.worker.request(WorkerAction::SaveChanges(3, Version::V2));
        store_checkpoint(&mut hosted, 3).await;
        hosted.apply(&["die_once"]);
        assert_eq!(hosted.done(1).await, [(3, Ok(102))]);
    });
}

#[test]
fn upgrade_that_replaces_a_starting_worker_ends_its_restore() {
    hosted(|mut hosted| async move {
        let never_loads =
            WorkerSpec { commands: vec![vec!["sleep".into(), "60".into()]], ..spec("") };
        let (store, inbox) = (SharedStore::detached(), hosted.inbox.clone());
        let mut switch = WorkerSwitch::new(never_loads, store, inbox, None, monitor());
        let (code, changes, options) = Default::default();
        let removal = Migration {
            salt: None,
            rewound_ms: 0,
            id: UpgradeId(1),
            time_ms: 0,
            clock_ms: 0,
            code,
            timeout: TIMEOUT,
            changes,
            options,
        };
        for action in [
            WorkerAction::Code(CodeAction::Load(Arc::clone(hosted.worker.code()), String::new())),
            WorkerAction::Open(Tables::new()),
            WorkerAction::Code(CodeAction::Migrate(removal, Version::V2)),
            WorkerAction::Code(CodeAction::Finish),
            WorkerAction::Code(CodeAction::Commit(Arc::default(), [].into())),
        ] {
            switch.request(action);
        }
        while !matches!(hosted.event().await, Event::Restored(Ok(()))) {
            switch.advance();
        }
    });
}
