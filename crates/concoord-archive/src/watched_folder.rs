//! Adds a time limit to the operations on an archive's folder, because a system call on a network
//! mount may never return.
//!
//! Each operation runs in its own thread. That thread refers only to the folder, so it is safe to
//! abandon if it hangs. While an abandoned thread still runs, later operations fail at once. So
//! hanging threads don't pile up, and operations can't overtake each other.

use std::io::{self, ErrorKind};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::files::{Files, Interrupt, POLL};
use crate::folder::Folder;

/// An operation fails once it has made no progress for this long.
const TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 20 });

pub(crate) struct WatchedFolder {
    folder: Arc<Folder>,
    interrupt: Interrupt,
    /// The thread of the last operation that timed out or was interrupted. It may still be running.
    abandoned: Mutex<Option<JoinHandle<()>>>,
}

impl WatchedFolder {
    pub(crate) fn new(folder: Folder, interrupt: Interrupt) -> Self {
        Self { folder: Arc::new(folder), interrupt, abandoned: Mutex::default() }
    }

    fn run<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&Folder) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let mut abandoned = self.abandoned.lock().unwrap_or_else(PoisonError::into_inner);
        if abandoned.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return Err(hanging());
        }
        let (sender, receiver) = channel();
        let folder = Arc::clone(&self.folder);
        let work = move || drop(sender.send(operation(&folder)));
        let thread = thread::Builder::new().name("archive folder".into()).spawn(work)?;
        let mut progress = self.folder.progress();
        let mut deadline = Instant::now() + TIMEOUT;
        let error = loop {
            match receiver.recv_timeout(POLL) {
                Ok(result) => return result,
                Err(RecvTimeoutError::Disconnected) => {
                    break io::Error::other("internal error: the folder's thread has panicked");
                }
                Err(RecvTimeoutError::Timeout) => {}
            }
            if let Err(error) = (self.interrupt)() {
                break error;
            }
            if self.folder.progress() > progress {
                progress = self.folder.progress();
                deadline = Instant::now() + TIMEOUT;
            } else if Instant::now() > deadline {
                break hanging();
            }
        };
        *abandoned = Some(thread);
        Err(error)
    }
}

fn hanging() -> io::Error {
    io::Error::new(ErrorKind::TimedOut, "its file system does not answer: check the mount")
}

impl Files for WatchedFolder {
    fn create(&self) -> io::Result<()> {
        self.run(Folder::create)
    }

    fn put(&self, name: &str, content: Bytes) -> io::Result<()> {
        let name = name.to_owned();
        self.run(move |folder| folder.put(&name, &content))
    }

    fn get(&self, name: &str, _: u64) -> io::Result<Bytes> {
        let name = name.to_owned();
        self.run(move |folder| folder.get(&name))
    }

    fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        let name = folder.to_owned();
        self.run(move |folder| folder.list(&name))
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        let name = name.to_owned();
        self.run(move |folder| folder.delete(&name))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::*;

    /// Simulates a hanging network mount with a named pipe: opening the pipe blocks until another
    /// thread opens it for writing.
    #[test]
    fn hanging_operation_is_given_up_and_stops_later_ones_until_it_ends() {
        let interrupts: [(Interrupt, _); 2] = [
            (Arc::new(|| Ok(())), ErrorKind::TimedOut),
            (Arc::new(|| Err(ErrorKind::Interrupted.into())), ErrorKind::Interrupted),
        ];
        for (interrupt, expected) in interrupts {
            let root = tempfile::tempdir().unwrap();
            let pipe = root.path().join("pipe");
            assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
            let files = WatchedFolder::new(Folder::new(root.path().into()), interrupt);
            assert_eq!(files.get("pipe", 0).unwrap_err().kind(), expected);
            assert_eq!(files.delete("pipe").unwrap_err().kind(), ErrorKind::TimedOut);
            fs::write(&pipe, "").unwrap();
            while files.delete("pipe").is_err() {
                thread::sleep(POLL);
            }
            assert!(!pipe.exists());
        }
    }
}
