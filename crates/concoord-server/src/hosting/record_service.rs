//! Lets a worker read the store. Each process has a socket for that, and a thread that answers.

use std::io::{self, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use concoord_os::PolledSocket;
use concoord_protocol::worker::SECRET_TABLE;
use concoord_store::remote::Request;
use concoord_store::{Table, Tables};

use crate::storage::SharedStore;

/// A read that takes longer waits for the disk. Shorter ones count towards the limit of their unit, or a
/// loop of reads would have none.
const CACHED_READ: Duration = Duration::from_millis(1);

/// The tables that the processes of one worker read.
#[derive(Clone)]
pub(crate) struct WorkerTables(Arc<Shared>);

struct Shared {
    tables: Mutex<(SharedStore, Tables)>,
    reads: Mutex<Reads>,
}

#[derive(Clone, Copy, Default)]
struct Reads {
    /// When the request began that has no answer yet.
    open_since: Option<Instant>,
    /// How long the earlier ones have waited for the disk.
    waited: Duration,
}

impl Reads {
    fn waited(self) -> Duration {
        self.waited
            + self.open_since.map_or(Duration::ZERO, |it| it.elapsed().saturating_sub(CACHED_READ))
    }
}

/// Shuts down the socket of a process when dropped. Otherwise a forked child of that process would keep
/// the thread alive, and with it the store and the lock of the data folder.
pub(crate) struct SocketGuard(UnixStream);

impl Drop for SocketGuard {
    fn drop(&mut self) {
        drop(self.0.shutdown(Shutdown::Both));
    }
}

impl WorkerTables {
    pub(crate) fn new(store: SharedStore, tables: Tables) -> Self {
        Self(Arc::new(Shared { tables: Mutex::new((store, tables)), reads: Mutex::default() }))
    }

    fn lock(&self) -> MutexGuard<'_, (SharedStore, Tables)> {
        self.0.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn store(&self) -> SharedStore {
        self.lock().0.clone()
    }

    pub(crate) fn all(&self) -> Tables {
        self.lock().1.clone()
    }

    /// Replaces the store and the tables. A process that has read them must open them again.
    pub(crate) fn replace(&self, store: SharedStore, tables: Tables) {
        *self.lock() = (store, tables);
    }

    /// Returns the table of a class, which may be a new one.
    pub(crate) fn of(&self, class: &str) -> Table {
        self.lock().1.entry(class.into()).or_default().clone()
    }

    /// Returns the tables of these classes, and gives up all others.
    pub(crate) fn keep(&self, classes: &[String]) -> Tables {
        let tables: Tables = classes.iter().map(|class| (class.clone(), self.of(class))).collect();
        self.lock().1.clone_from(&tables);
        tables
    }

    /// Returns for how long the processes have waited for the disk so far.
    pub(crate) fn disk_time(&self) -> Duration {
        self.reads().waited()
    }

    fn reads(&self) -> MutexGuard<'_, Reads> {
        self.0.reads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a thread for a new process. Returns the process's end of the socket, and a guard that
    /// ends the thread.
    pub(crate) fn serve(&self) -> io::Result<(OwnedFd, SocketGuard)> {
        let (ours, theirs) = UnixStream::pair()?;
        let (this, guard) = (self.clone(), SocketGuard(ours.try_clone()?));
        // Shuts the socket down if the thread ends first; `guard` would keep it open.
        let thread_guard = SocketGuard(ours.try_clone()?);
        std::thread::Builder::new().name("records".into()).spawn(move || {
            let _guard = thread_guard;
            this.answer(PolledSocket(ours))
        })?;
        Ok((theirs.into(), guard))
    }

    fn answer(&self, socket: PolledSocket) -> io::Result<()> {
        let mut requests = BufReader::new(socket);
        loop {
            let request = Request::receive(&mut requests)?;
            self.reads().open_since = Some(Instant::now());
            let shared = self.store();
            let answer = if request.table == SECRET_TABLE {
                shared.secret.answer(&request)
            } else {
                let table = self.of(&request.table);
                shared.store.reader().and_then(|it| request.answer(&it, &table))
            };
            let sent = match answer {
                Ok(answer) => requests.get_mut().write_all(&answer),
                // The process waits until the replica ends it.
                Err(error) => {
                    shared.report(&error);
                    requests.read_exact(&mut [0])
                }
            };
            let mut reads = self.reads();
            *reads = Reads { open_since: None, waited: reads.waited() };
            sent?;
        }
    }
}

#[cfg(test)]
mod tests {
    use concoord_test::until;

    use super::*;

    #[test]
    fn guard_releases_the_store_although_the_socket_stays_open() {
        let tables = WorkerTables::new(SharedStore::detached(), Tables::new());
        let (_socket, guard) = tables.serve().unwrap();
        assert_eq!(Arc::strong_count(&tables.0), 2);
        drop(guard);
        until("the thread has ended", || Arc::strong_count(&tables.0) == 1);
    }
}
