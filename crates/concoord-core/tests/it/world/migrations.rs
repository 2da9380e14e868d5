//! Upgrades in the simulated workers. A migration appends the number of its version to the list. So
//! the history shows whether it ran once, and at which position.
//!
//! From version 2 on, it copies the stored records into a draft, as the server does.

use bytes::Bytes;
use concoord_core::replica::{CodeAction, Event, WorkerAction};
use concoord_protocol::code::{Code, Migration};
use concoord_protocol::message::HostedStep;
use concoord_store::{Follower, NamedChanges, StoreError, Table};

use super::hosted_objects::{StoredTable, TABLE};
use super::{SimEvent, TICK, Time, World};
use crate::history::VERSIONS;
use crate::list::{LIST, version};

/// The code of a worker.
#[derive(Default)]
pub(super) struct Versions {
    pub(super) current: i64,
    /// The classes of that version; `None` for those that the replica was started with.
    classes: Option<Vec<String>>,
    next: Option<NextWorker>,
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

    pub(super) fn cancel_migration(&mut self) {
        self.next = None;
    }
}

/// The worker with the new code.
struct NextWorker {
    migration: Migration,
    stage: Stage,
    /// It is busy with that stage until then.
    busy_until: Time,
    /// The checkpoint that the store must have before the stage ends.
    checkpoint: u64,
    /// The list when the pause began.
    paused_list: Option<Vec<i64>>,
    /// The copy of the table, and the keys that were written since; `None` in version 1.
    draft: Option<(Table, Follower)>,
    is_committed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Background,
    Pause,
    /// Both in one, in version 1.
    Block,
    Prepared,
}

impl NextWorker {
    /// Copies the records that the draft lacks.
    fn catch_up(&mut self, StoredTable { store, table }: &StoredTable) -> Result<(), StoreError> {
        let (reader, mut keys) = (store.reader()?, Vec::<Bytes>::new());
        if self.draft.is_none() {
            keys = reader.keys(table, &[], &[], usize::MAX)?;
        }
        let (draft, written) = self.draft.get_or_insert_with(|| (Table::default(), table.follow()));
        let mut changes = NamedChanges::default();
        for key in keys.into_iter().chain(written.take()) {
            match reader.get(table, &key)? {
                Some(record) => changes.of(TABLE).put(key, record.version, record.value),
                None => changes.of(TABLE).delete(key),
            }
        }
        store.write_drafts(&[(TABLE.into(), draft.clone())].into(), &changes)
    }
}

impl World {
    pub(super) fn change_code(&mut self, node: usize, action: CodeAction) {
        let slot = &mut self.nodes[node];
        match action {
            CodeAction::Load(code, _) => {
                slot.worker.versions = Versions::of(&code);
                self.open_objects(node, Table::default());
                self.nodes[node].worker.iteration_order = 0;
                self.record("code loaded");
                self.post(node, Event::Restored(Ok(())));
            }
            CodeAction::Migrate(migration) => {
                self.begin_migration(node, migration, Stage::Background);
            }
            CodeAction::Prepare(migration) => {
                self.begin_migration(node, migration, Stage::Block);
                self.pause_objects(node);
            }
            CodeAction::Finish => self.pause_objects(node),
            CodeAction::Abort => slot.worker.versions.next = None,
            CodeAction::Commit(code) => {
                let next =
                    slot.worker.versions.next.as_mut().expect("a commit follows a migration");
                next.is_committed = true;
                if next.stage == Stage::Prepared {
                    self.switch_worker(node, &code);
                } else {
                    slot.worker.requests.push_front(WorkerAction::Code(CodeAction::Commit(code)));
                    slot.worker.working = true;
                    let again = SimEvent::Work(node, slot.incarnation);
                    return self.schedule(self.now + TICK, again);
                }
            }
        }
        self.wake_worker(node);
    }

    fn begin_migration(&mut self, node: usize, migration: Migration, stage: Stage) {
        let busy_until = self.now + self.migration_time();
        let worker = &mut self.nodes[node].worker;
        worker.versions.next = Some(NextWorker {
            migration,
            stage,
            busy_until,
            checkpoint: worker.checkpoints.answered,
            paused_list: None,
            draft: None,
            is_committed: false,
        });
        self.record("migration started");
    }

    fn pause_objects(&mut self, node: usize) {
        let slot = &mut self.nodes[node];
        let next = slot.worker.versions.next.as_mut().expect("the pause follows a migration");
        next.paused_list = Some(slot.list.lock().unwrap().clone());
        next.checkpoint = slot.worker.checkpoints.answered;
    }

    fn migration_time(&mut self) -> Time {
        let slow = if self.random.chance(4) { 3_000_000 } else { 200_000 };
        self.random.below(slow)
    }

    /// Ends the stage of the migration, if it has taken its time and the store is ready. A failed one
    /// begins again.
    pub(super) fn advance_migration(&mut self, node: usize) {
        let worker = &mut self.nodes[node].worker;
        let Some(mut next) = worker.versions.next.take_if(|next| match next.stage {
            Stage::Prepared => false,
            Stage::Pause if next.paused_list.is_none() => false,
            _ => next.busy_until <= self.now,
        }) else {
            return;
        };
        let checkpoints = worker.checkpoints;
        if checkpoints.stored < next.checkpoint {
            // After the commit, no further checkpoint reaches the old worker.
            let is_lost = checkpoints.has_failed || next.is_committed;
            if is_lost && checkpoints.complete < next.checkpoint {
                self.fail_migration(node, &mut next);
            }
        } else if self.random.chance(self.failed_migrations_percent) {
            self.fail_migration(node, &mut next);
        } else {
            if next.stage != Stage::Block {
                next.catch_up(worker.objects.records.source()).unwrap();
            }
            let id = next.migration.id;
            if next.stage == Stage::Background {
                (next.stage, next.busy_until) = (Stage::Pause, self.now + self.migration_time());
                self.post(node, Event::Migrated(id, Ok(())));
            } else {
                next.stage = Stage::Prepared;
                self.post(node, Event::Prepared(id, Ok(())));
            }
        }
        self.nodes[node].worker.versions.next = Some(next);
    }

    fn fail_migration(&mut self, node: usize, next: &mut NextWorker) {
        (next.draft, next.busy_until) = (None, self.now + self.migration_time());
        if next.stage == Stage::Pause {
            next.stage = Stage::Background;
        }
        let reason = "the worker died".into();
        if next.is_committed {
            self.record("migration failed after the commit");
            self.post(node, Event::MigrationFailedAfterCommit(reason));
        } else {
            self.post(node, Event::Prepared(next.migration.id, Err(reason)));
        }
    }

    fn switch_worker(&mut self, node: usize, code: &Code) {
        let versions = &mut self.nodes[node].worker.versions;
        let next = std::mem::replace(versions, Versions::of(code)).next.unwrap();
        let list = std::sync::Arc::clone(&self.nodes[node].list);
        let paused = next.paused_list.expect("a commit follows the pause");
        assert_eq!(paused, *list.lock().unwrap(), "the objects changed during the upgrade");
        if let Some((draft, _)) = next.draft {
            self.open_objects(node, draft);
            assert_eq!(paused, *list.lock().unwrap(), "the draft lacks changes");
        }
        let worker = &mut self.nodes[node].worker;
        list.lock().unwrap().push(worker.versions.current);
        worker.objects.appended(&list.lock().unwrap(), 0);
        for (old, new) in &next.migration.changes.renamed {
            worker.objects.move_class(old, Some(new));
        }
        self.reload_sets(node);
        self.post(node, Event::WorkerAvailable(Ok(())));
    }

    fn post(&mut self, node: usize, event: Event) {
        self.schedule(self.now, SimEvent::Input(node, self.nodes[node].incarnation, event));
    }

    /// Checks that the worker runs the version whose migration was the last one in its list.
    pub(super) fn check_version(&self, node: usize) {
        let slot = &self.nodes[node];
        let migrated = slot.list.lock().unwrap().iter().copied().rfind(|item| *item >= VERSIONS);
        assert_eq!(slot.worker.versions.current, migrated.unwrap_or(0), "node {node}");
    }
}
