//! Proves that the process of a peer on this machine has ended.
//!
//! If a cluster has two members and one is silent, the other one may continue alone only if the
//! silent one is dead, not slow. The kernel proves this for a process of the same host:
//! see [`watch_exit`]. A process that is stopped, swapped out or disconnected does not count as
//! dead.
//!
//! The driver owns [`ProcessWatch`], and the replica decides which processes to watch. The end of a
//! process goes to the inbox.

use std::io;
use std::time::Duration;

use concoord_core::replica::Event;
use concoord_os::{ProcessIdentity, own_identity, watch_exit};
use concoord_protocol::view::{Process, ReplicaId};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::node::inbox::Inbox;
use crate::task::Task;

/// Pause before watching a process is tried again. File descriptors may have run out temporarily.
const RETRY: Duration = Duration::from_secs(1);

/// Returns the identity of this process, by which others can watch it. Returns `None` if the system
/// does not provide it.
pub(crate) fn own_process() -> Option<Process> {
    let ProcessIdentity { boot, namespace, pid, started } = own_identity()?;
    Some(Process { boot, namespace, pid, started })
}

/// Waits until that process, of this boot and pid namespace, has ended.
///
/// # Errors
/// If the process can't be watched. This does not prove that it has ended.
async fn wait_for_exit(process: &Process) -> io::Result<()> {
    let Some(exit) = watch_exit(process.pid, process.started)? else { return Ok(()) };
    #[expect(
        deprecated,
        reason = "its replacement is unsafe because a descriptor may be closed early; an owned descriptor can't be"
    )]
    let exit = AsyncFd::with_interest(exit, Interest::READABLE)?;
    exit.readable().await.map(drop)
}

/// Watches the processes of peers.
pub(crate) struct ProcessWatch {
    own: Option<Process>,
    inbox: Inbox,
    watched: Vec<(ReplicaId, Process, Task)>,
}

impl ProcessWatch {
    pub(crate) const fn new(own: Option<Process>, inbox: Inbox) -> Self {
        Self { own, inbox, watched: Vec::new() }
    }

    /// Posts [`Event::PeerDead`] when that process of that replica has ended. Does nothing if the
    /// process can't be watched from here.
    pub(crate) fn watch(&mut self, id: ReplicaId, process: Process) {
        self.watched.retain(|(.., task)| !task.is_finished());
        let is_watched = self.watched.iter().any(|(of, known, _)| *of == id && *known == process);
        if is_watched || !self.can_watch(&process) {
            return;
        }
        let task = Task::spawn(watch(self.inbox.clone(), id, process.clone()));
        self.watched.push((id, process, task));
    }

    fn can_watch(&self, process: &Process) -> bool {
        self.own.as_ref().is_some_and(|own| {
            own.boot == process.boot
                && own.namespace == process.namespace
                // In tests, several replicas share one process. Its end proves nothing about them.
                && own.pid != process.pid
        })
    }
}

async fn watch(inbox: Inbox, id: ReplicaId, process: Process) {
    while let Err(error) = wait_for_exit(&process).await {
        tracing::debug!("process {} of replica {id} can't be watched: {error}", process.pid);
        tokio::time::sleep(RETRY).await;
    }
    tracing::debug!("process {} of replica {id} has ended", process.pid);
    inbox.post(Event::PeerDead(id, process));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_processes_of_the_same_boot_and_namespace_are_watched() {
        let own = own_process().unwrap();
        let watch = ProcessWatch::new(Some(own.clone()), Inbox::default());
        let peer = Process { pid: own.pid + 1, ..own };
        assert!(watch.can_watch(&peer));
        assert!(!ProcessWatch::new(None, Inbox::default()).can_watch(&peer));
        assert!(!watch.can_watch(&Process { namespace: 1, ..peer.clone() }));
        assert!(!watch.can_watch(&Process { boot: "another".into(), ..peer }));
    }
}
