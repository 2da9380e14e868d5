//! Starts a child, and reaps all children of this process.
//!
//! This process adopts the orphans of its child. An orphan that has ended stays a zombie until it
//! is reaped, and a zombie looks alive to `kill -0`. A wait for any child may also return the child
//! that was started here. So no other code of the process may start or wait for children.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use concoord_os::track_descendants;
use rustix::process::{Pid, Signal, WaitOptions, wait};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::timeout;

use crate::signals::send;

/// How often children are reaped without a signal. The parent may have blocked SIGCHLD.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The child that this process has started. Dropping it kills the child.
pub(super) struct Reaper {
    child: Pid,
    status: Option<ExitStatus>,
    exits: unix::Signal,
}

impl Reaper {
    /// Starts a command whose descendants this process can find.
    pub(super) fn spawn(command: &mut Command) -> io::Result<Self> {
        if let Err(error) = track_descendants(command) {
            tracing::debug!("processes whose parents have ended may not be found: {error}");
        }
        let exits = unix::signal(SignalKind::child())?;
        Ok(Self { child: Pid::from_child(&command.spawn()?), status: None, exits })
    }

    /// Returns the id of the child until it is reaped. Then another process may get the id.
    pub(super) fn pid(&self) -> Option<Pid> {
        self.status.is_none().then_some(self.child)
    }

    /// Waits until the child ends, and reaps adopted processes meanwhile. It may be cancelled.
    pub(super) async fn wait(&mut self) -> ExitStatus {
        loop {
            self.reap();
            if let Some(status) = self.status {
                return status;
            }
            timeout(POLL_INTERVAL, self.exits.recv()).await.unwrap_or_default();
        }
    }

    /// Reaps all children that have ended.
    pub(super) fn reap(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if self.pid() == Some(pid) {
                self.status = Some(ExitStatus::from_raw(status.as_raw()));
            }
        }
    }
}

impl Drop for Reaper {
    fn drop(&mut self) {
        if let Some(pid) = self.pid() {
            send(pid, Signal::KILL);
        }
    }
}
