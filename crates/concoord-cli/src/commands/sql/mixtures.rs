//! Describes the columns and fields whose values have no SQL type, and finds the odd values in rows.
//!
//! The rows have the values of such a column `owner` as JSON, in `owner_json`. The further column
//! `owner_odd` marks the rows that cause the mixture. `_client/sql/views.py` makes each use of `owner`
//! itself fail.

use std::collections::BTreeSet;

use concoord::Value;
use serde::Serialize;

use super::cells::{Cell, attributes, own_attributes};
use super::column_types::{Field, Fields, Place, Type, text_entries};
use super::kinds::kind_of;
use super::names::{distinct, quoted};

/// A message shows this many characters of the name of an object.
const NAME_CHARS_MAX: usize = 80;

/// A column that is mixed, or that has a mixed field.
pub(super) struct MixedColumn {
    attribute: String,
    /// The name under which queries get the values, whose mixed parts are JSON.
    json_name: String,
    /// The name of the column that marks the odd rows.
    pub(super) odd_name: String,
}

/// What `copied_tables.py` gets to know about such a column.
#[derive(Serialize)]
pub(super) struct Mixture<'a> {
    /// The name that queries can't use.
    name: &'a str,
    /// The column of the rows that has the values.
    column: &'a str,
    json_column: &'a str,
    odd_column: &'a str,
    message: String,
}

impl MixedColumn {
    /// Finds these columns among the final columns of a table.
    pub(super) fn all_in(columns: &Fields) -> Vec<Self> {
        let mixed = Vec::from_iter(columns.0.iter().filter(|(_, it)| it.place.has_mixture()));
        let mut names = Vec::from_iter(columns.0.values().map(|it| it.name.clone()));
        let count = names.len();
        for (_, column) in &mixed {
            names.extend(["json", "odd"].map(|suffix| format!("{}_{suffix}", column.name)));
        }
        let names = distinct(names).split_off(count);
        let column = |((attribute, _), [json_name, odd_name]): ((&String, _), &[String; 2])| Self {
            attribute: attribute.clone(),
            json_name: json_name.clone(),
            odd_name: odd_name.clone(),
        };
        mixed.into_iter().zip(names.as_chunks::<2>().0).map(column).collect()
    }

    /// Describes this column of a table.
    pub(super) fn mixture<'a>(&'a self, table: &str, columns: &'a Fields) -> Option<Mixture<'a>> {
        let column = columns.0.get(&self.attribute)?;
        Some(Mixture {
            name: &column.name,
            column: column.written_name(),
            json_column: &self.json_name,
            odd_column: &self.odd_name,
            message: self.message(table, column),
        })
    }

    /// Names the kinds of the odd values that a row has in this column, if it has any.
    pub(super) fn odd_values(&self, columns: &Fields, row: &[(&str, &Value)]) -> Option<String> {
        let (_, value) = row.iter().find(|(attribute, _)| *attribute == self.attribute)?;
        let mut found = BTreeSet::new();
        find_odd(&columns.0.get(&self.attribute)?.place, Cell::of(value), "", &mut found);
        (!found.is_empty()).then(|| Vec::from_iter(found).join(", "))
    }

    /// Explains the first mixed place of the column.
    fn message(&self, table: &str, column: &Field) -> String {
        let mut place = &column.place;
        let mut path = vec![table, column.name.as_str()];
        let mut json_path = vec![self.json_name.as_str()];
        let mut subject = "values";
        while let Some(part) = place.parts().into_iter().find(|it| it.has_mixture()) {
            subject = "items";
            if let Type::Struct(it) = &place.r#type
                && let Some(field) = it.fields.0.values().find(|it| it.place.has_mixture())
            {
                path.push(&field.name);
                json_path.push(field.written_name());
                subject = "values";
            }
            place = part;
        }
        let examples = place.kinds.examples().map(|(kind, object)| {
            format!("{kind} in object {:?}", String::from_iter(object.chars().take(NAME_CHARS_MAX)))
        });
        let odd = quoted(&self.odd_name);
        format!(
            "no SQL type holds all {subject} of {} exactly: {}.\n\
             This query finds the odd objects: \
             SELECT object_name, {odd} FROM {} WHERE {odd} IS NOT NULL\n\
             Correct them, or use {}, which has the values as JSON.{}",
            path.join("."),
            Vec::from_iter(examples).join(", "),
            quoted(table),
            json_path.join("."),
            self.about_good_fields(column).unwrap_or_default(),
        )
    }

    /// For a struct, tells where queries find the fields that are not mixed.
    fn about_good_fields(&self, column: &Field) -> Option<String> {
        let Type::Struct(it) = &column.place.r#type else { return None };
        let good = &it.fields.0.values().find(|it| !it.place.has_mixture())?.name;
        let name = &column.name;
        let json = &self.json_name;
        Some(format!("\nThe other fields of {name} work under {json}, as in {json}.{good}."))
    }
}

/// Collects the kinds of the odd parts of a value. `name` is the innermost field, if any.
fn find_odd(place: &Place, cell: Cell<'_>, name: &str, found: &mut BTreeSet<String>) {
    if place.is_mixed() {
        if let Some(kind) = kind_of(&cell).filter(|kind| place.kinds.is_odd(kind)) {
            found.insert(if name.is_empty() { kind.into() } else { format!("{name}: {kind}") });
        }
        return;
    }
    let mut visit = |part: &Place, value: &Value| find_odd(part, Cell::of(value), name, found);
    match (&place.r#type, cell) {
        (Type::List(part), Cell::List(items) | Cell::Tuple(items)) => {
            items.iter().for_each(|item| visit(part, item));
        }
        (Type::Tuple(parts), Cell::Tuple(items)) => {
            parts.iter().zip(items).for_each(|(part, item)| visit(part, item));
        }
        (Type::Map { values, .. }, Cell::Instance(it)) => {
            own_attributes(it).for_each(|(_, value)| visit(values, value));
        }
        (Type::Map { keys, values }, Cell::Dict(entries)) => {
            for (key, value) in entries {
                find_odd(keys, Cell::of_key(key), name, found);
                find_odd(values, Cell::of(value), name, found);
            }
        }
        (Type::Struct(it), Cell::Dict(entries)) => {
            find_odd_fields(&it.fields, text_entries(entries), found);
        }
        (Type::Struct(it), Cell::Instance(instance)) => {
            find_odd_fields(&it.fields, attributes(instance), found);
        }
        _ => {}
    }
}

fn find_odd_fields<'a>(
    fields: &Fields,
    values: impl Iterator<Item = (&'a str, &'a Value)>,
    found: &mut BTreeSet<String>,
) {
    for (name, value) in values {
        if let Some(field) = fields.0.get(name) {
            find_odd(&field.place, Cell::of(value), &field.name, found);
        }
    }
}
