//! Names the parts of the record of an object.
//!
//! `_host/state/records.py` writes that record as a tuple: the instance, its waits, how many ends of
//! sessions it has seen, and perhaps the list of its other records. No other pickle in a table has three
//! or four parts: items and entries of indexes are pairs, and headers are longer.

use crate::reader::{Id, Object, Pickle};

/// The parts of the waits, in the order of `State` in `_host/waits.py`. The failed timers follow.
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

/// Only the state of a pydantic model has this key.
const MODEL_KEY: &str = "__pydantic_fields_set__";

/// The keys in the state of a model whose values have attributes.
const MODEL_PARTS: [&str; 3] = ["__dict__", "__pydantic_extra__", "__pydantic_private__"];

/// An attribute, or another part of a record.
pub(super) struct Part<'a> {
    pub(super) name: &'a str,
    pub(super) value: Id,
}

pub(super) struct ObjectRecord<'a> {
    pickle: &'a Pickle<'a>,
    /// The instance, or a tuple with the result of its `__concoord_snapshot__`.
    object: Id,
    waits: Id,
    sessions_seen: Id,
    extra_records: Option<Id>,
}

impl<'a> ObjectRecord<'a> {
    /// Returns `None` for any other kind of record.
    pub(super) fn of(pickle: &'a Pickle<'a>) -> Option<Self> {
        let Object::Tuple(items) = pickle.get(pickle.root()) else { return None };
        let (&[object, waits, sessions_seen], rest) = items.split_first_chunk()?;
        if rest.len() > 1 || pickle.int(sessions_seen).is_none() {
            return None;
        }
        Some(Self { pickle, object, waits, sessions_seen, extra_records: rest.first().copied() })
    }

    /// Returns the hosted instance, unless the record has a snapshot in its place.
    pub(super) fn host(&self) -> Option<Id> {
        self.pickle.instance(self.object)?;
        Some(self.object)
    }

    pub(super) fn parts(&self) -> Vec<Part<'a>> {
        let mut parts = self.attributes();
        let names = WAITS.into_iter().chain(std::iter::repeat(FAILED_TIMERS));
        for (name, &value) in names.zip(self.pickle.items(self.waits)) {
            // An empty part is the same as having no waits at all.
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
        // The `__dict__` and the slots.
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

    /// Returns the entries of a dict whose keys are names, and none for anything else.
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
