//! Backups during a run. Each needs a checkpoint, so the faults hit stores that are being written
//! and read. The calls of a run alone would be too few for that.

use std::process::{Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use concoord_test::until;

/// The pause between two backups.
const PAUSE: Duration = Duration::from_millis(200);

/// Requests a backup from one of these replicas. Returns whether it has arrived.
pub(crate) fn take_backup(bootstrap: &str, timeout: &str) -> bool {
    let mut command = Command::new(env!("CARGO_BIN_EXE_concoord"));
    command.args(["snapshot", "save", "-", "--timeout", timeout, "-b", bootstrap]);
    let status = command.stdout(Stdio::null()).stderr(Stdio::null()).status();
    status.expect("the program runs").success()
}

/// A thread that requests one backup after the other. Faults may make them fail.
pub(crate) struct Backups {
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

impl Backups {
    /// Returns after the first backup.
    pub(crate) fn start(bootstrap: String) -> Self {
        until("a backup succeeds", || take_backup(&bootstrap, "2s"));
        let (stop, stopped) = channel();
        let thread = thread::spawn(move || {
            while stopped.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
                take_backup(&bootstrap, "2s");
            }
        });
        Self { stop, thread }
    }

    pub(crate) fn stop(self) {
        drop(self.stop);
        self.thread.join().expect("it does not panic");
    }
}
