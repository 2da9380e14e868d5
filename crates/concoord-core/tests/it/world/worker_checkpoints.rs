//! The part of a simulated worker in checkpoints, and how it continues from a snapshot.

use concoord_core::replica::{Event, SavedChanges};
use concoord_store::Table;

use super::World;
use super::hosted_objects::HostedObjects;
use super::stores::Damage;

/// How far the checkpoints of a worker are, by their numbers.
#[derive(Clone, Copy, Default)]
pub(super) struct CheckpointProgress {
    pub(super) answered: u64,
    pub(super) complete: u64,
    pub(super) stored: u64,
    /// Whether the last one has failed.
    pub(super) has_failed: bool,
}

impl World {
    /// Starts the worker of a node again, with the objects in that table. Returns whether they can
    /// be read.
    pub(super) fn open_objects(&mut self, node: usize, table: Table) -> bool {
        let mut objects = HostedObjects::new(self.store(node), table);
        let read = objects.read();
        let slot = &mut self.nodes[node];
        (slot.worker.objects, slot.worker.checkpoints) = (objects, CheckpointProgress::default());
        match read {
            Ok((list, names)) => {
                (*slot.list.lock().unwrap(), slot.worker.objects.names) = (list, names);
                self.reload_sets(node);
                true
            }
            Err(error) => {
                self.pause_worker(node, true);
                self.report_store_error(node, error);
                false
            }
        }
    }

    /// Hands over the changed records, or keeps them for the next checkpoint.
    pub(super) fn save_changes(&mut self, node: usize, number: u64) -> Event {
        self.reload_sets(node);
        let fails = self.random.chance(self.failed_checkpoints_percent);
        let worker = &mut self.nodes[node].worker;
        let saved = if !fails {
            let changes = worker.objects.records.changes().clone();
            worker.objects.records.hand_over(number);
            worker.checkpoints.complete = number;
            SavedChanges::Complete(worker.objects.tables(), changes)
        } else if self.random.chance(50) {
            SavedChanges::Incomplete
        } else {
            SavedChanges::Failed("no process can write large objects".into())
        };
        worker.checkpoints.answered = number;
        worker.checkpoints.has_failed = matches!(saved, SavedChanges::Failed(_));
        self.record(match saved {
            SavedChanges::Complete(..) => "changes saved",
            SavedChanges::Incomplete => "checkpoint incomplete",
            SavedChanges::Failed(_) => "checkpoint failed",
        });
        Event::Changes(number, saved)
    }

    /// Forgets the records that the store has. Now and then checks that the objects could leave the
    /// memory, too.
    pub(super) fn forget_changes(&mut self, node: usize, number: u64) {
        let slot = &mut self.nodes[node];
        slot.worker.checkpoints.stored = number;
        slot.worker.objects.records.stored(number);
        // A read can't tell an outdated record from the last one. Only the checks of the store do.
        if !self.random.chance(20) || self.damage == Some(Damage::LostWrite) {
            return;
        }
        match slot.worker.objects.read() {
            Ok((list, names)) => assert!(
                list == *slot.list.lock().unwrap() && names == slot.worker.objects.names,
                "the records of node {node} are not its objects"
            ),
            Err(error) => self.report_store_error(node, error),
        }
    }
}
