//! Turns the objects of a pickle into a tree, which JSON can express.
//!
//! An object that several others refer to is repeated. That is impossible for a cycle, and too costly
//! if the copies multiply. Most readers of JSON also limit its depth. In these cases the object moves
//! into a list beside the tree, and `{"$ref": index}` takes its place.

use std::collections::HashMap;

use concoord_protocol::value::Value;

use super::{ClassForms, Id, Object, Pickle};
use crate::complete::fields;

/// Maximum depth of a tree.
const DEPTH_MAX: usize = 40;

/// So many values may be repeated, and [`COPIES_FACTOR`] more for each that is not.
const COPIES_MIN: isize = 100_000;

const COPIES_FACTOR: isize = 16;

/// So many bytes of a text count as one value. Shorter texts are always repeated.
const VALUE_BYTES: usize = 64;

/// Converts objects that share a list of references.
#[derive(Debug)]
pub struct Tree<'a> {
    pub(super) pickle: &'a Pickle<'a>,
    pub(super) class_forms: &'a ClassForms,
    marks: HashMap<Id, Mark>,
    /// The first instance that has used each tuple of arguments, or dict of attributes.
    owners: HashMap<Id, Id>,
    /// The objects that have moved.
    moved: Vec<Id>,
    depth: usize,
    /// Whether the present object was converted before.
    is_copy: bool,
    /// A copy that has begun is completed, so this may be negative.
    copies_left: isize,
}

#[derive(Clone, Copy, Debug)]
enum Mark {
    /// The object is [the state](Tree::state).
    State,
    /// Its parts are being converted.
    Open,
    Converted,
    Moved(usize),
}

impl<'a> Tree<'a> {
    /// Starts without references.
    #[must_use]
    pub fn new(pickle: &'a Pickle<'a>, class_forms: &'a ClassForms) -> Self {
        let (marks, owners, moved) = Default::default();
        Self {
            pickle,
            class_forms,
            marks,
            owners,
            moved,
            depth: 0,
            is_copy: false,
            copies_left: COPIES_MIN,
        }
    }

    /// Converts the object that `{"$ref": "state"}` stands for. Leaves out the name of its class.
    pub fn state(&mut self, id: Id) -> Value {
        if self.weight(id).is_some() {
            self.marks.insert(id, Mark::State);
        }
        let mut state = self.content(id);
        if let Value::Instance(instance) = &mut state {
            instance.name.clear();
        }
        state
    }

    /// Converts an object.
    pub fn value(&mut self, id: Id) -> Value {
        self.copies_left += if self.is_copy { -1 } else { COPIES_FACTOR };
        let Some(weight) = self.weight(id) else { return self.content(id) };
        let is_copy = match self.marks.get(&id) {
            Some(Mark::State) => return reference("state".into()),
            Some(Mark::Moved(index)) => return reference((*index).into()),
            Some(Mark::Open) => return self.move_out(id),
            _ if self.depth >= DEPTH_MAX => return self.move_out(id),
            Some(Mark::Converted) if self.copies_left <= weight => return self.move_out(id),
            Some(Mark::Converted) => true,
            None => false,
        };
        self.copies_left -= if is_copy { weight } else { 0 };
        self.marks.insert(id, Mark::Open);
        let was_copy = std::mem::replace(&mut self.is_copy, is_copy);
        self.depth += 1;
        let value = self.content(id);
        self.depth -= 1;
        self.is_copy = was_copy;
        if let Some(mark @ Mark::Open) = self.marks.get_mut(&id) {
            *mark = Mark::Converted;
        }
        value
    }

    /// Returns the objects that the references point to.
    #[must_use]
    pub fn into_references(mut self) -> Vec<Value> {
        let mut values = Vec::new();
        while let Some(id) = self.moved.get(values.len()) {
            values.push(self.content(*id));
        }
        values
    }

    pub(super) fn list(&mut self, items: &[Id]) -> Value {
        Value::List(items.iter().map(|item| self.value(*item)).collect())
    }

    pub(super) fn dict(&mut self, entries: &[Id]) -> Value {
        let entries = entries.as_chunks().0.iter();
        Value::Map(entries.map(|[key, value]| (self.value(*key), self.value(*value))).collect())
    }

    /// Returns the parts of a container, to be written as parts of the instance `owner`. Returns
    /// `None` if other instances have repeated them too often.
    pub(super) fn inline(&mut self, owner: Id, id: Id) -> Option<&'a [Id]> {
        let (Object::Tuple(parts) | Object::List(parts) | Object::Dict(parts)) =
            self.pickle.get(id)
        else {
            return None;
        };
        let size = parts.len().cast_signed();
        if size == 0 || *self.owners.entry(id).or_insert(owner) == owner {
            self.copies_left -= if self.is_copy { size } else { 0 };
        } else {
            // Each part will count as a value that is not repeated.
            let left = self.copies_left - size * (COPIES_FACTOR + 1);
            self.copies_left = (left >= 0).then_some(left)?;
        }
        Some(parts)
    }

    fn move_out(&mut self, id: Id) -> Value {
        self.marks.insert(id, Mark::Moved(self.moved.len()));
        self.moved.push(id);
        reference((self.moved.len() - 1).into())
    }

    /// Returns what a copy of an object costs besides its parts; `None` if it never moves.
    fn weight(&self, id: Id) -> Option<isize> {
        let bytes = match self.pickle.get(id) {
            Object::None | Object::Bool(_) | Object::Int(_) | Object::Float(_) => 0,
            Object::Global(..) | Object::Extension(_) => 0,
            Object::BigInt(int) => (int.bits() / 8) as usize,
            Object::Str(bytes) | Object::Bytes(bytes) => bytes.len(),
            Object::Tuple(parts) | Object::List(parts) | Object::Dict(parts) => {
                return (!parts.is_empty()).then_some(0);
            }
            Object::Instance(_) => return Some(0),
        };
        (bytes >= VALUE_BYTES).then_some((bytes / VALUE_BYTES).cast_signed())
    }

    fn content(&mut self, id: Id) -> Value {
        match self.pickle.get(id) {
            Object::None => Value::None,
            Object::Bool(value) => Value::Bool(*value),
            Object::Int(int) => Value::Int(*int),
            Object::BigInt(int) => Value::BigInt(int.clone()),
            Object::Float(float) => Value::Float(*float),
            Object::Str(bytes) => str::from_utf8(bytes).map_or_else(
                |_| fields("builtins.str", vec![("$args".into(), Value::Bytes(bytes.to_vec()))]),
                Value::from,
            ),
            Object::Bytes(bytes) => Value::Bytes(bytes.to_vec()),
            Object::Tuple(items) | Object::List(items) => self.list(items),
            Object::Dict(entries) => self.dict(entries),
            Object::Global(..) | Object::Extension(_) => {
                self.pickle.global(id).unwrap_or_default().into()
            }
            Object::Instance(instance) => self.instance(id, instance),
        }
    }
}

fn reference(target: Value) -> Value {
    fields("", vec![("$ref".into(), target)])
}
