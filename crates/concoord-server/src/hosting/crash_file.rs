//! The file of a [`CrashRecord`](super::CrashRecord).
//!
//! It has two lines, which are overwritten in place: the worker's progress, and the evidence about
//! suspects. Each has a checksum, and JSON with the id of the replica.
//!
//! A thread syncs the file after each progress, so that finished steps are still known after a power
//! failure. A line that such a failure has damaged counts as missing. Write errors are ignored: the
//! replica can do without the file.

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use concoord_protocol::view::ReplicaId;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Length of the first line.
const PROGRESS_BYTES: usize = 64;

/// Maximum bytes that are read.
const FILE_BYTES_MAX: u64 = 16 << 10;

pub(super) struct CrashFile {
    file: File,
    replica: ReplicaId,
    /// To the thread that writes the progress, so that a slow disk delays no call.
    progress_tx: SyncSender<u64>,
}

impl CrashFile {
    /// Opens or creates the file. Also returns the evidence and the progress in it, if this replica
    /// has written them.
    pub(super) fn open<T: DeserializeOwned>(
        path: &Path,
        replica: ReplicaId,
    ) -> io::Result<(Self, Option<(T, u64)>)> {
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

    /// Starts to write the progress. Returns false if the disk is busy with earlier ones.
    pub(super) fn write_progress(&self, step: u64) -> bool {
        self.progress_tx.try_send(step).is_ok()
    }

    /// Writes the evidence. The kernel has it when this returns.
    pub(super) fn write(&self, evidence: &impl Serialize) {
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
