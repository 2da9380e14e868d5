//! Remembers the earlier versions of the source files, so that an upgrade notices their return.
//!
//! An upgrade from a host with outdated files would otherwise take back a fix without a word. The
//! [note](EARLIER_FILES) lists the digests of the replaced versions of each file, the oldest first. The
//! digest of a version that a rollback has replaced follows the mark [`UNDONE`].

use std::collections::BTreeMap;

use concoord_protocol::code::Code;
use concoord_protocol::code_notes::EARLIER_FILES;

/// The number of earlier versions that are remembered for each file.
const VERSIONS_MAX: usize = 50;

/// Marks a version that is newer than the code that has replaced it.
const UNDONE: &str = "undone ";

/// The files that return to a version which the cluster has had before.
#[derive(Default)]
pub(super) struct Returning {
    /// An upgrade has replaced these versions.
    pub(super) earlier: Vec<String>,
    /// A rollback has replaced these versions.
    pub(super) undone: Vec<String>,
}

type Versions = BTreeMap<String, Vec<String>>;

/// Gives the `new` code the note of the `old` code, extended by the files that it replaces.
pub(super) fn carry_over(old: &Code, new: &mut Code, is_rollback: bool) -> Returning {
    let mut versions = read(old);
    versions.retain(|file, _| new.sources.contains_key(file));
    let mut returning = Returning::default();
    // The files of ready-made classes change with the release of ConCoord.
    for file in new.sources.keys().filter(|file| !file.starts_with("concoord/")) {
        let (Some(before), Some(after)) = (old.fingerprint.get(file), new.fingerprint.get(file))
        else {
            continue;
        };
        if before == after {
            continue;
        }
        let digests = versions.entry(file.clone()).or_default();
        let found = digests.extract_if(.., |it| it.trim_start_matches(UNDONE) == after).last();
        match found {
            Some(digest) if digest.starts_with(UNDONE) => returning.undone.push(file.clone()),
            Some(_) => returning.earlier.push(file.clone()),
            None => {}
        }
        digests.push(if is_rollback { format!("{UNDONE}{before}") } else { before.into() });
        digests.drain(..digests.len().saturating_sub(VERSIONS_MAX));
    }
    new.sources.remove(EARLIER_FILES);
    if !versions.is_empty() {
        let json = serde_json::to_string(&versions).expect("all keys are texts");
        new.sources.insert(EARLIER_FILES.into(), format!("# {json}\n").into());
    }
    returning
}

/// An unreadable note counts as empty, because it must not prevent every upgrade.
fn read(code: &Code) -> Versions {
    let json = code.sources.get(EARLIER_FILES).and_then(|note| note.strip_prefix(b"# "));
    json.and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_default()
}
