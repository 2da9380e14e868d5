//! Reads the parts of a search that a URL or a command line gives as JSON.
//!
//! Each value becomes a text. The worker converts that to the type of the stored keys.

use concoord_protocol::value::Value;
use serde_json::Value as Json;

/// The values that another index must have for an object.
pub struct Condition {
    /// The name of the index.
    pub index: String,
    /// A text for each of its first attributes, or a list of texts for any of them.
    pub values: Vec<Value>,
}

/// Reads `["ann", "bob"]` as a list of texts.
///
/// # Errors
/// If it is no array.
pub fn any_of(text: &str) -> Result<Value, &'static str> {
    let items: Vec<Json> =
        serde_json::from_str(text).map_err(|_| r#"write any_of as JSON, such as ["ann","bob"]"#)?;
    Ok(texts(Json::Array(items)))
}

/// Reads `by_tag:tea`, or an array with the index and its values. An inner array means any of its items.
///
/// # Errors
/// If it is neither.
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

/// Reads the arguments of `call`.
///
/// # Errors
/// If they are no array.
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
