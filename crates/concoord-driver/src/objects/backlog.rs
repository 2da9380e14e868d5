//! Decides when the worker asks for a checkpoint. No result depends on that: the log names them.

use std::time::{Duration, Instant};

use foldhash::HashMap;

use super::changed::CHANGED_MAX;
use super::instance_cache::RESIDENT_BYTES;
use crate::base::classes::Key;
use crate::base::object::RecordSize;
use crate::python::cells::Exclusive;

/// More changed objects than this make a checkpoint due, if they take more memory than the cache.
const CHANGED_MIN: usize = 16;

/// Resident objects are slow to write, so more must change first: the limits are multiplied by the
/// MiB of the changed ones, up to this many.
const FACTOR_MAX: usize = 10;

/// More changed resident objects with sets make a checkpoint due, since each prolongs it.
const RELOADED_MAX: usize = 4;

/// Resident objects that a checkpoint has saved don't count for this many times its duration.
/// Otherwise a few objects in constant use would cause one checkpoint after the other.
const REST_FACTOR: u32 = 10;

/// Limits for the records that were written between checkpoints. A large commit writes fewer pages for each record,
/// but a restart repeats more calls.
const SAVED_MAX: usize = 16_000;
const SAVED_BYTES_MAX: usize = 16 << 20;

/// A new worker repeats the steps since the last checkpoint. They may take this long, and as long again
/// for each [`REPLAY_BYTES`] of changed resident objects.
const REPLAY_TIME: Duration = Duration::from_millis(750);
const REPLAY_BYTES: usize = 1 << 20;

/// Quotas see only the store, so commit after this much growth.
const GROWTH_BYTES_MAX: usize = 1 << 20;

/// The limit for the estimated growth of the objects that are not saved yet.
const ESTIMATED_BYTES_MAX: usize = 8 << 20;

/// Checkpoints stay small for this long after an export: an upgrade migrates the last one in its pause.
const UPGRADE_TIME: Duration = Duration::from_mins(1);

#[derive(Default)]
pub(super) struct Backlog(Exclusive<State>);

#[derive(Default)]
struct State {
    counts: Counts,
    rests_until: HashMap<Key, Instant>,
    last_export: Option<Instant>,
}

/// What has happened since the last checkpoint.
#[derive(Default)]
struct Counts {
    changed: usize,
    /// What the changed objects that are not resident would take in the cache.
    changed_size: usize,
    resident_bytes: usize,
    reloaded: usize,
    saved: usize,
    saved_bytes: usize,
    /// The sizes that these records had before.
    replaced_bytes: usize,
    estimated_growth: usize,
    /// How long the steps have run.
    busy: Duration,
    /// The level at which the worker has last asked for a checkpoint.
    asked_at: Option<Level>,
}

/// How often each count has reached its limit.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Level {
    records: usize,
    reloaded: usize,
    replays: usize,
    growth: usize,
    memory: usize,
}

/// What the other parts of the table add to the decision.
pub(super) struct Surroundings {
    /// How many of the changed objects may yet be saved early.
    pub(super) recent: usize,
    /// By how much the number of all objects has changed.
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
            counts.resident_bytes += size.bytes;
            let is_rested = rests_until.get(key).is_none_or(|end| Instant::now() >= *end);
            if !size.is_large && is_rested {
                counts.reloaded += 1;
            }
        });
    }

    pub(super) fn saved_early(&self, size_in_cache: usize, old_bytes: usize, bytes: usize) {
        self.0.with(|State { counts, .. }| {
            counts.changed = counts.changed.saturating_sub(1);
            counts.changed_size = counts.changed_size.saturating_sub(size_in_cache);
            counts.add_record(old_bytes, bytes);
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

    /// Notes that a checkpoint, which began at `start`, has saved these resident objects.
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
            // A checkpoint may crash workers, so ask again only after further changes.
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

    /// Returns how many times [`REPLAY_TIME`] the steps have run.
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
