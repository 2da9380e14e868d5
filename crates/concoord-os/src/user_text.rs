//! Reads text as people save and paste it.
//!
//! Windows PowerShell writes UTF-16, or UTF-8 with a byte order mark. Editors end lines with CRLF.
//! `docker --env-file` keeps quotes and carriage returns in the value of a variable. All of these
//! must give the same result as clean text.

use std::env;
use std::path::{Path, PathBuf};

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Decodes the content of a text file: UTF-8, UTF-16, or else Latin-1. The lines of the result end
/// with `\n`. It has no byte order marks, not even in the middle, where concatenated files have
/// them.
///
/// The text may be a secret, so this makes no other copy of it.
#[must_use]
pub fn decode_text(bytes: &[u8]) -> String {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let units = bytes.as_chunks().0.iter().copied().map(unit);
        let chars = char::decode_utf16(units).map(|it| it.unwrap_or(char::REPLACEMENT_CHARACTER));
        normalize(chars, bytes.len())
    };
    match (bytes, str::from_utf8(bytes)) {
        ([0xff, 0xfe, ..] | [1..0x80, 0, ..], _) => utf16(u16::from_le_bytes),
        ([0xfe, 0xff, ..] | [0, 1..0x80, ..], _) => utf16(u16::from_be_bytes),
        (_, Ok(text)) => normalize(text.chars(), bytes.len()),
        (_, Err(_)) => normalize(bytes.iter().copied().map(char::from), bytes.len()),
    }
}

fn normalize(chars: impl Iterator<Item = char>, encoded_bytes: usize) -> String {
    // No character takes more than twice its encoded size, so the string never moves.
    let mut text = String::with_capacity(2 * encoded_bytes);
    let mut follows_return = false;
    for c in chars {
        match c {
            // `copy` of Windows ends a file with Ctrl-Z.
            BYTE_ORDER_MARK | '\u{1a}' => continue,
            '\n' if follows_return => {}
            '\r' => text.push('\n'),
            _ => text.push(c),
        }
        follows_return = c == '\r';
    }
    text
}

/// Removes blanks, line ends and invisible characters around a value.
#[must_use]
pub fn unpadded(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || matches!(c, BYTE_ORDER_MARK | '\u{200b}'))
}

/// Returns an environment variable without padding and quotes; `None` if that leaves nothing.
#[must_use]
pub fn variable(name: &str) -> Option<String> {
    let value = env::var_os(name)?;
    Some(unquoted(&value.to_string_lossy()).to_owned()).filter(|value| !value.is_empty())
}

/// Returns the file that a path means which no shell has seen: without padding and quotes, and with
/// the home folder for `~`. If a file has exactly the given path, it is that file.
#[must_use]
pub fn intended_path(given: &Path) -> PathBuf {
    let Some(text) = given.to_str().filter(|_| !given.exists()).map(unquoted) else {
        return given.into();
    };
    let in_home =
        Path::new(text).strip_prefix("~").ok().and_then(|rest| Some(env::home_dir()?.join(rest)));
    in_home.unwrap_or_else(|| text.into())
}

/// Removes padding, and quotes that no shell has removed.
#[must_use]
pub fn unquoted(text: &str) -> &str {
    let text = unpadded(text);
    let inside = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or_else(|| inside('\'')).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_and_line_ends_make_no_difference() {
        let clean = "# Müller\n\nkey\n";
        for mark in ["", "\u{feff}"] {
            for end in ["\n", "\r\n", "\r"] {
                let text = format!("{mark}{}", clean.replace('\n', end));
                let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes);
                assert_eq!(decode_text(text.as_bytes()), clean);
                assert_eq!(decode_text(&Vec::from_iter(utf16(u16::to_le_bytes))), clean);
                assert_eq!(decode_text(&Vec::from_iter(utf16(u16::to_be_bytes))), clean);
            }
        }
        assert_eq!(decode_text(b"# M\xfcller\n\nkey\n\x1a"), clean);
        assert_eq!(decode_text("\u{feff}a\n\u{feff}b".as_bytes()), "a\nb");
    }

    #[test]
    fn path_is_cleaned_unless_it_exists() {
        let folder = tempfile::tempdir().unwrap();
        let (clean, padded) = (folder.path().join("keys"), folder.path().join("keys\r"));
        assert_eq!(intended_path(&padded), clean);
        assert_eq!(intended_path(Path::new(&format!("\"{}\" ", clean.display()))), clean);
        assert_eq!(intended_path(Path::new("~/keys")), env::home_dir().unwrap().join("keys"));
        std::fs::write(&padded, "").unwrap();
        assert_eq!(intended_path(&padded), padded);
    }
}
