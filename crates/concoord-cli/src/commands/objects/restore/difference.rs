//! Finds and formats the parts in which two states differ.

use concoord_server::observe::escape;
use serde::Serialize;
use serde_json::Value as Json;

/// The text output shows at most this many changes of an object, and at most [`CHARS_MAX`]
/// characters of each value.
const SHOWN_MAX: usize = 50;
const CHARS_MAX: usize = 200;

/// A part that is missing on one side has no value there.
#[derive(Serialize)]
pub(super) struct Change {
    path: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    now: Option<Json>,
    #[serde(skip_serializing_if = "Option::is_none")]
    restored: Option<Json>,
}

pub(super) fn between(now: &Json, restored: &Json) -> Vec<Change> {
    let mut changes = Vec::new();
    add(&[], Some(now), Some(restored), &mut changes);
    changes
}

fn add(path: &[String], now: Option<&Json>, restored: Option<&Json>, to: &mut Vec<Change>) {
    match (now, restored) {
        _ if now == restored => {}
        (Some(Json::Object(now)), Some(Json::Object(restored))) => {
            for key in restored.keys().chain(now.keys().filter(|key| !restored.contains_key(*key)))
            {
                add(&[path, &[key.into()]].concat(), now.get(key), restored.get(key), to);
            }
        }
        (Some(Json::Array(now)), Some(Json::Array(restored))) => {
            for at in 0..now.len().max(restored.len()) {
                add(&[path, &[at.to_string()]].concat(), now.get(at), restored.get(at), to);
            }
        }
        _ => to.push(Change { path: path.into(), now: now.cloned(), restored: restored.cloned() }),
    }
}

/// Returns indented lines, each after a line break.
pub(super) fn to_text(changes: &[Change]) -> String {
    let shown = |value: &Option<Json>| match value.as_ref().map(Json::to_string) {
        Some(text) if text.chars().count() > CHARS_MAX => format!("{text:.CHARS_MAX$}…"),
        text => text.unwrap_or_else(|| "(absent)".into()),
    };
    let lines = changes
        .iter()
        .take(SHOWN_MAX)
        .map(|it| format!("{}: {} → {}", it.path.join("."), shown(&it.now), shown(&it.restored)));
    let more = (changes.len() > SHOWN_MAX)
        .then(|| format!("and {} more, which --json shows", changes.len() - SHOWN_MAX));
    lines.chain(more).flat_map(|line| ["\n  ".into(), escape::line(&line)]).collect()
}
