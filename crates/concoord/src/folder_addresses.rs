//! Keeps the address of a folder's replica out of messages. `concoord.open` makes that address up, so it
//! means nothing to a user.

use crate::Bootstrap;
use crate::transport::is_folder_address;

/// Each address of a folder begins with this text.
const BEGINNING: &str = "[100::";

/// Each address of a folder ends with this text.
const END: &str = "]:1";

/// The option with which a bootstrap names its folder.
const OPTION: &str = "?folder=";

/// Replaces each bootstrap of a folder by the folder's path, and each address alone by `this folder`.
#[must_use]
pub fn without_folder_addresses(text: &str) -> String {
    let mut parts = text.split(BEGINNING);
    let mut shown = String::from(parts.next().unwrap_or_default());
    for part in parts {
        let (name, rest) = name_and_rest(part).unwrap_or_else(|| (BEGINNING.into(), part));
        shown += &name;
        shown += rest;
    }
    shown
}

/// Takes the text after a [`BEGINNING`]. Returns what to call the folder, and the text after its address.
fn name_and_rest(text: &str) -> Option<(String, &str)> {
    let (digits, rest) = text.split_once(END)?;
    let address = format!("{BEGINNING}{digits}{END}");
    let has_other_port = rest.starts_with(|it: char| it.is_ascii_digit());
    if has_other_port || !address.parse().is_ok_and(is_folder_address) {
        return None;
    }
    let Some(path_and_rest) = rest.strip_prefix(OPTION) else {
        return Some(("this folder".into(), rest));
    };
    // All other characters of the path are percent-encoded.
    let is_in_path = |it: char| it.is_ascii_alphanumeric() || "/_.-~%".contains(it);
    let rest = path_and_rest.trim_start_matches(is_in_path);
    let path = path_and_rest.strip_suffix(rest)?;
    let bootstrap: Bootstrap = format!("{address}{OPTION}{path}").parse().ok()?;
    Some((bootstrap.folder()?.display().to_string(), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_addresses_of_folders_are_replaced() {
        let shown = without_folder_addresses("on [100::7:a]:1: use '[100::7:a]:1?folder=/a%20b'");
        assert_eq!(shown, "on this folder: use '/a b'");
        for text in ["", "[100::7]:14000", "[100::", "[100::x]:1", "[::1]:1"] {
            assert_eq!(without_folder_addresses(text), text);
        }
    }
}
