//! A private temporary folder, for the code of a replica, which opens the files of its folder by name.
//!
//! Prefer a file without a name, and drop the folder as soon as its files are open. Until then a
//! *cleaner* waits, which is a second process of this program. It deletes the folder if this process
//! dies, and it ignores the signals with which a terminal or systemd ends all processes of a program.

use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

use tempfile::TempDir;

use super::scratch_store::no_room;
use crate::exit::Failure;

/// The command that starts this program. It is set before any subcommand runs.
pub(crate) static OWN_PROGRAM: OnceLock<Vec<OsString>> = OnceLock::new();

const PREFIX: &str = "concoord-scratch-";

pub(crate) struct ScratchFolder {
    folder: TempDir,
    /// The last field, so that it outlives the folder.
    _cleaner: Cleaner,
}

/// The options of the cleaner.
#[derive(Debug, clap::Args)]
pub(crate) struct CleanerOptions {
    /// The temporary folder that is deleted when standard input ends
    folder: PathBuf,
}

struct Cleaner(Child);

impl ScratchFolder {
    pub(crate) fn new() -> Result<Self, Failure> {
        let mut builder = tempfile::Builder::new();
        builder.prefix(PREFIX).permissions(Permissions::from_mode(0o700));
        let folder = builder.tempdir().map_err(no_room)?;
        let cleaner = Cleaner::start(folder.path()).map_err(|error| {
            Failure::failed(format!("the process that deletes temporary files can't run: {error}"))
        })?;
        Ok(Self { folder, _cleaner: cleaner })
    }

    pub(crate) fn path(&self) -> &Path {
        self.folder.path()
    }
}

/// Is the cleaner: waits until the process that has started this one ends, and deletes its folder.
pub(crate) fn clean(CleanerOptions { folder }: &CleanerOptions) -> Result<(), Failure> {
    if !folder.file_name().is_some_and(|it| it.as_encoded_bytes().starts_with(PREFIX.as_bytes())) {
        return Err(Failure::usage("this command deletes only its own temporary folders"));
    }
    drop(io::copy(&mut io::stdin(), &mut io::sink()));
    fs::remove_dir_all(folder).map_err(Failure::failed)
}

impl Cleaner {
    fn start(folder: &Path) -> io::Result<Self> {
        let own_program = OWN_PROGRAM.get().and_then(|it| it.split_first());
        let (program, arguments) = own_program.ok_or(io::ErrorKind::NotFound)?;
        let mut command = Command::new(program);
        command.args(arguments).arg("clean-scratch").arg(folder).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        ignore_requests_to_end(&mut command);
        command.spawn().map(Self)
    }
}

impl Drop for Cleaner {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Makes a new process ignore SIGTERM, SIGHUP and SIGINT from its very start.
#[expect(unsafe_code, reason = "only `pre_exec` can change the signals of a new process")]
fn ignore_requests_to_end(command: &mut Command) {
    // SAFETY: `signal` may be called between `fork` and `exec`, and it installs no handler here.
    unsafe {
        command.pre_exec(|| {
            for signal in [libc::SIGTERM, libc::SIGHUP, libc::SIGINT] {
                libc::signal(signal, libc::SIG_IGN);
            }
            Ok(())
        });
    }
}
