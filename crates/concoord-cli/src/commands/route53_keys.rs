//! `concoord route53id` and `concoord route53key`: store the AWS keys for Route 53.

use std::fmt;
use std::io::{self, BufRead, Read};

use concoord_os::decode_text;
use concoord_route53::{KEY_ID, KeyFile, SECRET_KEY};

use crate::exit::Failure;
use crate::output::{note, say};

/// Maximum length of an id or a key. The ids and keys of AWS have at most 128 bytes.
const BYTES_MAX: usize = 256;

#[derive(Debug, clap::Args)]
pub(crate) struct Id {
    /// The access key id, or - to read it from standard input
    #[arg(value_name = "AWS_ACCESS_KEY_ID")]
    id: String,
}

#[derive(clap::Args)]
pub(crate) struct Key {
    /// The secret access key, or - to read it from standard input, so that other users can't see it
    /// in the list of processes
    #[arg(value_name = "AWS_SECRET_ACCESS_KEY", allow_hyphen_values = true)]
    key: String,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key").finish_non_exhaustive()
    }
}

pub(crate) fn store_id(options: &Id) -> Result<(), Failure> {
    let id = value(&options.id, KEY_ID)?;
    store(KEY_ID, &id, &format!("Adding {KEY_ID} to CONFIG: {id}"))
}

pub(crate) fn store_key(options: &Key) -> Result<(), Failure> {
    // Don't print the key: terminals may be recorded.
    let key = value(&options.key, SECRET_KEY)?;
    if options.key != "-" {
        note(
            "concoord: arguments appear in the list of processes and in the history of the shell; \
             `concoord route53key -` reads the key from standard input",
        );
    }
    store(SECRET_KEY, &key, &format!("Adding {SECRET_KEY} to CONFIG."))
}

fn store(name: &str, value: &str, added: &str) -> Result<(), Failure> {
    let file = KeyFile::of_user()
        .ok_or_else(|| Failure::failed("no folder to store it in: set XDG_CONFIG_HOME or HOME"))?;
    let failed = |error| Failure::failed(format!("{}: {error}", file.path().display()));
    if file.get(name).map_err(failed)?.as_deref() == Some(value) {
        say(format!("{name} is already in the CONFIG file."));
    } else {
        file.set(name, value).map_err(failed)?;
        say(added);
    }
    Ok(())
}

/// Returns the value, or the first line of standard input if the value is `-`.
fn value(given: &str, name: &str) -> Result<String, Failure> {
    let text = if given == "-" { read_line()? } else { given.to_owned() };
    let text = text.trim();
    if text.is_empty()
        || text.len() > BYTES_MAX
        || !text.bytes().all(|byte| byte.is_ascii_graphic())
    {
        let text = format!("this is not a valid {name}: copy it exactly as AWS shows it");
        return Err(Failure::usage(text));
    }
    Ok(text.to_owned())
}

fn read_line() -> Result<String, Failure> {
    // UTF-16 takes twice the space.
    let mut input = io::stdin().lock().take(4 * BYTES_MAX as u64);
    let mut line = Vec::new();
    input.read_until(b'\n', &mut line).map_err(Failure::failed)?;
    if line.starts_with(b"\xff\xfe") {
        // In little-endian UTF-16, a line end has one more byte.
        input.take(1).read_to_end(&mut line).map_err(Failure::failed)?;
    }
    decode_text(&line).map_err(|error| Failure::usage(format!("standard input: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_omits_the_secret_key() {
        assert_eq!(format!("{:?}", Key { key: "hunter2".into() }), "Key { .. }");
    }
}
