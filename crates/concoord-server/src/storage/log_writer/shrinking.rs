//! Makes a growing log small when its replica stops, and deletes the calls that the store has. Their
//! arguments may belong to an erased object.
//!
//! Each step is one that a running replica also takes, in the same order. So the log is valid after a
//! crash at any point.

use std::fs;
use std::io;
use std::sync::mpsc::{Receiver, channel};

use concoord_protocol::limits::SMALL_SEGMENT_BYTES;

use super::LogWriter;
use crate::storage::file_io::{Kind, Segment, delete, sync_folder};
use crate::storage::snapshot_writer::delete_snapshots_before;

impl LogWriter {
    /// Ends the snapshot writer and the segment allocator, and then shrinks the log. A failure only
    /// leaves the log larger.
    pub(super) fn shrink_after(mut self, others_ended: &Receiver<()>) {
        // Each of those threads ends when its channel is disconnected.
        self.snapshot_writer = channel().0;
        self.allocator = channel().0;
        others_ended.recv().unwrap_or_default();
        if let Err(error) = self.shrink() {
            tracing::debug!("the log keeps its size: {error}");
        }
    }

    fn shrink(&mut self) -> io::Result<()> {
        if self.current.is_none() {
            return Ok(());
        }
        // No segment may follow one that is still blank.
        if self.writer.start_is_due() {
            return Ok(());
        }
        let number = self.writer.segment();
        let next = self.folder.segment(number + 1);
        let covered = self.covered.max(self.checkpointed);
        if self.writer.segment_with(covered + 1).is_none()
            || fs::metadata(self.folder.segment(number))?.len() > SMALL_SEGMENT_BYTES
        {
            Segment::create(&next, SMALL_SEGMENT_BYTES)?;
            self.current = Some(Segment::open(&next)?);
            self.writer.begin(SMALL_SEGMENT_BYTES);
            // The first batch of a segment repeats the hard state, so the earlier segments can go.
            self.write(&[]).map_err(io::Error::other)?;
        }
        delete_snapshots_before(&self.folder, covered)?;
        self.writer.cut(covered);
        self.delete_needless_segments()
    }

    /// Deletes the segments before the first needed one, oldest first, and a spare segment that is large.
    fn delete_needless_segments(&self) -> io::Result<()> {
        for number in self.folder.content().map_err(io::Error::other)?.segments {
            let path = self.folder.segment(number);
            let is_large_spare =
                number > self.writer.segment() && fs::metadata(&path)?.len() > SMALL_SEGMENT_BYTES;
            if number < self.writer.first_segment() || is_large_spare {
                delete(&path, Kind::Segment)?;
                sync_folder(self.folder.path(), Kind::Segment)?;
            }
        }
        Ok(())
    }
}
