//! The thread that writes the log.

mod shrinking;

use std::collections::VecDeque;
use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use concoord_core::format::durable::{Persist, Record, Snapshot};
use concoord_core::format::wal::{Next, Scan, WalWriter};
use concoord_protocol::limits::SEGMENT_BYTES_MAX;
use tokio::sync::mpsc::UnboundedSender;

use super::data_folder::DataFolder;
use super::discard::delete_discarded_for;
use super::file_io::{Buffer, Segment, is_full, lacks_space, read_segment};
use super::folder_watch::end_if_gone;
use super::identity_file::Identity;
use super::log_size::LogSize;
use super::messages::{
    ReadySegment, StorageEvent, ToLogWriter, ToSegmentAllocator, ToSnapshotWriter,
};
use super::recovery::FolderState;
use super::segment_allocator::RETRY;

/// Payload bytes after which no more records are added to a batch. Larger batches would only delay
/// the acknowledgement of their first records.
const BATCH_BYTES: usize = 4 << 20;

/// How long the log must be idle before a mark confirms the last batch. See [`LogWriter::mark`].
const MARK_DELAY: Duration = Duration::from_millis(100);

/// A segment of the log is closed this long after its first record, even if it is not full. Only a
/// closed segment can be deleted, and with it the arguments of its calls.
const SEGMENT_AGE_MAX: Duration = Duration::from_mins(3);

/// Records that are written and synced together.
#[derive(Debug)]
struct Batch {
    records: Vec<Record>,
    /// The greatest [`Persist::number`] in the batch.
    number: u64,
}

#[derive(Debug)]
pub(super) struct LogWriter {
    folder: Arc<DataFolder>,
    identity: Identity,
    writer: WalWriter,
    size: LogSize,
    /// The bytes that this process has written to the current segment, and since when.
    written_bytes: u64,
    written_since: Instant,
    /// The segment that is being written.
    current: Option<Segment>,
    /// The next segment.
    spare: Option<ReadySegment>,
    /// Whether a segment has been requested and does not exist yet.
    is_creating: bool,
    /// Requests that are not in a batch yet.
    pending: VecDeque<Persist>,
    /// Snapshots to save as soon as the folder is marked as used.
    saves: Vec<Snapshot>,
    /// A batch that waits for a segment.
    waiting_batch: Option<Batch>,
    /// Whether the first request in `pending` waits until its snapshot is persisted.
    is_storing: bool,
    /// The number of the request whose snapshot was persisted last, and the index of this snapshot.
    /// When the records of the request are persisted, too, the snapshot replaces the older log.
    stored: Option<(u64, u64)>,
    /// Why another thread could not create a file, if the disk is full.
    full_reason: Option<String>,
    /// Whether [`StorageEvent::Full`] was reported, and not yet [`StorageEvent::SpaceAvailable`].
    is_full: bool,
    /// Whether no mark follows the last batch.
    is_unmarked: bool,
    /// When the current segment must end; `None` while it has no records.
    ends_at: Option<Instant>,
    /// The index of the last persisted snapshot.
    covered: u64,
    /// The index of the last checkpoint that this process has stored. `covered` follows it later.
    checkpointed: u64,
    buffer: Buffer,
    events: UnboundedSender<StorageEvent>,
    snapshot_writer: Sender<ToSnapshotWriter>,
    allocator: Sender<ToSegmentAllocator>,
    stopping: Arc<AtomicBool>,
}

impl LogWriter {
    pub(super) fn new(
        folder: Arc<DataFolder>,
        identity: Identity,
        (mut state, size): (FolderState, LogSize),
        events: UnboundedSender<StorageEvent>,
        (snapshot_writer, allocator): (Sender<ToSnapshotWriter>, Sender<ToSegmentAllocator>),
        stopping: Arc<AtomicBool>,
    ) -> io::Result<Self> {
        let current = match state.writer.segment() {
            // Segments are numbered from 1, so the log is empty.
            0 => None,
            number => Some(Segment::open(&folder.segment(number))?),
        };
        state.writer.set_segment_bytes_min(size.segment_bytes_min());
        // A new segment replaces the file of one that is too small.
        let spare = match state.spare.filter(|(_, bytes)| *bytes >= size.segment_bytes_min()) {
            Some((number, bytes)) => {
                let file = Segment::open(&folder.segment(number))?;
                Some(ReadySegment { number, bytes, file })
            }
            None => None,
        };
        let mut this = Self {
            folder,
            identity,
            writer: state.writer,
            size,
            written_bytes: 0,
            written_since: Instant::now(),
            ends_at: current.as_ref().map(|_| Instant::now() + SEGMENT_AGE_MAX),
            covered: 0,
            checkpointed: 0,
            current,
            spare,
            is_creating: false,
            pending: VecDeque::new(),
            saves: Vec::new(),
            waiting_batch: None,
            is_storing: false,
            stored: None,
            full_reason: None,
            is_full: false,
            is_unmarked: state.is_unmarked,
            buffer: Buffer::default(),
            events,
            snapshot_writer,
            allocator,
            stopping,
        };
        // The last process may have ended before it deleted the segments that the snapshot covers.
        this.truncate(state.snapshot_index);
        Ok(this)
    }

    /// Runs until it receives [`ToLogWriter::Stop`] or the disk fails. `others_ended` disconnects when the
    /// snapshot writer and the segment allocator have ended.
    pub(super) fn run(mut self, requests: &Receiver<ToLogWriter>, others_ended: &Receiver<()>) {
        match self.serve(requests) {
            Err(reason) => self.report(StorageEvent::Failed(reason)),
            Ok(()) if self.size == LogSize::Growing => self.shrink_after(others_ended),
            Ok(()) => {}
        }
    }

    fn serve(&mut self, requests: &Receiver<ToLogWriter>) -> Result<(), String> {
        if self.spare.is_none() {
            self.request_segment(self.writer.segment() + 1, self.size.segment_bytes_min());
        }
        let mut stop = false;
        while !stop {
            // Sleep until there is a request. If the last batch has no mark, write one meanwhile.
            let first = if self.is_unmarked {
                requests.recv_timeout(MARK_DELAY)
            } else if let Some(at) = self.ends_at {
                requests.recv_timeout(at.saturating_duration_since(Instant::now()).max(MARK_DELAY))
            } else {
                requests.recv().map_err(|_| RecvTimeoutError::Disconnected)
            };
            match first {
                Ok(first) => stop |= self.handle(first)?,
                Err(RecvTimeoutError::Timeout) if self.is_unmarked => self.mark()?,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => stop = true,
            }
            // All requests that arrived during the last write go into the next one.
            while let Ok(next) = requests.try_recv() {
                stop |= self.handle(next)?;
            }
            self.write_pending()?;
            self.end_old_segment()?;
            self.report_space();
        }
        // The replica may be down for long, so the last batch gets its mark now.
        if self.is_unmarked { self.mark() } else { Ok(()) }
    }

    /// Handles a message. Returns whether to stop.
    fn handle(&mut self, message: ToLogWriter) -> Result<bool, String> {
        match message {
            ToLogWriter::Persist(persist) => self.pending.push_back(persist),
            ToLogWriter::Save(snapshot) => self.saves.push(snapshot),
            ToLogWriter::Read(index) => self.report(StorageEvent::Read(self.read(index))),
            ToLogWriter::Created(segment) => {
                self.spare = Some(segment);
                self.is_creating = false;
                self.full_reason = None;
            }
            ToLogWriter::Stored(index) => {
                self.stored = self.pending.front().map(|first| (first.number, index));
                self.is_storing = false;
                self.full_reason = None;
            }
            ToLogWriter::Truncate(index) => self.truncate(index),
            ToLogWriter::Checkpointed(index) => {
                self.checkpointed = index;
                self.send_to_snapshot_writer(ToSnapshotWriter::DeleteBefore(index));
            }
            ToLogWriter::Full(error) => {
                // The allocator can't know whether a request waits for its segment.
                if self.waits_for_segment() {
                    self.make_room_after(&error);
                }
                self.full_reason = Some(error.to_string());
            }
            ToLogWriter::Failed(reason) => return Err(reason),
            ToLogWriter::Stop => return Ok(true),
        }
        Ok(false)
    }

    /// Reads the segment with that entry. In this thread, no write changes it meanwhile.
    fn read(&self, index: u64) -> Result<Vec<Record>, String> {
        let number = self.writer.segment_with(index).ok_or("no segment has the entry")?;
        let mut buffer = Buffer::default();
        read_segment(&self.folder.segment(number), &mut buffer)
            .map_err(|error| format!("log-{number}: {error}"))?;
        Scan::records(self.identity.wal, number, buffer.filled()).map_err(|error| error.to_string())
    }

    /// Writes the pending requests, until one has to wait for a segment or a snapshot.
    fn write_pending(&mut self) -> Result<(), String> {
        if !self.mark_folder_used()? {
            return Ok(());
        }
        for snapshot in std::mem::take(&mut self.saves) {
            self.send_to_snapshot_writer(ToSnapshotWriter::Save(snapshot));
        }
        while let Some(batch) = self.waiting_batch.take().or_else(|| self.next_batch()) {
            if !self.has_space(&batch.records)? {
                self.waiting_batch = Some(batch);
                break;
            }
            // A request may consist of a snapshot only, which is persisted by now.
            if !batch.records.is_empty() {
                self.write(&batch.records)?;
                self.is_unmarked = true;
                self.ends_at.get_or_insert_with(|| Instant::now() + SEGMENT_AGE_MAX);
            }
            self.check_folder()?;
            self.report(StorageEvent::Persisted(batch.number));
            // A snapshot replaces older snapshots and segments only when the records that follow it
            // are persisted, too. Until then, the log on disk is the old one and needs them.
            if let Some((_, index)) = self.stored.take_if(|(number, _)| *number <= batch.number) {
                self.send_to_snapshot_writer(ToSnapshotWriter::DeleteBefore(index));
            }
        }
        Ok(())
    }

    /// Fails if the folder was deleted or replaced. Writes to its open files still succeed, but are lost.
    fn check_folder(&self) -> Result<(), String> {
        if !self.folder.is_gone() {
            return Ok(());
        }
        end_if_gone();
        Err(format!("{} was deleted or replaced while it was open", self.folder.path().display()))
    }

    /// Marks the folder as used before the first write. Returns whether it is marked.
    ///
    /// A used folder without a segment is damaged, so this waits for the first segment.
    fn mark_folder_used(&mut self) -> Result<bool, String> {
        if self.identity.used {
            return Ok(true);
        }
        if !self.has_requests() || self.spare.is_none() {
            return Ok(false);
        }
        self.identity.used = true;
        self.write_or_wait("identity", |this| this.folder.write_identity(&this.identity))?;
        Ok(true)
    }

    fn has_requests(&self) -> bool {
        !self.pending.is_empty() || !self.saves.is_empty()
    }

    fn waits_for_segment(&self) -> bool {
        let waits_for_first = !self.identity.used && self.has_requests();
        waits_for_first || self.waiting_batch.is_some()
    }

    /// Combines pending requests to a batch. Stops before a request with a snapshot, because the
    /// snapshot must be persisted before the records of its request.
    fn next_batch(&mut self) -> Option<Batch> {
        let mut batch: Option<Batch> = None;
        let mut bytes = 0;
        while bytes < BATCH_BYTES && !self.is_storing {
            let Some(next) = self.pending.front_mut() else { break };
            if let Some(snapshot) = next.snapshot.take() {
                self.is_storing = true;
                self.send_to_snapshot_writer(ToSnapshotWriter::Store(snapshot));
                break;
            }
            let Some(next) = self.pending.pop_front() else { break };
            bytes += next.records.iter().map(|record| record.payload.len()).sum::<usize>();
            let batch = batch.get_or_insert_with(|| Batch { records: Vec::new(), number: 0 });
            batch.number = next.number;
            if batch.records.is_empty() {
                // Usually there is only one request. Its records need not be moved.
                batch.records = next.records;
            } else {
                batch.records.extend(next.records);
            }
        }
        batch
    }

    /// Begins the next segment if the records don't fit into the current one. Returns false if the
    /// next segment does not exist yet.
    fn has_space(&mut self, records: &[Record]) -> Result<bool, String> {
        let Some(Next { segment, bytes }) = self.writer.needs(records) else { return Ok(true) };
        if bytes > SEGMENT_BYTES_MAX {
            return Err(format!("{bytes} bytes are too many for one write to the log"));
        }
        match self.spare.take() {
            Some(spare) if spare.number == segment && spare.bytes >= bytes => {
                self.writer.begin(spare.bytes);
                (self.current, self.ends_at) = (Some(spare.file), None);
                let time = std::mem::replace(&mut self.written_since, Instant::now()).elapsed();
                let written_bytes = std::mem::take(&mut self.written_bytes);
                self.request_segment(
                    segment + 1,
                    self.size.next_segment_bytes(written_bytes, time),
                );
                Ok(true)
            }
            // There is no segment yet, or it is too small. The new one replaces its file.
            _ => {
                self.request_segment(segment, bytes);
                Ok(false)
            }
        }
    }

    fn write(&mut self, records: &[Record]) -> Result<(), String> {
        let to = self.buffer.clear(self.writer.size(records));
        let at = self.writer.write(records, to);
        self.written_bytes += self.buffer.filled().len() as u64;
        // A file system that copies on write needs space even for this. The same bytes can be written again.
        self.write_or_wait(format_args!("the batch at {at},"), |this| {
            let segment = this.current.as_ref().expect("a segment has begun");
            segment.write(this.buffer.filled(), at.offset)
        })
    }

    /// Runs `write`, if necessary with the space of the reserve, and repeats it while the disk is full.
    fn write_or_wait(
        &mut self,
        what: impl Display,
        write: impl Fn(&Self) -> io::Result<()>,
    ) -> Result<(), String> {
        let attempt = |this: &Self| this.folder.reserve.lend(is_full, || write(this));
        let describe = |error: &io::Error| format!("{what} can't be written: {error}");
        let mut written = attempt(self);
        while let Err(error) = &written
            && is_full(error)
            && !self.stopping.load(Ordering::Relaxed)
        {
            self.make_room_after(error);
            if !std::mem::replace(&mut self.is_full, true) {
                self.report(StorageEvent::Full(describe(error)));
            }
            std::thread::sleep(RETRY);
            written = attempt(self);
        }
        written.map_err(|error| describe(&error))
    }

    /// Deletes the discarded state if the disk is full. That frees a segment, unless a crash has
    /// interrupted an earlier deletion.
    fn make_room_after(&self, error: &io::Error) {
        if lacks_space(error) {
            delete_discarded_for(self.folder.path(), 0);
        }
    }

    /// Writes a mark: an empty batch, which confirms that the batch before it was persisted.
    ///
    /// Without it, later damage to the last batch would look like a torn write and be cut off. If
    /// the current segment is full, the mark goes into the next one. If that does not exist yet,
    /// this is tried again.
    fn mark(&mut self) -> Result<(), String> {
        if self.has_space(&[])? {
            self.write(&[])?;
            self.is_unmarked = false;
        }
        Ok(())
    }

    /// While nothing can be deleted, further segments would only fill the disk.
    fn end_old_segment(&mut self) -> Result<(), String> {
        if self.spare.is_some()
            && !self.writer.has_older_segments()
            && self.ends_at.is_some_and(|at| at <= Instant::now())
        {
            self.writer.end_segment();
            self.mark()?;
            self.truncate(self.covered);
        }
        Ok(())
    }

    /// Deletes the segments that the snapshot at `index` covers.
    fn truncate(&mut self, index: u64) {
        self.covered = index;
        let segments = self.writer.cut(index);
        if !segments.is_empty() {
            self.send_to_allocator(ToSegmentAllocator::Delete(segments));
        }
    }

    /// Requests a segment, unless another one is being created. If that one does not fit when it is
    /// ready, [`Self::has_space`] requests the right one.
    fn request_segment(&mut self, number: u64, bytes: u64) {
        if !self.is_creating {
            self.is_creating = true;
            self.send_to_allocator(ToSegmentAllocator::Create(number, bytes));
        }
    }

    /// Reports a full disk as soon as a request has to wait for space, and the end of this state.
    fn report_space(&mut self) {
        let is_waiting =
            self.waiting_batch.is_some() || self.is_storing || !self.pending.is_empty();
        match &self.full_reason {
            Some(reason) if is_waiting && !self.is_full => {
                self.is_full = true;
                self.report(StorageEvent::Full(reason.clone()));
            }
            None if self.is_full => {
                self.is_full = false;
                self.report(StorageEvent::SpaceAvailable);
            }
            _ => {}
        }
    }

    fn report(&self, event: StorageEvent) {
        // The replica may have ended.
        drop(self.events.send(event));
    }

    fn send_to_snapshot_writer(&self, message: ToSnapshotWriter) {
        // The thread ends after this one, or has reported that it panicked.
        drop(self.snapshot_writer.send(message));
    }

    fn send_to_allocator(&self, message: ToSegmentAllocator) {
        // The thread ends after this one, or has reported that it panicked.
        drop(self.allocator.send(message));
    }
}
