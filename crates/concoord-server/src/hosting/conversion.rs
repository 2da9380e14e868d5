//! Converts stored objects whose code no longer runs on this host, for example after an update of
//! Python or of a package. A conversion is an upgrade that needs no worker with the old code.
//!
//! The objects are converted to the first of these *targets* that they fit:
//!
//! 1. The stored source files, with the present Python and packages.
//! 2. The files of this host, if the stored ones no longer import or can't load the objects.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;

use concoord_core::format::durable::Snapshot;
use concoord_protocol::code::Code;
use concoord_protocol::package_rule::PackageRule;

use crate::hosting::local_code::{BackupError, OldFields, migrate_snapshot};
use crate::hosting::next_code::{self, Installed};
use crate::hosting::worker::{LoadError, Worker};
use crate::node::config::{FieldMatching, ObjectSpec, WorkerSpec};
use crate::storage::SharedStore;

/// The codes that run on this host, and to which the objects of some stored code may be converted.
pub(crate) struct Conversion {
    stored: Arc<Code>,
    targets: Vec<Target>,
    /// Why each of the other targets does not load.
    failures: Vec<Failure>,
    /// The warnings about the files of this host.
    warnings: Vec<String>,
}

struct Target {
    files: Files,
    code: Code,
}

/// Where the source files of a target come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Files {
    Stored,
    Present,
}

#[derive(Debug)]
struct Failure {
    files: Files,
    error: BackupError,
}

/// The result of a conversion. Its tables are drafts in the store, so nothing has changed yet.
pub(crate) struct Converted {
    pub(crate) snapshot: Snapshot,
    pub(crate) code: Arc<Code>,
    /// What the objects were converted to, as in `Python 3.13, pydantic 2.12.0`.
    pub(crate) target: String,
}

/// Why the objects fit no target.
#[derive(Debug)]
pub(crate) struct ConversionError(Vec<Failure>);

impl ConversionError {
    /// Whether a full disk has stopped the conversion.
    pub(crate) fn lacks_space(&self) -> bool {
        self.0.iter().any(|failure| failure.error.lacks_space())
    }

    /// Whether only the old code could have told the names of the stored fields.
    pub(crate) fn lacks_field_names(&self) -> bool {
        self.0.iter().any(|failure| matches!(failure.error, BackupError::OwnCode(_)))
    }

    /// Whether the files of this host were tried.
    pub(crate) fn has_tried_present_files(&self) -> bool {
        self.0.iter().any(|failure| failure.files == Files::Present)
    }

    /// Returns the failure of the last target. Only the present files can be corrected, so the failure
    /// of the stored files matters only if there are no others.
    pub(crate) fn reason(&self) -> String {
        let last = self.0.iter().max_by_key(|failure| failure.files == Files::Present);
        let Failure { files, error } = last.expect("each target has failed");
        match (error, files) {
            (BackupError::OwnCode(error), _) => format!(
                "only the stored code knows the names of the stored fields, and it no longer imports: \
                 {error}"
            ),
            (BackupError::Migration(error), Files::Stored) => {
                format!("the stored code fails with the present Python and packages: {error}")
            }
            (BackupError::Migration(error), Files::Present) => {
                format!("the objects can't be converted to the present files: {error}")
            }
            (error, _) => error.to_string(),
        }
    }
}

impl Conversion {
    /// Loads the targets for the `stored` code, and writes nothing. The files of this host are a target
    /// only if `may_use_files`.
    pub(crate) async fn plan(
        stored: Arc<Code>,
        spec: &WorkerSpec,
        may_use_files: bool,
    ) -> Result<Self, ConversionError> {
        let mut this =
            Self { stored, targets: Vec::new(), failures: Vec::new(), warnings: Vec::new() };
        let loaded = Worker::inspect_stored(&spec.for_conversion(), &this.stored).await;
        this.add(Files::Stored, loaded, spec);
        if may_use_files {
            let loaded = this.load_present_files(spec).await;
            this.add(Files::Present, loaded, spec);
        }
        let lacks_space = this.failures.iter().any(|failure| failure.error.lacks_space());
        if this.targets.is_empty() || lacks_space {
            Err(ConversionError(this.failures))
        } else {
            Ok(this)
        }
    }

    /// Loads the stored classes from the files of this host, by the rules of an upgrade that keeps
    /// missing classes.
    async fn load_present_files(&mut self, spec: &WorkerSpec) -> Result<Code, LoadError> {
        let mut spec = WorkerSpec { classes: self.stored.classes(), ..spec.clone() };
        for command in &mut spec.commands {
            let kept = self.stored.renamed_values().into_iter();
            command.extend(kept.map(|(old, new)| format!("--kept={old}={new}").into()));
        }
        let renamed = &BTreeMap::new();
        let installed =
            Installed { code: &self.stored, renamed, indexes: None, keeps_missing: true };
        let (code, findings) = next_code::inspect(&spec, &installed).await?;
        if !findings.refusals.is_empty() {
            return Err(LoadError(findings.refusals.join("\n")));
        }
        self.warnings = [findings.warnings, findings.edited_migrations].concat();
        Ok(code)
    }

    fn add(&mut self, files: Files, loaded: Result<Code, LoadError>, spec: &WorkerSpec) {
        match loaded {
            Ok(mut code) => {
                let rule = spec.packages.unwrap_or_else(|| self.stored.fingerprint.package_rule());
                code.fingerprint = code.fingerprint.with_rule(rule);
                // The files of this host are often the stored ones.
                if self.targets.iter().all(|target| target.code.fingerprint != code.fingerprint) {
                    self.targets.push(Target { files, code });
                }
            }
            Err(error) => self.failures.push(Failure { files, error: error.into() }),
        }
    }

    /// Converts a snapshot of the stored code, whose tables are in `store`.
    pub(crate) async fn run(
        self,
        snapshot: &Snapshot,
        matching: FieldMatching,
        object: &ObjectSpec,
        store: &SharedStore,
    ) -> Result<Converted, ConversionError> {
        let Self { stored, targets, mut failures, warnings } = self;
        for Target { files, code } in targets {
            // The old code may still import, but then with other packages, whose classes may have other
            // fields. The outlines tell the fields with which the objects were written.
            let is_outlined = matching == FieldMatching::ByName && stored.has_outlines_for(&code);
            let fields = if is_outlined { OldFields::FromOutlines } else { matching.into() };
            let mut object = object.clone();
            if files == Files::Stored {
                // Such a worker runs no `__concoord_migrate__`. The objects have had the stored one.
                object.worker = object.worker.for_conversion();
            }
            let code = Arc::new(code);
            let target = (Arc::clone(&code), PackageRule::Exact);
            let migrated = migrate_snapshot(snapshot.clone(), target, fields, &object, store);
            match migrated.await {
                Ok(snapshot) => {
                    if files == Files::Present {
                        for warning in &warnings {
                            tracing::warn!("{warning}");
                        }
                    }
                    let target = differences(&stored, &code);
                    return Ok(Converted { snapshot, code, target });
                }
                // The objects may fit this target, so the next one must not get them instead.
                Err(error) if error.lacks_space() => {
                    return Err(ConversionError(vec![Failure { files, error }]));
                }
                Err(error) => failures.push(Failure { files, error }),
            }
        }
        Err(ConversionError(failures))
    }
}

/// Names the first few versions and files by which `new` differs from `old`.
fn differences(old: &Code, new: &Code) -> String {
    const NAMED_MAX: usize = 4;
    let mut names = Vec::new();
    let [old, new] = [old, new].map(|code| code.fingerprint.with_rule(PackageRule::Exact));
    for name in old.differing(&new) {
        match new.get(name) {
            Some(version) if version.starts_with("sha256 ") => {
                names.push(format!("the present {name}"));
            }
            Some(_) if name.starts_with("class ") => {}
            Some(version) => names.push(format!("{name} {version}")),
            None => {}
        }
    }
    if names.is_empty() {
        return "the present packages".into();
    }
    let unnamed = names.split_off(NAMED_MAX.min(names.len()));
    let mut text = names.join(", ");
    if !unnamed.is_empty() {
        write!(text, " and {} more", unnamed.len()).expect("a string takes any text");
    }
    text
}
