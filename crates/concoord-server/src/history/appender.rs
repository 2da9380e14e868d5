//! The thread that appends records to the history.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use concoord_core::format::history_block::OpenBlock;
use concoord_protocol::history::{Position, Record, split};
use concoord_protocol::history_query::Page;
use concoord_protocol::retention::Erasure;
use tokio::sync::oneshot;

use super::erasures::Erasures;
use super::scanner::{Scan, Selection, drop_from};
use super::segments::{Block, Edit, Segment, Segments, complete_part};
use crate::date::wall_ms;
use crate::retention_clock::RetentionClock;

/// How often erasures and the age of records are looked at. Erasures within this time share their writes.
const UPKEEP: Duration = Duration::from_secs(5);

/// All records from one position up to another one.
#[derive(Default)]
pub(super) struct Records {
    pub(super) from: Position,
    pub(super) until: Position,
    pub(super) bytes: Vec<u8>,
}

pub(super) enum ToAppender {
    Append(Records),
    Read(Box<Selection>, oneshot::Sender<Page>),
    /// Persist all records, and then send a message.
    Sync(Sender<()>),
    /// Remove the records from this position on, and then send a message.
    Rewind(Position, Sender<()>),
    Erase(Erasure),
    MakeRoom,
    ContinueLastFile,
    Stop,
}

/// The numbers that the driver and the thread share.
#[derive(Default)]
pub(super) struct Figures {
    /// Bytes of records that wait for the thread.
    pub(super) queued: AtomicUsize,
    pub(super) bytes: AtomicU64,
    /// Where and when the complete part begins.
    pub(super) complete: Mutex<(Position, u64)>,
    pub(super) failures: AtomicU64,
    /// Whether the next sync includes an erasure.
    pub(super) has_erasure: AtomicBool,
    /// The time on which the clocks of the voters agree; 0 while there is none.
    pub(super) agreed_ms: AtomicU64,
}

pub(super) struct Appender {
    segments: Segments,
    open: OpenBlock,
    erasures: Erasures,
    /// The age at which records are deleted.
    keep: Option<Duration>,
    clock: RetentionClock,
    figures: Arc<Figures>,
    /// Whether the last write has failed.
    is_failing: bool,
}

impl Appender {
    /// Reads the indexes of an earlier process.
    pub(super) fn open(
        folder: Option<PathBuf>,
        limit: u64,
        keep: Option<Duration>,
        figures: Arc<Figures>,
    ) -> Self {
        let (segments, erasures) = (Segments::open(folder.clone(), limit), Erasures::open(folder));
        let (until, last_ms) = segments.last().map(|it| (it.until, it.last_ms)).unwrap_or_default();
        let open = OpenBlock::new(until, wall_ms().max(last_ms));
        let clock = RetentionClock::new(keep.unwrap_or_default());
        let mut appender =
            Self { segments, open, erasures, keep, clock, figures, is_failing: false };
        appender.give_way();
        appender.publish();
        appender
    }

    pub(super) fn run(mut self, requests: &Receiver<ToAppender>, scans: &Sender<Scan>) {
        let mut upkeep_at = Instant::now();
        loop {
            if upkeep_at <= Instant::now() {
                self.forget();
                upkeep_at = Instant::now() + UPKEEP;
            }
            let request = match requests.recv_timeout(UPKEEP) {
                Ok(request) => request,
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            match request {
                ToAppender::Erase(erasure) => self.erasures.add(erasure),
                ToAppender::Append(records) => {
                    self.append(&records);
                    self.figures.queued.fetch_sub(records.bytes.len(), Ordering::Relaxed);
                }
                ToAppender::Read(selection, reply) => {
                    self.forget();
                    drop(scans.send(Scan { selection: *selection, segments: self.view(), reply }));
                }
                ToAppender::Sync(done) => {
                    self.sync();
                    done.send(()).unwrap_or_default();
                }
                ToAppender::Rewind(end, done) => {
                    self.rewind(end);
                    done.send(()).unwrap_or_default();
                }
                ToAppender::MakeRoom => self.give_way(),
                ToAppender::ContinueLastFile => {
                    if let Err(error) = self.segments.continue_last() {
                        tracing::debug!("the history begins a new file: {error}");
                    }
                }
                ToAppender::Stop => return,
            }
            self.figures.bytes.store(self.segments.bytes(), Ordering::Relaxed);
        }
    }

    fn append(&mut self, records: &Records) {
        if records.from > self.open.until {
            self.close_block(records.from);
            self.publish();
        }
        for encoded in split(&records.bytes) {
            // After a restart, the core reports records again.
            let is_new = |record: &Record<'_>| record.position >= self.open.until;
            let Some(mut record) = Record::decode(encoded).filter(is_new) else { continue };
            if self.open.records().len() >= self.segments.block_bytes() {
                self.open.until = record.position;
                self.close_block(record.position);
            }
            let erased = self.erasures.erase(&mut record);
            self.open.push(&record, erased.as_deref().unwrap_or(encoded));
        }
        self.open.until = self.open.until.max(records.until);
    }

    fn sync(&mut self) {
        self.close_block(self.open.until);
        if std::mem::take(&mut self.erasures.concerns_blocks) {
            let edited = self.segments.edit(|segment, block| self.erasures.edit(segment, block));
            self.report(edited.err());
            self.publish();
        }
        let synced = self.segments.sync().and_then(|()| self.erasures.complete(self.open.until));
        self.report(synced.err());
        self.give_way();
    }

    /// Carries out the erasures, and deletes old records. These may stay an eighth longer, so that files are
    /// rarely written again.
    fn forget(&mut self) {
        if self.erasures.concerns_blocks {
            self.sync();
        }
        let Some(keep_ms) = self.keep.and_then(|keep| u64::try_from(keep.as_millis()).ok()) else {
            return;
        };
        let agreed_ms @ 1.. = self.figures.agreed_ms.load(Ordering::Relaxed) else { return };
        let (now_ms, slack_ms) = (self.clock.read(agreed_ms, Instant::now()), keep_ms / 16);
        if self.open.index().first_ms < now_ms.saturating_sub(slack_ms)
            && !self.open.records().is_empty()
        {
            self.close_block(self.open.until);
        }
        let cutoff_ms = now_ms.saturating_sub(keep_ms);
        // The first block need not be the oldest, if an operator has set the time back.
        let firsts = self.segments.all().filter_map(|segment| segment.blocks.first());
        let oldest_ms = firsts.map(|block| block.index.last_ms).min();
        if oldest_ms.is_some_and(|last_ms| last_ms < cutoff_ms.saturating_sub(slack_ms)) {
            let edited = self
                .segments
                .edit(|_, it| if it.index.last_ms < cutoff_ms { Edit::Drop } else { Edit::Keep });
            self.report(edited.err());
            self.publish();
        }
    }

    fn rewind(&mut self, end: Position) {
        if self.open.until <= end {
            return;
        }
        self.sync();
        self.open = self.begin_block(end, 0);
        if let Some((index, Some(mut bytes))) = self.segments.remove_after(end)
            && index.from < end
        {
            drop_from(end, &mut bytes);
            self.open = OpenBlock::new(index.from, index.first_ms);
            self.append(&Records { from: index.from, until: end, bytes });
            self.sync();
        }
        self.publish();
    }

    /// Moves the open block to the segments. The next one begins at that position.
    fn close_block(&mut self, next: Position) {
        // No file is created before the first record. A joining replica reports an empty range
        // before it knows the cluster version, and release 2.0 refuses a folder with a history.
        let is_needless = self.open.from == self.open.until
            || self.open.records().is_empty() && self.segments.bytes() == 0;
        if is_needless && next == self.open.until {
            return;
        }
        let index = self.open.index();
        let open = self.begin_block(next, index.last_ms);
        let closed = std::mem::replace(&mut self.open, open);
        if is_needless {
            return;
        }
        self.give_way();
        let before = self.segments.bytes();
        let pushed = self.segments.push(index, closed.records());
        let has_changed = pushed.is_err() || self.is_failing || self.segments.bytes() <= before;
        self.is_failing &= pushed.is_err();
        self.report(pushed.err());
        if has_changed {
            self.publish();
        }
    }

    fn give_way(&mut self) {
        if let Err(error) = self.segments.give_way() {
            self.report(Some(error));
            self.publish();
        }
    }

    fn report(&mut self, error: Option<std::io::Error>) {
        let Some(error) = error else { return };
        self.figures.failures.fetch_add(1, Ordering::Relaxed);
        if !std::mem::replace(&mut self.is_failing, true) {
            tracing::warn!("the history loses records because of the disk: {error}");
        }
    }

    /// Returns all blocks. The last segment has only a copy of the open one.
    fn view(&self) -> Vec<Arc<Segment>> {
        let open = Arc::new(Block::in_memory(self.open.index(), self.open.records()));
        let open = Arc::new(Segment { blocks: vec![open], ..Segment::default() });
        self.segments.all().cloned().chain([open]).collect()
    }

    fn publish(&self) {
        let complete = complete_part(&self.view());
        *self.figures.complete.lock().unwrap_or_else(PoisonError::into_inner) = complete;
        self.figures.bytes.store(self.segments.bytes(), Ordering::Relaxed);
    }

    /// Begins a new block of history records. Its time is not before `last_ms`, the end of the
    /// previous block. That end may be in the future, because records have the time of the leader,
    /// whose clock may be ahead.
    fn begin_block(&self, from: Position, last_ms: u64) -> OpenBlock {
        let agreed_ms = self.figures.agreed_ms.load(Ordering::Relaxed);
        let now_ms = if agreed_ms > 0 { agreed_ms } else { wall_ms() };
        OpenBlock::new(from, now_ms.max(last_ms))
    }
}
