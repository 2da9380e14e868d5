//! Rewrites the integers of a JSON text, for parsers that would round them.

use std::borrow::Cow;

/// The largest integer that a 64-bit float tells from its neighbours.
const SAFE_MAX: u64 = (1 << 53) - 1;

/// How integers are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Integers {
    /// As numbers, which JavaScript rounds from 2^53 on.
    #[default]
    Numbers,
    /// From 2^53 on as `{"$int": "9007199254740992"}`.
    Safe,
}

impl Integers {
    /// Returns a JSON text with its integers in this form.
    #[must_use]
    pub fn apply(self, json: String) -> String {
        if self == Self::Numbers {
            return json;
        }
        let is_safe = |text: &str| text.parse().is_ok_and(|it: i64| it.unsigned_abs() <= SAFE_MAX);
        replace(&json, |integer| (!is_safe(integer)).then(|| tagged(integer))).into_owned()
    }
}

/// Returns a text in which `serde_json` reads all integers as Python does. It would take `-0` and
/// those beyond 64 bits for floats.
pub(crate) fn readable(json: &str) -> Cow<'_, str> {
    replace(json, |integer| match integer {
        "-0" => Some(" 0".into()),
        // JSON forbids leading zeros.
        _ if integer.trim_start_matches('-').starts_with('0') => None,
        _ if integer.parse::<i64>().is_ok() || integer.parse::<u64>().is_ok() => None,
        _ => Some(tagged(integer)),
    })
}

fn tagged(integer: &str) -> String {
    format!(r#"{{"$int":"{integer}"}}"#)
}

/// Replaces each integer outside of strings for which `replacement` returns a text.
fn replace(json: &str, replacement: impl Fn(&str) -> Option<String>) -> Cow<'_, str> {
    let mut replaced = String::new();
    let mut copied = 0;
    for (start, word) in words(json) {
        let digits = word.strip_prefix('-').unwrap_or(word);
        let is_integer = !digits.is_empty() && digits.bytes().all(|it| it.is_ascii_digit());
        if is_integer && let Some(text) = replacement(word) {
            replaced.extend([&json[copied..start], &text]);
            copied = start + word.len();
        }
    }
    if copied == 0 { json.into() } else { (replaced + &json[copied..]).into() }
}

/// Returns the texts between the punctuation of JSON, each with its position. A string is one word.
pub(crate) fn words(json: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut next_start = 0;
    let mut is_in_string = false;
    let mut is_escaped = false;
    // The added space ends the last word.
    json.bytes().chain(*b" ").enumerate().filter_map(move |(at, byte)| {
        is_in_string ^= byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        if is_in_string || !b",:[]{} \t\r\n".contains(&byte) {
            return None;
        }
        let start = std::mem::replace(&mut next_start, at + 1);
        Some((start, &json[start..at]))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn safe_form_changes_only_integers_that_a_float_would_round() {
        let same = r#"[9007199254740991,-9007199254740991,9007199254740992.0,1e300,
            {"9007199254740992":"é\\","a":"\" 9007199254740992 "}]"#;
        assert_eq!(Integers::Safe.apply(same.into()), same);
        for integer in ["9007199254740992", "-9007199254740992", &"9".repeat(40)] {
            let place = |it: &str| format!("{{\"a\\\\\": [{it},{it}],\n\"b\":{it}\n}}");
            assert_eq!(Integers::Safe.apply(place(integer)), place(&tagged(integer)));
            assert_eq!(Integers::Safe.apply(integer.into()), tagged(integer));
            assert_eq!(Integers::Numbers.apply(integer.into()), integer);
        }
    }
}
