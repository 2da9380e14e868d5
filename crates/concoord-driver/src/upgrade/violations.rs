//! Collects the objects that violate the indexes of the new code, so that a failed upgrade can name
//! all of them. An object may have an invalid key, a duplicate key in a unique index, or a
//! reference to a missing object.
//!
//! A violation becomes an error only at the end of the migration. Until then, a call may still
//! correct the object, which is then migrated again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use concoord_protocol::call::ObjectName;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::base::classes::{Class, Index, Key};
use crate::objects::table::Objects;
use crate::objects::{index_entries, references};
use crate::python::errors::{grouped, quoted};

/// If more keys than this are duplicates, or more than this are invalid, the upgrade fails at once
/// instead of migrating the remaining objects.
const TOLERATED_MAX: usize = 10_000;

/// The error message has at most this many lines for each kind of violation.
const LINES_MAX: usize = 1000;

/// A line about a duplicate key names at most this many objects.
const NAMES_MAX: usize = 10;

const DUPLICATES: &str =
    "objects have the same key in a unique index. Change or remove all but one of each line";
const DANGLING: &str = "objects refer to these missing ones. Create those, or change or remove the objects that name them";
const INVALID: &str = "objects have invalid keys";

#[derive(Default)]
pub(crate) struct Violations {
    /// The names of the classes that were migrated.
    classes: BTreeSet<String>,
    /// The keys in unique indexes that two objects have shared at some time during the migration,
    /// each with a description of its index.
    duplicates: BTreeMap<DuplicateKey, String>,
    /// The objects that have an invalid key, each with its error message.
    invalid: BTreeMap<ObjectName, String>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DuplicateKey {
    class: String,
    /// The record keys of the duplicate entries, without the object's name at their end. There is
    /// one for each spelling of the key, such as `7` and `"7"` in a reference.
    prefixes: Vec<Bytes>,
}

impl Violations {
    pub(super) fn note_class(&mut self, class: &Class) {
        self.classes.insert(class.name.clone());
    }

    pub(super) fn add_duplicate(&mut self, key: &Key, index: &Index, prefixes: Vec<Bytes>) {
        let duplicate = DuplicateKey { class: key.class.name.clone(), prefixes };
        self.duplicates.insert(duplicate, index.python.0.to_string());
    }

    pub(super) fn add_invalid(&mut self, key: &Key, error: String) {
        self.invalid.insert(key.object_name(), error);
    }

    /// Forgets that an object had an invalid key, because the object is being migrated again.
    pub(super) fn forget(&mut self, key: &Key) {
        if !self.invalid.is_empty() {
            self.invalid.remove(&key.object_name());
        }
    }

    /// Fails before the end of the migration if there are more than [`TOLERATED_MAX`] duplicate
    /// keys or invalid keys.
    pub(super) fn check_number(&mut self, py: Python<'_>, objects: &Objects) -> PyResult<()> {
        if self.duplicates.len() <= 2 * TOLERATED_MAX && self.invalid.len() <= TOLERATED_MAX {
            return Ok(());
        }
        let duplicates = self.duplicate_lines(py, objects);
        if duplicates.len() <= TOLERATED_MAX && self.invalid.len() <= TOLERATED_MAX {
            return Ok(());
        }
        self.report(&duplicates, &[])
    }

    /// Fails if any object has an invalid key, a duplicate key, or a reference to a missing object.
    /// Call this only after all classes are migrated.
    pub(super) fn check_all(&mut self, py: Python<'_>, objects: &Objects) -> PyResult<()> {
        let mut dangling = Vec::new();
        for name in &self.classes {
            let class = objects.classes().named(name)?;
            for index in &class.indexes {
                let count = LINES_MAX + 1 - dangling.len();
                dangling.extend(references::dangling(py, objects, class, index, count)?);
            }
        }
        let duplicates = self.duplicate_lines(py, objects);
        self.report(&duplicates, &dangling)
    }

    /// Returns one line of the error message for each key that several objects still share. Forgets
    /// the keys that are no longer shared.
    fn duplicate_lines(&mut self, py: Python<'_>, objects: &Objects) -> Vec<String> {
        let mut lines = Vec::new();
        self.duplicates.retain(|DuplicateKey { class, prefixes }, index| {
            let class = objects.classes().named(class).expect("its objects were migrated");
            let names: BTreeSet<String> = prefixes
                .iter()
                .flat_map(|it| index_entries::names(objects, class, it, NAMES_MAX + 1))
                .collect();
            if names.len() < 2 {
                return false;
            }
            let rest = if names.len() > NAMES_MAX { " and more" } else { "" };
            let shown = names.iter().take(NAMES_MAX).map(|it| format!("{:.80}", quoted(py, it)));
            lines.push(format!("{index}: {}{rest}", Vec::from_iter(shown).join(", ")));
            true
        });
        lines
    }

    fn report(&self, duplicates: &[String], dangling: &[String]) -> PyResult<()> {
        let invalid = Vec::from_iter(self.invalid.values().map(|it| format!("{it:.400}")));
        let sections = [
            section(INVALID, &invalid),
            section(DUPLICATES, duplicates),
            section(DANGLING, dangling),
        ];
        let sections = Vec::from_iter(sections.into_iter().flatten());
        if sections.is_empty() { Ok(()) } else { Err(PyValueError::new_err(sections.join("\n"))) }
    }
}

fn section(title: &str, lines: &[String]) -> Option<String> {
    if lines.is_empty() {
        return None;
    }
    let mut shown = Vec::from_iter(lines.iter().take(LINES_MAX).cloned());
    if lines.len() > LINES_MAX {
        shown.push(format!("and more than these {}", grouped(LINES_MAX)));
    }
    Some(format!("{title}:\n  {}", shown.join("\n  ")))
}
