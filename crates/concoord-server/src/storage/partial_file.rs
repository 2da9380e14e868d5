//! Reads and writes the file that holds the [last partial
//! checkpoint](concoord_core::journal::LastPartial). A partial checkpoint is taken while some
//! object can't be pickled, and its changes don't go into the store.
//!
//! The file contains the id of the replica, the changed records, and a checksum. A background
//! thread replaces the whole file at each write.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use concoord_core::journal::{LastPartial, PartialChanges, PartialWriter};
use concoord_protocol::view::ReplicaId;

use super::data_folder::{DataFolder, PARTIAL};
use super::file_io::{Kind, delete, write_whole};

/// How long a stopping replica waits for the last write of this file to finish.
const END_TIMEOUT: Duration = Duration::from_secs(10);

enum Request {
    Write(Option<Arc<PartialChanges>>),
    /// The replica is stopping. The thread drops this sender once it has handled all earlier
    /// requests, which tells the replica that the file is written.
    End(Sender<()>),
}

struct PartialFile(Sender<Request>);

impl PartialWriter for PartialFile {
    fn write(&self, changes: Option<Arc<PartialChanges>>) {
        drop(self.0.send(Request::Write(changes)));
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        let (ended_tx, ended_rx) = channel();
        drop(self.0.send(Request::End(ended_tx)));
        if ended_rx.recv_timeout(END_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!(
                "the disk is too slow: this replica stops before it has written the last partial \
                 checkpoint"
            );
        }
    }
}

/// Loads the last partial checkpoint (which lacks the objects that can't be pickled) from the data
/// folder, and starts the thread that writes later ones. Deletes the file if it is damaged, or if a
/// replica with another id has written it.
pub(super) fn open(folder: &Arc<DataFolder>, replica: ReplicaId) -> io::Result<LastPartial> {
    let path = folder.path().join(PARTIAL);
    let kept = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        read => decode(&read?, replica, &path),
    };
    if kept.is_none() {
        delete(&path, Kind::Partial)?;
    }
    let (requests_tx, requests_rx) = channel();
    let folder = Arc::downgrade(folder);
    let thread = thread::Builder::new().name("partial".into());
    thread.spawn(move || serve(&requests_rx, &folder, replica))?;
    Ok(LastPartial::open(Box::new(PartialFile(requests_tx)), kept.map(Arc::new)))
}

fn serve(requests: &Receiver<Request>, folder: &Weak<DataFolder>, replica: ReplicaId) {
    while let Ok(first) = requests.recv() {
        let mut latest = None;
        let mut end = None;
        for request in [first].into_iter().chain(requests.try_iter()) {
            match request {
                Request::Write(changes) => latest = Some(changes),
                Request::End(ended) => end = Some(ended),
            }
        }
        // Write only the newest changes. Holding a strong reference to the data folder keeps the
        // folder locked during the write.
        if let Some(changes) = latest
            && let Some(folder) = folder.upgrade()
        {
            let path = folder.path().join(PARTIAL);
            if let Err(error) = write(&path, replica, changes.as_deref()) {
                tracing::warn!("{} can't be written: {error}", path.display());
            }
        }
        drop(end);
    }
}

fn write(path: &Path, replica: ReplicaId, changes: Option<&PartialChanges>) -> io::Result<()> {
    let Some(changes) = changes else { return delete(path, Kind::Partial) };
    let content = postcard::to_vec(&(replica, changes)).map_err(io::Error::other)?;
    write_whole(path, Kind::Partial, |mut file| {
        file.write_all(&content)?;
        file.write_all(&crc32c::crc32c(&content).to_le_bytes())
    })
}

fn decode(bytes: &[u8], replica: ReplicaId, path: &Path) -> Option<PartialChanges> {
    let Some((owner, changes)) = checked_content(bytes) else {
        tracing::warn!(
            "{} is damaged: methods that are not deterministic may lose what they have written",
            path.display()
        );
        return None;
    };
    (owner == replica).then_some(changes)
}

fn checked_content(bytes: &[u8]) -> Option<(ReplicaId, PartialChanges)> {
    let (content, checksum) = bytes.split_last_chunk()?;
    if crc32c::crc32c(content) != u32::from_le_bytes(*checksum) {
        return None;
    }
    postcard::from_bytes(content).ok()
}
