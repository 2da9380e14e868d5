//! `concoord snapshot`: saves backups of a running cluster, and starts clusters from them.

pub(crate) mod backup_io;
pub(crate) mod restore_options;

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::BytesMut;
use concoord_auth::{KeyStore, Signed};
use concoord_core::format::durable::{Content, Snapshot, SnapshotSummary};
use concoord_core::format::snapshot_file::Writer;
use concoord_os::Compat;
use concoord_protocol::message::SnapshotMetadata;
use concoord_protocol::message::{AdminResponse, Answer, Request, SnapshotHeader};
use concoord_server::node::config::{Backup, FieldMatching};
use concoord_server::storage::BackupFile;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value as Json, json};

use self::backup_io::BackupOutput;
use self::restore_options::RestoreOptions;
use super::backup_source::{AtOption, Source};
use super::cluster_options::{ClusterOptions, KeyOption};
use super::exit::{EXIT_CODES, Exit, Failure};
use super::member_statuses::first_ready;
use super::output::{fields, note, note_result, say_result};
use super::parse::{file_or_stream, seconds};
use super::replica;
use super::replica_connection::ReplicaConnection;
use super::time_text::utc;

/// Maximum bytes of one write of the file.
pub(crate) const BUFFER_BYTES: usize = 256 << 10;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Write a backup of a running cluster to a file
    #[command(after_long_help = EXIT_CODES)]
    Save(Save),
    /// Start the first replica of a new cluster from a backup
    ///
    /// With -o of a Python class, all classes of the backup are migrated to the local files, and
    /// those of -o that it lacks are added. The default class of the backup stays.
    #[command(after_long_help = EXIT_CODES)]
    Restore(Restore),
    /// Check a backup and show what it contains
    #[command(after_long_help = EXIT_CODES)]
    Show(Show),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Save {
    /// The file to write, or - for standard output
    file: PathBuf,
    #[command(flatten)]
    cluster: ClusterOptions,
    /// How long the replica may send nothing
    #[arg(long, value_parser = seconds, value_name = "DURATION", default_value = "30s")]
    timeout: Duration,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Restore {
    /// A file of `concoord snapshot save`, - for standard input, or the URL of an archive
    #[arg(id = "backup", value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    at: AtOption,
    /// Restore the backup even if none of your keys has signed it. It can run code as this user
    #[arg(long)]
    trust: bool,
    /// Migrate without the backup's own code. Values are wrong if a data class has changed
    #[arg(long, requires = "objectname")]
    by_position: bool,
    #[command(flatten)]
    restoring: RestoreOptions,
    #[command(flatten)]
    options: Box<replica::Options>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Show {
    /// A file of `concoord snapshot save`, - for standard input, or the URL of an archive
    #[arg(id = "backup", value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    at: AtOption,
    #[command(flatten)]
    key: KeyOption,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(
    command: &Command,
    installed: Option<PathBuf>,
    compat: Compat,
) -> Result<(), Failure> {
    match command {
        Command::Save(options) => save(options, compat),
        Command::Restore(Restore { file, at, trust, by_position, restoring, options }) => {
            let file = file_or_stream(file, compat);
            let key_file = options.key.credentials().path();
            let source = Source::open(file, *at, &key_file)?;
            if !trust {
                source.require_signature(&key_file, options.key.is_given())?;
            }
            let BackupFile { metadata, snapshot, tables, classes_without_code, .. } = source.backup;
            drop(source.file);
            let fields =
                if *by_position { FieldMatching::ByPosition } else { FieldMatching::ByName };
            let replace = restoring.replace;
            let backup =
                Backup { metadata, snapshot, tables, fields, classes_without_code, replace };
            replica::run(options, installed, Some((backup, *restoring)))
        }
        Command::Show(Show { file, at, key, json }) => {
            let BackupFile { metadata, snapshot, content_bytes, signer, .. } =
                Source::open(file_or_stream(file, compat), *at, &key.credentials().path())?.backup;
            let shown = describe(&metadata, &snapshot, content_bytes, signer)?;
            say_result(*json, &shown, &fields(&shown));
            Ok(())
        }
    }
}

/// Requests a backup from a replica, writes it, and prints its description.
fn save(options: &Save, compat: Compat) -> Result<(), Failure> {
    let file = file_or_stream(&options.file, compat);
    let unwritten = |error| not_written(file, &error);
    let output = BackupOutput::open(file).map_err(unwritten)?;
    let print = if output.is_standard_output() { note_result } else { say_result };
    let (key_file, mut signer) = (options.cluster.credentials()?.path(), None);
    let sign = || {
        let keys = KeyStore::load(&key_file).map_err(|error| {
            note(format!("the backup is not signed, so `restore` needs --trust: {error}"));
        });
        let key = keys.as_ref().ok().map(|keys| keys.ring().primary());
        signer = key.map(|key| key.public().id());
        Signed::new(key, BufWriter::with_capacity(BUFFER_BYTES, output))
    };
    let (metadata, snapshot, object, signed) =
        download(&options.cluster, options.timeout, file, sign)?;
    finish(signed).map_err(unwritten)?;
    let shown = describe(&metadata, &snapshot, object, signer)?;
    print(options.json, &shown, &fields(&shown));
    Ok(())
}

/// Requests a backup from a replica, and writes it to what `open` returns once it arrives. Returns
/// its metadata, its state, the bytes of its object, and the writer. Errors name `file`.
#[expect(clippy::wildcard_enum_match_arm, reason = "other answers are ignored")]
pub(crate) fn download<W: Write>(
    cluster: &ClusterOptions,
    timeout: Duration,
    file: &Path,
    open: impl FnOnce() -> W,
) -> Result<(SnapshotMetadata, Snapshot, Option<u64>, W), Failure> {
    let unwritten = |error| not_written(file, &error);
    let boot = cluster.bootstrap();
    // If none is ready, one may become so within the timeout.
    let mut connection =
        ReplicaConnection::open(&first_ready(&boot, timeout).unwrap_or(boot), timeout)?;
    connection.send(&Request::Backup).map_err(broken)?;
    let (metadata, header) = loop {
        match connection.receive(timeout).map_err(broken)? {
            Answer::Backup(metadata, header) => break (metadata, header),
            Answer::Admin(AdminResponse::Refused(reason)) => {
                return Err(Failure::new(Exit::Refused, reason));
            }
            Answer::NoBackup(reason) => return Err(Failure::failed(reason)),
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
        let part = match connection.receive(timeout).map_err(broken)? {
            Answer::Part(part) => part,
            Answer::NoBackup(reason) => return Err(Failure::failed(reason)),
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

fn finish(signed: Signed<BufWriter<BackupOutput>>) -> io::Result<()> {
    signed.finish()?.into_inner()?.finish()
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

fn describe(
    metadata: &SnapshotMetadata,
    snapshot: &Snapshot,
    object_bytes: Option<u64>,
    signer: Option<String>,
) -> Result<Json, Failure> {
    let SnapshotSummary { view, sessions, calls, code, .. } =
        snapshot.summary().map_err(Failure::failed)?;
    Ok(json!({
        "object": metadata.class,
        "code": code.fingerprint,
        "cluster": view.cluster.to_string(),
        "recovery_epoch": view.recovery_epoch,
        "index": snapshot.index,
        "term": snapshot.term,
        "members": view.voters().map(|member| member.address.clone()).collect::<Vec<_>>(),
        "sessions": sessions,
        "calls": calls,
        "state_bytes": snapshot.state.len(),
        "object_bytes": object_bytes,
        "written": utc(metadata.written_ms),
        "signed_by": signer,
    }))
}
