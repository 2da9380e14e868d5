//! Stores that write each checkpoint after a fixed time, or wait while they are stalled.

use std::collections::VecDeque;

use concoord_core::replica::{Event, StoreAction};
use concoord_store::Store;

use super::cluster::{Cluster, Step};

/// The store of one node, and the requests that it has not performed.
pub(super) struct StoreThread {
    pub(super) store: Store,
    pub(super) queue: VecDeque<StoreAction>,
    is_stalled: bool,
}

impl Default for StoreThread {
    fn default() -> Self {
        Self { store: Store::in_memory(), queue: VecDeque::new(), is_stalled: false }
    }
}

impl Cluster {
    pub(super) fn ask_store(&mut self, node: usize, action: StoreAction) {
        self.node(node).disk.thread.queue.push_back(action);
        self.schedule(node, Step::Store);
    }

    pub(super) fn run_store(&mut self, node: usize) {
        let StoreThread { store, queue, is_stalled } = &mut self.node(node).disk.thread;
        if *is_stalled {
            return;
        }
        let Some(action) = queue.pop_front() else { return };
        let (store, has_more) = (store.clone(), !queue.is_empty());
        let event = match action {
            StoreAction::Commit(checkpoint) => {
                let (index, records) = (checkpoint.index, checkpoint.changes.sizes().count());
                self.print(format_args!(
                    "{node} stores checkpoint index={index} records={records}"
                ));
                Event::Stored((index, checkpoint.term), store.commit(&checkpoint).unwrap())
            }
            StoreAction::OpenView => Event::View(store.head().unwrap().unwrap().into()),
            StoreAction::Run(job) => Event::JobFinished(job.run(&store)),
        };
        if has_more {
            self.schedule(node, Step::Store);
        }
        self.step(node, event);
    }

    pub(super) fn stall_store(&mut self, node: usize, is_stalled: bool) {
        self.node(node).disk.thread.is_stalled = is_stalled;
        self.schedule(node, Step::Store);
    }
}
