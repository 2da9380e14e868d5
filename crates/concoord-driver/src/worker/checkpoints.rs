//! The worker's part of a checkpoint: saves the changed objects, sends the changed records to the
//! replica, and ends the checkpoint when they are sent.

use concoord_protocol::message::{FromWorker, SnapshotId};
use pyo3::prelude::*;

use super::connection::{Connection, message};
use super::growth::Growth;
use super::saving::{self, Ended, Pickled, Writer};
use crate::driver::Driver;
use crate::objects::saver::{Saver, Unsaved};

#[derive(Default)]
pub(super) struct Checkpoints {
    saver: Saver,
    /// The checkpoint whose changed records are still being sent to the replica.
    open: Option<SnapshotId>,
    growth: Growth,
    /// The number of the latest checkpoint at which the replicas compare their objects. Its changes
    /// must be sent even if some object can't be saved.
    compared: Option<u64>,
}

impl Checkpoints {
    /// Forgets the state of earlier checkpoints. Call this for a new driver, which has no object in
    /// memory.
    pub(super) fn reset(&mut self) {
        self.saver = Saver::default();
        self.growth.reset();
    }

    pub(super) const fn set_compared(&mut self, number: u64) {
        self.compared = Some(number);
    }

    pub(super) const fn open(&self) -> Option<SnapshotId> {
        self.open
    }

    /// Whether the worker's memory has grown so much that a checkpoint is due. Only a checkpoint
    /// measures the objects for the quotas.
    pub(super) fn has_grown(&mut self, connection: &Connection) -> bool {
        self.growth.has_grown(connection.last_flush())
    }

    /// Saves the changed objects, and begins to write the changed records to the pipe that came
    /// with the current request. If there are large objects (above 1 MiB), a forked process does
    /// the writing.
    pub(super) fn begin(
        &mut self,
        py: Python<'_>,
        driver: &Driver,
        connection: &mut Connection,
        number: u64,
    ) -> PyResult<()> {
        let id = SnapshotId::Core(number);
        let objects = driver.objects();
        let pipe = connection.pipe()?;
        let was_freeing = objects.headers().next_free_at_ms().is_some();
        let saved = driver.save(py, &mut self.saver)?;
        // Saving may have dropped a `SortedDict`, whose items must be deleted by later entries.
        // Tell the replica when an entry is needed, because an idle cluster would not propose one
        // by itself.
        if !was_freeing && objects.headers().next_free_at_ms().is_some() {
            connection.send(&FromWorker::Done { done: Vec::new(), wake_at: driver.wake_at(py)? });
        }
        let is_compared = self.compared == Some(number);
        let needs_large = saved.is_ok() || is_compared;
        let must_fork = needs_large && self.saver.has_large();
        let saver = &mut self.saver;
        let write = || {
            let large_saved = if needs_large { saver.save_large(py, objects) } else { Ok(()) };
            let changes = Pickled::Changes(objects.records());
            let Err(unsaved) = saved.and(large_saved) else { return saving::write(pipe, changes) };
            if is_compared {
                // An error of this write can be ignored: the replica notices it, because it can't
                // decode incomplete changes.
                drop(saver.with_placeholders(objects, || saving::write(pipe, changes)));
            }
            Err(unsaved)
        };
        let mut ended = None;
        if must_fork {
            match Writer::fork(py, id, write) {
                Ok(writer) => connection.add_writer(writer),
                Err(error) => {
                    let reason =
                        format!("no process can write large objects: {}", message(py, &error));
                    ended = Some(Err(Unsaved::Failed(reason)));
                }
            }
        } else {
            ended = Some(write());
        }
        objects.records().hand_over(number);
        self.open = Some(id);
        self.growth.reset();
        connection.send(&FromWorker::Checkpointed(id, Ok(())));
        if let Some(ended) = ended {
            self.end(driver, &ended);
            connection.send(&saving::answer(id, ended));
        }
        Ok(())
    }

    /// Ends the checkpoint that [`Checkpoints::begin`] has started. `ended` says whether its
    /// changes were written.
    pub(super) fn end(&mut self, driver: &Driver, ended: &Ended) {
        self.open = None;
        self.saver.end(driver.objects(), ended.as_ref().err());
    }
}
