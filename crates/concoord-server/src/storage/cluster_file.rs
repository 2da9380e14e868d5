//! The file `cluster` of a default data folder: the id of its cluster, and all names of its classes.
//!
//! A start without `--data-dir` reads these files to find its folder. The file is only a shortcut. If it
//! is missing, as in a folder of 2.x, the checkpoint and the log have the same facts, except for the
//! built-in classes of `-o`.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::path::Path;

use concoord_protocol::view::ClusterId;

use super::file_io::{Kind, write_whole};

pub(super) const CLUSTER: &str = "cluster";

/// The cluster that a data folder belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FolderCluster {
    /// Its id.
    pub id: ClusterId,
    /// The classes that it was given, with their present and their former names.
    pub classes: BTreeSet<String>,
}

impl FolderCluster {
    /// Reads the file of that folder. Returns `None` if there is no valid one.
    #[must_use]
    pub fn read(folder: &Path) -> Option<Self> {
        let text = fs::read_to_string(folder.join(CLUSTER)).ok()?;
        let mut lines = text.lines();
        let id = u64::from_str_radix(lines.next()?.strip_prefix("cluster ")?, 16).ok()?;
        let classes = lines.map(|line| line.strip_prefix("class ").map(String::from));
        Some(Self { id: ClusterId(id), classes: classes.collect::<Option<_>>()? })
    }

    /// Writes the id to the file of that folder, and adds the classes to those that it has.
    pub(crate) fn merge_into(mut self, folder: &Path) -> io::Result<()> {
        let old = Self::read(folder);
        self.classes.extend(old.iter().flat_map(|old| old.classes.iter().cloned()));
        if old.as_ref() == Some(&self) { Ok(()) } else { self.write(folder) }
    }

    pub(super) fn write(&self, folder: &Path) -> io::Result<()> {
        let mut lines = vec![format!("cluster {}\n", self.id)];
        lines.extend(self.classes.iter().map(|class| format!("class {class}\n")));
        write_whole(&folder.join(CLUSTER), Kind::Identity, |mut file| {
            file.write_all(lines.concat().as_bytes())
        })
    }
}
