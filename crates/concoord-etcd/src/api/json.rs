//! The JSON form of Protocol Buffers: bytes in Base64, large integers as strings, and no field that
//! has its default value.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use serde_json::{Map, Value};

/// A type with a JSON form. `variants` are the names of the values of an enum.
pub trait Json: Default + PartialEq {
    fn read(json: &Value, variants: &[&str]) -> Result<Self, InvalidJson>;
    fn write(&self, to: &mut String, variants: &[&str]);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidJson {
    #[error("a request must be {0}")]
    Type(&'static str),
    #[error("the field {0} must be {1}")]
    Field(&'static str, &'static str),
}

/// Reads a field, which may also be in camel case. Unknown fields are ignored, as etcd does.
pub(super) fn read_field<T: Json>(
    fields: &Map<String, Value>,
    name: &'static str,
    variants: &[&str],
) -> Result<T, InvalidJson> {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase())
    }
    match fields.iter().find(|(given, _)| letters(given).eq(letters(name))) {
        None | Some((_, Value::Null)) => Ok(T::default()),
        Some((_, json)) => T::read(json, variants).map_err(|error| match error {
            InvalidJson::Type(expected) => InvalidJson::Field(name, expected),
            InvalidJson::Field(..) => error,
        }),
    }
}

pub(super) fn write_field<T: Json>(to: &mut String, name: &str, value: &T, variants: &[&str]) {
    if *value != T::default() {
        to.extend([if to.ends_with('{') { "\"" } else { ",\"" }, name, "\":"]);
        value.write(to, variants);
    }
}

macro_rules! integers {
    ($($type:ty: $quote:literal),+) => {$(
        impl Json for $type {
            fn read(json: &Value, _: &[&str]) -> Result<Self, InvalidJson> {
                let parsed = json.as_str().map_or_else(|| json.to_string().parse(), str::parse);
                parsed.or(Err(InvalidJson::Type("an integer")))
            }

            fn write(&self, to: &mut String, _: &[&str]) {
                to.extend([$quote, &self.to_string(), $quote]);
            }
        }
    )+};
}

integers!(i64: "\"", u64: "\"", u32: "");

/// An enum.
impl Json for i32 {
    fn read(json: &Value, variants: &[&str]) -> Result<Self, InvalidJson> {
        let named = (0..).zip(variants).find(|(_, name)| json == **name).map(|(number, _)| number);
        let number = || Self::try_from(i64::read(json, &[]).ok()?).ok();
        named.or_else(number).ok_or(InvalidJson::Type("the name or the number of a choice"))
    }

    fn write(&self, to: &mut String, variants: &[&str]) {
        match (0..).zip(variants).find(|(number, _)| number == self) {
            Some((_, name)) => to.extend(["\"", name, "\""]),
            None => to.push_str(&self.to_string()),
        }
    }
}

impl Json for bool {
    fn read(json: &Value, _: &[&str]) -> Result<Self, InvalidJson> {
        json.as_bool().ok_or(InvalidJson::Type("true or false"))
    }

    fn write(&self, to: &mut String, _: &[&str]) {
        to.push_str(if *self { "true" } else { "false" });
    }
}

impl Json for String {
    fn read(json: &Value, _: &[&str]) -> Result<Self, InvalidJson> {
        json.as_str().map(Into::into).ok_or(InvalidJson::Type("a string"))
    }

    fn write(&self, to: &mut String, _: &[&str]) {
        to.push_str(&Value::from(self.as_str()).to_string());
    }
}

impl Json for Vec<u8> {
    fn read(json: &Value, _: &[&str]) -> Result<Self, InvalidJson> {
        let decode = |text: &str| {
            // The command `base64` breaks its lines.
            let text = text.replace(['\r', '\n'], "");
            let text = text.trim_end_matches('=');
            STANDARD_NO_PAD.decode(text).or_else(|_| URL_SAFE_NO_PAD.decode(text)).ok()
        };
        json.as_str().and_then(decode).ok_or(InvalidJson::Type("a string in Base64"))
    }

    fn write(&self, to: &mut String, _: &[&str]) {
        to.push('"');
        STANDARD.encode_string(self, to);
        to.push('"');
    }
}

impl<T: Json> Json for Option<T> {
    fn read(json: &Value, variants: &[&str]) -> Result<Self, InvalidJson> {
        T::read(json, variants).map(Some)
    }

    fn write(&self, to: &mut String, variants: &[&str]) {
        self.iter().for_each(|value| value.write(to, variants));
    }
}

impl<T: Json> Json for Vec<T> {
    fn read(json: &Value, variants: &[&str]) -> Result<Self, InvalidJson> {
        let items = json.as_array().ok_or(InvalidJson::Type("an array"))?;
        items.iter().map(|item| T::read(item, variants)).collect()
    }

    fn write(&self, to: &mut String, variants: &[&str]) {
        to.push('[');
        for (nth, item) in self.iter().enumerate() {
            to.push_str(if nth == 0 { "" } else { "," });
            item.write(to, variants);
        }
        to.push(']');
    }
}
