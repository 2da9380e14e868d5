//! Counts the work since the last checkpoint, and decides when the worker asks for the next one. No
//! result depends on this decision: a checkpoint happens only at a log entry, which is the same for
//! all replicas.
//!
//! A *resident* object is an object with a record above 1 MiB, which the cache never evicts.

use std::time::{Duration, Instant};

use foldhash::{HashMap, HashSet};

use super::changed::CHANGED_MAX;
use super::instance_cache::RESIDENT_BYTES;
use crate::base::classes::Key;
use crate::base::object::RecordSize;
use crate::python::cells::Exclusive;

/// A checkpoint is due if the changed objects need more memory than the cache may take, but only if
/// more than this many objects have changed.
const CHANGED_MIN: usize = 16;

/// Resident objects (above 1 MiB) are slow to write, so checkpoints should be rarer while they
/// change. Some limits are therefore multiplied by the total MiB of the changed resident objects.
/// This is the largest such factor.
const FACTOR_MAX: usize = 10;

/// A checkpoint must load a resident object (above 1 MiB) again after saving it, if the object
/// contains a set or a `SortedDict`. Each such object prolongs the pause, so a checkpoint is due
/// once more than this many have changed.
const RELOADED_MAX: usize = 4;

/// After a checkpoint has saved a resident object (above 1 MiB), the object does not count towards
/// [`RELOADED_MAX`] for this many times the duration of that checkpoint. Otherwise a few objects in
/// constant use would cause one checkpoint after the other.
const REST_FACTOR: u32 = 10;

/// A checkpoint is due once this many records, or this many bytes of records, were written since
/// the last one. Higher limits would make a commit write fewer disk pages per record, but a restart
/// would repeat more calls.
const SAVED_MAX: usize = 16_000;
const SAVED_BYTES_MAX: usize = 16 << 20;

/// A new worker must repeat all steps since the last checkpoint. So a checkpoint is due once these
/// steps have run for this long. The limit grows by the same time for each [`REPLAY_BYTES`] of
/// changed resident objects (above 1 MiB), which are slow to write.
const REPLAY_TIME: Duration = Duration::from_millis(750);
const REPLAY_BYTES: usize = 1 << 20;

/// A checkpoint is due once the written records have grown or shrunk by this many bytes in total.
/// Quotas measure only the store, and so would not notice the change before.
const GROWTH_BYTES_MAX: usize = 1 << 20;

/// A checkpoint is due once the objects that are not saved yet have grown by an estimated total of
/// this many bytes.
const ESTIMATED_BYTES_MAX: usize = 8 << 20;

/// For this long after the worker has exported records for an upgrade, it asks for checkpoints
/// earlier. The upgrade must migrate the changes of the last checkpoint while calls are paused, so
/// that checkpoint should be small.
const UPGRADE_TIME: Duration = Duration::from_mins(1);

#[derive(Default)]
pub(super) struct Backlog(Exclusive<State>);

#[derive(Default)]
struct State {
    counts: Counts,
    rests_until: HashMap<Key, Instant>,
    last_export: Option<Instant>,
}

/// The work that has accumulated since the last checkpoint.
#[derive(Default)]
struct Counts {
    changed: usize,
    /// How much of the cache's limit the changed objects would take. Resident objects (above 1
    /// MiB), which the cache never evicts, are not included.
    changed_size: usize,
    resident: HashSet<Key>,
    resident_bytes: usize,
    reloaded: usize,
    saved: usize,
    saved_bytes: usize,
    /// The total size that the saved records had before they were overwritten.
    replaced_bytes: usize,
    estimated_growth: usize,
    /// The total run time of the steps since the last checkpoint.
    busy: Duration,
    /// The value of [`Counts::level`] when the worker last asked for a checkpoint. The worker asks
    /// again only when that value changes.
    asked_at: Option<Level>,
}

/// A coarse summary of [`Counts`]: most fields are a count divided by its limit. So the summary
/// changes only after a substantial amount of further work.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Level {
    records: usize,
    reloaded: usize,
    replays: usize,
    growth: usize,
    memory: usize,
}

/// Figures from other parts of the object table, which also decide whether a checkpoint is due.
pub(super) struct Surroundings {
    /// How many of the changed objects may still be pickled between checkpoints (an early save),
    /// before the next checkpoint.
    pub(super) recent: usize,
    /// By how much the number of objects has changed since the last checkpoint.
    pub(super) count_change: usize,
    pub(super) cache_limit: usize,
}

impl Backlog {
    pub(super) fn add(&self, size_in_cache: usize) {
        self.0.with(|State { counts, .. }| {
            counts.changed += 1;
            counts.changed_size += size_in_cache;
        });
    }

    pub(super) fn add_resident(&self, key: &Key, size: RecordSize) {
        self.0.with(|State { counts, rests_until, .. }| {
            counts.changed += 1;
            if counts.resident.insert(key.clone()) {
                counts.resident_bytes += size.bytes;
            }
            let is_rested = rests_until.get(key).is_none_or(|end| Instant::now() >= *end);
            if !size.is_large && is_rested {
                counts.reloaded += 1;
            }
        });
    }

    /// Notes that a changed object was saved before the checkpoint.
    pub(super) fn remove(&self, size_in_cache: usize) {
        self.0.with(|State { counts, .. }| {
            counts.changed = counts.changed.saturating_sub(1);
            counts.changed_size = counts.changed_size.saturating_sub(size_in_cache);
        });
    }

    /// Notes that all changed objects were saved, so that no checkpoint must load one again.
    pub(super) fn remove_all(&self) {
        self.0.with(|State { counts, .. }| {
            counts.changed = 0;
            counts.changed_size = 0;
            counts.reloaded = 0;
        });
    }

    pub(super) fn add_record(&self, old_bytes: usize, bytes: usize) {
        self.0.with(|state| state.counts.add_record(old_bytes, bytes));
    }

    pub(super) fn add_estimated_growth(&self, bytes: usize) {
        self.0.with(|state| state.counts.estimated_growth += bytes);
    }

    pub(super) fn add_time(&self, of_steps: Duration) {
        self.0.with(|state| state.counts.busy += of_steps);
    }

    pub(super) fn exported(&self) {
        self.0.with(|state| state.last_export = Some(Instant::now()));
    }

    /// Resets the counts after a checkpoint that began at `start`. `resident` lists the objects
    /// above 1 MiB that the checkpoint has saved: see [`REST_FACTOR`].
    pub(super) fn clear(&self, start: Instant, resident: Vec<Key>) {
        let now = Instant::now();
        let rest_end = now + REST_FACTOR * (now - start);
        self.0.with(|state| {
            state.counts = Counts::default();
            state.rests_until.retain(|_, end| *end > now);
            for key in resident {
                state.rests_until.insert(key, rest_end);
            }
        });
    }

    pub(super) fn take_checkpoint_due(&self, surroundings: &Surroundings) -> bool {
        self.0.with(|State { counts, last_export, .. }| {
            let is_upgrading = last_export.is_some_and(|at| at.elapsed() < UPGRADE_TIME);
            if !counts.is_checkpoint_due(surroundings, is_upgrading) {
                return false;
            }
            // A checkpoint that crashes workers does not reset the counts. So don't ask again at
            // once, but only after substantial further changes.
            let level = counts.level(surroundings.cache_limit);
            counts.asked_at.replace(level) != Some(level)
        })
    }
}

impl Counts {
    const fn add_record(&mut self, old_bytes: usize, bytes: usize) {
        self.saved += 1;
        self.saved_bytes += bytes;
        self.replaced_bytes += old_bytes;
    }

    fn is_checkpoint_due(&self, surroundings: &Surroundings, is_upgrading: bool) -> bool {
        let &Surroundings { recent, count_change, cache_limit } = surroundings;
        let factor = (self.resident_bytes / RESIDENT_BYTES).clamp(1, FACTOR_MAX);
        let unsaved = if is_upgrading {
            self.changed + self.saved
        } else {
            self.changed.saturating_sub(recent)
        };
        let exceeds_cache = self.changed > CHANGED_MIN && self.changed_size > cache_limit;
        self.replays() > self.resident_bytes / REPLAY_BYTES
            || unsaved.max(count_change) >= factor * CHANGED_MAX
            || exceeds_cache
            || self.reloaded > RELOADED_MAX
            || self.estimated_growth >= factor * ESTIMATED_BYTES_MAX
            || self.saved >= SAVED_MAX
            || self.saved_bytes >= SAVED_BYTES_MAX
            || self.saved_bytes.abs_diff(self.replaced_bytes) >= factor * GROWTH_BYTES_MAX
    }

    /// Returns the run time of the steps since the last checkpoint, in whole multiples of
    /// [`REPLAY_TIME`].
    fn replays(&self) -> usize {
        self.busy.div_duration_f32(REPLAY_TIME) as usize
    }

    fn level(&self, cache_limit: usize) -> Level {
        Level {
            records: (self.changed + self.saved) / CHANGED_MAX,
            reloaded: self.reloaded,
            replays: self.replays(),
            growth: self.estimated_growth / ESTIMATED_BYTES_MAX,
            memory: self.changed_size / cache_limit.max(1),
        }
    }
}
