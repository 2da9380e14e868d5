//! Disks that persist each write after a fixed time, or wait while they are stalled.

use std::collections::VecDeque;

use concoord_core::format::durable::{Persist, Record, Recovered, Snapshot};
use concoord_core::replica::Event;

use super::cluster::{Cluster, Step};
use super::golden_store::StoreThread;

/// The disk of one node. A crash loses everything that is not persisted.
#[derive(Default)]
pub(super) struct Disk {
    snapshot: Option<Snapshot>,
    records: Vec<Record>,
    queue: VecDeque<Write>,
    is_stalled: bool,
    /// A replica that is not durable has a store, too.
    pub(super) thread: StoreThread,
}

enum Write {
    Log(Persist),
    Snapshot(Snapshot),
}

impl Disk {
    /// Returns the data that a restarted replica finds.
    pub(super) fn recover(&mut self) -> Option<Recovered> {
        self.queue.clear();
        self.thread.queue.clear();
        let head = self.thread.store.head().unwrap().map(Snapshot::from);
        let snapshot = head.or_else(|| self.snapshot.clone())?;
        Some(Recovered { snapshot, records: self.records.clone() })
    }
}

impl Cluster {
    pub(super) fn persist(&mut self, node: usize, persist: Persist) {
        let mut data: Vec<String> = persist.records.iter().map(ToString::to_string).collect();
        if let Some(snapshot) = &persist.snapshot {
            data.insert(0, format!("snapshot index={}", snapshot.index));
        }
        self.print(format_args!("{node} writes {}", data.join(", ")));
        self.write(node, Write::Log(persist));
    }

    pub(super) fn save(&mut self, node: usize, snapshot: Snapshot) {
        self.print(format_args!("{node} writes snapshot index={}", snapshot.index));
        self.write(node, Write::Snapshot(snapshot));
    }

    fn write(&mut self, node: usize, write: Write) {
        let disk = &mut self.node(node).disk;
        disk.queue.push_back(write);
        if !disk.is_stalled && disk.queue.len() == 1 {
            self.schedule(node, Step::Synced);
        }
    }

    pub(super) fn synced(&mut self, node: usize) {
        let disk = &mut self.node(node).disk;
        if disk.is_stalled {
            return;
        }
        let Some(write) = disk.queue.pop_front() else { return };
        let event = match write {
            Write::Log(Persist { number, snapshot, records }) => {
                if let Some(checkpoint) = snapshot.as_ref().and_then(Snapshot::as_checkpoint) {
                    disk.thread.store.commit(&checkpoint).unwrap();
                }
                disk.snapshot = snapshot.or_else(|| disk.snapshot.take());
                disk.records.extend(records);
                Event::Persisted(number)
            }
            Write::Snapshot(snapshot) => {
                let index = snapshot.index;
                disk.snapshot = Some(snapshot);
                Event::Saved(index, Ok(()))
            }
        };
        if !disk.queue.is_empty() {
            self.schedule(node, Step::Synced);
        }
        self.step(node, event);
    }

    pub(super) fn stall_disk(&mut self, node: usize, is_stalled: bool) {
        let disk = &mut self.node(node).disk;
        disk.is_stalled = is_stalled;
        if !is_stalled && !disk.queue.is_empty() {
            self.schedule(node, Step::Synced);
        }
    }
}
