//! Upgrades in the simulated workers. A migration appends the number of its version to the list. So
//! the history shows whether it ran once, and at which position.

use concoord_core::replica::{CodeAction, Event, WorkerAction};
use concoord_protocol::code::Code;
use concoord_protocol::message::HostedStep;

use super::{SimEvent, World};
use crate::history::VERSIONS;
use crate::list::{LIST, version};

/// The code of a worker.
#[derive(Default)]
pub(super) struct Versions {
    pub(super) current: i64,
    /// The classes of that version; `None` for those that the replica was started with.
    classes: Option<Vec<String>>,
    next: Option<Prepared>,
}

impl Versions {
    fn of(code: &Code) -> Self {
        Self { current: version(code), classes: Some(code.classes()), next: None }
    }

    /// Checks that the worker has the class of a step. A class that it must remove has gone.
    pub(super) fn check(&self, step: &HostedStep) {
        let has = |class: &String| {
            self.classes.as_ref().map_or(*class == LIST.class, |it| it.contains(class))
        };
        assert!(step.object().is_none_or(|object| has(&object.class)), "{step:?}");
        assert!(!matches!(step, HostedStep::RemoveClass(class) if has(class)), "{step:?}");
    }
}

struct Prepared {
    /// The copy of the list that was migrated.
    list: Vec<i64>,
    has_failed: bool,
}

impl World {
    pub(super) fn change_code(&mut self, node: usize, action: CodeAction) {
        let fails = self.random.chance(self.failed_migrations_percent);
        let slow = if self.random.chance(4) { 3_000_000 } else { 200_000 };
        let migration_time = self.random.below(slow);
        let slot = &mut self.nodes[node];
        let incarnation = slot.incarnation;
        let versions = &mut slot.worker.versions;
        let list = slot.list.lock().unwrap().clone();
        match action {
            CodeAction::Load(code, _) => {
                *versions = Versions::of(&code);
                slot.list.lock().unwrap().clear();
                slot.worker.iteration_order = 0;
                self.record("code loaded");
                self.schedule(
                    self.now,
                    SimEvent::Input(node, incarnation, Event::Restored(Ok(()))),
                );
            }
            CodeAction::Prepare(migration, _) => {
                versions.next = Some(Prepared { list, has_failed: fails });
                let result = if fails { Err("the worker died".into()) } else { Ok(()) };
                let event = Event::Prepared(migration.id, result);
                self.record("migration started");
                self.schedule(self.now + migration_time, SimEvent::Input(node, incarnation, event));
            }
            CodeAction::Abort => versions.next = None,
            CodeAction::Commit(code) => {
                let prepared = versions.next.as_mut().expect("a commit follows its preparation");
                assert_eq!(prepared.list, list, "the objects changed during the upgrade");
                if std::mem::replace(&mut prepared.has_failed, fails) {
                    // The server tries again later.
                    slot.worker.requests.push_front(WorkerAction::Code(CodeAction::Commit(code)));
                    slot.worker.working = true;
                    self.record("migration failed after the commit");
                    let event = Event::MigrationFailedAfterCommit("the worker died".into());
                    self.schedule(self.now, SimEvent::Input(node, incarnation, event));
                    return self
                        .schedule(self.now + migration_time, SimEvent::Work(node, incarnation));
                }
                *versions = Versions::of(&code);
                slot.list.lock().unwrap().push(versions.current);
                let event = Event::WorkerAvailable(Ok(()));
                self.schedule(self.now, SimEvent::Input(node, incarnation, event));
            }
        }
        self.wake_worker(node);
    }

    /// Checks that the worker runs the version whose migration was the last one in its list.
    pub(super) fn check_version(&self, node: usize) {
        let slot = &self.nodes[node];
        let migrated = slot.list.lock().unwrap().iter().copied().rfind(|item| *item >= VERSIONS);
        assert_eq!(slot.worker.versions.current, migrated.unwrap_or(0), "node {node}");
    }
}
