//! Keeps the changed objects until they are saved, and decides when some are saved early.
//!
//! All replicas count the same entries and objects here, so they save early at the same entries.

use std::hash::BuildHasher;
use std::sync::Arc;

use foldhash::fast::RandomState;
use foldhash::quality::FixedState;
use indexmap::IndexMap;

use crate::base::classes::{Class, Key};
use crate::base::object::Object;
use crate::python::cells::Exclusive;

/// At most about this many changed objects are saved at once. Calls wait meanwhile.
pub(super) const CHANGED_MAX: usize = 1000;

/// If calls rarely return to an object, this many are saved at once, while the processor's cache has
/// them. This is a rule of the cluster version.
const SCATTERED_MAX: usize = 32;

/// "Rarely" is less than once for this many objects. This is a rule of the cluster version.
const OBJECTS_PER_REUSE: usize = 8;

/// At most one of this many changed objects is measured before it is saved.
const OBJECTS_PER_SAMPLE: usize = 8;

#[derive(Default)]
pub(super) struct Changed(Exclusive<State>);

#[derive(Default)]
struct State {
    all: IndexMap<Key, Arc<Object>, RandomState>,
    /// Those that steps have changed since objects were last saved.
    recent: Vec<Arc<Object>>,
    /// How many of the recent ones a sample has stood for.
    sampled: usize,
    /// How often a further entry has changed a recent one.
    reuses: usize,
    /// Whether the last save was an early one, and its objects had few reuses.
    is_scattered: bool,
    /// The running entry, as this worker counts them.
    entry: u64,
    /// The last entry before objects were last saved, in the same count.
    saved_entry: u64,
    /// The index of the running entry in the log.
    index: u64,
}

/// One object that stands for several that were changed.
pub(super) struct Sample {
    pub(super) object: Arc<Object>,
    pub(super) stands_for: usize,
}

impl Changed {
    /// Returns the index of the running entry; 0 after a checkpoint.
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

    /// Keeps an object, unless one with its key is here.
    pub(super) fn add(&self, object: &Arc<Object>) {
        self.0.with(|state| {
            state.all.entry(object.key.clone()).or_insert_with(|| Arc::clone(object));
        });
    }

    pub(super) fn remove(&self, key: &Key) {
        self.0.with(|state| state.all.swap_remove(key));
    }

    /// Notes that the running entry changes an object. Returns whether that is its first change of it.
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

    pub(super) fn recent_count(&self) -> usize {
        self.0.with(|state| state.recent.len())
    }

    pub(super) fn is_early_save_due(&self) -> bool {
        self.0.with(|state| {
            let limit = if state.is_scattered { SCATTERED_MAX } else { CHANGED_MAX };
            state.recent.len() >= limit
        })
    }

    /// Begins an early save.
    pub(super) fn take_recent(&self) -> Vec<Arc<Object>> {
        self.0.with(|state| {
            state.is_scattered = state.reuses * OBJECTS_PER_REUSE < state.recent.len();
            state.saved_entry = state.entry;
            state.reuses = 0;
            state.sampled = 0;
            std::mem::take(&mut state.recent)
        })
    }

    /// Begins a checkpoint.
    pub(super) fn take_all(&self) -> impl Iterator<Item = Arc<Object>> + use<> {
        self.take_recent();
        let all = self.0.with(|state| {
            // A replica that starts from this checkpoint does not know what came before it.
            state.is_scattered = false;
            state.index = 0;
            std::mem::take(&mut state.all)
        });
        all.into_values()
    }

    /// Picks one of the objects that have become recent since the last sample, if there are enough.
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
