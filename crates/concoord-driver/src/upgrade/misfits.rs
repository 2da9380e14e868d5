//! Collects the objects that don't fit the indexes of new code, so that a failed upgrade names all of them.
//!
//! They are an error only at the end: a call may correct an object meanwhile, and it is then migrated again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use concoord_protocol::call::ObjectName;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::base::classes::{Class, Index, Key};
use crate::objects::table::Objects;
use crate::objects::{index_entries, references};
use crate::python::errors::{grouped, quoted};

/// With more duplicate or invalid keys than this, an upgrade fails before its end.
const TOLERATED_MAX: usize = 10_000;

/// The error has at most so many lines of each kind.
const LINES_MAX: usize = 1000;

/// A line has at most so many names.
const NAMES_MAX: usize = 10;

const DUPLICATES: &str =
    "objects have the same key in a unique index. Change or remove all but one of each line";
const DANGLING: &str = "objects refer to these missing ones. Create those, or change or remove the objects that name them";
const INVALID: &str = "objects have invalid keys";

#[derive(Default)]
pub(crate) struct Misfits {
    /// The classes that were migrated.
    classes: BTreeSet<String>,
    /// The keys of unique indexes that have had two objects, each with the name of its index.
    duplicates: BTreeMap<DuplicateKey, String>,
    /// The objects with an invalid key, each with its error.
    invalid: BTreeMap<ObjectName, String>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DuplicateKey {
    class: String,
    /// The common beginning of the entries.
    common: Bytes,
}

impl Misfits {
    pub(super) fn note_class(&mut self, class: &Class) {
        self.classes.insert(class.name.clone());
    }

    pub(super) fn add_duplicate(&mut self, key: &Key, index: &Index, common: Bytes) {
        let duplicate = DuplicateKey { class: key.class.name.clone(), common };
        self.duplicates.insert(duplicate, index.python.0.to_string());
    }

    pub(super) fn add_invalid(&mut self, key: &Key, error: String) {
        self.invalid.insert(key.object_name(), error);
    }

    /// Notes that an object is migrated again.
    pub(super) fn forget(&mut self, key: &Key) {
        if !self.invalid.is_empty() {
            self.invalid.remove(&key.object_name());
        }
    }

    /// Fails early if there are very many.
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

    /// Fails if there are any. All classes must be complete.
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

    /// Describes the keys that still have two objects, and forgets the others.
    fn duplicate_lines(&mut self, py: Python<'_>, objects: &Objects) -> Vec<String> {
        let mut lines = Vec::new();
        self.duplicates.retain(|DuplicateKey { class, common }, index| {
            let class = objects.classes().named(class).expect("its objects were migrated");
            let names = index_entries::names(objects, class, common, NAMES_MAX + 1);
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
