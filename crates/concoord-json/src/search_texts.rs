//! Parses the options of an index search that a URL or a command line gives as JSON: `any_of`,
//! `where` and `args`.
//!
//! Each value to search for is passed on as a text. The worker converts the text to the type of the
//! stored keys.

use concoord_protocol::value::Value;
use serde_json::value::RawValue;

/// A parsed `where` option. The search keeps only the objects that a second index finds with these
/// values.
pub struct Condition {
    /// The name of the second index.
    pub index: String,
    /// The required values of the first attributes of that index. Each is a text, or a list of
    /// texts of which any may match.
    pub values: Vec<Value>,
}

/// Parses the option `any_of`, a JSON array such as `["ann", "bob"]`, into a list of texts.
///
/// # Errors
/// If the text is not a JSON array.
pub fn any_of(text: &str) -> Result<Value, &'static str> {
    list_of_texts(text).ok_or(r#"write any_of as JSON, such as ["ann","bob"]"#)
}

/// Parses the option `where`. It is either `INDEX:VALUE`, as in `by_tag:tea`, or a JSON array with
/// the name of the index and then its values. A nested array matches any of its items.
///
/// # Errors
/// If the text has neither form.
pub fn condition(text: &str) -> Result<Condition, &'static str> {
    const ADVICE: &str =
        r#"write where as by_tag:tea, or as JSON such as ["by_tag",["tea","gin"]]"#;
    if !text.starts_with('[') {
        let (index, value) = text.split_once(':').ok_or(ADVICE)?;
        return Ok(Condition { index: index.into(), values: vec![value.into()] });
    }
    let mut items = items_of(text).ok_or(ADVICE)?;
    let index = items.next().and_then(|it| serde_json::from_str(it).ok()).ok_or(ADVICE)?;
    let values = items.map(|it| if it.starts_with('[') { list_of_texts(it) } else { as_text(it) });
    Ok(Condition { index, values: values.collect::<Option<_>>().ok_or(ADVICE)? })
}

/// Parses the option `args`: the arguments of the method that a search calls on each object.
///
/// # Errors
/// If the text is not a JSON array.
pub fn arguments(text: &str) -> Result<Vec<Value>, &'static str> {
    let parsed = crate::arguments(text).ok().filter(|it| it.keyword.is_empty());
    parsed.map(|it| it.positional).ok_or(r#"write args as a JSON array, such as ["ann"]"#)
}

/// Returns the items of a JSON array as they are written, so that each number keeps all its digits.
fn items_of(array: &str) -> Option<impl Iterator<Item = &str>> {
    let items: Vec<&RawValue> = serde_json::from_str(array).ok()?;
    Some(items.into_iter().map(RawValue::get))
}

fn list_of_texts(array: &str) -> Option<Value> {
    items_of(array)?.map(as_text).collect::<Option<_>>().map(Value::List)
}

/// Returns the content of a string, and any other JSON as it is written.
fn as_text(json: &str) -> Option<Value> {
    if json.starts_with('"') {
        return serde_json::from_str(json).ok().map(Value::Str);
    }
    Some(json.into())
}
