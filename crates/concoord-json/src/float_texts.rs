//! Finds the numbers in JSON arguments whose digits a float does not keep, such as `19.90`. Only the
//! worker knows whether the method takes a `Decimal` there, so it gets these texts beside the floats.

use concoord_protocol::value::Value;
use serde_json::Value as Json;

use crate::integers::words;
use crate::{DistinctKeys, parse, single};

/// Returns [`JsonMark::float_texts`](concoord_protocol::json_mark::JsonMark::float_texts) for a text that
/// [`arguments`](crate::arguments) accepts.
#[must_use]
pub fn float_texts(arguments: &str) -> Option<Value> {
    let floats = || words(arguments).map(|(_, word)| word).filter(|word| is_float(word));
    if !floats().any(is_needed) {
        return None;
    }
    let DistinctKeys(json) = parse(arguments, |_| String::new()).ok()?;
    texts_in(&json, &mut floats())
}

/// `floats` has the texts of the floats of `json` in their order, and may continue beyond them.
fn texts_in<'a>(json: &Json, floats: &mut impl Iterator<Item = &'a str>) -> Option<Value> {
    let parts: Vec<(Value, Value)> = match json {
        Json::Number(number) if number.is_f64() => {
            return floats.next().filter(|text| is_needed(text)).map(Value::from);
        }
        Json::Array(items) => (0..)
            .zip(items)
            .filter_map(|(at, item)| Some((Value::Int(at), texts_in(item, floats)?)))
            .collect(),
        Json::Object(pairs) => pairs
            .iter()
            .filter_map(|(key, item)| texts_in(item, floats).map(|it| (key.as_str().into(), it)))
            .collect(),
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::String(_) => return None,
    };
    // A form with `$` has another structure than its value.
    let is_special = json.as_object().and_then(single).is_some();
    (!parts.is_empty() && !is_special).then_some(Value::Map(parts))
}

fn is_float(word: &str) -> bool {
    word.starts_with(|it: char| it == '-' || it.is_ascii_digit()) && word.contains(['.', 'e', 'E'])
}

/// Whether the worker needs this text. Without a text, it takes the shortest one that gives the float.
/// It refuses a float of more than 15 digits for a `Decimal` in any case.
fn is_needed(text: &str) -> bool {
    text.parse().is_ok_and(|float: f64| {
        let rounded = || format!("{float:.14e}").parse().map(f64::to_bits);
        format!("{float:?}") != text && rounded() == Ok(float.to_bits())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::AsJson;

    #[test]
    fn only_texts_with_other_digits_are_kept_at_their_places() {
        let large = "9".repeat(30);
        let arguments = format!(
            r#"{{"1.50": [{{"$set": [1.10]}}, {large}, true, -0], "b": {{"c": 19.9, "d": -19.90}}}}"#
        );
        let texts = float_texts(&arguments).unwrap();
        assert_eq!(AsJson(&texts).to_string(), r#"{"b":{"d":"-19.90"}}"#);
        assert_eq!(float_texts(r#"[1, 1.0, 0.1, "1.50", 12345678901234567.89]"#), None);
    }
}
