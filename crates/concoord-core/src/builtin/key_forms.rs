//! The forms in which a key may have been stored before its class gained fields.
//!
//! Replicas lack the class. So a Python client lists the fields that have their defaults, in an uncompared
//! attribute of each instance in a key. Python reads a stored instance without such a field as an equal one.

use std::collections::BTreeSet;

use concoord_protocol::value::{DEFAULTS, Instance, InstanceKind, Value};

use super::stored_value::{Key, StoredValue};

/// A search tries each subset of at most so many fields: the last ones, where new fields usually are.
const FIELDS_MAX: usize = 4;

/// Larger keys have no earlier forms.
const KEY_BYTES_MAX: usize = 4 << 10;

/// A key as a client has sent it.
pub(super) struct KeyForms {
    /// It has no names of zones.
    value: Value,
    defaulted: Vec<Field>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Field {
    module: String,
    class: String,
    name: String,
}

impl KeyForms {
    pub(super) fn of(key: &Key) -> Self {
        let mut value = key.original.without_zones().value();
        let mut defaulted = Vec::new();
        if key.original.size() <= KEY_BYTES_MAX {
            each_instance(&mut value, &mut |instance| defaulted.extend(defaulted_in(instance)));
        }
        let mut seen = BTreeSet::new();
        defaulted.reverse();
        defaulted.retain(|field| seen.insert(field.clone()));
        defaulted.truncate(FIELDS_MAX);
        Self { value, defaulted }
    }

    /// Returns the key with all its fields, as it is stored.
    pub(super) fn present(&self) -> Key {
        self.without(&[])
    }

    /// Returns the forms that lack some of the fields with defaults.
    pub(super) fn earlier(&self) -> impl Iterator<Item = Key> {
        (1..1_usize << self.defaulted.len()).map(|subset| {
            let fields = self.defaulted.iter().enumerate();
            let omitted = fields.filter(|(at, _)| (subset >> at) & 1 == 1).map(|(_, field)| field);
            self.without(&Vec::from_iter(omitted))
        })
    }

    /// Returns a class of this key that has changed since another key was stored, so that none of the
    /// forms would find such a key. It compares the first instance in each.
    pub(super) fn class_changed_since(&self, stored: &StoredValue) -> Option<&str> {
        let stored = stored.value();
        let old = first_instance(&stored)?;
        let new = first_instance(&self.value)?;
        if old.name != new.name || new.kind == InstanceKind::NamedTuple {
            return None;
        }
        let old_fields = BTreeSet::from_iter(old.fields.iter().map(|(name, _)| name));
        let new_fields = BTreeSet::from_iter(new.fields.iter().map(|(name, _)| name));
        let is_missed = |name: &String| {
            !old_fields.contains(name) && self.defaulted.iter().all(|it| it.name != *name)
        };
        let has_changed = old.module != new.module
            || !old_fields.is_subset(&new_fields)
            || names_of_defaulted(new).iter().any(is_missed);
        has_changed.then_some(&new.name)
    }

    fn without(&self, omitted: &[&Field]) -> Key {
        let mut value = self.value.clone();
        each_instance(&mut value, &mut |instance| {
            // A large key has no field to omit, and must not cost a copy of its class's name for each.
            let defaulted = if omitted.is_empty() { Vec::new() } else { defaulted_in(instance) };
            for field in defaulted.iter().filter(|field| omitted.contains(field)) {
                instance.fields.retain(|(name, _)| *name != field.name);
            }
            instance.uncompared.retain(|(name, _)| name != DEFAULTS);
        });
        Key::of(&value).expect("a key stays valid without some of its fields")
    }
}

/// Whether two keys have instances of the same classes, with the same fields. Named tuples are equal
/// even if they don't.
pub(super) fn have_same_fields(one: &StoredValue, other: &StoredValue) -> bool {
    let fields_of = |key: &StoredValue| {
        let mut fields = Vec::new();
        each_instance(&mut key.value(), &mut |instance| {
            let Instance { module, name: class, .. } = &*instance;
            let names = instance.fields.iter().map(|(name, _)| name.clone());
            fields.push((module.clone(), class.clone(), names.collect::<BTreeSet<_>>()));
        });
        fields
    };
    fields_of(one) == fields_of(other)
}

fn defaulted_in(instance: &Instance) -> Vec<Field> {
    let field =
        |name| Field { module: instance.module.clone(), class: instance.name.clone(), name };
    names_of_defaulted(instance).into_iter().map(field).collect()
}

fn names_of_defaulted(instance: &Instance) -> Vec<String> {
    if matches!(instance.kind, InstanceKind::Enum | InstanceKind::ValueEnum) {
        return Vec::new();
    }
    let listed = instance.uncompared.iter().find(|(name, _)| name == DEFAULTS);
    let Some((_, Value::List(names))) = listed else { return Vec::new() };
    names.iter().filter_map(Value::to::<String>).collect()
}

fn first_instance(value: &Value) -> Option<&Instance> {
    if let Value::Tuple(items) = value {
        return items.iter().find_map(first_instance);
    }
    if let Value::Instance(instance) = value { Some(instance) } else { None }
}

fn each_instance(value: &mut Value, visit: &mut dyn FnMut(&mut Instance)) {
    if let Value::Tuple(items) | Value::FrozenSet(items) = value {
        items.iter_mut().for_each(|item| each_instance(item, visit));
    } else if let Value::Instance(instance) = value {
        visit(instance);
        instance.fields.iter_mut().for_each(|(_, field)| each_instance(field, visit));
    }
}
