//! Completes the types and the names after the last row, and describes them to DuckDB.
//!
//! A row is written as soon as it was added, and most wider types read the same JSON, as a decimal
//! column reads an integer. [`Fields::finish`] tells whether that holds for all rows of a table.

use serde::Serialize;

use super::column_types::{Field, Fields, Place, Struct, Type};
use super::names::{as_column, distinct, quoted};

/// The field of a struct that has the class of an instance.
pub(super) const CLASS_FIELD: &str = "$class";

/// Dicts with more different keys become a map, if their values have a common type.
const STRUCT_KEYS_MAX: usize = 100;

/// The name and the type of a column, as DuckDB takes them.
#[derive(Serialize)]
pub(super) struct Column {
    pub(super) name: String,
    pub(super) r#type: String,
}

impl Fields {
    /// Makes the names and types final. Returns false if the rows that were written so far may not
    /// fit them, and so must be written again.
    pub(super) fn finish(&mut self) -> bool {
        let mut rows_fit = true;
        let mut names = self.distinct_names();
        for (field, name) in self.0.values_mut().zip(&names) {
            rows_fit &= field.place.finish();
            rows_fit &= field.name == *name;
            field.name.clone_from(name);
        }
        let count = names.len();
        let refused = Vec::from_iter(self.0.values_mut().filter(|it| it.place.is_refused()));
        rows_fit &= refused.is_empty();
        names.extend(refused.iter().map(|it| format!("{}_json", it.name)));
        for (field, name) in refused.into_iter().zip(distinct(names).into_iter().skip(count)) {
            field.json_name = Some(name);
        }
        rows_fit
    }

    pub(super) fn columns(&self) -> Vec<Column> {
        let column = |field: &Field| Column {
            name: field.written_name().into(),
            r#type: if field.json_name.is_some() { "JSON".into() } else { field.place.sql() },
        };
        self.0.values().map(column).collect()
    }

    fn distinct_names(&self) -> Vec<String> {
        distinct(self.0.values().map(|it| as_column(&it.name)).collect())
    }
}

impl Field {
    /// Returns the name under which the rows have the values.
    pub(super) fn written_name(&self) -> &str {
        self.json_name.as_ref().unwrap_or(&self.name)
    }
}

impl Place {
    /// Does for one place what [`Fields::finish`] does.
    fn finish(&mut self) -> bool {
        self.choose_container();
        match &mut self.r#type {
            Type::Null | Type::Scalar(_) | Type::Mixed => true,
            Type::Number(numbers) => numbers.were_written_alike(),
            Type::List(items) => items.finish(),
            Type::Tuple(items) => items.iter_mut().fold(true, |fit, item| item.finish() & fit),
            Type::Struct(it) => {
                let rows_fit = it.fields.finish();
                // A struct needs a field.
                it.shows_class |= it.fields.0.is_empty();
                it.shows_class &= it.fields.position(CLASS_FIELD, 0).is_none();
                rows_fit && !it.shows_class
            }
            Type::Map { keys, values } => keys.finish() & values.finish(),
        }
    }

    /// Turns a tuple into a list, or a struct into a map, where that suits the values better.
    fn choose_container(&mut self) {
        if let Type::Tuple(items) = &self.r#type {
            let items = Self::merged(items.iter());
            if !items.has_mixture() {
                self.r#type = Type::List(Box::new(items));
            }
        } else if matches!(&self.r#type, Type::Struct(it) if it.suits_map()) {
            self.make_map();
        }
    }

    /// Returns whether the values have no SQL type. A struct has one even if a field is refused.
    fn is_refused(&self) -> bool {
        let is_struct = matches!(self.r#type, Type::Struct(_));
        self.is_mixed() || !is_struct && self.parts().into_iter().any(Self::is_refused)
    }

    fn sql(&self) -> String {
        match &self.r#type {
            // Unlike any other type, this one can be compared with all values.
            Type::Null => quoted("NULL"),
            Type::Number(numbers) => {
                numbers.sql_type().expect("a mixed place is refused").to_string()
            }
            Type::Scalar(name) => (*name).into(),
            Type::List(items) => format!("{}[]", items.sql()),
            Type::Tuple(items) => {
                format!("TUPLE({})", Vec::from_iter(items.iter().map(Self::sql)).join(", "))
            }
            Type::Struct(it) => {
                let each = |it: Column| format!("{} {}", quoted(&it.name), it.r#type);
                let class = it.shows_class.then(|| format!("{} VARCHAR", quoted(CLASS_FIELD)));
                let fields = it.fields.columns().into_iter().map(each).chain(class);
                format!("STRUCT({})", Vec::from_iter(fields).join(", "))
            }
            Type::Map { keys, values } if matches!(keys.r#type, Type::Null) => {
                format!("MAP(VARCHAR, {})", values.sql())
            }
            Type::Map { keys, values } => format!("MAP({}, {})", keys.sql(), values.sql()),
            Type::Mixed => "JSON".into(),
        }
    }
}

impl Struct {
    /// A map is needed for empty dicts, and for keys that are no names, or differ only in case.
    fn suits_map(&self) -> bool {
        let keys = &self.fields.0;
        let are_uniform = || !Place::merged(self.fields.places()).has_mixture();
        self.has_dicts
            && (keys.is_empty()
                || self.fields.distinct_names().iter().ne(keys.keys())
                || keys.len() > STRUCT_KEYS_MAX && are_uniform())
    }
}
