//! Lets a `Map` find a key that was stored before the key's class gained fields with defaults.
//!
//! Python treats a stored instance that lacks such a field as equal to an instance with the default. But
//! replicas don't have the class. So each instance in a key from a Python client lists its fields that have
//! their defaults, in the attribute `DEFAULTS`. A lookup that misses then tries the *earlier forms* of the
//! key: the same key without some of those fields.
//!
//! A class may also change in a way that no earlier form covers. The table therefore counts the *shapes* of
//! its keys, that is, their classes with the names of their fields, and a lookup that misses gives a
//! warning. This warning is part of the digest that replicas compare, so only a new cluster version may
//! change when it is given.

use std::collections::{BTreeMap, BTreeSet};

use concoord_protocol::value::{
    DEFAULTS, Instance, InstanceKind, Value, may_have_instances, zones,
};

use super::stored_value::{Key, StoredValue};
use crate::object::Warning;

/// A key may have been stored before its class gained some fields. So a lookup that misses tries
/// the key again without each subset of at most this many fields. It takes the last fields with
/// defaults, since new fields are usually added at the end.
const FIELDS_MAX: usize = 4;

/// A call examines at most this many shapes of stored keys (a shape is a class with the names of
/// its fields), which bounds its work. That is one more than the forms of a key that a lookup
/// tries, so a class with more shapes has probably changed in another way, too.
const SHAPES_MAX: usize = (1 << FIELDS_MAX) + 1;

/// In a key's list of the fields that have their defaults, this suffix follows the name of a field
/// whose default comes from a user's function. The client does not call that function, so the field
/// may or may not have its default. A lookup never omits such a field.
const FACTORY: &str = "()";

/// If a key is larger than this, a lookup does not try its earlier forms (the same key without some
/// fields that have their defaults).
const KEY_BYTES_MAX: usize = 4 << 10;

/// A key from a client. It is looked up in its present form, with all fields, and in earlier forms,
/// which lack fields that its classes may have gained since the key was stored.
pub(super) struct KeyForms {
    /// The key, without the names of time zones.
    value: Value,
    /// The fields that have their defaults. An equal key that was stored earlier may lack them.
    defaulted: Vec<Field>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Field {
    module: String,
    class: String,
    name: String,
}

/// The class of an instance in a key, with the names of the fields that this instance has.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Shape {
    class: String,
    module: String,
    fields: BTreeSet<String>,
}

impl Shape {
    /// Returns `None` for a named tuple: it equals any tuple with its items, whatever its class.
    fn of(instance: &Instance) -> Option<Self> {
        (instance.kind != InstanceKind::NamedTuple).then(|| Self {
            class: instance.name.clone(),
            module: instance.module.clone(),
            fields: instance.fields.iter().map(|(name, _)| name.clone()).collect(),
        })
    }

    fn all_in(key: &StoredValue) -> BTreeSet<Self> {
        let mut shapes = BTreeSet::new();
        if may_have_instances(key.bytes()) {
            each_instance(&mut key.value(), &mut |instance| shapes.extend(Self::of(instance)));
        }
        shapes
    }
}

/// How many keys of a table have each shape, that is, each combination of a class and the names of
/// its fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StoredShapes(BTreeMap<Shape, usize>);

impl StoredShapes {
    pub(super) fn add(&mut self, key: &StoredValue) {
        for shape in Shape::all_in(key) {
            *self.0.entry(shape).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, key: &StoredValue) {
        for shape in Shape::all_in(key) {
            if let Some(count @ 2..) = self.0.remove(&shape) {
                self.0.insert(shape, count - 1);
            }
        }
    }

    fn of_class(&self, class: &str) -> impl Iterator<Item = &Shape> {
        let from_first = self.0.range(Shape { class: class.into(), ..Shape::default() }..);
        let shapes = from_first.map(|(shape, _)| shape).take_while(move |it| it.class == class);
        shapes.take(SHAPES_MAX)
    }

    /// Whether the class of `new` may have been renamed: no stored key has that class, but some stored key
    /// has the same fields in another class.
    fn suggest_renaming(&self, new: &Shape) -> bool {
        let mut others = self.0.keys().take(SHAPES_MAX);
        self.of_class(&new.class).next().is_none() && others.any(|old| old.fields == new.fields)
    }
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

    /// Returns the key with all its fields, and without the attributes that list which fields have
    /// their defaults. A new entry gets this form.
    pub(super) fn present(&self) -> Key {
        self.without(&[])
    }

    /// Returns `key` as [`KeyForms::present`] does, but with the names of its time zones in the form
    /// that readers get. The names are no part of its id.
    pub(super) fn present_with_zones(&self, key: &Key) -> Key {
        let present = self.present();
        if !zones::may_have_names(key.original.bytes()) {
            return present;
        }
        let zoned = Self { value: key.original.value(), defaulted: Vec::new() };
        Key { id: present.id, original: zoned.present().original }
    }

    /// Returns the forms under which the key may have been stored earlier. Each lacks some of the
    /// fields that have their defaults.
    pub(super) fn earlier(&self) -> impl Iterator<Item = Key> {
        (1..1_usize << self.defaulted.len()).map(|subset| {
            let fields = self.defaulted.iter().enumerate();
            let omitted = fields.filter(|(at, _)| (subset >> at) & 1 == 1).map(|(_, field)| field);
            self.without(&Vec::from_iter(omitted))
        })
    }

    /// Returns a warning if a class in this key has changed since some key was stored, in a way
    /// that makes the lookup miss that stored key even when it omits fields with defaults.
    pub(super) fn changed_class(mut self, stored: &StoredShapes) -> Option<Warning> {
        let mut present = BTreeMap::new();
        each_instance(&mut self.value, &mut |instance| {
            if let Some(shape) = Shape::of(instance) {
                present.entry(shape).or_insert_with(|| names_of_defaulted(instance));
            }
        });
        let is_tried = |class: &str, name: &String| {
            self.defaulted.iter().any(|it| it.class == class && it.name == *name)
        };
        let has_changed = |old: &Shape, new: &Shape, defaulted: &[String]| {
            old.module != new.module
                || !old.fields.is_subset(&new.fields)
                || defaulted.iter().any(|it| {
                    !old.fields.contains(it.trim_end_matches(FACTORY)) && !is_tried(&new.class, it)
                })
        };
        let changed = present.iter().find(|(new, defaulted)| {
            // A key may have classes of the same name from two modules. A class and its fields that
            // occur in this key itself don't count as an older version of the class.
            let mut others = stored.of_class(&new.class).filter(|it| !present.contains_key(it));
            others.any(|old| has_changed(old, new, defaulted))
        });
        if let Some((new, _)) = changed {
            return Some(Warning::ChangedKeyClass(new.class.clone()));
        }
        let renamed = present.keys().find(|new| stored.suggest_renaming(new))?;
        Some(Warning::UnknownKeyClass(renamed.class.clone()))
    }

    fn without(&self, omitted: &[&Field]) -> Key {
        let mut value = self.value.clone();
        each_instance(&mut value, &mut |instance| {
            // `defaulted_in` copies the name of the class for each field. That would be costly for a large
            // key, which has no fields to omit anyway.
            let defaulted = if omitted.is_empty() { Vec::new() } else { defaulted_in(instance) };
            for field in defaulted.iter().filter(|field| omitted.contains(field)) {
                instance.fields.retain(|(name, _)| *name != field.name);
            }
            instance.uncompared.retain(|(name, _)| name != DEFAULTS);
        });
        Key::of(&value).expect("a key stays valid without some of its fields")
    }
}

/// Whether two keys have instances of the same classes, with the same fields. Equality of the keys does not
/// show that: named tuples with equal items are equal, whatever their classes and fields.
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
    names_of_defaulted(instance)
        .into_iter()
        .filter(|it| !it.ends_with(FACTORY))
        .map(field)
        .collect()
}

fn names_of_defaulted(instance: &Instance) -> Vec<String> {
    if matches!(instance.kind, InstanceKind::Enum | InstanceKind::ValueEnum) {
        return Vec::new();
    }
    let listed = instance.uncompared.iter().find(|(name, _)| name == DEFAULTS);
    let Some((_, Value::List(names))) = listed else { return Vec::new() };
    names.iter().filter_map(Value::to::<String>).collect()
}

fn each_instance(value: &mut Value, visit: &mut dyn FnMut(&mut Instance)) {
    if let Value::Tuple(items) | Value::FrozenSet(items) = value {
        items.iter_mut().for_each(|item| each_instance(item, visit));
    } else if let Value::Instance(instance) = value {
        visit(instance);
        instance.fields.iter_mut().for_each(|(_, field)| each_instance(field, visit));
    }
}
