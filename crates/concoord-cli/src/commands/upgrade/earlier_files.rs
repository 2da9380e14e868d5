//! Remembers the earlier versions of the source files, so that an upgrade notices their return.
//!
//! An upgrade from a host with outdated files would otherwise take back a fix without a word. The
//! [note](EARLIER_FILES) lists the digests of the replaced versions of each file, the oldest first.

use std::collections::BTreeMap;

use concoord_protocol::code::Code;
use concoord_protocol::code_notes::EARLIER_FILES;

/// The number of earlier versions that are remembered for each file.
const VERSIONS_MAX: usize = 50;

type Versions = BTreeMap<String, Vec<String>>;

/// Gives the `new` code the note of the `old` code, extended by the files that it replaces. Returns the
/// files that go back to an earlier version.
pub(super) fn carry_over(old: &Code, new: &mut Code) -> Vec<String> {
    let mut versions = read(old);
    versions.retain(|file, _| new.sources.contains_key(file));
    let mut returning = Vec::new();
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
        if digests.extract_if(.., |digest| digest == after).count() > 0 {
            returning.push(file.clone());
        }
        digests.push(before.into());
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
