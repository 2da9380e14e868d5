//! Collects the code in the local files as the successor of installed code. This needs cluster
//! version 5.
//!
//! The worker that collects the files gets a description of the installed code. It compares the
//! migrations, keeps the classes that the files lack, and writes the *notes* of the new code:
//! generated files with facts about earlier code. See `concoord/_base/code_notes.py`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;

use concoord_protocol::code::Code;
use serde::Deserialize;
use serde_json::{Value as Json, json};
use tempfile::NamedTempFile;

use crate::hosting::package_changes::{take_changed_class, with_versions};
use crate::hosting::worker::{LoadError, Worker};
use crate::node::config::WorkerSpec;

/// The note in which the worker returns its [`Findings`]. It does not stay in the code.
const FINDINGS: &str = "concoord/notes/findings.py";

/// The code that an upgrade replaces. `concoord/_host/code/installed.py` has the same fields.
pub struct Installed<'a> {
    /// The installed code.
    pub code: &'a Code,
    /// The new name of each class that the upgrade renames.
    pub renamed: &'a BTreeMap<String, String>,
    /// The field `indexes` of the installed code's
    /// [schemas](concoord_protocol::operation::Operation::GetSchemas). Without it, the worker
    /// takes the indexes from the code's outlines. If there are none, no class can become absent.
    pub indexes: Option<&'a Json>,
    /// Whether an installed class may be missing in the local files. It then runs from its stored
    /// source if its whole file is missing, and otherwise becomes [absent](Code::is_absent).
    pub keeps_missing: bool,
}

/// What a user must know about new code. Each element is a message.
#[derive(Debug, Default, Deserialize)]
pub struct Findings {
    /// Why the code must not be installed: objects would skip some of its migrations.
    pub refusals: Vec<String>,
    /// The migrations that have run with another body.
    pub edited_migrations: Vec<String>,
    /// The unique indexes and the references that the new code lacks.
    pub dropped_constraints: Vec<String>,
    /// A class that a package of this host defines differently than the installed code's release did.
    #[serde(skip)]
    pub changed_class: Option<String>,
    /// All other warnings.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// Returns the code of the classes of `spec`, from the files of this host.
///
/// # Errors
/// If the classes can't be loaded.
pub async fn inspect(
    spec: &WorkerSpec,
    installed: &Installed<'_>,
) -> Result<(Code, Findings), LoadError> {
    let file = installed
        .write()
        .map_err(|error| LoadError(format!("a temporary file can't be written: {error}")))?;
    let mut argument = OsString::from("--installed=");
    argument.push(file.path());
    let mut spec = spec.clone();
    for command in &mut spec.commands {
        command.push(argument.clone());
    }
    let (mut code, warnings) = Worker::inspect(&spec).await?;
    let note = code.sources.remove(FINDINGS).unwrap_or_default();
    let mut findings: Findings =
        serde_json::from_slice(note.strip_prefix(b"# ").unwrap_or_default())
            .map_err(|_| LoadError("that Python has another release of ConCoord".into()))?;
    findings.warnings.extend(warnings);
    findings.changed_class = take_changed_class(&mut code);
    Ok((code, findings))
}

impl Installed<'_> {
    fn write(&self) -> io::Result<NamedTempFile> {
        let methods = self.code.interfaces.iter().map(|interface| {
            let methods = interface.methods.iter().map(|it| (&it.name, it.read_only));
            (&interface.class, BTreeMap::from_iter(methods))
        });
        let sources = with_versions(self.code).sources;
        // A source file may have any encoding, so each byte becomes one character.
        let sources = sources
            .iter()
            .map(|(file, text)| (file, String::from_iter(text.iter().copied().map(char::from))));
        let description = json!({
            "methods": BTreeMap::from_iter(methods),
            "sources": BTreeMap::from_iter(sources),
            "indexes": self.indexes,
            "renamed": self.renamed,
            "keeps_missing": self.keeps_missing,
        });
        let file = NamedTempFile::new()?;
        std::fs::write(file.path(), description.to_string())?;
        Ok(file)
    }
}
