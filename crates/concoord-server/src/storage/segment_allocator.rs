//! The thread that creates and deletes segments of the log.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use super::data_folder::DataFolder;
use super::file_io::{Kind, Segment, delete, is_full, sync_folder, with_context};
use super::messages::{ReadySegment, ToLogWriter, ToSegmentAllocator};

/// Pause before an operation that found the disk full is tried again.
pub(super) const RETRY: Duration = Duration::from_secs(1);

pub(super) struct SegmentAllocator {
    folder: Arc<DataFolder>,
    log_writer: Sender<ToLogWriter>,
    stopping: Arc<AtomicBool>,
    /// Number and size of the segment to create.
    to_create: Option<(u64, u64)>,
    /// Numbers of the segments to delete, in ascending order.
    to_delete: VecDeque<u64>,
}

impl SegmentAllocator {
    pub(super) const fn new(
        folder: Arc<DataFolder>,
        log_writer: Sender<ToLogWriter>,
        stopping: Arc<AtomicBool>,
    ) -> Self {
        Self { folder, log_writer, stopping, to_create: None, to_delete: VecDeque::new() }
    }

    /// Serves requests until the log writer has ended.
    pub(super) fn run(mut self, requests: &Receiver<ToSegmentAllocator>) {
        loop {
            // While the disk is full, the creation is tried again after each pause.
            let next = if self.to_create.is_some() {
                requests.recv_timeout(RETRY)
            } else {
                requests.recv().map_err(|_| RecvTimeoutError::Disconnected)
            };
            match next {
                Ok(ToSegmentAllocator::Create(number, bytes)) => {
                    self.to_create = Some((number, bytes));
                }
                Ok(ToSegmentAllocator::Delete(segments)) => {
                    self.to_delete.extend(segments);
                    self.delete();
                    // Before another program takes the space.
                    self.folder.reserve.refill();
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if self.stopping.load(Ordering::Relaxed) {
                return;
            }
            if let Some((number, bytes)) = self.to_create.take() {
                self.create(number, bytes);
            }
        }
    }

    fn create(&mut self, number: u64, bytes: u64) {
        let path = self.folder.segment(number);
        let created = self.folder.reserve.lend(is_full, || Segment::create(&path, bytes));
        let describe = |error| with_context(&error, format_args!("log-{number} can't be created"));
        let result = match created.and_then(|()| Segment::open(&path)) {
            Ok(file) => ToLogWriter::Created(ReadySegment { number, bytes, file }),
            Err(error) if is_full(&error) => {
                // Tried again after the pause, or earlier if a deletion frees space.
                self.to_create = Some((number, bytes));
                ToLogWriter::Full(describe(error))
            }
            Err(error) => ToLogWriter::Failed(describe(error).to_string()),
        };
        self.send(result);
    }

    /// Deletes segments in ascending order, and persists each deletion before the next one. After a
    /// crash or an error, the remaining log may lack its beginning, but never has a gap.
    fn delete(&mut self) {
        while let Some(number) = self.to_delete.front() {
            let deleted = delete(&self.folder.segment(*number), Kind::Segment)
                .and_then(|()| sync_folder(self.folder.path(), Kind::Segment));
            if let Err(error) = deleted {
                // The next request to delete tries again.
                return tracing::warn!("the old segment log-{number} can't be deleted: {error}");
            }
            self.to_delete.pop_front();
        }
    }

    fn send(&self, message: ToLogWriter) {
        // The log writer may have ended. Then it needs no segment.
        drop(self.log_writer.send(message));
    }
}
