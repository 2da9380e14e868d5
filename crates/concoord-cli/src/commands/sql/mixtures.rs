//! Describes the columns and fields whose values have no SQL type, and finds the odd values in rows.
//!
//! The rows have the values of such a column `owner` as JSON, in `owner_json`. The further column
//! `owner_odd` marks the rows that cause the mixture. `_client/sql/views.py` makes each use of `owner`
//! itself fail.

use std::collections::BTreeSet;

use concoord::Value;
use serde::Serialize;

use super::cells::{Cell, attributes};
use super::column_types::{Field, Fields, Place, Type, text_entries};
use super::kinds::kind_of;
use super::names::{distinct, quoted};

/// A message shows this many characters of the name of an object.
const NAME_CHARS_MAX: usize = 80;

/// A column that is mixed, or that has a mixed field.
pub(super) struct MixedColumn {
    attribute: String,
    /// The name of the column that marks the odd rows.
    pub(super) odd_name: String,
}

/// A column or a field without an SQL type.
#[derive(Serialize)]
pub(super) struct Mixture {
    /// The name that queries can't use.
    name: String,
    /// The column of the rows that has the values.
    column: String,
    is_field: bool,
    odd_column: String,
    message: String,
}

impl MixedColumn {
    /// Finds these columns among the final columns of a table.
    pub(super) fn all_in(columns: &Fields) -> Vec<Self> {
        let mixed = Vec::from_iter(columns.0.iter().filter(|(_, it)| it.place.has_mixture()));
        let taken = columns.0.values().flat_map(|it| [&it.name].into_iter().chain(&it.json_name));
        let mut names = Vec::from_iter(taken.cloned());
        let count = names.len();
        names.extend(mixed.iter().map(|(_, it)| format!("{}_odd", it.name)));
        let named = mixed.into_iter().zip(distinct(names).into_iter().skip(count));
        named.map(|((it, _), odd_name)| Self { attribute: it.clone(), odd_name }).collect()
    }

    /// Returns the mixtures in this column of a table.
    pub(super) fn mixtures(&self, table: &str, columns: &Fields) -> Vec<Mixture> {
        let Some(column) = columns.0.get(&self.attribute) else { return Vec::new() };
        let mut refused = Vec::new();
        find_refused(column, "", &mut refused);
        let mixture = |(outer, field): (String, &Field)| Mixture {
            name: field.name.clone(),
            column: column.written_name().into(),
            is_field: !outer.is_empty(),
            odd_column: self.odd_name.clone(),
            message: self.message(table, &outer, field),
        };
        refused.into_iter().map(mixture).collect()
    }

    /// Names the kinds of the odd values that a row has in this column, if it has any.
    pub(super) fn odd_values(&self, columns: &Fields, row: &[(&str, &Value)]) -> Option<String> {
        let (_, value) = row.iter().find(|(attribute, _)| *attribute == self.attribute)?;
        let mut found = BTreeSet::new();
        find_odd(&columns.0.get(&self.attribute)?.place, value, "", &mut found);
        (!found.is_empty()).then(|| Vec::from_iter(found).join(", "))
    }

    /// `outer` is the path of the struct that has the field, with a dot at its end.
    fn message(&self, table: &str, outer: &str, field: &Field) -> String {
        let mut place = &field.place;
        let mut subject = "values";
        while !place.is_mixed()
            && let Some(part) = place.parts().into_iter().find(|it| it.has_mixture())
        {
            place = part;
            subject = "items";
        }
        let examples = place.kinds.examples().map(|(kind, object)| {
            format!("{kind} in object {:?}", String::from_iter(object.chars().take(NAME_CHARS_MAX)))
        });
        format!(
            "no SQL type holds all {subject} of {table}.{outer}{} exactly: {}.\n\
             This query finds the odd objects: SELECT * FROM {} WHERE {} IS NOT NULL\n\
             Correct them, or use {outer}{}, which has the values as JSON.",
            field.name,
            Vec::from_iter(examples).join(", "),
            quoted(table),
            quoted(&self.odd_name),
            field.written_name(),
        )
    }
}

/// Collects this field or the fields in it that are JSON, each with the path of its struct.
fn find_refused<'a>(field: &'a Field, outer: &str, found: &mut Vec<(String, &'a Field)>) {
    if field.json_name.is_some() {
        found.push((outer.into(), field));
        return;
    }
    let path = format!("{outer}{}.", field.name);
    let mut places = vec![&field.place];
    while let Some(place) = places.pop() {
        if let Type::Struct(it) = &place.r#type {
            it.fields.0.values().for_each(|inner| find_refused(inner, &path, found));
        } else {
            places.extend(place.parts());
        }
    }
}

/// Collects the kinds of the odd parts of a value. `name` is the innermost field, if any.
fn find_odd(place: &Place, value: &Value, name: &str, found: &mut BTreeSet<String>) {
    let cell = Cell::of(value);
    if place.is_mixed() {
        if let Some(kind) = kind_of(&cell).filter(|kind| place.kinds.is_odd(kind)) {
            found.insert(if name.is_empty() { kind.into() } else { format!("{name}: {kind}") });
        }
        return;
    }
    let named: Vec<_> = match (&place.r#type, cell) {
        (Type::List(part), Cell::List(items) | Cell::Tuple(items)) => {
            return items.iter().for_each(|item| find_odd(part, item, name, found));
        }
        (Type::Tuple(parts), Cell::Tuple(items)) => {
            return parts.iter().zip(items).for_each(|(it, item)| find_odd(it, item, name, found));
        }
        (Type::Map { values, .. }, Cell::Dict(entries)) => {
            return entries.iter().for_each(|(_, value)| find_odd(values, value, name, found));
        }
        (Type::Map { values, .. }, Cell::Instance(it)) => {
            return attributes(it).for_each(|(_, value)| find_odd(values, value, name, found));
        }
        (Type::Struct(_), Cell::Dict(entries)) => text_entries(entries).collect(),
        (Type::Struct(_), Cell::Instance(instance)) => attributes(instance).collect(),
        _ => return,
    };
    let Type::Struct(it) = &place.r#type else { return };
    for (name, value) in named {
        if let Some(field) = it.fields.0.get(name) {
            find_odd(&field.place, value, &field.name, found);
        }
    }
}
