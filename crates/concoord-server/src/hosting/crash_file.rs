//! The file of a [`CrashRecord`].
//!
//! It has two lines, which are overwritten in place: the worker's progress, and the evidence about
//! suspects. Each has a checksum, and JSON with the id of the replica.
//!
//! A thread syncs the file after each progress, so that finished steps are still known after a power
//! failure. A line that such a failure has damaged counts as missing. Write errors are ignored: the
//! replica can do without the file.

use std::cell::RefCell;
use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use concoord_core::journal::{CrashRecord, Evidence, EvidenceWriter};
use concoord_protocol::view::ReplicaId;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Length of the first line.
const PROGRESS_BYTES: usize = 64;

/// Maximum bytes that are read.
const FILE_BYTES_MAX: u64 = 16 << 10;

/// How long a replica that stops waits to learn whether its worker is dying. The kernel frees the
/// memory of a process before it reports its end, and systemd may be faster.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Continues the record in that file. `last_index` is the last entry in the replica's log.
pub(crate) fn open(path: &Path, replica: ReplicaId, boot: String, last_index: u64) -> CrashRecord {
    match CrashFile::open(path, replica) {
        Ok((file, found)) => CrashRecord::open(Box::new(file), found, boot, last_index),
        Err(error) => {
            let path = path.display();
            tracing::warn!("calls that kill this replica can't be found: {path}: {error}");
            CrashRecord::default()
        }
    }
}

/// Records that the replica stops. Its worker must still be supervised.
pub(crate) async fn close(record: &RefCell<CrashRecord>) {
    let running = record.borrow().running();
    let end = Instant::now() + STOP_TIMEOUT;
    while running.is_some() && record.borrow().running() == running && Instant::now() < end {
        tokio::time::sleep(STOP_POLL_INTERVAL).await;
    }
    record.borrow_mut().stop();
}

struct CrashFile {
    file: File,
    replica: ReplicaId,
    /// To the thread that writes the progress, so that a slow disk delays no call.
    progress_tx: SyncSender<u64>,
}

impl CrashFile {
    /// Opens or creates the file. Also returns the evidence and the progress in it, if this replica
    /// has written them.
    fn open(path: &Path, replica: ReplicaId) -> io::Result<(Self, Option<(Evidence, u64)>)> {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).mode(0o600).open(path)?;
        let mut bytes = Vec::new();
        (&file).take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
        let (progress, evidence) = bytes.split_at_checked(PROGRESS_BYTES).unwrap_or_default();
        let progress = decode(progress, replica).unwrap_or(0);
        let found = decode(evidence, replica).map(|evidence| (evidence, progress));

        let (progress_tx, progress_rx) = sync_channel::<u64>(1);
        let copy = file.try_clone()?;
        thread::Builder::new().name("crash-record".into()).spawn(move || {
            for step in progress_rx {
                let line = format!("{:1$}\n", encode(&step, replica), PROGRESS_BYTES - 1);
                drop(copy.write_all_at(line.as_bytes(), 0).and_then(|()| copy.sync_data()));
            }
        })?;
        Ok((Self { file, replica, progress_tx }, found))
    }
}

impl EvidenceWriter for CrashFile {
    fn write_progress(&self, step: u64) -> bool {
        self.progress_tx.try_send(step).is_ok()
    }

    fn write(&self, evidence: &Evidence) {
        let line = encode(evidence, self.replica) + "\n";
        drop(self.file.write_all_at(line.as_bytes(), PROGRESS_BYTES as u64));
    }
}

fn encode(value: &impl Serialize, replica: ReplicaId) -> String {
    let json = serde_json::to_string(&(replica, value)).expect("it has no maps");
    format!("{:08x} {json}", crc32c::crc32c(json.as_bytes()))
}

/// Decodes the first line. The rest of a longer, earlier one may follow it.
fn decode<T: DeserializeOwned>(bytes: &[u8], replica: ReplicaId) -> Option<T> {
    let line = str::from_utf8(bytes.split(|byte| *byte == b'\n').next()?).ok()?;
    let (checksum, json) = line.trim_end().split_once(' ')?;
    let (owner, value): (ReplicaId, T) = serde_json::from_str(json).ok()?;
    let is_whole = u32::from_str_radix(checksum, 16) == Ok(crc32c::crc32c(json.as_bytes()));
    (is_whole && owner == replica).then_some(value)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const REPLICA: ReplicaId = ReplicaId(1);

    /// Returns the progress in the file, if that has evidence of this replica.
    fn found(path: &Path, replica: ReplicaId) -> Option<u64> {
        CrashFile::open(path, replica).unwrap().1.map(|(_, progress)| progress)
    }

    #[test]
    fn progress_is_written_beside_the_evidence() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("record");
        assert_eq!(found(&path, REPLICA), None);
        let mut record = open(&path, REPLICA, "boot".into(), 0);
        assert_eq!(found(&path, REPLICA), Some(0));
        record.record_progress(9, Duration::ZERO);
        concoord_test::until("it is written", || found(&path, REPLICA) == Some(9));
    }

    #[test]
    fn damaged_record_and_that_of_another_replica_are_ignored() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("record");
        open(&path, REPLICA, "boot".into(), 0);
        assert_eq!((found(&path, REPLICA), found(&path, ReplicaId(2))), (Some(0), None));
        let whole = fs::read(&path).unwrap();
        for at in PROGRESS_BYTES..whole.len() - 1 {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            for bytes in [&changed[..], &whole[..at]] {
                fs::write(&path, bytes).unwrap();
                assert_eq!(found(&path, REPLICA), None, "byte {at}");
            }
        }
    }
}
