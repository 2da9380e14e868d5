//! Reads the text files, environment variables and paths that users provide.

use std::env;
use std::io;
use std::path::{Path, PathBuf};

/// Decodes a text file. It is UTF-8, unless its byte order mark says UTF-16. The result lacks that
/// mark, and is otherwise unchanged.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`], if the bytes are not valid in that encoding.
pub fn decode_text(bytes: &[u8]) -> io::Result<String> {
    let (text, encoding, is_invalid) = encoding_rs::UTF_8.decode(bytes);
    if is_invalid {
        let cause = format!("the text is not valid {}: convert it to UTF-8", encoding.name());
        return Err(io::Error::new(io::ErrorKind::InvalidData, cause));
    }
    Ok(text.into_owned())
}

/// Returns an environment variable without the blanks around it; `None` if that leaves nothing.
#[must_use]
pub fn variable(name: &str) -> Option<String> {
    let value = env::var_os(name)?;
    Some(value.to_string_lossy().trim().to_owned()).filter(|value| !value.is_empty())
}

/// Returns whether a value begins with a quote. `docker --env-file` passes quotes on, for example.
#[must_use]
pub fn is_quoted(value: &str) -> bool {
    value.starts_with(QUOTES)
}

/// Returns whether a text names a data folder, and not the addresses of replicas. Blanks and quotes
/// before the path make no difference, so that [`check_path`] can explain them.
#[must_use]
pub fn names_folder(place: &str) -> bool {
    place.trim_start().trim_start_matches(QUOTES).starts_with(['.', '/', '~'])
}

/// Refuses a path with quotes or blanks around it. They are rarely meant as a part of the name, and
/// a new folder would be created under that name.
///
/// # Errors
/// The message says what to write. It omits the path, which may be a URL with a password.
pub fn check_path(path: &Path) -> Result<(), &'static str> {
    let text = path.to_string_lossy();
    if is_quoted(&text) || text.trim() != text {
        return Err("the path has quotes, blanks or a line end around it: remove them. If they \
                    belong to the name of a folder, write it as ./NAME/");
    }
    Ok(())
}

/// Replaces a leading `~/` by the home folder. A shell does not do that in `--key=~/keys`.
#[must_use]
pub fn expand_home(path: &Path) -> PathBuf {
    let in_home = path.strip_prefix("~").ok().and_then(|rest| Some(env::home_dir()?.join(rest)));
    in_home.unwrap_or_else(|| path.into())
}

const QUOTES: [char; 2] = ['"', '\''];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_byte_order_mark_chooses_the_encoding() {
        let text = "# Müller\r\n\u{feff}key\u{1a}";
        let marked = format!("\u{feff}{text}");
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
        let forms: [Vec<u8>; 4] =
            [text.into(), marked.clone().into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)];
        for bytes in forms {
            assert_eq!(decode_text(&bytes).unwrap(), text);
        }
        assert_eq!(decode_text(b"a\0b\0").unwrap(), "a\0b\0");
    }

    #[test]
    fn invalid_bytes_are_an_error_that_names_the_encoding() {
        let cause = |bytes: &[u8]| decode_text(bytes).unwrap_err().to_string();
        assert!(cause(b"M\xfcller").contains("not valid UTF-8"));
        assert!(cause(b"\xff\xfea\0b").contains("not valid UTF-16LE"));
    }

    #[test]
    fn path_with_quotes_or_blanks_around_it_is_refused() {
        for text in ["\"./data\"", "'/data'", " ./data", "~/data\r"] {
            assert!(names_folder(text) && check_path(Path::new(text)).is_err(), "{text}");
        }
        for text in ["./\"data\"/", "./data /", "/my data", "./parents'"] {
            assert!(names_folder(text) && check_path(Path::new(text)).is_ok(), "{text}");
        }
        assert!(!names_folder("host:14000") && !names_folder("\"host:14000\""));
    }
}
