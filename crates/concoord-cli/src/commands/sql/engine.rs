//! Runs the Python process in which DuckDB executes a query, and which prints the result.
//!
//! The standard input of that process is a socket, over which each side sends lines of JSON. The
//! command sends the [`Task`]. Python checks the query first, so that a mistake is reported before any
//! data is copied. Python then sends the text whose tables it needs, and the command answers with
//! their files. Python ends if the socket is closed.
//! `_tools/sql_command.py` is the other side.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Stdio};

use concoord_server::hosting::python_process;
use serde::Serialize;

use super::row_files;
use crate::exit::{Exit, Failure};

/// The format of a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Format {
    Table,
    Csv,
    Json,
    Parquet,
}

/// What the engine must do.
#[derive(Serialize)]
pub(super) struct Task<'a> {
    pub(super) query: &'a str,
    pub(super) format: Format,
    pub(super) exact_texts: bool,
}

/// The Python process. Dropping it ends the process.
pub(super) struct Engine(Child);

impl Engine {
    /// Runs a task, and returns its exit code. `copy` returns the files of the tables that a text
    /// names. The `result` goes to that file, or else to standard output.
    pub(super) fn run(
        python: &Path,
        task: &Task<'_>,
        result: Option<&File>,
        copy: impl FnOnce(&str) -> Result<Vec<File>, Failure>,
    ) -> Result<u8, Failure> {
        let unusable = |what: String| {
            let advice = "name a Python that has the package concoord-rs[sql] with --python";
            Failure::failed(format!("{} {what}: {advice}", python.display()))
        };
        let task = serde_json::to_string(task).map_err(Failure::failed)?;
        let (mut socket, theirs) = UnixStream::pair().map_err(Failure::failed)?;
        let result = result.map(File::try_clone).transpose().map_err(Failure::failed)?;
        let started = python_process::command(python)
            .args(python_process::arguments("concoord._tools.sql_command"))
            .stdin(OwnedFd::from(theirs))
            .stdout(result.map_or_else(Stdio::inherit, Stdio::from))
            .spawn();
        let mut engine = Self(started.map_err(|it| unusable(format!("can't be run ({it})")))?);

        // If the socket fails, Python has ended, and its exit code tells why.
        drop(writeln!(socket, "{task}"));
        let mut request = String::new();
        drop(BufReader::new(&socket).read_line(&mut request));
        if let Ok(text) = serde_json::from_str::<String>(&request) {
            row_files::send(&copy(&text)?, socket.as_fd()).map_err(Failure::failed)?;
        }
        let status = engine.0.wait().map_err(Failure::failed)?;
        match status.code() {
            Some(0) => Ok(0),
            Some(REPORTED) => Ok(Exit::Failed as u8),
            Some(code) if code == Exit::Refused as i32 => Ok(Exit::Refused as u8),
            Some(_) => Err(unusable("could not run the query".into())),
            None => Err(Failure::failed(format!("the process of the query has ended ({status})"))),
        }
    }
}

/// The exit code of Python after it has printed an error. Python itself uses 1 for any exception.
const REPORTED: i32 = 3;

impl Drop for Engine {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
