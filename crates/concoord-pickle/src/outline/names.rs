//! Splits the record of an object into named parts, so that a comparison can say which parts
//! differ.
//!
//! `_host/state/records.py` writes that record as a tuple of three or four elements. These are the
//! instance, its *waits* (parked calls, timers and locks), the number of ended sessions that it has
//! been told about, and optionally the list of its index entries and `SortedDict`s. No other pickle
//! in a table is a tuple of that length: items and index entries are pairs, and the header of a
//! class is longer.

use crate::reader::{Id, Object, Pickle};

/// The names for the elements of an object's waits (its parked calls, timers and locks), in the
/// order of `State` in `_host/waits.py`. Any further element holds the failed timers.
const WAITS: [&str; 5] = [
    "(parked calls)",
    "(timers)",
    "(locks)",
    "(calls of call_when_lost)",
    "(last number of a timer or lock)",
];

const FAILED_TIMERS: &str = "(failed timers)";
const SESSIONS_SEEN: &str = "(ended sessions)";
const EXTRA_RECORDS: &str = "(indexes and mappings)";

/// A key that identifies the pickled state of a pydantic model. No other state has it.
const MODEL_KEY: &str = "__pydantic_fields_set__";

/// The keys in the pickled state of a pydantic model whose values are dicts of the model's
/// attributes.
const MODEL_PARTS: [&str; 3] = ["__dict__", "__pydantic_extra__", "__pydantic_private__"];

/// An attribute of an object, or another named part of its record, such as its timers.
pub(super) struct Part<'a> {
    pub(super) name: &'a str,
    pub(super) value: Id,
}

pub(super) struct ObjectRecord<'a> {
    pickle: &'a Pickle<'a>,
    /// The pickled instance. If its class has `__concoord_snapshot__`, this is instead a tuple
    /// whose only item is the result of that method.
    object: Id,
    waits: Id,
    sessions_seen: Id,
    extra_records: Option<Id>,
}

impl<'a> ObjectRecord<'a> {
    /// Interprets a pickle as the record of an object. Returns `None` if it is another kind of
    /// record, such as an item or a header.
    pub(super) fn of(pickle: &'a Pickle<'a>) -> Option<Self> {
        let Object::Tuple(items) = pickle.get(pickle.root()) else { return None };
        let (&[object, waits, sessions_seen], rest) = items.split_first_chunk()?;
        if rest.len() > 1 || pickle.int(sessions_seen).is_none() {
            return None;
        }
        Some(Self { pickle, object, waits, sessions_seen, extra_records: rest.first().copied() })
    }

    /// Returns the instance of the hosted class; `None` if the record has the result of
    /// `__concoord_snapshot__` instead.
    pub(super) fn host(&self) -> Option<Id> {
        self.pickle.instance(self.object)?;
        Some(self.object)
    }

    pub(super) fn parts(&self) -> Vec<Part<'a>> {
        let mut parts = self.attributes();
        let names = WAITS.into_iter().chain(std::iter::repeat(FAILED_TIMERS));
        for (name, &value) in names.zip(self.pickle.items(self.waits)) {
            // Leave out an empty part, such as an empty list of timers. It must not differ from a
            // record that stores no parked calls, timers or locks at all.
            if !self.is_empty(value) {
                parts.push(Part { name, value });
            }
        }
        parts.push(Part { name: SESSIONS_SEEN, value: self.sessions_seen });
        parts.extend(self.extra_records.map(|value| Part { name: EXTRA_RECORDS, value }));
        parts
    }

    fn attributes(&self) -> Vec<Part<'a>> {
        let object = self.pickle.single(self.object).unwrap_or(self.object);
        let state = self.pickle.state(object).unwrap_or(object);
        // The state of an instance with slots is a pair of dicts: its `__dict__`, and the values of
        // its slots.
        if let Object::Tuple(dicts) = self.pickle.get(state)
            && dicts.len() == 2
        {
            return dicts.iter().flat_map(|dict| self.entries(*dict)).collect();
        }
        let mut parts: Vec<_> = self.entries(state).collect();
        if parts.iter().any(|part| part.name == MODEL_KEY) {
            for name in MODEL_PARTS {
                let Some(at) = parts.iter().position(|part| part.name == name) else { continue };
                let dict = parts.remove(at).value;
                parts.extend(self.entries(dict));
            }
        }
        parts
    }

    /// Returns the entries of a dict whose keys are short texts, as named parts. Returns nothing if
    /// `id` is not a dict.
    fn entries(&self, id: Id) -> impl Iterator<Item = Part<'a>> {
        let pickle = self.pickle;
        let entries = if let Object::Dict(it) = pickle.get(id) { it.as_slice() } else { &[] };
        let part = |&[key, value]: &[Id; 2]| Some(Part { name: pickle.get(key).name()?, value });
        entries.as_chunks().0.iter().filter_map(part)
    }

    fn is_empty(&self, id: Id) -> bool {
        let object = self.pickle.get(id);
        matches!(object, Object::Int(0))
            || matches!(object, Object::List(parts) | Object::Dict(parts) if parts.is_empty())
    }
}
