//! A model of the server's switch between workers. A migration appends the number of its version to
//! the list. So the history shows whether it ran once, and at which position.
//!
//! From version 2 on, it copies the stored records into a draft, as the server does.

use std::sync::Arc;

use bytes::Bytes;
use concoord_core::journal::Journal;
use concoord_core::replica::{CodeAction, Event, Replica, WorkerAction};
use concoord_protocol::code::{Code, Direction, Migration, Repeats};
use concoord_protocol::message::HostedStep;
use concoord_protocol::version::Version;
use concoord_protocol::view::ReplicaId;
use concoord_store::{Follower, NamedChanges, StoreError, Table};

use super::hosted_objects::{HostedObjects, StoredTable, TABLE};
use super::{Time, World};
use crate::history::VERSIONS;
use crate::list::{LIST, environment, version};

/// The code of a worker.
#[derive(Default)]
pub(super) struct Versions {
    current: i64,
    /// Empty for the code that the replica was started with.
    pub(super) code: Arc<Code>,
    /// Whether the replica has yet to learn if the code needs a renewal.
    pub(super) is_unchecked: bool,
    /// The environment that the code needs.
    pub(super) environment: u8,
    /// The classes of that version; `None` for those that the replica was started with.
    classes: Option<Vec<String>>,
    next: Option<NextWorker>,
}

impl Versions {
    fn of(code: &Code) -> Self {
        Self {
            current: version(code),
            code: Arc::new(code.clone()),
            is_unchecked: true,
            environment: environment(code),
            classes: Some(code.classes()),
            next: None,
        }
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

/// The worker with the new code.
struct NextWorker {
    migration: Migration,
    stage: Stage,
    /// It is busy with that stage until then.
    busy_until: Time,
    /// The checkpoint that the store must have before the stage ends.
    checkpoint: u64,
    /// Whether the objects no longer change.
    is_paused: bool,
    /// The exported objects, in version 1.
    dump: Option<Bytes>,
    /// The copy of the table, and the keys that were written since; `None` in version 1.
    draft: Option<(Table, Follower)>,
    /// The last entry that the replica had applied when the commit arrived.
    committed_at: Option<u64>,
    may_spare: bool,
    /// The table that a conversion reads.
    converted: Option<Table>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Background,
    Pause,
    /// Both in one, in version 1.
    Dump,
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
    /// Puts a request of the replica into the queue, as the server does.
    pub(super) fn enqueue_for_worker(&mut self, node: usize, action: WorkerAction) {
        let worker = &mut self.nodes[node].worker;
        let is_waiting = |number: u64| {
            worker.waiting.iter().any(|action| {
                matches!(action, WorkerAction::Apply { calls, .. } if calls.iter().any(|it| it.number == number))
            })
        };
        match &action {
            WorkerAction::Code(CodeAction::Load(..))
            | WorkerAction::Restore(_)
            | WorkerAction::Open(_) => self.cancel_requests(node, &action),
            WorkerAction::Stored(_) | WorkerAction::Limit(_) | WorkerAction::Abstain(..) => {}
            WorkerAction::Skip(number) | WorkerAction::SkipUnit(number, _)
                if !is_waiting(*number) => {}
            _ => return worker.waiting.push_back(action),
        }
        self.nodes[node].worker.waiting.push_front(action);
    }

    /// Cancels all but the reads, for a request that replaces the objects.
    fn cancel_requests(&mut self, node: usize, by: &WorkerAction) {
        let worker = &mut self.nodes[node].worker;
        worker.is_broken = false;
        let mut conversion =
            worker.versions.next.take().filter(|it| it.converted.is_some() && !it.is_paused);
        worker.backlog.clear();
        let committed = worker.waiting.iter().rev().find_map(|action| match action {
            WorkerAction::Code(CodeAction::Commit(code, _)) => Some(Versions::of(code)),
            _ => None,
        });
        worker.waiting.retain(|action| matches!(action, WorkerAction::Read { .. }));
        let mut table = committed.is_some().then(Table::default);
        if let Some(committed) = committed {
            worker.versions = committed;
            worker.is_loading |= worker.versions.environment != worker.environment;
        }
        if let WorkerAction::Open(tables) = by {
            table = Some(tables.get(TABLE).cloned().unwrap_or_default());
            if let Some(next) = conversion.as_mut().filter(|it| it.converted != table) {
                next.converted.clone_from(&table);
                next.draft = None;
            }
        }
        worker.versions.next = conversion;
        if let Some(table) = table {
            self.replace_worker(node, table);
        }
    }

    /// Starts another journal, which takes over the unanswered reads. Returns the old journal.
    fn replace_worker(&mut self, node: usize, table: Table) -> Journal {
        let worker = &mut self.nodes[node].worker;
        let new = worker.new_journal(&self.unit_times);
        worker.is_halted = false;
        let journal = &mut worker.journal;
        let old = std::mem::replace(journal, new);
        for read in old.reads() {
            journal.add(read);
        }
        self.start_process(node, table);
        old
    }

    /// Performs the waiting requests, up to a commit whose migration has not ended.
    pub(super) fn pass_waiting(&mut self, node: usize) {
        let applied = self.nodes[node].replica.as_ref().map_or(0, Replica::applied);
        while let Some(action) = self.nodes[node].worker.waiting.pop_front() {
            self.check_renewed(node, &action);
            let worker = &mut self.nodes[node].worker;
            let WorkerAction::Code(change) = &action else {
                let event = worker.journal.add(action);
                self.deliver_from_journal(node, event);
                continue;
            };
            match change {
                CodeAction::Load(code, _) => {
                    worker.versions =
                        Versions { next: worker.versions.next.take(), ..Versions::of(code) };
                    worker.is_loading = true;
                    self.replace_worker(node, Table::default());
                    self.record("code loaded");
                }
                CodeAction::Migrate(it, version) => self.begin_migration(node, it, *version),
                CodeAction::Convert(it, version) => {
                    if worker.versions.next.as_ref().is_some_and(|next| next.migration.id == it.id)
                    {
                        self.record("conversion outlived a repair");
                    } else {
                        self.begin_migration(node, it, *version);
                    }
                }
                CodeAction::Prepare(it) => self.begin_migration(node, it, Version::V1),
                CodeAction::Finish => {
                    let next = worker.versions.next.as_mut().expect("it follows a migration");
                    next.is_paused = true;
                    next.checkpoint = worker.journal.checkpoints().requested;
                }
                CodeAction::Abort => worker.versions.next = None,
                CodeAction::Commit(code, spared) => {
                    worker.is_halted =
                        worker.versions.next.as_ref().is_none_or(|it| it.converted.is_some());
                    let Some(next) = worker.versions.next.as_mut() else {
                        return worker.waiting.push_front(action);
                    };
                    next.committed_at.get_or_insert(applied);
                    let suffix = format!(" in {}", next.migration.id.0);
                    assert!(
                        spared.iter().all(|it| it.ends_with(&suffix)),
                        "of another upgrade: {spared:?}"
                    );
                    if next.stage != Stage::Prepared {
                        return worker.waiting.push_front(action);
                    }
                    self.switch_worker(node, code);
                }
            }
        }
    }

    fn begin_migration(&mut self, node: usize, migration: &Migration, version: Version) {
        let is_conversion = migration.options.conversion.is_some();
        let stage = if version == Version::V1 { Stage::Dump } else { Stage::Background };
        let busy_until = self.now + self.migration_time();
        let worker = &mut self.nodes[node].worker;
        if stage == Stage::Dump {
            worker.journal.export(None);
        }
        worker.versions.next = Some(NextWorker {
            migration: migration.clone(),
            stage,
            busy_until,
            checkpoint: worker.journal.checkpoints().requested,
            is_paused: false,
            dump: None,
            draft: None,
            committed_at: None,
            may_spare: version >= Version::V3 && node % 2 == 1 && !is_conversion,
            converted: is_conversion.then(|| worker.process.table()),
        });
        self.record("migration started");
    }

    fn migration_time(&mut self) -> Time {
        let slow = if self.random.chance(4) { 3_000_000 } else { 200_000 };
        self.random.below(slow)
    }

    /// Ends the stage of the migration, if it has taken its time and the store is ready. A failed one
    /// begins again.
    pub(super) fn advance_migration(&mut self, node: usize) {
        let worker = &mut self.nodes[node].worker;
        let Some(mut next) = worker.versions.next.take_if(|next| {
            let may_end = match next.stage {
                Stage::Background => true,
                Stage::Pause => next.is_paused,
                Stage::Dump => {
                    let exported = worker.journal.take_exported().map(Result::unwrap);
                    next.dump = next.dump.take().or(exported);
                    next.dump.is_some()
                }
                Stage::Prepared => false,
            };
            may_end && next.busy_until <= self.now
        }) else {
            return;
        };
        let checkpoints = worker.journal.checkpoints();
        let needs_old_worker = next.converted.is_none();
        if environment(&next.migration.code) != worker.environment {
            self.fail_to_load(node, &mut next);
        } else if needs_old_worker
            && (checkpoints.stored < next.checkpoint || !worker.has_process())
        {
            let has_failed = checkpoints.failure.as_ref().is_some_and(|it| it.0 >= next.checkpoint);
            // After the commit, no further checkpoint reaches the old worker.
            if has_failed
                || next.committed_at.is_some() && checkpoints.needs_another(next.checkpoint)
            {
                if next.committed_at.is_some() {
                    self.record("committed upgrade lacked its checkpoint");
                }
                self.fail_migration(node, &mut next);
            }
        } else if self.random.chance(self.failed_migrations_percent) {
            self.fail_migration(node, &mut next);
        } else {
            if let Some(table) = next.converted.clone() {
                next.catch_up(&StoredTable { store: self.store(node), table }).unwrap();
            } else if next.stage != Stage::Dump {
                let records = &mut self.nodes[node].worker.process.objects.records;
                next.catch_up(records.source()).unwrap();
            }
            let id = next.migration.id;
            if next.stage == Stage::Background {
                (next.stage, next.busy_until) = (Stage::Pause, self.now + self.migration_time());
                self.post(node, Event::Migrated(id, Ok(())));
            } else {
                // Replicas spare different classes. These have no objects.
                let spared = next.may_spare.then(|| format!("class of {node} in {}", id.0));
                next.stage = Stage::Prepared;
                self.post(node, Event::Prepared(id, Ok(spared.into_iter().collect())));
            }
        }
        self.nodes[node].worker.versions.next = Some(next);
        self.feed_worker(node);
    }

    /// Whether an upgrade is committed, and that replica has not stored the checkpoint before it. If that
    /// checkpoint fails, only the state of another replica can help.
    pub(super) fn lacks_checkpoint_of_upgrade(&self, id: ReplicaId) -> bool {
        let Some(node) = self.nodes.iter().find(|node| node.id == id) else { return false };
        let stored = node.worker.journal.checkpoints().stored;
        let next = node.worker.versions.next.as_ref();
        next.is_some_and(|next| next.committed_at.is_some() && stored < next.checkpoint)
    }

    /// The new code needs another environment.
    fn fail_to_load(&mut self, node: usize, next: &mut NextWorker) {
        if next.converted.is_none() {
            return self.fail_migration(node, next);
        }
        next.busy_until = self.now + 2_000_000;
        let reason = "another environment".into();
        let event = if next.committed_at.is_some() {
            Event::NotLoaded(reason)
        } else {
            Event::NextNotLoaded(next.migration.id, reason)
        };
        self.post(node, event);
    }

    fn fail_migration(&mut self, node: usize, next: &mut NextWorker) {
        (next.draft, next.busy_until) = (None, self.now + self.migration_time());
        if next.stage == Stage::Pause {
            next.stage = Stage::Background;
        }
        let reason = "the worker died".into();
        if next.committed_at.is_some() {
            self.record("migration failed after the commit");
            self.post(node, Event::MigrationFailedAfterCommit(reason));
        } else {
            self.post(node, Event::Prepared(next.migration.id, Err(reason)));
        }
    }

    fn switch_worker(&mut self, node: usize, code: &Code) {
        let (store, slot) = (self.store(node), &mut self.nodes[node]);
        let next = std::mem::replace(&mut slot.worker.versions, Versions::of(code)).next.unwrap();
        let table = next.draft.map(|(draft, _)| draft).unwrap_or_default();
        let mut objects = HostedObjects::new(store.clone(), table.clone());
        let mut list;
        (list, objects.names) = objects.read().unwrap();
        if let Some(dump) = &next.dump {
            list = objects.restore(dump);
        }
        let conversion = next.migration.options.conversion;
        let is_known = slot.worker.has_caught_up() && conversion.is_none();
        assert!(!is_known || list == *slot.list.lock().unwrap(), "the draft lacks changes");

        // Repeated calls must get their first results, so such a conversion leaves the list as it is.
        // So does a renewal, since the list is no ready-made class.
        let is_renewal = next.migration.options.direction == Direction::Renewal;
        if matches!(conversion, None | Some(Repeats::Nothing)) && !is_renewal {
            list.push(version(code));
            objects.appended(&list, 0);
        }
        for (old, new) in &next.migration.changes.renamed {
            objects.move_class(old, Some(new));
        }
        let old_journal = self.replace_worker(node, table);
        if conversion.is_some() {
            let slot = &mut self.nodes[node];
            slot.worker.journal.repeat_steps_of(&old_journal);
            if conversion != Some(Repeats::Nothing) {
                slot.worker.repeats_until = next.committed_at.unwrap();
            }
            self.post(node, Event::Restored(Ok(())));
            self.record(if conversion == Some(Repeats::Nothing) {
                "converted the leader's checkpoint"
            } else {
                "converted the own checkpoint"
            });
        }
        let dump = next.dump.map(|_| objects.dump(&list));
        match &dump {
            Some(dump) => self.restore_dump(node, dump),
            None => store.write_drafts(&objects.tables(), objects.records.changes()).unwrap(),
        }
        self.nodes[node].worker.journal.start_from(dump);
        self.post(node, Event::WorkerAvailable(Ok(())));
    }

    /// Whether that replica is finishing a conversion.
    pub(crate) fn finishes_conversion(&self, node: usize) -> bool {
        let next = self.nodes[node].worker.versions.next.as_ref();
        self.is_up(node) && next.is_some_and(|next| next.converted.is_some() && next.is_paused)
    }

    /// Checks that the worker runs the version whose migration was the last one in its list.
    pub(super) fn check_version(&self, node: usize) {
        let slot = &self.nodes[node];
        let migrated = slot.list.lock().unwrap().iter().copied().rfind(|item| *item >= VERSIONS);
        assert_eq!(
            slot.worker.versions.current,
            migrated.unwrap_or(0),
            "the code fits the state: node {node}"
        );
    }
}
