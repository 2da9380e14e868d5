//! The temporary files that have the rows of the tables, one row in each line.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use crate::backup::transfer::BUFFER_BYTES;

/// The private folder of a copy.
pub(super) struct RowFolder<'a> {
    path: &'a Path,
    files: usize,
}

pub(super) struct RowFile {
    /// The name within the folder.
    pub(super) name: String,
    /// The longest line. DuckDB needs a buffer of this size.
    pub(super) line_bytes_max: usize,
    path: PathBuf,
    writer: BufWriter<File>,
    /// The line that is being written.
    line: Vec<u8>,
}

impl<'a> RowFolder<'a> {
    pub(super) const fn new(path: &'a Path) -> Self {
        Self { path, files: 0 }
    }

    /// Creates an empty file. Files are numbered, so that no name of a user becomes a path.
    pub(super) fn create_file(&mut self) -> io::Result<RowFile> {
        self.files += 1;
        let name = format!("{}.jsonl", self.files);
        let path = self.path.join(&name);
        let writer = BufWriter::with_capacity(BUFFER_BYTES, File::create(&path)?);
        Ok(RowFile { name, line_bytes_max: 0, path, writer, line: Vec::new() })
    }
}

impl RowFile {
    /// Adds the line that `write` creates.
    pub(super) fn add(
        &mut self,
        write: impl FnOnce(&mut Vec<u8>) -> io::Result<()>,
    ) -> io::Result<()> {
        self.line.clear();
        write(&mut self.line)?;
        self.line.push(b'\n');
        self.line_bytes_max = self.line_bytes_max.max(self.line.len());
        self.writer.write_all(&self.line)
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }

    /// Frees the space of the file. If that fails, the file is deleted with its folder.
    pub(super) fn discard(self) {
        drop(fs::remove_file(self.path));
    }
}
