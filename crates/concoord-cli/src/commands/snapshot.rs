//! `concoord snapshot`: saves backups of a running cluster, and starts clusters from them.

pub(crate) mod job_options;
pub(crate) mod restore_options;

use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};
use std::time::Duration;

use concoord::transport::is_folder_address;
use concoord_auth::{KeyStore, Signed};
use concoord_core::builtin::counter;
use concoord_core::format::durable::{Content, Snapshot, SnapshotSummary};
use concoord_protocol::message::{Request, SnapshotMetadata};
use concoord_server::node::config::{Backup, FieldMatching};
use concoord_server::storage::BackupFile;
use concoord_store::Export;
use serde_json::{Value as Json, json};

use self::restore_options::RestoreOptions;
use crate::backup::backup_io::BackupOutput;
use crate::backup::folder_source::{FolderCopy, FolderOptions};
use crate::backup::source::{AtOption, Source};
use crate::backup::transfer::{BUFFER_BYTES, connect, not_written, request_backup};
use crate::commands::replica;
use crate::exit::{EXIT_CODES, Failure};
use crate::options::cluster::{ClusterOptions, KeyOption};
use crate::options::parse::seconds;
use crate::output::{fields, note, note_result, say_result};
use crate::replica_connection::ReplicaConnection;
use crate::text::time::utc;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Write a backup of a running cluster to a file, and replace any file of that name
    ///
    /// The backup has every call that was acknowledged before the command started. The file is
    /// private, and appears only when it is complete. A link is followed; another user's link must
    /// lead to a file of that user. A pipe may receive a partial backup, so use `set -o pipefail`.
    #[command(after_long_help = EXIT_CODES)]
    Save(Save),
    /// Start the first replica of a new cluster from a backup
    ///
    /// With -o of a Python class, all classes of the backup are migrated to the local files, and
    /// any class of -o that the backup lacks is added. The default class of the backup stays. Without -o, a
    /// backup whose code does not run here is converted, as by `concoord restore`.
    ///
    /// The data folder must be empty, and -b is not allowed. For later starts, use `concoord
    /// replica`.
    ///
    /// The new cluster gets new quotas, which by default are at least 1.5 times what the data uses. Its
    /// fencing tokens are greater than all earlier ones, provided that this host's clock is right, and
    /// that nobody has run `concoord clock reset` since the backup. Otherwise, clear the highest fencing
    /// token that other systems remember, or they may refuse the new holders of locks.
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
    #[command(flatten)]
    folder: FolderOptions,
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
    /// The last resort if the names of the stored fields are unknown: assign the stored values to the
    /// present fields in their order. Values are wrong if a data class has changed
    #[arg(long)]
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

pub(crate) fn run(command: &Command, installed: Option<PathBuf>) -> Result<(), Failure> {
    match command {
        Command::Save(options) => save(options),
        Command::Restore(Restore { file, at, trust, by_position, restoring, options }) => {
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
            let mut restoring = restoring.clone();
            restoring.jobs = restoring.jobs.for_source(file, replace);
            replica::run(options, installed, Some((backup, restoring)))
        }
        Command::Show(Show { file, at, key, json }) => {
            let BackupFile { metadata, snapshot, content_bytes, signer, .. } =
                Source::open(file, *at, &key.credentials().path())?.backup;
            let shown = describe(&metadata, &snapshot, content_bytes, signer)?;
            say_result(*json, &shown, &fields(&shown));
            Ok(())
        }
    }
}

/// Requests a backup from a replica, writes it, and prints its description.
fn save(options: &Save) -> Result<(), Failure> {
    let file = &options.file;
    let folder_copy = options.folder.copy(options.cluster.folder().as_deref())?;
    let output = BackupOutput::open(file).map_err(|error| not_written(file, &error))?;
    let print = if output.is_standard_output() { note_result } else { say_result };
    let shown = match folder_copy {
        Some(copy) => write_folder(&copy, output, file, &options.cluster)?,
        None => write_backup(output, file, &options.cluster, options.timeout)?,
    };
    print(options.json, &shown, &fields(&shown));
    Ok(())
}

/// Writes the checkpoint of a closed folder to the `output` of that file. Returns its description.
fn write_folder(
    copy: &FolderCopy,
    output: BackupOutput,
    file: &Path,
    cluster: &ClusterOptions,
) -> Result<Json, Failure> {
    let key_file = cluster.credentials()?.path();
    let written = copy.write(BufWriter::with_capacity(BUFFER_BYTES, output), file, &key_file)?;
    let finished =
        written.writer.into_inner().map_err(io::Error::from).and_then(BackupOutput::finish);
    finished.map_err(|error| not_written(file, &error))?;
    if written.signer.is_none() {
        note(format!(
            "the backup is not signed, so `restore` needs --trust: {} has no key",
            key_file.display()
        ));
    }
    let checkpoint = &copy.data.checkpoint;
    let object_bytes = match &checkpoint.content {
        Content::Tables(view) => Some(Export::new(view.clone()).size()),
        content @ (Content::Dump(_) | Content::Nothing) => content.dump().map(|it| it.len() as u64),
    };
    describe(&written.metadata, checkpoint, object_bytes, written.signer)
}

/// Downloads a backup to the `output` of that file. Returns its description.
pub(crate) fn write_backup(
    output: BackupOutput,
    file: &Path,
    cluster: &ClusterOptions,
    timeout: Duration,
) -> Result<Json, Failure> {
    let connection = connect(cluster, timeout)?;
    write_requested_backup(output, file, cluster, connection, &Request::Backup, timeout, &mut || {})
}

/// Like [`write_backup`], for the backup that `request` asks of one replica. Calls `on_progress` for each
/// message of that replica.
pub(crate) fn write_requested_backup(
    output: BackupOutput,
    file: &Path,
    cluster: &ClusterOptions,
    mut connection: ReplicaConnection,
    request: &Request,
    timeout: Duration,
    on_progress: &mut dyn FnMut(),
) -> Result<Json, Failure> {
    let key_file = cluster.credentials()?.path();
    let mut signer = None;
    let sign = || {
        let keys = KeyStore::load(&key_file).map_err(|error| {
            note(format!("the backup is not signed, so `restore` needs --trust: {error}"));
        });
        let key = keys.as_ref().ok().map(|keys| keys.ring().primary());
        signer = key.map(|key| key.public().id());
        Signed::new(key, BufWriter::with_capacity(BUFFER_BYTES, output))
    };
    let (metadata, snapshot, object, signed) =
        request_backup(&mut connection, request, timeout, file, sign, on_progress)?;
    finish(signed).map_err(|error| not_written(file, &error))?;
    describe(&metadata, &snapshot, object, signer)
}

fn finish(signed: Signed<BufWriter<BackupOutput>>) -> io::Result<()> {
    signed.finish()?.into_inner()?.finish()
}

fn describe(
    metadata: &SnapshotMetadata,
    snapshot: &Snapshot,
    object_bytes: Option<u64>,
    signer: Option<String>,
) -> Result<Json, Failure> {
    let SnapshotSummary { view, sessions, calls, code, .. } =
        snapshot.summary().map_err(Failure::failed)?;
    let mut json = json!({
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
    });
    // A folder has no members, and the user has not chosen its default class.
    let is_of_folder = view.voters().any(|it| it.address.as_ip().is_some_and(is_folder_address));
    if is_of_folder && let Some(fields) = json.as_object_mut() {
        fields.retain(|name, _| match name.as_str() {
            "members" | "term" | "recovery_epoch" => false,
            "object" => metadata.class != counter::CLASS,
            _ => true,
        });
    }
    Ok(json)
}
