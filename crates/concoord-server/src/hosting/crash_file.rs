//! The file of a [crash record](concoord_core::journal::CrashRecord).
//!
//! It has two lines, which are overwritten in place: the worker's progress, and the evidence about
//! suspects. Each has a checksum, and JSON with the id of the replica. The file ends with the page that
//! the replica shares with its worker.
//!
//! A thread persists each progress, so that finished steps are still known after a power failure. A line
//! that such a failure has damaged counts as missing. Write errors are ignored: the replica can do
//! without the file.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use concoord_core::journal::{Evidence, EvidenceWriter};
use concoord_os::SharedPage;
use concoord_protocol::view::ReplicaId;
use rustix::fs::OFlags;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Length of the first line.
const PROGRESS_BYTES: usize = 64;

/// The space for both lines.
const LINES_BYTES: usize = 32 << 10;

const FILE_BYTES: usize = LINES_BYTES + SharedPage::BYTES;

pub(super) struct CrashFile {
    file: File,
    replica: ReplicaId,
    /// To the thread that writes the progress, so that a slow disk delays no call.
    progress_tx: SyncSender<u64>,
}

impl CrashFile {
    /// Opens or creates the file. Also returns the evidence and the progress in it, if this replica
    /// has written them.
    pub(super) fn open(
        path: &Path,
        replica: ReplicaId,
    ) -> io::Result<(Self, Option<Evidence>, u64)> {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).mode(0o600).open(path)?;
        let mut bytes = Vec::new();
        (&file).take(FILE_BYTES as u64).read_to_end(&mut bytes)?;
        // On a full disk, a hole in the page would crash the process that writes to it.
        (&file).write_all(&vec![0; FILE_BYTES - bytes.len()])?;
        let (progress, evidence) = bytes.split_at_checked(PROGRESS_BYTES).unwrap_or_default();
        let progress = decode(progress, replica).unwrap_or(0);
        let evidence = decode(evidence, replica);

        let (progress_tx, progress_rx) = sync_channel::<u64>(1);
        // A sync of the whole file would include the page, and the worker might have to wait for that.
        let copy = options.custom_flags(OFlags::DSYNC.bits().cast_signed()).open(path)?;
        thread::Builder::new().name("crash-record".into()).spawn(move || {
            for step in progress_rx {
                let line = format!("{:1$}\n", encode(&step, replica), PROGRESS_BYTES - 1);
                drop(copy.write_all_at(line.as_bytes(), 0));
            }
        })?;
        Ok((Self { file, replica, progress_tx }, evidence, progress))
    }

    pub(super) fn try_clone(&self) -> io::Result<File> {
        self.file.try_clone()
    }
}

impl EvidenceWriter for CrashFile {
    fn write_progress(&self, step: u64) -> bool {
        self.progress_tx.try_send(step).is_ok()
    }

    fn write(&self, evidence: &Evidence, sync: bool) {
        let line = encode(evidence, self.replica) + "\n";
        if PROGRESS_BYTES + line.len() <= LINES_BYTES {
            drop(self.file.write_all_at(line.as_bytes(), PROGRESS_BYTES as u64));
        }
        if sync {
            drop(self.file.sync_data());
        }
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
        let (_, evidence, progress) = CrashFile::open(path, replica).unwrap();
        evidence.map(|_| progress)
    }

    fn create(path: &Path) -> CrashFile {
        let (file, ..) = CrashFile::open(path, REPLICA).unwrap();
        file.write(&Evidence::default(), false);
        file
    }

    #[test]
    fn progress_is_written_beside_the_evidence() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("record");
        assert_eq!(found(&path, REPLICA), None);
        let file = create(&path);
        assert_eq!(found(&path, REPLICA), Some(0));
        assert!(file.write_progress(9));
        concoord_test::until("it is written", || found(&path, REPLICA) == Some(9));
    }

    #[test]
    fn damaged_record_and_that_of_another_replica_are_ignored() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("record");
        create(&path);
        assert_eq!((found(&path, REPLICA), found(&path, ReplicaId(2))), (Some(0), None));
        let whole = fs::read(&path).unwrap();
        for at in PROGRESS_BYTES..whole.iter().rposition(|byte| *byte == b'\n').unwrap() {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            for bytes in [&changed[..], &whole[..at]] {
                fs::write(&path, bytes).unwrap();
                assert_eq!(found(&path, REPLICA), None, "byte {at}");
            }
        }
    }
}
