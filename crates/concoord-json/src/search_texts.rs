//! Parses the options of an index search that a URL or a command line gives as JSON: `any_of`,
//! `where` and `args`.
//!
//! Each value to search for is passed on as a text. The worker converts the text to the type of the
//! stored keys.

use concoord_protocol::value::Value;
use serde_json::Value as Json;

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
    let items: Vec<Json> =
        serde_json::from_str(text).map_err(|_| r#"write any_of as JSON, such as ["ann","bob"]"#)?;
    Ok(texts(Json::Array(items)))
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
    let mut items = serde_json::from_str::<Vec<Json>>(text).map_err(|_| ADVICE)?.into_iter();
    let Some(Json::String(index)) = items.next() else { return Err(ADVICE) };
    Ok(Condition { index, values: items.map(texts).collect() })
}

/// Parses the option `args`: the arguments of the method that a search calls on each object.
///
/// # Errors
/// If the text is not a JSON array.
pub fn arguments(text: &str) -> Result<Vec<Value>, &'static str> {
    let parsed = crate::arguments(text).ok().filter(|it| it.keyword.is_empty());
    parsed.map(|it| it.positional).ok_or(r#"write args as a JSON array, such as ["ann"]"#)
}

fn texts(json: Json) -> Value {
    let Json::Array(items) = json else { return text(json) };
    Value::List(items.into_iter().map(text).collect())
}

fn text(json: Json) -> Value {
    Value::Str(if let Json::String(text) = json { text } else { json.to_string() })
}
