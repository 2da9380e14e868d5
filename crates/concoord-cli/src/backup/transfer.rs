//! Gets a backup from a replica.

use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use bytes::BytesMut;
use concoord_core::format::durable::{Content, Snapshot};
use concoord_core::format::snapshot_file::Writer;
use concoord_protocol::message::{
    AdminResponse, Answer, Request, SnapshotHeader, SnapshotMetadata,
};
use concoord_server::observe::escape;
use indicatif::{ProgressBar, ProgressStyle};

use crate::exit::{Exit, Failure};
use crate::member_statuses::first_ready;
use crate::options::cluster::ClusterOptions;
use crate::replica_connection::ReplicaConnection;

/// Maximum bytes of one write of the file.
pub(crate) const BUFFER_BYTES: usize = 256 << 10;

/// Connects to a replica that can send a backup.
pub(crate) fn connect(
    cluster: &ClusterOptions,
    timeout: Duration,
) -> Result<ReplicaConnection, Failure> {
    let boot = cluster.bootstrap();
    // If none is ready, one may become so within the timeout.
    ReplicaConnection::open(&first_ready(&boot, timeout).unwrap_or(boot), timeout)
}

/// Sends a `request` such as [`Request::Backup`], and writes the backup to what `open` returns once it
/// arrives. Returns its metadata, its state, the bytes of its object, and the writer. Errors name `file`.
/// Calls `on_progress` for each message of the replica.
#[expect(clippy::wildcard_enum_match_arm, reason = "other answers are ignored")]
pub(crate) fn request_backup<W: Write>(
    connection: &mut ReplicaConnection,
    request: &Request,
    timeout: Duration,
    file: &Path,
    open: impl FnOnce() -> W,
    on_progress: &mut dyn FnMut(),
) -> Result<(SnapshotMetadata, Snapshot, Option<u64>, W), Failure> {
    let unwritten = |error| not_written(file, &error);
    connection.send(request).map_err(broken)?;
    let mut receive = || connection.receive(timeout).inspect(|_| on_progress()).map_err(broken);
    let (metadata, header) = loop {
        match receive()? {
            Answer::Backup(metadata, header) => break (metadata, header),
            Answer::Admin(AdminResponse::Refused(reason)) => {
                return Err(Failure::new(Exit::Refused, escape::line(&reason)));
            }
            Answer::NoBackup(reason) => return Err(Failure::failed(escape::line(&reason))),
            _ => {}
        }
    };
    let Some(bytes) = header.bytes() else {
        return Err(Failure::failed("the replica announced an invalid size of the backup"));
    };

    let mut writer = Writer::begin(&metadata, &header, open()).map_err(unwritten)?;
    let progress = progress(bytes);
    // The description at the end needs the state, but not the object, which may be large.
    let mut state = BytesMut::new();
    while progress.position() < bytes {
        let part = match receive()? {
            Answer::Part(part) => part,
            Answer::NoBackup(reason) => return Err(Failure::failed(escape::line(&reason))),
            _ => continue,
        };
        writer.push(&part).map_err(unwritten)?;
        let left = usize::try_from(header.state).unwrap_or(usize::MAX) - state.len();
        state.extend_from_slice(part.get(..left).unwrap_or(&part));
        progress.inc(part.len() as u64);
    }
    progress.finish_and_clear();

    let SnapshotHeader { index, term, object, .. } = header;
    let snapshot = Snapshot { index, term, state: state.freeze(), content: Content::Nothing };
    Ok((metadata, snapshot, object, writer.end().map_err(unwritten)?))
}

/// Names a file in a message. `stream` is the standard stream that `-` stands for.
pub(crate) fn name(file: &Path, stream: &str) -> String {
    if file == Path::new("-") { format!("standard {stream}") } else { file.display().to_string() }
}

pub(crate) fn not_written(file: &Path, error: &io::Error) -> Failure {
    if error.kind() == io::ErrorKind::InvalidData {
        return Failure::failed("the backup was damaged during the transfer: try again");
    }
    Failure::failed(format!("{} can't be written: {error}", name(file, "output")))
}

fn broken(error: io::Error) -> Failure {
    if error.kind() == io::ErrorKind::TimedOut {
        return Failure::new(
            Exit::NotReady,
            "the replica sent no backup in time: `concoord status` shows whether it has a quorum",
        );
    }
    let message = format!("the connection to the replica broke ({error}): try again");
    Failure::new(Exit::Unreachable, message)
}

/// Creates a progress bar. It is visible only on a terminal.
pub(crate) fn progress(bytes: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{wide_bar} {bytes}/{total_bytes} {bytes_per_sec}");
    ProgressBar::new(bytes).with_style(style.expect("the template is valid"))
}
