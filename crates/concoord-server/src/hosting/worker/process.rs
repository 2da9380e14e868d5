//! The process of a worker: how it starts, loads its classes, migrates objects, and ends.

use std::cell::RefCell;
use std::env;
use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as Socket;
use std::path::Path;
use std::process::Stdio;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use concoord::transport::{ReadHalf, UnixWriter, split_unix_socket};
use concoord_protocol::code::{Code, Migration, Sources};
use concoord_protocol::limits::FRAME_BYTES_MAX;
use concoord_protocol::message::{
    FromWorker, SnapshotId, ToWorker, read_message, take_frame, write_frame,
};
use concoord_protocol::package_rule::PackageRule;
use concoord_protocol::platform::Platform;
use concoord_protocol::version::Version;
use concoord_store::Tables;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::output::{Tail, log};
use super::state_pipes::{self, StatePipes};
use crate::hosting::package_changes::{take_changed_class, with_versions};
use crate::hosting::python_process;
use crate::hosting::record_service::{SocketGuard, WorkerTables};
use crate::net::connection::{ReadError, Reader};
use crate::node::config::WorkerSpec;
use crate::storage::SharedStore;
use crate::task::Task;

/// How long to wait for the exit status and the last output of a worker that has closed its socket.
const LAST_OUTPUT_TIMEOUT: Duration = Duration::from_millis(500);

/// Why the objects could not be loaded or migrated, as a sentence for operators.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct LoadError(pub(crate) String);

/// Why no Python of this host can run some code.
pub(super) struct Mismatch {
    /// A line for each Python.
    pub(super) reasons: String,
    /// Whether one of the Pythons only has other patch releases of packages.
    differs_by_patches: bool,
    /// Whether such a patch release has changed a class, so that it might misread stored values.
    changes_class: bool,
}

impl Mismatch {
    fn with_advice(self) -> LoadError {
        let mut text = self.reasons;
        text += "\nIf a version or package is missing, install it, or name a Python that has it with \
                 --python.";
        if self.changes_class {
            text += "\nTo use a patch release that changes a class, go back to the needed version, and \
                     run `concoord upgrade --packages exact`. Then change the package by an upgrade, \
                     which converts the objects.";
        } else if self.differs_by_patches {
            text += "\nA cluster accepts other patch releases after an upgrade with `--packages patch`.";
        }
        LoadError(text)
    }
}

/// Reads the next message of the worker.
pub(super) async fn next(reader: &mut Reader) -> Result<FromWorker, ReadError> {
    loop {
        if let Some(frame) = take_frame(&mut reader.pending, FRAME_BYTES_MAX)? {
            return Ok(read_message(&frame)?);
        }
        reader.fill().await?;
    }
}

/// The process of a worker, with the replica's end of the socket.
pub(super) struct Process {
    pub(super) child: Child,
    /// The process group, until it is killed. Kept because a reaped `child` has no id.
    group: Option<Pid>,
    pub(super) reader: Reader,
    pub(super) writer: UnixWriter,
    pub(super) states: RefCell<StatePipes>,
    /// The last lines of its standard error.
    pub(super) tail: Rc<Tail>,
    /// What it has found wrong with the methods in the files of this host.
    pub(super) warnings: Vec<String>,
    pub(super) platform: Platform,
    /// The command of this process, if its release has other ready-made classes than the loaded code.
    pub(super) command_for_renewal: Option<Vec<OsString>>,
    /// Tasks that copy standard output and standard error to the log.
    logs: [Task; 2],
    /// Ends the thread that answers its reads of the store.
    records: Option<SocketGuard>,
}

impl Process {
    /// Starts the first Python with the classes in the files of this host. Returns their code.
    pub(super) async fn start_from_files(
        spec: &WorkerSpec,
        default_class: &str,
        tables: &WorkerTables,
    ) -> Result<(Self, Code), LoadError> {
        let command = spec.commands.first().map(Vec::as_slice).unwrap_or_default();
        let (process, mut code) =
            start(command, (spec.classes.clone(), None), default_class, spec, tables).await?;
        code.fingerprint = code.fingerprint.with_rule(spec.packages.unwrap_or_default());
        Ok((process, code))
    }

    /// Starts the first Python that has the version and the packages which this code needs. Another patch
    /// release counts only if it has the same classes. If there is no such Python, the error advises the
    /// operator of a replica.
    pub(super) async fn start(
        spec: &WorkerSpec,
        code: &Code,
        default_class: &str,
        tables: &WorkerTables,
    ) -> Result<Self, LoadError> {
        let started = Self::start_matching(spec, code, default_class, tables).await;
        started.map_err(Mismatch::with_advice)
    }

    /// Does what [`Process::start`] does, but leaves the advice to the caller.
    pub(super) async fn start_matching(
        spec: &WorkerSpec,
        code: &Code,
        default_class: &str,
        tables: &WorkerTables,
    ) -> Result<Self, Mismatch> {
        let needed = &code.fingerprint;
        let mut reasons = Vec::new();
        let mut differs_by_patches = false;
        let mut changes_class = false;
        for command in &spec.commands {
            let sources = Some(with_versions(code).sources);
            let reason = match start(
                command,
                (code.classes(), sources),
                default_class,
                spec,
                tables,
            )
            .await
            {
                Ok((process, mut loaded)) => {
                    let is_patch = loaded.fingerprint.matches_by(PackageRule::Patch, needed);
                    let changed_class = take_changed_class(&mut loaded).filter(|_| is_patch);
                    let rule = if changed_class.is_some() {
                        PackageRule::Exact
                    } else {
                        needed.package_rule()
                    };
                    let found = loaded.fingerprint.with_rule(rule);
                    let wanted = needed.with_rule(rule);
                    let Some(difference) = found.difference("found", &wanted, "needed") else {
                        return Ok(process);
                    };
                    if let Some(class) = changed_class {
                        changes_class |= needed.package_rule() == PackageRule::Patch;
                        format!("{difference}, and the class {class} is new, changed or gone")
                    } else {
                        differs_by_patches |= is_patch;
                        difference.to_string()
                    }
                }
                Err(LoadError(reason)) => reason,
            };
            reasons.push(format!("{} can't run the code: {reason}", program(command)));
        }
        Err(Mismatch { reasons: reasons.join("\n"), differs_by_patches, changes_class })
    }

    /// Returns a state of this code as [`ToWorker::Export`] writes it. Uses the first Python that
    /// can load the code and restore the state, whatever versions it has.
    pub(super) async fn export_with_any_packages(
        spec: &WorkerSpec,
        code: &Code,
        default_class: &str,
        state: Bytes,
    ) -> Result<Bytes, LoadError> {
        let mut reasons = Vec::new();
        for command in &spec.commands {
            let exported = async {
                let sources = Some(code.sources.clone());
                let tables = &WorkerTables::new(SharedStore::detached(), Tables::new());
                let (mut process, _) =
                    start(command, (code.classes(), sources), default_class, spec, tables).await?;
                let export = ToWorker::Export(SnapshotId::Export(0));
                process.convert(state.clone(), ToWorker::Restore, export).await
            };
            match exported.await {
                Ok(state) => return Ok(state),
                Err(reason) => reasons.push(format!("{}: {reason}", program(command))),
            }
        }
        Err(LoadError(reasons.join("\n")))
    }

    /// Starts the first Python that can load the code, whatever versions it has. Also returns the code
    /// with the fingerprint of that Python.
    pub(super) async fn start_with_any_packages(
        spec: &WorkerSpec,
        code: &Code,
        tables: &WorkerTables,
    ) -> Result<(Self, Code), LoadError> {
        let mut reasons = Vec::new();
        for command in &spec.commands {
            match start(command, (code.classes(), Some(code.sources.clone())), "", spec, tables)
                .await
            {
                Ok(started) => return Ok(started),
                Err(reason) => reasons.push(format!("{}: {reason}", program(command))),
            }
        }
        Err(LoadError(reasons.join("\n")))
    }

    /// Sends a request without a pipe, and does not wait for an answer.
    pub(super) async fn tell(&mut self, request: &ToWorker) -> io::Result<()> {
        let mut frame = BytesMut::new();
        write_frame(request, &mut frame);
        state_pipes::send_bytes(&self.writer, &mut frame).await
    }

    /// Restores and migrates a state that other code has written. Returns the new state.
    pub(super) async fn migrate(
        &mut self,
        &Migration { id, time_ms, clock_ms, .. }: &Migration,
        version: Version,
        state: Bytes,
    ) -> Result<Bytes, LoadError> {
        let migrate = ToWorker::Migrate { id, time_ms, clock_ms, version };
        // After a checkpoint, sets iterate as they will in a worker that restores this state.
        self.convert(state, migrate, ToWorker::Checkpoint(SnapshotId::Export(0), version)).await
    }

    /// Sends a state to the worker with the request `restore`, and returns the state that the
    /// worker then writes for the request `save`.
    pub(super) async fn convert(
        &mut self,
        state: Bytes,
        restore: ToWorker,
        save: ToWorker,
    ) -> Result<Bytes, LoadError> {
        match self.try_convert(state, restore, save).await {
            Ok(result) => result.map_err(LoadError),
            Err(_) => Err(self.crash().await),
        }
    }

    pub(super) async fn crash(&mut self) -> LoadError {
        LoadError(format!(
            "the worker crashed during the migration: {}",
            self.end_with_output().await
        ))
    }

    /// Passes a state to a request. Returns the reason if the worker refuses it.
    pub(super) async fn pass(
        &mut self,
        state: Bytes,
        request: ToWorker,
    ) -> Result<Option<String>, ReadError> {
        let mut frame = BytesMut::new();
        write_frame(&request, &mut frame);
        state_pipes::send(&self.writer, &mut frame, state_pipes::write(state)?).await?;
        let FromWorker::Restored(Err(reason)) = next(&mut self.reader).await? else {
            return Ok(None);
        };
        Ok(Some(reason.to_string()))
    }

    /// The outer error means that the worker has crashed; the inner one, that it reported an error.
    async fn try_convert(
        &mut self,
        state: Bytes,
        restore: ToWorker,
        save: ToWorker,
    ) -> Result<Result<Bytes, String>, ReadError> {
        if let Some(reason) = self.pass(state, restore).await? {
            return Ok(Err(reason));
        }
        let mut frame = BytesMut::new();
        let (states, id) = (self.states.get_mut(), SnapshotId::Export(0));
        write_frame(&save, &mut frame);
        state_pipes::send(&self.writer, &mut frame, states.read(id)?).await?;
        let reader = states.take(id).expect("it was just added");
        loop {
            if let FromWorker::Snapshot(_, written) = next(&mut self.reader).await? {
                let written =
                    written.map_err(|error| format!("the migrated state can't be saved: {error}"));
                return Ok(reader.finish(written).await);
            }
        }
    }

    /// Kills the process and its children.
    pub(super) async fn kill(&mut self) {
        self.states.take();
        self.kill_group();
        if let Err(error) = self.child.kill().await {
            tracing::debug!("the worker can't be killed: {error}");
        }
    }

    /// Makes a worker that hangs write its Python stack to the log, and end.
    pub(super) async fn end_with_stack(&mut self) {
        if pid(&self.child).is_some_and(|pid| kill_process(pid, Signal::USR1).is_ok()) {
            self.end_with_output().await;
        }
    }

    fn kill_group(&mut self) {
        if let Some(pid) = self.group.take()
            && let Err(error) = kill_process_group(pid, Signal::KILL)
        {
            tracing::debug!("the process group of the worker can't be killed: {error}");
        }
    }

    /// Returns how the worker ended, with its last output.
    async fn end_with_output(&mut self) -> String {
        let ended = match timeout(LAST_OUTPUT_TIMEOUT, self.child.wait()).await {
            Ok(ended) => describe(ended),
            Err(_) => "it closed its socket".into(),
        };
        let [stdout, stderr] = &mut self.logs;
        // Children of the worker may keep the pipes open.
        let read = async { tokio::join!(stdout.finished(), stderr.finished()) };
        let _late = timeout(LAST_OUTPUT_TIMEOUT, read).await;
        self.tail.append_to(ended)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill_group();
    }
}

fn pid(child: &Child) -> Option<Pid> {
    Pid::from_raw(i32::try_from(child.id()?).ok()?)
}

pub(super) fn describe(ended: io::Result<std::process::ExitStatus>) -> String {
    match ended {
        Ok(status) => format!("it ended ({status})"),
        Err(error) => format!("its exit status is unknown: {error}"),
    }
}

/// Starts a worker and waits until it has loaded its classes.
async fn start(
    command: &[OsString],
    (classes, sources): (Vec<String>, Option<Sources>),
    default_class: &str,
    &WorkerSpec { load_timeout: limit, cache, ref spool_folder, .. }: &WorkerSpec,
    tables: &WorkerTables,
) -> Result<(Process, Code), LoadError> {
    let class = classes.join(" and ");
    let mut process = spawn(command, spool_folder.as_deref()).map_err(|error| {
        let program = program(command);
        let is_folder = Path::new(&program).is_dir();
        let advice = if is_folder { "; it is a folder: append /bin/python" } else { "" };
        LoadError(format!("{program} can't be started to host {class}: {error}{advice}"))
    })?;
    let load = ToWorker::Load { classes, sources, default_class: default_class.into(), cache };
    let answer = timeout(limit, ask(&mut process, load, tables)).await;
    let Ok(answer) = answer else {
        return Err(LoadError(format!(
            "{class} did not load within {limit:?}: does its module wait for something?"
        )));
    };
    let reason = match answer {
        Ok(FromWorker::Loaded { code, warnings, platform, needs_renewal }) => {
            process.command_for_renewal = needs_renewal.then(|| command.to_vec());
            process.platform = platform;
            process.warnings = warnings;
            return Ok((process, code));
        }
        Ok(FromWorker::NotLoaded(reason)) => return Err(LoadError(reason)),
        Ok(_) => "it sent an unexpected answer".into(),
        // The worker has probably crashed. Its last output tells why.
        Err(ReadError::Closed | ReadError::Socket(_)) => process.end_with_output().await,
        Err(error @ ReadError::Frame(_)) => error.to_string(),
    };
    let advice = if reason.contains("No module named 'concoord'") {
        "; install the Python package with `pip install .` in a checkout, or name another Python \
         with --python"
    } else {
        ""
    };
    Err(LoadError(format!("the worker ended while it loaded {class}: {reason}{advice}")))
}

async fn ask(
    process: &mut Process,
    request: ToWorker,
    tables: &WorkerTables,
) -> Result<FromWorker, ReadError> {
    let mut frame = BytesMut::new();
    write_frame(&request, &mut frame);
    let (socket, guard) = tables.serve()?;
    process.records = Some(guard);
    state_pipes::send(&process.writer, &mut frame, socket.try_clone()?).await?;
    let answer = next(&mut process.reader).await;
    // Keep a copy of the socket until the worker has received its own. The kernel of macOS may shut
    // down a socket whose only reference is in an unread message.
    drop(socket);
    answer
}

fn program(command: &[OsString]) -> String {
    command.first().map(|program| program.display().to_string()).unwrap_or_default()
}

fn spawn(command: &[OsString], spool_folder: Option<&Path>) -> io::Result<Process> {
    let (ours, theirs) = Socket::pair()?;
    ours.set_nonblocking(true)?;
    let (reader, writer) = split_unix_socket(OwnedFd::from(ours).into())?;
    let (program, arguments) = command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut command = Command::from(python_process::command(program));
    command
        .args(arguments)
        // All replicas must compute the same results, so hashes, texts and times must not depend on
        // the host.
        .env("PYTHONHASHSEED", "0")
        .env("LC_ALL", "C.UTF-8")
        .env("TZ", "UTC")
        .env(TUNABLES, tunables())
        .env(WorkerSpec::SPOOL_VARIABLE, spool_folder.map(Path::as_os_str).unwrap_or_default())
        .stdin(Stdio::from(OwnedFd::from(theirs)))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        // With a process group of its own, the worker does not receive Ctrl-C. The replica needs it
        // until it has left the view.
        .process_group(0)
        .kill_on_drop(true);
    // Otherwise the worker would restart itself for this.
    let mut child = concoord_os::without_address_randomization(|| command.spawn())?;
    if let Some(Err(error)) = child.id().map(concoord_os::kill_first_without_memory) {
        tracing::debug!("the kernel may kill the replica instead of its worker: {error}");
    }
    let tail = Rc::default();
    let stdout = child.stdout.take().expect("it is piped");
    let stderr = child.stderr.take().expect("it is piped");
    let logs = [Task::spawn(log(stdout, None)), Task::spawn(log(stderr, Some(Rc::clone(&tail))))];
    Ok(Process {
        group: pid(&child),
        child,
        reader: Reader::new(ReadHalf::Unix(reader)),
        writer,
        states: RefCell::default(),
        tail,
        warnings: Vec::new(),
        platform: Platform::default(),
        command_for_renewal: None,
        logs,
        records: None,
    })
}

/// The environment variable with settings of the C library's memory allocator.
const TUNABLES: &str = "GLIBC_TUNABLES";

/// Returns our settings, and then the user's, which override them.
fn tunables() -> OsString {
    /// With them, the fork of a worker with 500 MB takes 1 ms instead of 30 ms.
    const HUGE_PAGES: &str = "glibc.malloc.hugetlb=1";
    /// The steps of an entry free hundreds of small blocks at once. By default, 7 of each size are
    /// kept for reuse. With this count and this size, they take at most 1.2 MB.
    const SMALL_BLOCKS: &str = "glibc.malloc.tcache_count=512:glibc.malloc.tcache_max=256";
    let mut tunables = OsString::from([HUGE_PAGES, SMALL_BLOCKS].join(":"));
    if let Some(own) = env::var_os(TUNABLES) {
        tunables.extend([":".into(), own]);
    }
    tunables
}
