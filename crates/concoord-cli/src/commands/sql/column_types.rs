//! Finds the SQL type of a column from all its values.
//!
//! A [`Place`] stands for a column, a field of a struct, the items of a list, and so on. Its type begins
//! as [`Type::Null`], and only widens while values are added. It ends as [`Type::Mixed`] if the values
//! have nothing in common. `final_types.rs` completes the types after the last row.

use std::mem;

use concoord::Value;
use concoord_protocol::value::Instance;
use indexmap::IndexMap;

use super::cells::{COMPUTED, Cell, attributes, is_class_value, own_attributes};
use super::kinds::Kinds;
use super::names::NAME_COLUMN;
use super::numbers::Numbers;

/// Maximum columns of a table. Also the maximum fields of all structs in one column.
pub(super) const FIELDS_MAX: usize = 1000;

/// Maximum levels of lists and structs in a column. Deeper values have no type.
const DEPTH_MAX: usize = 10;

/// A longer tuple is a list.
const TUPLE_ITEMS_MAX: usize = 20;

/// The columns of a table, or the fields of a struct, by their attributes or keys.
#[derive(Clone, Debug, Default)]
pub(super) struct Fields(pub(super) IndexMap<String, Field>, ClassValues);

/// The names of the values that only a class has, such as constants, each with the first object that
/// shows it. Such a name gets a field only when an instance has assigned it, and that field is mixed.
type ClassValues = IndexMap<String, String>;

#[derive(Clone, Debug)]
pub(super) struct Field {
    /// The name in SQL. It may change after the last row.
    pub(super) name: String,
    pub(super) place: Place,
    /// If no SQL type holds the values, they are JSON under this name.
    pub(super) json_name: Option<String>,
}

/// Describes all values that are at the same place of their rows.
#[derive(Clone, Debug, Default)]
pub(super) struct Place {
    pub(super) r#type: Type,
    pub(super) kinds: Kinds,
}

#[derive(Clone, Debug, Default)]
pub(super) enum Type {
    /// All values so far are `None`.
    #[default]
    Null,
    Number(Numbers),
    Scalar(&'static str),
    List(Box<Place>),
    /// Tuples of one length.
    Tuple(Vec<Place>),
    /// Instances, and dicts with texts as keys.
    Struct(Box<Struct>),
    Map {
        keys: Box<Place>,
        values: Box<Place>,
    },
    /// No type of DuckDB holds all values exactly.
    Mixed,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Struct {
    pub(super) fields: Fields,
    pub(super) has_dicts: bool,
    /// The module and the name of the first class.
    pub(super) class: Option<(String, String)>,
    /// Whether the fields alone don't tell the class of an instance, so that it gets a field.
    pub(super) shows_class: bool,
}

/// A type without its parts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    Null,
    Number,
    Scalar(&'static str),
    List,
    Tuple(usize),
    Struct,
    Map,
    Mixed,
}

/// The row whose values are being added.
struct Row<'a> {
    object: &'a str,
    /// Whether the present column has got a field.
    has_new_field: bool,
}

impl Fields {
    /// Adds the values of a row of that object. Returns false if the table has too many columns.
    pub(super) fn add_row(&mut self, object: &str, values: &[(&str, &Value)]) -> bool {
        for (at, (attribute, value)) in values.iter().enumerate() {
            let mut row = Row { object, has_new_field: false };
            if let Some(place) = self.add(attribute, at, value, 0, &mut row)
                && row.has_new_field
            {
                place.limit_fields(FIELDS_MAX);
            }
            if self.0.len() > FIELDS_MAX {
                return false;
            }
        }
        true
    }

    /// Adds a column without values, unless it exists or the class has a value with this name.
    pub(super) fn declare(&mut self, attribute: &str) {
        if !self.1.contains_key(attribute) {
            self.place_of(attribute, 0);
        }
    }

    /// Tries the position `expected` first, since most rows have their attributes in the same order.
    pub(super) fn position(&self, attribute: &str, expected: usize) -> Option<usize> {
        let is_expected = self.0.get_index(expected).is_some_and(|(it, _)| it == attribute);
        if is_expected { Some(expected) } else { self.0.get_index_of(attribute) }
    }

    pub(super) fn places(&self) -> impl Iterator<Item = &Place> {
        self.0.values().map(|it| &it.place)
    }

    /// Adds the value of an attribute, and returns its place unless only the class has the value.
    fn add(
        &mut self,
        attribute: &str,
        expected: usize,
        value: &Value,
        depth: usize,
        row: &mut Row<'_>,
    ) -> Option<&mut Place> {
        if is_class_value(value) {
            self.note_class_value(attribute, row.object);
            return None;
        }
        let place = self.place_of(attribute, expected);
        place.add(value, depth, row);
        Some(place)
    }

    fn note_class_value(&mut self, attribute: &str, object: &str) {
        if let Some(field) = self.0.get_mut(attribute) {
            field.place.add_class_value(object);
        } else if !self.1.contains_key(attribute) {
            self.1.insert(attribute.into(), object.into());
        }
    }

    fn place_of(&mut self, attribute: &str, expected: usize) -> &mut Place {
        let at = self.position(attribute, expected).unwrap_or_else(|| {
            let name = if attribute == NAME_COLUMN { "object_name" } else { attribute };
            let mut place = Place::default();
            if let Some(object) = self.1.swap_remove(attribute) {
                place.add_class_value(&object);
            }
            let field = Field { name: name.into(), place, json_name: None };
            self.0.insert_full(attribute.into(), field).0
        });
        &mut self.0.get_index_mut(at).expect("the field was found or added").1.place
    }
}

impl Place {
    /// Returns a place for the values of all these places.
    pub(super) fn merged<'a>(places: impl Iterator<Item = &'a Self>) -> Self {
        let mut all = Self::default();
        places.for_each(|place| all.merge(place.clone()));
        all
    }

    /// Returns the places of the parts of the values.
    pub(super) fn parts(&self) -> Vec<&Self> {
        match &self.r#type {
            Type::List(items) => vec![&**items],
            Type::Map { keys, values } => vec![&**keys, &**values],
            Type::Tuple(items) => items.iter().collect(),
            Type::Struct(it) => it.fields.places().collect(),
            Type::Null | Type::Number(_) | Type::Scalar(_) | Type::Mixed => Vec::new(),
        }
    }

    /// Returns whether no SQL type holds the values of this very place.
    pub(super) fn is_mixed(&self) -> bool {
        matches!(&self.r#type, Type::Mixed)
            || matches!(&self.r#type, Type::Number(numbers) if numbers.sql_type().is_none())
    }

    /// Returns whether this place or any of its parts is mixed.
    pub(super) fn has_mixture(&self) -> bool {
        self.is_mixed() || self.parts().into_iter().any(Self::has_mixture)
    }

    /// Turns a struct into a map.
    pub(super) fn make_map(&mut self) {
        let Type::Struct(it) = &self.r#type else { return };
        let mut keys = Box::<Self>::default();
        if !it.fields.0.is_empty() {
            let object = self.kinds.examples().next().map_or("", |(_, object)| object);
            keys.add_cell(Cell::of(&"".into()), 0, &mut Row { object, has_new_field: false });
        }
        self.r#type = Type::Map { keys, values: Box::new(Self::merged(it.fields.places())) };
    }

    fn add(&mut self, value: &Value, depth: usize, row: &mut Row<'_>) {
        let cell = Cell::of(value);
        let has_parts =
            matches!(cell, Cell::List(_) | Cell::Tuple(_) | Cell::Dict(_) | Cell::Instance(_));
        let is_too_deep = has_parts && depth >= DEPTH_MAX;
        let cell = if is_too_deep { Cell::Unfit("value below ten levels") } else { cell };
        self.add_cell(cell, depth, row);
    }

    fn add_class_value(&mut self, object: &str) {
        self.add_cell(Cell::Unfit(COMPUTED), 0, &mut Row { object, has_new_field: false });
    }

    fn add_cell(&mut self, cell: Cell<'_>, depth: usize, row: &mut Row<'_>) {
        self.kinds.add(&cell, row.object);
        self.widen(Shape::of(&cell));
        match (&mut self.r#type, cell) {
            (Type::Number(numbers), Cell::Number(number)) => numbers.add(number),
            (Type::List(place), Cell::List(items) | Cell::Tuple(items)) => {
                items.iter().for_each(|item| place.add(item, depth + 1, row));
            }
            (Type::Tuple(places), Cell::Tuple(items)) => {
                row.has_new_field |= self.kinds.is_first();
                places.iter_mut().zip(items).for_each(|(it, item)| it.add(item, depth + 1, row));
            }
            (Type::Struct(it), Cell::Instance(instance)) => it.add_instance(instance, depth, row),
            (Type::Struct(it), Cell::Dict(entries)) => {
                it.has_dicts = true;
                it.add(text_entries(entries), depth, row);
            }
            (Type::Map { keys, values }, Cell::Instance(instance)) => {
                for (name, value) in own_attributes(instance) {
                    keys.add_cell(Cell::Scalar("VARCHAR", name.into()), 0, row);
                    values.add(value, depth + 1, row);
                }
            }
            (Type::Map { keys, values }, Cell::Dict(entries)) => {
                for (key, value) in entries {
                    keys.add_cell(Cell::of_key(key), 0, row);
                    values.add(value, depth + 1, row);
                }
            }
            _ => {}
        }
    }

    /// Lets the type take values of this shape.
    fn widen(&mut self, shape: Shape) {
        match (self.r#type.shape(), shape) {
            (own, _) if own == shape => {}
            (_, Shape::Null) | (Shape::List, Shape::Tuple(_)) | (Shape::Map, Shape::Struct) => {}
            (Shape::Null, _) => self.r#type = Type::empty(shape),
            (Shape::Tuple(_), Shape::Tuple(_) | Shape::List) => {
                self.r#type = Type::List(Box::new(Self::merged(self.parts().into_iter())));
            }
            (Shape::Struct, Shape::Map) => self.make_map(),
            _ => self.r#type = Type::Mixed,
        }
    }

    fn merge(&mut self, mut other: Self) {
        self.kinds.merge(mem::take(&mut other.kinds));
        self.widen(other.r#type.shape());
        other.widen(self.r#type.shape());
        match (&mut self.r#type, other.r#type) {
            (Type::Number(ours), Type::Number(theirs)) => ours.merge(&theirs),
            (Type::List(ours), Type::List(theirs)) => ours.merge(*theirs),
            (Type::Tuple(ours), Type::Tuple(theirs)) => {
                ours.iter_mut().zip(theirs).for_each(|(ours, theirs)| ours.merge(theirs));
            }
            (Type::Struct(ours), Type::Struct(theirs)) => ours.merge(*theirs),
            (Type::Map { keys, values }, Type::Map { keys: their_keys, values: their_values }) => {
                keys.merge(*their_keys);
                values.merge(*their_values);
            }
            _ => {}
        }
    }

    /// Returns the fields of all structs and tuples in this place.
    fn field_count(&self) -> usize {
        let parts = self.parts();
        let has_fields = matches!(self.r#type, Type::Struct(_) | Type::Tuple(_));
        let own = if has_fields { parts.len() } else { 0 };
        own + parts.into_iter().map(Self::field_count).sum::<usize>()
    }

    /// Turns structs into maps, and tuples into lists, until at most `limit` fields remain. It
    /// prefers the outermost one whose parts have a common type.
    fn limit_fields(&mut self, limit: usize) {
        if self.field_count() <= limit {
            return;
        }
        let parts = self.parts();
        let nested = parts.iter().filter(|it| it.field_count() > 0).count();
        let left = limit.checked_sub(parts.len());
        let is_shared = left.is_some() && Self::merged(parts.into_iter()).has_mixture();
        let share = if is_shared { left } else { None };
        match (&mut self.r#type, share.and_then(|it| it.checked_div(nested))) {
            (Type::List(items) | Type::Map { values: items, .. }, _) => items.limit_fields(limit),
            (Type::Struct(it), Some(share)) => {
                it.fields.0.values_mut().for_each(|field| field.place.limit_fields(share));
            }
            (Type::Tuple(items), Some(share)) => {
                items.iter_mut().for_each(|item| item.limit_fields(share));
            }
            (r#type, _) => {
                let shape = if matches!(r#type, Type::Tuple(_)) { Shape::List } else { Shape::Map };
                self.widen(shape);
                self.limit_fields(limit);
            }
        }
    }
}

impl Struct {
    fn add<'a>(
        &mut self,
        values: impl Iterator<Item = (&'a str, &'a Value)>,
        depth: usize,
        row: &mut Row<'_>,
    ) {
        let count = self.fields.0.len();
        for (at, (name, value)) in values.enumerate() {
            self.fields.add(name, at, value, depth + 1, row);
        }
        row.has_new_field |= self.fields.0.len() > count;
    }

    fn add_instance(&mut self, instance: &Instance, depth: usize, row: &mut Row<'_>) {
        self.note_class(&instance.module, &instance.name);
        self.add(attributes(instance), depth, row);
    }

    fn note_class(&mut self, module: &str, name: &str) {
        let first = self.class.get_or_insert_with(|| (module.into(), name.into()));
        self.shows_class |= first.0 != module || first.1 != name;
    }

    fn merge(&mut self, other: Self) {
        self.has_dicts |= other.has_dicts;
        self.shows_class |= other.shows_class;
        if let Some((module, name)) = &other.class {
            self.note_class(module, name);
        }
        for (at, (name, field)) in other.fields.0.into_iter().enumerate() {
            self.fields.place_of(&name, at).merge(field.place);
        }
        for (name, object) in &other.fields.1 {
            self.fields.note_class_value(name, object);
        }
    }
}

impl Type {
    fn empty(shape: Shape) -> Self {
        match shape {
            Shape::Null => Self::Null,
            Shape::Number => Self::Number(Numbers::default()),
            Shape::Scalar(name) => Self::Scalar(name),
            Shape::List => Self::List(Box::default()),
            Shape::Tuple(length) => Self::Tuple(vec![Place::default(); length]),
            Shape::Struct => Self::Struct(Box::default()),
            Shape::Map => Self::Map { keys: Box::default(), values: Box::default() },
            Shape::Mixed => Self::Mixed,
        }
    }

    const fn shape(&self) -> Shape {
        match self {
            Self::Null => Shape::Null,
            Self::Number(_) => Shape::Number,
            Self::Scalar(name) => Shape::Scalar(name),
            Self::List(_) => Shape::List,
            Self::Tuple(items) => Shape::Tuple(items.len()),
            Self::Struct(_) => Shape::Struct,
            Self::Map { .. } => Shape::Map,
            Self::Mixed => Shape::Mixed,
        }
    }
}

impl Shape {
    fn of(cell: &Cell<'_>) -> Self {
        match cell {
            Cell::Null => Self::Null,
            Cell::Number(_) => Self::Number,
            Cell::Scalar(name, _) => Self::Scalar(name),
            Cell::Unfit(_) => Self::Mixed,
            Cell::Tuple(items) if (2..=TUPLE_ITEMS_MAX).contains(&items.len()) => {
                Self::Tuple(items.len())
            }
            Cell::List(_) | Cell::Tuple(_) => Self::List,
            Cell::Dict(entries)
                if entries.len() > FIELDS_MAX || text_entries(entries).count() < entries.len() =>
            {
                Self::Map
            }
            Cell::Dict(_) | Cell::Instance(_) => Self::Struct,
        }
    }
}

/// Returns the entries of a dict whose keys are texts.
pub(super) fn text_entries(entries: &[(Value, Value)]) -> impl Iterator<Item = (&str, &Value)> {
    entries.iter().filter_map(|(key, value)| Some((Cell::of(key).text()?, value)))
}
