//! The *notes* of a [`Code`]: generated files among its sources, with facts that later code needs.
//!
//! Workers write and read most notes; `concoord/_base/code_notes.py` lists those. Notes are no part of the
//! fingerprint. Workers of release 2.3 would count them as source files, so a cluster stores notes only
//! from version 5 on.

use bytes::Bytes;

use crate::code::{Code, INDEX_ENTRIES, READY_MADE_FOLDER, Sources};

const NOTES: &str = "concoord/notes/";

/// The note with all migrations that have run.
pub const RUN_MIGRATIONS: &str = "concoord/notes/run_migrations.py";

/// The note with the digests of earlier versions of the source files. `concoord upgrade` writes it.
pub const EARLIER_FILES: &str = "concoord/notes/earlier_files.py";

/// The folder of the *outlines*. An outline describes the classes of one module as data, such as the
/// fields of a dataclass. With the outlines, objects can be converted although their old code no longer
/// runs. Below this folder, each outline has the path of its module.
pub const OUTLINES: &str = "concoord/notes/outlines/";

/// The note with the description of each [absent](Code::is_absent) class.
pub const ABSENT_CLASSES: &str = "concoord/notes/absent_classes.py";

/// The list of the packages that only methods import. This file defines no class.
const METHOD_IMPORTS: &str = "concoord/method_imports.py";

/// Precedes the names of the old code's notes, which a worker gets for a conversion.
const OF_OLD_CODE: &str = "concoord/notes/old/";

impl Code {
    /// Returns whether the module of each class has an [outline](OUTLINES). Code that release 2.3 or an
    /// earlier one has installed has none, and a later upgrade may have kept a part of such code.
    #[must_use]
    pub fn has_outlines(&self) -> bool {
        let mut classes = self.classes().into_iter().filter(|class| !self.is_absent(class));
        classes.all(|class| {
            let module = class.rsplit_once('.').map_or("", |(module, _)| module);
            self.has_outline(&module.replace('.', "/"))
        })
    }

    /// Returns whether the outlines tell the old fields of all classes that the `new` code may have
    /// changed. A module that only a method imports has no outline, so it must not have changed.
    #[must_use]
    pub fn has_outlines_for(&self, new: &Self) -> bool {
        let is_known = |(file, text): (String, Bytes)| {
            let module = file.trim_end_matches(".py").trim_end_matches("/__init__");
            file == METHOD_IMPORTS
                || self.has_outline(module)
                || new.sources.get(&file).is_none_or(|it| *it == text)
        };
        self.has_outlines() && self.python_files().into_iter().all(is_known)
    }

    /// `module` is the path of the module without `.py`.
    fn has_outline(&self, module: &str) -> bool {
        self.sources.contains_key(&format!("{OUTLINES}{module}.py"))
    }

    /// Returns whether the user's files may declare indexes that have their entries by the rule of an
    /// earlier release: see [`INDEX_ENTRIES`]. Only a worker can tell whether they do.
    #[must_use]
    pub fn may_have_old_indexes(&self) -> bool {
        let is_of_user = |file: &String| {
            file.strip_suffix(".py").is_some_and(|it| !it.starts_with(READY_MADE_FOLDER))
        };
        !self.sources.contains_key(INDEX_ENTRIES) && self.sources.keys().any(is_of_user)
    }

    /// Returns whether the code has any note.
    #[must_use]
    pub fn has_notes(&self) -> bool {
        self.sources.keys().any(|file| file.starts_with(NOTES))
    }

    /// Returns the source files, without the notes.
    #[must_use]
    pub fn python_files(&self) -> Sources {
        let mut files = self.sources.clone();
        files.retain(|file, _| !file.starts_with(NOTES));
        files
    }

    /// Returns this code without its notes.
    #[must_use]
    pub fn without_notes(&self) -> Self {
        Self { sources: self.python_files(), ..self.clone() }
    }

    /// Returns this code with the notes of the `old` code beside its own, for the worker that exports
    /// the objects in a conversion.
    #[must_use]
    pub fn with_notes_of(&self, old: &Self) -> Self {
        let mut code = self.clone();
        for (file, text) in old.sources.iter().filter(|(file, _)| file.starts_with(NOTES)) {
            code.sources.insert(format!("{OF_OLD_CODE}{file}"), text.clone());
        }
        code
    }
}
