//! `concoord objects show --state`: parses a path, and formats the tree of a state.

use concoord_protocol::state_part::{PathStep, StatePart};
use concoord_server::observe::escape;
use serde_json::Value as Json;

/// A path as the user has written it.
#[derive(Clone, Debug, Default)]
pub(crate) struct StatePath(pub(crate) Vec<PathStep>);

/// Parses names that are separated by dots, or a JSON list of names and positions.
pub(crate) fn path(text: &str) -> Result<StatePath, String> {
    if text.starts_with('[') {
        return concoord_json::state_path(text).map(StatePath);
    }
    Ok(StatePath(text.split('.').map(|name| PathStep::Name(name.into())).collect()))
}

/// Formats the node that was requested, with a line for each of its descendants.
pub(crate) fn tree(node: &Json, part: &StatePart) -> String {
    let mut lines = Vec::new();
    add(node, &mut part.path.clone(), 0, &mut lines);
    lines.iter().map(|line| escape::line(line)).collect::<Vec<_>>().join("\n")
}

fn add(node: &Json, path: &mut Vec<PathStep>, level: usize, lines: &mut Vec<String>) {
    let text = |key| node.get(key).and_then(Json::as_str).unwrap_or_default();
    let children = node.get("children").and_then(Json::as_array).map_or(&[][..], Vec::as_slice);
    let (size, next) = (node.get("size").and_then(Json::as_u64), node.get("next"));
    let label = if level == 0 { String::new() } else { format!("{}: ", text("key")) };
    // A short text without an ellipsis has all that the children would show.
    let is_whole = level > 0 && !text("text").contains('…') && !text("text").contains("<cycle>");
    let has_lines = !children.is_empty() && !is_whole;
    let shown = match size {
        Some(size) if has_lines => format!("{} ({size})", text("type")),
        _ => text("text").to_owned(),
    };
    lines.push(format!("{}{label}{shown}", "  ".repeat(level)));
    for child in children.iter().filter(|_| has_lines) {
        path.push(match child.get("step") {
            Some(Json::String(name)) => PathStep::Name(name.clone()),
            step => PathStep::Position(step.and_then(Json::as_u64).unwrap_or(0) as usize),
        });
        add(child, path, level + 1, lines);
        path.pop();
    }
    let is_closed = children.is_empty() && (text("text").contains('…') || size.is_none());
    if let Some(next) = next.and_then(Json::as_u64).filter(|_| has_lines || is_closed) {
        let count = size.map(|size| format!("{} ", size.saturating_sub(next))).unwrap_or_default();
        let offset = if next > 0 { format!(" --offset {next}") } else { String::new() };
        let indent = "  ".repeat(level + 1);
        lines.push(format!("{indent}… {count}more:{}{offset}", path_option(path)));
    }
}

/// Returns the option for a path, quoted for a shell.
fn path_option(path: &[PathStep]) -> String {
    let is_word = |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let words = path.iter().map(|step| match step {
        PathStep::Name(name) if !name.is_empty() && is_word(name) => Some(name.as_str()),
        PathStep::Name(_) | PathStep::Position(_) => None,
    });
    match words.collect::<Option<Vec<_>>>() {
        Some(words) if words.is_empty() => String::new(),
        Some(words) => format!(" --path {}", words.join(".")),
        None => {
            let steps: Json =
                path.iter().map(|it| concoord_json::to_json(&it.to_value())).collect();
            format!(" --path '{}'", escape::json(&steps.to_string()).replace('\'', "\\u0027"))
        }
    }
}
