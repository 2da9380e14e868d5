//! Keeps the changed objects until they are saved, and decides when an *early save* is due. An
//! early save pickles small changed objects between two checkpoints, so that the next checkpoint
//! has less to do.
//!
//! All replicas count the same entries and objects here, so they all save early at the same
//! entries.

use std::hash::BuildHasher;
use std::sync::Arc;

use foldhash::fast::RandomState;
use foldhash::quality::FixedState;
use indexmap::IndexMap;

use crate::base::classes::{Class, Key};
use crate::base::object::Object;
use crate::python::cells::Exclusive;

/// An early save, which pickles small changed objects between two checkpoints, is due once this
/// many objects have changed. Calls wait while objects are saved, so this limits the pause.
pub(super) const CHANGED_MAX: usize = 1000;

/// If calls rarely change the same object twice, an early save (between two checkpoints) is due
/// after only this many objects, while they are still in the processor's cache. All replicas must
/// agree on this number, so only a new cluster version may change it.
const SCATTERED_MAX: usize = 32;

/// [`SCATTERED_MAX`] applies if there was less than one repeated change per this many changed
/// objects. All replicas must agree on this number, so only a new cluster version may change it.
const OBJECTS_PER_REUSE: usize = 8;

/// To estimate how much the changed objects have grown, the worker measures at most one in this
/// many of them.
const OBJECTS_PER_SAMPLE: usize = 8;

#[derive(Default)]
pub(super) struct Changed(Exclusive<State>);

#[derive(Default)]
struct State {
    all: IndexMap<Key, Arc<Object>, RandomState>,
    /// The objects that steps have changed since the last checkpoint or early save (a save between
    /// checkpoints).
    recent: Vec<Arc<Object>>,
    /// How many objects at the beginning of `recent` are already covered by a [`Sample`].
    sampled: usize,
    /// How often an object in `recent` was changed again by a later entry.
    reuses: usize,
    /// Whether the last save was an early save (between two checkpoints) whose objects were rarely
    /// changed twice. [`SCATTERED_MAX`] then applies to the next one.
    is_scattered: bool,
    /// The number of the running entry in this worker's own count of entries. This is not a log
    /// index.
    entry: u64,
    /// The value that `entry` had at the last checkpoint or early save (a save between
    /// checkpoints).
    saved_entry: u64,
    /// The index of the running entry in the log.
    index: u64,
    /// See [`reads::take_costly`](super::reads::take_costly).
    has_costly_read: bool,
}

/// One changed object whose growth is measured, to estimate the growth of `stands_for` changed
/// objects.
pub(super) struct Sample {
    pub(super) object: Arc<Object>,
    pub(super) stands_for: usize,
}

impl Changed {
    /// Returns the log index of the running entry. After a checkpoint, it is 0 until the next entry
    /// begins.
    pub(super) fn index(&self) -> u64 {
        self.0.with(|state| state.index)
    }

    pub(super) fn begin_entry(&self, index: u64) {
        self.0.with(|state| {
            state.index = index;
            state.entry += 1;
        });
    }

    pub(super) fn get(&self, key: &Key) -> Option<Arc<Object>> {
        self.0.with(|state| state.all.get(key).cloned())
    }

    pub(super) fn of_class(&self, class: &Class) -> Vec<Arc<Object>> {
        self.0.with(|state| {
            state.all.values().filter(|it| it.key.class.number == class.number).cloned().collect()
        })
    }

    /// Adds an object to the changed objects, unless an object with the same key is among them.
    pub(super) fn add(&self, object: &Arc<Object>) {
        self.0.with(|state| {
            state.all.entry(object.key.clone()).or_insert_with(|| Arc::clone(object));
        });
    }

    pub(super) fn remove(&self, key: &Key) {
        self.0.with(|state| state.all.swap_remove(key));
    }

    /// Notes that the running entry changes an object. Returns true if this entry has not changed
    /// the object before.
    pub(super) fn note_change(&self, object: &Arc<Object>) -> bool {
        self.0.with(|state| {
            let last_change = object.note_change(state.entry, state.index);
            if last_change == state.entry {
                return false;
            }
            if last_change <= state.saved_entry {
                state.recent.push(Arc::clone(object));
            } else {
                state.reuses += 1;
            }
            true
        })
    }

    pub(super) fn note_costly_read(&self) {
        self.0.with(|state| state.has_costly_read = true);
    }

    pub(super) fn take_costly_read(&self) -> bool {
        self.0.with(|state| std::mem::take(&mut state.has_costly_read))
    }

    pub(super) fn recent_count(&self) -> usize {
        self.0.with(|state| state.recent.len())
    }

    pub(super) fn is_early_save_due(&self) -> bool {
        self.0.with(|state| {
            let limit = if state.is_scattered { SCATTERED_MAX } else { CHANGED_MAX };
            state.recent.len() >= limit
        })
    }

    /// Begins an early save, which pickles small objects between two checkpoints: returns the
    /// objects that have changed since the last save, and resets the counts.
    pub(super) fn take_recent(&self) -> Vec<Arc<Object>> {
        self.0.with(|state| {
            state.is_scattered = state.reuses * OBJECTS_PER_REUSE < state.recent.len();
            state.saved_entry = state.entry;
            state.reuses = 0;
            state.sampled = 0;
            std::mem::take(&mut state.recent)
        })
    }

    /// Ends a step that saves its own changes: removes and returns all changed objects.
    pub(super) fn take_unsaved(&self) -> Vec<Arc<Object>> {
        self.take_recent();
        self.0.with(|state| state.all.drain(..).map(|(_, object)| object).collect())
    }

    /// Begins a checkpoint: removes and returns all changed objects.
    pub(super) fn take_all(&self) -> impl Iterator<Item = Arc<Object>> + use<> {
        self.take_recent();
        let all = self.0.with(|state| {
            // Reset what influences the next early save (a save between checkpoints). A replica
            // that starts from this checkpoint knows nothing of earlier entries, and must still
            // save at the same entries as this one.
            state.is_scattered = false;
            state.index = 0;
            std::mem::take(&mut state.all)
        });
        all.into_values()
    }

    /// Picks at random one of the objects that have changed since the last pick, so that its growth
    /// can be measured. Returns `None` if fewer than [`OBJECTS_PER_SAMPLE`] have changed.
    pub(super) fn take_sample(&self) -> Option<Sample> {
        self.0.with(|state| {
            let new = state.recent.get(state.sampled..)?;
            if new.len() < OBJECTS_PER_SAMPLE {
                return None;
            }
            let random = FixedState::default().hash_one(state.entry) as usize;
            let object = Arc::clone(new.get(random % new.len())?);
            state.sampled += new.len();
            Some(Sample { object, stands_for: new.len() })
        })
    }
}
