//! Ends the process of a replica with `--alone` whose data folder was deleted or replaced.
//!
//! The replica would otherwise answer writes that go to files without a name, and so lose them. A
//! folder that was only moved keeps its files, so nothing is lost. Its replica ends when it next needs
//! a new file.
//!
//! A thread checks the folder regularly. The storage also checks before it creates, renames or deletes a
//! file, so that it never changes another folder that has taken the path. Each replica, also one without
//! `--alone`, checks after each write of its log, and before it confirms that write.
//!
//! The file `lock` stands for the whole folder, since no replica ever deletes or renames that file.
//! `concoord/_client/folder/marker.py` applies the same rule in the programs.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

/// The name of the file that the replica of a data folder locks.
pub(super) const LOCK: &str = "lock";

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The data folder of this process.
static WATCHED: OnceLock<WatchedFolder> = OnceLock::new();

static IS_STOPPED: AtomicBool = AtomicBool::new(false);

/// Reports a reason, and exits at once. A last checkpoint would go to the folder that has the path now.
pub type EndProcess = fn(&str) -> !;

/// Starts a thread that checks the folder regularly. The replica must have opened the folder. Ends
/// the process if the folder can't be watched.
pub fn start(folder: &Path, end: EndProcess) {
    if let Err(error) = try_start(folder, end) {
        end(&format!("{} can't be watched, so its replica ends: {error}", folder.display()));
    }
}

fn try_start(folder: &Path, end: EndProcess) -> io::Result<()> {
    let lock = File::open(folder.join(LOCK))?;
    WATCHED.get_or_init(|| WatchedFolder { folder: folder.into(), lock, end });
    let watch = || {
        loop {
            thread::sleep(CHECK_INTERVAL);
            end_if_gone();
        }
    };
    thread::Builder::new().name("folder".into()).spawn(watch).map(drop)
}

/// Stops watching, because the replica has ended and the process continues.
pub fn stop() {
    IS_STOPPED.store(true, Ordering::SeqCst);
}

/// Ends the process if it watches a folder, and that folder was deleted or replaced.
pub fn end_if_gone() {
    let Some(watched) = WATCHED.get() else { return };
    if is_gone(&watched.folder, &watched.lock) && !IS_STOPPED.load(Ordering::SeqCst) {
        let folder = watched.folder.display();
        (watched.end)(&format!(
            "{folder} was deleted or replaced while it was open, so its replica ends"
        ));
    }
}

struct WatchedFolder {
    folder: PathBuf,
    /// While this file is open, no other file can get its inode.
    lock: File,
    end: EndProcess,
}

/// Returns whether the folder in which `lock` was opened was deleted or replaced.
pub(super) fn is_gone(folder: &Path, lock: &File) -> bool {
    // Other errors, such as those of a failing disk, prove nothing.
    let Ok(opened) = lock.metadata() else { return false };
    match folder.join(LOCK).metadata() {
        Ok(found) => found.dev() != opened.dev() || found.ino() != opened.ino(),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            opened.nlink() == 0 || folder.exists()
        }
        Err(_) => false,
    }
}
