//! Prints to the terminal. No other module does.
//!
//! Results go to standard output, everything else to standard error. If the reader closes its end
//! (`| head`), the program continues.
//!
//! All output is [escaped](concoord_server::observe::escape), except for line breaks and tabs. Tables also escape those
//! in their cells. Other text that must stay on one line needs [`escape::line`].

use std::fmt::Display;
use std::io::{self, Write};
use std::sync::OnceLock;

use concoord::without_folder_addresses;
use concoord_json::{Integers, to_json};
use concoord_server::observe::escape;
use serde_json::Value;

/// The form of integers in all JSON that this process prints.
static INTEGERS: OnceLock<Integers> = OnceLock::new();

/// The option of the commands that print values as JSON.
#[derive(Debug, clap::Args)]
pub(crate) struct IntegerOptions {
    /// In JSON, print integers from 2^53 on as `{"$int": "..."}`, since JavaScript would round them
    #[arg(long, global = true)]
    safe_ints: bool,
}

impl IntegerOptions {
    /// Applies the option to all later output.
    pub(crate) fn apply(&self) {
        INTEGERS.get_or_init(|| if self.safe_ints { Integers::Safe } else { Integers::Numbers });
    }
}

/// Prepares a JSON text for the output.
pub(crate) fn printable_json(json: String) -> String {
    escape::json(&INTEGERS.get().copied().unwrap_or_default().apply(json))
}

/// Prints lines of the result. Returns false if the reader has closed its end.
pub(crate) fn say(text: impl AsRef<str>) -> bool {
    let mut out = io::stdout().lock();
    writeln!(out, "{}", escape::lines(text.as_ref())).and_then(|()| out.flush()).is_ok()
}

/// Prints JSON with indentation.
pub(crate) fn say_json(value: &Value) -> bool {
    say(indented(value))
}

/// Prints JSON in one line.
pub(crate) fn say_json_line(value: &impl Display) -> bool {
    say(printable_json(value.to_string()))
}

/// Prints a result, which a script reads as JSON and a person as text.
pub(crate) fn say_result(as_json: bool, json: &Value, text: &str) {
    if as_json {
        say_json(json)
    } else {
        say(text)
    };
}

/// Prints lines that are not part of the result, without the made-up address of a folder. Errors are
/// ignored.
pub(crate) fn note(text: impl AsRef<str>) {
    let text = without_folder_addresses(text.as_ref());
    drop(writeln!(io::stderr().lock(), "{}", escape::lines(&text)));
}

/// Prints a result to standard error, because standard output has other data.
pub(crate) fn note_result(as_json: bool, json: &Value, text: &str) {
    if as_json { note(indented(json)) } else { note(text) }
}

fn indented(value: &Value) -> String {
    printable_json(format!("{value:#}"))
}

/// Formats a JSON object as text, with one field per line.
pub(crate) fn fields(json: &Value) -> String {
    let mut rows = Vec::new();
    for (name, value) in json.as_object().into_iter().flatten() {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        rows.push(vec![name.clone(), text]);
    }
    table(&rows)
}

/// Formats a table with these titles.
pub(crate) fn titled(titles: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let head = titles.iter().map(|title| (*title).into()).collect();
    table(&std::iter::once(head).chain(rows).collect::<Vec<_>>())
}

/// Formats a table. The first row is the header. Columns of numbers are aligned to the right.
pub(crate) fn table(rows: &[Vec<String>]) -> String {
    let rows: Vec<Vec<String>> =
        rows.iter().map(|row| row.iter().map(|cell| escape::line(cell)).collect()).collect();
    let mut columns = Vec::new();
    for at in 0..rows.iter().map(Vec::len).max().unwrap_or_default() {
        let cells = rows.iter().filter_map(|row| row.get(at));
        let width = cells.clone().map(|cell| cell.chars().count()).max().unwrap_or_default();
        // The first cell is the header.
        let is_numeric = cells.skip(1).all(|cell| cell == "-" || is_number(cell));
        columns.push((width, is_numeric));
    }
    let mut lines = Vec::with_capacity(rows.len());
    for row in &rows {
        let mut cells = Vec::new();
        for (cell, (width, is_numeric)) in row.iter().zip(&columns) {
            cells.push(if *is_numeric {
                format!("{cell:>width$}")
            } else {
                format!("{cell:<width$}")
            });
        }
        lines.push(cells.join("  ").trim_end().to_owned());
    }
    lines.join("\n")
}

fn is_number(cell: &str) -> bool {
    cell.starts_with(|c: char| c.is_ascii_digit())
        && cell.chars().all(|c| c.is_ascii_digit() || matches!(c, '.' | ' '))
}

/// Formats an integer with spaces between thousands.
pub(crate) fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() * 4 / 3);
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(' ');
        }
        text.push(digit);
    }
    text
}

/// Returns a string as it is, and other values as JSON.
pub(crate) fn text(value: &concoord::Value) -> String {
    if let concoord::Value::Str(text) = value { text.clone() } else { to_json(value).to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned() {
        let rows = [["REPLICA", "CALLS"], ["127.0.0.1:14000", "7"], ["[::1]:14001", "12 000"]];
        let rows: Vec<Vec<String>> =
            rows.iter().map(|row| row.map(str::to_owned).to_vec()).collect();
        assert_eq!(
            table(&rows),
            "REPLICA           CALLS\n127.0.0.1:14000       7\n[::1]:14001      12 000"
        );
    }

    #[test]
    fn thousands_are_separated() {
        assert_eq!(grouped(7), "7");
        assert_eq!(grouped(123_456), "123 456");
        assert_eq!(grouped(1_234_567), "1 234 567");
    }

    #[test]
    fn cell_stays_in_its_row() {
        assert_eq!(table(&[vec!["a\n".into(), "b".into()]]), "a\\n  b");
    }
}
