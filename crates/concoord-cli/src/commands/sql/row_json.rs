//! Writes values as JSON from which DuckDB gets exactly the type of their column.

use std::io::{self, Write};

use concoord::Value;
use concoord_json::to_complete_json;

use super::cells::{Cell, attributes, is_class_value, own_attributes, sorted};
use super::column_types::{Fields, Place, Type, text_entries};
use super::final_types::CLASS_FIELD;
use super::numbers::{Number, NumberType};

impl Fields {
    /// Writes values that were added before, and then further `texts`, as a JSON object.
    pub(super) fn write<'a>(
        &self,
        values: impl Iterator<Item = (&'a str, &'a Value)>,
        texts: &[(&str, String)],
        to: &mut Vec<u8>,
    ) -> io::Result<()> {
        to.push(b'{');
        for (at, (attribute, value)) in values.enumerate() {
            let field = self.position(attribute, at).and_then(|at| self.0.get_index(at));
            if field.is_none() && is_class_value(value) {
                continue;
            }
            let (_, field) = field.ok_or_else(changed)?;
            write_key(field.written_name(), to)?;
            match field.json_name {
                Some(_) => write_json(value, to)?,
                None => field.place.write(value, to)?,
            }
            to.push(b',');
        }
        for (name, text) in texts {
            write_key(name, to)?;
            write_text(text, to)?;
            to.push(b',');
        }
        close(b'}', to)
    }
}

impl Place {
    fn write(&self, value: &Value, to: &mut Vec<u8>) -> io::Result<()> {
        match (&self.r#type, Cell::of(value)) {
            // The rows with a mixed place are written again.
            (_, Cell::Null) | (Type::Mixed, _) => to.write_all(b"null"),
            (Type::Number(numbers), Cell::Number(number)) => match (numbers.sql_type(), number) {
                (None, _) => to.write_all(b"null"),
                (Some(NumberType::BigInt), Number::Int(int)) => {
                    Ok(serde_json::to_writer(to, &int)?)
                }
                // DuckDB would read other numbers of JSON as doubles, and so round them.
                (Some(column), _) => write_text(&number.text(column), to),
            },
            (Type::Scalar(_), Cell::Scalar(_, text)) => write_text(&text, to),
            (Type::List(place), Cell::List(items))
                if matches!(value, Value::Set(_) | Value::FrozenSet(_)) =>
            {
                write_items(sorted(items).into_iter().map(|item| (&**place, item)), to)
            }
            (Type::List(place), Cell::List(items) | Cell::Tuple(items)) => {
                write_items(items.iter().map(|item| (&**place, item)), to)
            }
            (Type::Tuple(places), Cell::Tuple(items)) => write_items(places.iter().zip(items), to),
            (Type::Struct(it), Cell::Dict(entries)) => {
                it.fields.write(text_entries(entries), &[], to)
            }
            (Type::Struct(it), Cell::Instance(instance)) => {
                let class = it.shows_class.then(|| {
                    let dot = if instance.module.is_empty() { "" } else { "." };
                    (CLASS_FIELD, format!("{}{dot}{}", instance.module, instance.name))
                });
                it.fields.write(attributes(instance), class.as_slice(), to)
            }
            (Type::Map { values, .. }, Cell::Instance(instance)) => {
                values.write_entries(own_attributes(instance), to)
            }
            (Type::Map { keys, values }, Cell::Dict(entries)) => {
                let entries = entries.iter().map(|(key, value)| (keys.key_text(key), value));
                values.write_entries(entries, to)
            }
            _ => Err(changed()),
        }
    }

    /// Writes a map whose values are at this place.
    fn write_entries<'a>(
        &self,
        entries: impl Iterator<Item = (impl AsRef<str>, &'a Value)>,
        to: &mut Vec<u8>,
    ) -> io::Result<()> {
        to.push(b'{');
        for (key, value) in entries {
            write_key(key.as_ref(), to)?;
            self.write(value, to)?;
            to.push(b',');
        }
        close(b'}', to)
    }

    /// Returns the text of a key at this place. The rows with mixed keys are written again.
    fn key_text(&self, key: &Value) -> String {
        match (&self.r#type, Cell::of(key)) {
            (Type::Number(numbers), Cell::Number(number)) => {
                numbers.sql_type().map(|it| number.text(it)).unwrap_or_default()
            }
            (_, Cell::Scalar(_, text)) => text.into(),
            _ => String::new(),
        }
    }
}

fn write_items<'a>(
    items: impl Iterator<Item = (&'a Place, &'a Value)>,
    to: &mut Vec<u8>,
) -> io::Result<()> {
    to.push(b'[');
    for (place, item) in items {
        place.write(item, to)?;
        to.push(b',');
    }
    close(b']', to)
}

/// Ends an object or an array, each of whose parts is followed by a comma.
fn close(bracket: u8, to: &mut Vec<u8>) -> io::Result<()> {
    to.pop_if(|it| *it == b',');
    to.write_all(&[bracket])
}

fn write_key(key: &str, to: &mut Vec<u8>) -> io::Result<()> {
    write_text(key, to)?;
    to.write_all(b":")
}

fn write_text(text: &str, to: &mut Vec<u8>) -> io::Result<()> {
    Ok(serde_json::to_writer(to, text)?)
}

fn write_json(value: &Value, to: &mut Vec<u8>) -> io::Result<()> {
    let mut value = value.clone();
    remove_class_values(&mut value);
    to.write_all(to_complete_json(value).as_bytes())
}

fn remove_class_values(value: &mut Value) {
    if let Value::Instance(it) = value {
        it.fields.retain(|(_, part)| !is_class_value(part));
        it.fields.iter_mut().for_each(|(_, part)| remove_class_values(part));
    } else if let Value::Map(entries) = value {
        entries.iter_mut().flat_map(|(key, part)| [key, part]).for_each(remove_class_values);
    } else if let Value::List(items)
    | Value::Tuple(items)
    | Value::Set(items)
    | Value::FrozenSet(items) = value
    {
        items.iter_mut().for_each(remove_class_values);
    }
}

/// The second pass has found a value that the first one has not seen.
fn changed() -> io::Error {
    io::Error::other("the backup has changed while it was read")
}
