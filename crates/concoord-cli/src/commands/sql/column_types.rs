//! Finds the SQL type of a column from all its values, and then writes the values as JSON from which
//! DuckDB gets exactly that type.
//!
//! A type only widens while values are added. It begins as [`Type::Null`], and ends as [`Type::Json`]
//! if the values have nothing else in common. The items of a list and the fields of a struct widen
//! separately.
//!
//! A value can be written as soon as it was added. Most wider types read the same JSON, as a decimal
//! column reads an integer. [`Fields::finish`] tells whether that holds for all values of a table.

use std::io::{self, Write};

use concoord::Value;
use concoord_json::to_complete_json;
use serde::Serialize;

use super::cells::{Cell, attributes};
use super::names::{as_column, distinct, quoted};
use super::numbers::{Number, NumberType, Numbers};

/// Maximum columns of a table. Also the maximum fields of all structs in one column.
pub(super) const FIELDS_MAX: usize = 1000;

/// Maximum levels of lists and structs in a column. Deeper values are JSON.
const DEPTH_MAX: usize = 10;

/// The columns of a table, or the fields of a struct.
#[derive(Debug, Default)]
pub(super) struct Fields(Vec<Field>);

/// The name and the type of a column, as DuckDB takes them.
#[derive(Serialize)]
pub(super) struct Column {
    pub(super) name: String,
    pub(super) r#type: String,
}

#[derive(Debug)]
struct Field {
    attribute: String,
    /// The name in SQL. [`Fields::finish`] may add a suffix.
    name: String,
    r#type: Type,
    /// For a column, how many fields its structs have got.
    inner_fields: usize,
}

#[derive(Debug)]
enum Type {
    /// All values so far are `None`.
    Null,
    Number(Numbers),
    Scalar(&'static str),
    List(Box<Self>),
    /// Instances of one class.
    Struct {
        module: String,
        class: String,
        fields: Fields,
    },
    Json {
        /// Whether earlier values had another type.
        is_widened: bool,
    },
}

impl Fields {
    /// Adds the values of a row. Returns false if the table would have too many columns.
    pub(super) fn add_row<'a>(&mut self, row: impl Iterator<Item = (&'a str, &'a Value)>) -> bool {
        for (at, (attribute, value)) in row.enumerate() {
            let mut count = self.0.len();
            let Some(column) = self.find_or_add(attribute, at, &mut count) else { return false };
            column.r#type.add(value, 0, &mut column.inner_fields);
        }
        true
    }

    /// Makes the names and types final. Call this after the last row was added. Returns false if the
    /// rows that were written so far may not fit them, and so must be written again.
    pub(super) fn finish(&mut self) -> bool {
        let names = distinct(self.0.iter().map(|it| it.name.clone()).collect());
        let mut rows_fit = true;
        for (field, name) in self.0.iter_mut().zip(names) {
            rows_fit &= field.name == name;
            rows_fit &= field.r#type.finish();
            field.name = name;
        }
        rows_fit
    }

    pub(super) fn columns(&self) -> Vec<Column> {
        self.0.iter().map(|it| Column { name: it.name.clone(), r#type: it.r#type.sql() }).collect()
    }

    /// Writes values that were added before, as a JSON object.
    pub(super) fn write<'a>(
        &self,
        values: impl Iterator<Item = (&'a str, &'a Value)>,
        to: &mut Vec<u8>,
    ) -> io::Result<()> {
        to.push(b'{');
        for (at, (attribute, value)) in values.enumerate() {
            let field = self.position(attribute, at).and_then(|at| self.0.get(at));
            let field = field.ok_or_else(changed)?;
            if at > 0 {
                to.push(b',');
            }
            write_text(&field.name, to)?;
            to.push(b':');
            field.r#type.write(value, to)?;
        }
        to.push(b'}');
        Ok(())
    }

    /// Tries the position `expected` first, since most rows have their attributes in the same order.
    fn position(&self, attribute: &str, expected: usize) -> Option<usize> {
        if self.0.get(expected).is_some_and(|it| it.attribute == attribute) {
            return Some(expected);
        }
        self.0.iter().position(|it| it.attribute == attribute)
    }

    /// A new field increases `count`. Returns `None` if that would exceed [`FIELDS_MAX`].
    fn find_or_add(
        &mut self,
        attribute: &str,
        expected: usize,
        count: &mut usize,
    ) -> Option<&mut Field> {
        if let Some(at) = self.position(attribute, expected) {
            return self.0.get_mut(at);
        }
        if *count >= FIELDS_MAX {
            return None;
        }
        *count += 1;
        let name = as_column(attribute);
        self.0.push(Field {
            attribute: attribute.into(),
            name,
            r#type: Type::Null,
            inner_fields: 0,
        });
        self.0.last_mut()
    }
}

impl Type {
    /// Widens the type so that it holds a value. `inner_fields` belongs to the column.
    fn add(&mut self, value: &Value, depth: usize, inner_fields: &mut usize) {
        let cell = Cell::of(value);
        if matches!(self, Self::Null) {
            *self = Self::narrowest(&cell, depth);
        }
        let fits = match (&mut *self, cell) {
            (Self::Json { .. }, _) | (_, Cell::Null) => true,
            (Self::Number(numbers), Cell::Number(number)) => numbers.add(number),
            (Self::Scalar(known), Cell::Scalar(new, _)) => *known == new,
            (Self::List(item_type), Cell::List(items)) => {
                items.iter().for_each(|item| item_type.add(item, depth + 1, inner_fields));
                true
            }
            (Self::Struct { module, class, fields }, Cell::Struct(instance))
                if *module == instance.module && *class == instance.name =>
            {
                attributes(instance).enumerate().all(|(at, (attribute, value))| {
                    let field = fields.find_or_add(attribute, at, inner_fields);
                    field.map(|it| it.r#type.add(value, depth + 1, inner_fields)).is_some()
                })
            }
            _ => false,
        };
        if !fits {
            *self = Self::Json { is_widened: true };
        }
    }

    /// Returns the first type for values of this kind.
    fn narrowest(cell: &Cell<'_>, depth: usize) -> Self {
        match cell {
            Cell::Null => Self::Null,
            Cell::Number(_) => Self::Number(Numbers::default()),
            Cell::Scalar(name, _) => Self::Scalar(name),
            Cell::List(_) if depth < DEPTH_MAX => Self::List(Box::new(Self::Null)),
            Cell::Struct(instance) if depth < DEPTH_MAX => Self::Struct {
                module: instance.module.clone(),
                class: instance.name.clone(),
                fields: Fields::default(),
            },
            Cell::List(_) | Cell::Struct(_) | Cell::Other => Self::Json { is_widened: false },
        }
    }

    /// Does for one type what [`Fields::finish`] does.
    fn finish(&mut self) -> bool {
        match self {
            Self::List(item_type) => item_type.finish(),
            // A struct needs a field.
            Self::Struct { fields, .. } if fields.0.is_empty() => {
                *self = Self::Json { is_widened: true };
                false
            }
            Self::Struct { fields, .. } => fields.finish(),
            Self::Number(numbers) => numbers.sql_type() != NumberType::Text,
            Self::Json { is_widened } => !*is_widened,
            Self::Null | Self::Scalar(_) => true,
        }
    }

    fn sql(&self) -> String {
        match self {
            // Unlike any other type, this one can be compared with all values.
            Self::Null => quoted("NULL"),
            Self::Number(numbers) => numbers.sql_type().to_string(),
            Self::Scalar(name) => (*name).into(),
            Self::List(item_type) => format!("{}[]", item_type.sql()),
            Self::Struct { fields, .. } => {
                let each = |it: &Field| format!("{} {}", quoted(&it.name), it.r#type.sql());
                format!("STRUCT({})", Vec::from_iter(fields.0.iter().map(each)).join(", "))
            }
            Self::Json { .. } => "JSON".into(),
        }
    }

    fn write(&self, value: &Value, to: &mut Vec<u8>) -> io::Result<()> {
        match (self, Cell::of(value)) {
            (_, Cell::Null) => to.write_all(b"null"),
            (Self::Json { .. }, _) => to.write_all(to_complete_json(value.clone()).as_bytes()),
            (Self::Number(numbers), Cell::Number(number)) => match (numbers.sql_type(), number) {
                (NumberType::BigInt, Number::Int(int)) => Ok(serde_json::to_writer(to, &int)?),
                // DuckDB would read other numbers of JSON as doubles, and so round them.
                (column, _) => write_text(&number.text(column), to),
            },
            (Self::Scalar(_), Cell::Scalar(_, text)) => write_text(&text, to),
            (Self::List(item_type), Cell::List(items)) => {
                to.push(b'[');
                for (at, item) in items.iter().enumerate() {
                    if at > 0 {
                        to.push(b',');
                    }
                    item_type.write(item, to)?;
                }
                to.write_all(b"]")
            }
            (Self::Struct { fields, .. }, Cell::Struct(it)) => fields.write(attributes(it), to),
            _ => Err(changed()),
        }
    }
}

fn write_text(text: &str, to: &mut Vec<u8>) -> io::Result<()> {
    Ok(serde_json::to_writer(to, text)?)
}

/// The second pass has found a value that the first one has not seen.
fn changed() -> io::Error {
    io::Error::other("the backup has changed while it was read")
}
