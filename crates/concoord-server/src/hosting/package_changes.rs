//! Lets a worker find out whether a package has changed a class since the code was stored.
//!
//! The worker gets the versions of that code in a note beside its outlines. If one of them differs, it
//! compares the outlines with the present classes, and answers in another note. Neither note stays in
//! the code. See `concoord/_host/migration/changed_packages.py`.

use std::collections::BTreeMap;

use concoord_protocol::code::Code;
use concoord_protocol::package_rule::PackageRule;
use serde_json::{Value as Json, json};

const VERSIONS: &str = "concoord/notes/versions.py";
const CHANGED_CLASS: &str = "concoord/notes/changed_class.py";

/// Returns the code with a note that has the entries of its fingerprint.
pub(crate) fn with_versions(code: &Code) -> Code {
    let versions = json!(BTreeMap::from_iter(code.fingerprint.parts()));
    let mut code = code.clone();
    code.sources.insert(VERSIONS.into(), format!("# {versions}\n").into());
    code
}

/// Removes a worker's answer from the code that it has loaded. Returns the name of a class that the
/// present packages define differently, if there is one.
pub(crate) fn take_changed_class(loaded: &mut Code) -> Option<String> {
    let note = loaded.sources.remove(CHANGED_CLASS)?;
    let contents: Json = serde_json::from_slice(note.strip_prefix(b"# ")?).ok()?;
    Some(contents.get("name")?.as_str()?.into())
}

/// Returns the code with the exact rule, so that a comparison also finds other patch releases.
pub(crate) fn with_exact_rule(code: &Code) -> Code {
    Code { fingerprint: code.fingerprint.with_rule(PackageRule::Exact), ..code.clone() }
}
