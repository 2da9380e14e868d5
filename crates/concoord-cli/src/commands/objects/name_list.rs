//! The lists of names that `concoord objects list --names` prints, and that `--stdin` takes.
//!
//! Each line is one name, exactly as it is: blanks, a carriage return or a byte order mark may belong to
//! a name, and without them it would be the name of another object. Only a line that begins with a
//! double quote is a JSON string, which can hold any name.

use std::collections::BTreeSet;
use std::io;

use concoord_server::observe::escape;
use serde_json::Value as Json;

use crate::exit::Failure;

/// Returns the line for a name.
pub(super) fn line(name: &str) -> String {
    let is_visible = !name.is_empty() && name.trim() == name && escape::line(name) == name;
    if is_visible && !name.starts_with('"') {
        return name.into();
    }
    escape::json(&Json::from(name).to_string())
}

/// Reads the list on standard input. Empty lines are skipped.
pub(super) fn read() -> Result<BTreeSet<String>, Failure> {
    let text = io::read_to_string(io::stdin()).map_err(|error| {
        Failure::usage(format!("the names on standard input can't be read: {error}"))
    })?;
    let lines = (1..).zip(text.split('\n')).filter(|(_, line)| !line.is_empty());
    lines.map(|(number, line)| name_in(line, number)).collect()
}

/// Returns a sentence on the invisible characters for which a name may be unknown, if it has any.
pub(super) fn likely_mistake(name: &str) -> Option<&'static str> {
    if name.starts_with('\u{feff}') {
        Some("A name begins with a byte order mark: save the list without it.")
    } else if name.contains('\0') {
        Some("A name has a NUL character: save the list as UTF-8, with one name in each line.")
    } else if name.contains('\r') {
        Some("A name has a carriage return: save the list with LF as the line end.")
    } else {
        (name.trim() != name).then_some("A name has blanks around it, which count as a part of it.")
    }
}

fn name_in(line: &str, number: u64) -> Result<String, Failure> {
    if !line.starts_with('"') {
        return Ok(line.into());
    }
    serde_json::from_str(line).map_err(|_| {
        Failure::usage(format!(
            "line {number} of standard input begins with a quote, so it must be one JSON string, \
             such as \"a17\""
        ))
    })
}
