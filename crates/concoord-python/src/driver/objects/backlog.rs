//! Decides when the worker asks for a checkpoint. No result depends on that: the log names them.

use std::time::{Duration, Instant};

use foldhash::HashMap;

use super::instance_cache::RESIDENT_BYTES;
use crate::driver::classes::Key;

/// So many changed objects are saved at once. Calls wait meanwhile.
pub(super) const CHANGED_MAX: usize = 1000;

/// More than these make a checkpoint due, if they take more memory than the cache.
const CHANGED_MIN: usize = 16;

/// Resident objects are slow to write, so more must change first: the limits are multiplied by the
/// MiB of the changed ones, up to this many.
const FACTOR_MAX: usize = 10;

/// More changed resident objects with sets make a checkpoint due, since each prolongs it.
const RELOADED_MAX: usize = 4;

/// Those that a checkpoint has saved don't count for this many times its duration. Otherwise a few
/// objects in constant use would cause one checkpoint after the other.
const REST_FACTOR: u32 = 10;

/// Limits for the records that were written between checkpoints. A large commit writes fewer pages for each record,
/// but a restart repeats more calls.
const SAVED_MAX: usize = 16_000;
const SAVED_BYTES_MAX: usize = 16 << 20;

/// A new worker repeats the steps since the last checkpoint. They may take so long, and as long again
/// for each [`REPLAY_BYTES`] of changed resident objects.
const REPLAY_TIME: Duration = Duration::from_millis(750);
const REPLAY_BYTES: usize = 1 << 20;

/// Quotas see only the store, so commit after this much growth.
const GROWTH_BYTES_MAX: usize = 1 << 20;

/// The same for the estimated growth of the objects that are not saved yet.
const ESTIMATED_BYTES_MAX: usize = 8 << 20;

/// Checkpoints stay small for so long after an export: an upgrade migrates the last one in its pause.
const UPGRADE_TIME: Duration = Duration::from_mins(1);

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
    asked_at: Option<[usize; 5]>,
}

#[derive(Default)]
pub(super) struct Backlog {
    counts: Counts,
    rests_until: HashMap<Key, Instant>,
    last_export: Option<Instant>,
}

impl Backlog {
    pub(super) const fn add(&mut self, size_in_cache: usize) {
        self.counts.changed += 1;
        self.counts.changed_size += size_in_cache;
    }

    pub(super) fn add_resident(&mut self, key: &Key, bytes: usize, is_large: bool) {
        self.counts.changed += 1;
        self.counts.resident_bytes += bytes;
        let is_rested = self.rests_until.get(key).is_none_or(|end| Instant::now() >= *end);
        self.counts.reloaded += usize::from(!is_large && is_rested);
    }

    pub(super) const fn saved_early(
        &mut self,
        size_in_cache: usize,
        old_bytes: usize,
        bytes: usize,
    ) {
        let counts = &mut self.counts;
        counts.changed = counts.changed.saturating_sub(1);
        counts.changed_size = counts.changed_size.saturating_sub(size_in_cache);
        self.add_record(old_bytes, bytes);
    }

    pub(super) const fn add_record(&mut self, old_bytes: usize, bytes: usize) {
        let counts = &mut self.counts;
        counts.saved += 1;
        counts.saved_bytes += bytes;
        counts.replaced_bytes += old_bytes;
    }

    pub(super) const fn add_estimated_growth(&mut self, bytes: usize) {
        self.counts.estimated_growth += bytes;
    }

    pub(super) fn add_time(&mut self, of_steps: Duration) {
        self.counts.busy += of_steps;
    }

    pub(super) fn exported(&mut self) {
        self.last_export = Some(Instant::now());
    }

    /// A checkpoint that began at `start` has saved these resident objects.
    pub(super) fn clear(&mut self, start: Instant, resident: impl Iterator<Item = Key>) {
        let now = Instant::now();
        self.counts = Counts::default();
        self.rests_until.retain(|_, end| *end > now);
        self.rests_until.extend(resident.map(|key| (key, now + REST_FACTOR * (now - start))));
    }

    /// `recent` of the changed objects may yet be saved early. The number of all objects has changed
    /// by `count_change`.
    pub(super) fn take_checkpoint_due(
        &mut self,
        recent: usize,
        count_change: usize,
        cache_limit: usize,
    ) -> bool {
        let counts = &mut self.counts;
        let factor = (counts.resident_bytes / RESIDENT_BYTES).clamp(1, FACTOR_MAX);
        let unsaved = if self.last_export.is_some_and(|at| at.elapsed() < UPGRADE_TIME) {
            counts.changed + counts.saved
        } else {
            counts.changed.saturating_sub(recent)
        };
        let replays = counts.busy.div_duration_f32(REPLAY_TIME) as usize;
        let is_due = replays > counts.resident_bytes / REPLAY_BYTES
            || unsaved.max(count_change) >= factor * CHANGED_MAX
            || counts.changed > CHANGED_MIN && counts.changed_size > cache_limit
            || counts.reloaded > RELOADED_MAX
            || counts.estimated_growth >= factor * ESTIMATED_BYTES_MAX
            || counts.saved >= SAVED_MAX
            || counts.saved_bytes >= SAVED_BYTES_MAX
            || counts.saved_bytes.abs_diff(counts.replaced_bytes) >= factor * GROWTH_BYTES_MAX;
        // A checkpoint may crash workers, so ask again only after further changes.
        let level = [
            (counts.changed + counts.saved) / CHANGED_MAX,
            counts.reloaded,
            replays,
            counts.estimated_growth / ESTIMATED_BYTES_MAX,
            counts.changed_size / cache_limit.max(1),
        ];
        is_due && counts.asked_at.replace(level) != Some(level)
    }
}
