//! The connection of a worker to its replica. A worker is a Python process that hosts objects.
//!
//! The worker receives frames of [`ToWorker`] and sends frames of [`FromWorker`] over the socket
//! that is its standard input. It ends when the replica closes the socket. The part in Python
//! (imports, clock, forks) is `concoord._host`. The worker does its work in one thread,
//! because it forks to write snapshots.

mod growth;
mod notes;
mod records;
mod running;
mod saving;
mod socket;
mod steps;

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use concoord_protocol::code::{Code, Sources};
use concoord_protocol::fingerprint::Fingerprint;
use concoord_protocol::message::{
    ExportPage, FromWorker, HostedCall, SnapshotId, StepProgress, ToWorker, read_message,
    take_frame, write_frame,
};
use concoord_protocol::version::Version;
use pyo3::exceptions::{PyRuntimeError, PyValueError};
use pyo3::intern;
use pyo3::prelude::*;
use rustix::process::Signal;

use self::growth::Growth;
pub(crate) use self::notes::Notes;
pub(crate) use self::records::Records;
pub(crate) use self::running::{first_token, running_caller};
use self::saving::Snapshot;
use self::socket::{READ_BYTES, is_gone, receive};
use self::steps::Host;
use crate::interface::{self, InterfaceTuple};

/// Limit for a frame from the replica, in bytes. The frame contains all reads of one of its turns.
const WORKER_FRAME_BYTES_MAX: usize = 1 << 30;

/// Limit for the results in one frame, in bytes. Further results are sent in another frame.
const FRAME_RESULTS_BYTES: usize = 1 << 20;

/// Limit for the encoding of a result without its value, in bytes: three numbers and its kind.
const RESULT_OVERHEAD_BYTES: usize = 48;

/// Limit for queued answers, in bytes. They are then sent before the last call is done.
const OUTGOING_BYTES_MAX: usize = 8 << 20;

/// How long the worker collects answers while it has more calls to execute.
///
/// The replica measures how long the first call without an answer takes, and blames that call if
/// the worker dies. So the worker must send earlier answers before a long call.
const FLUSH_AFTER: Duration = Duration::from_millis(2);

/// The contents of source files, by their paths.
type Files = BTreeMap<String, Vec<u8>>;

/// See [`Worker::guard_clients`]. The sockets of a client are hidden from Python's audit hooks.
static CLIENT_GUARD: OnceLock<Py<PyAny>> = OnceLock::new();

/// Raises an exception if a hosted object is about to use a client.
pub(crate) fn check_client_is_allowed(py: Python<'_>) -> PyResult<()> {
    CLIENT_GUARD.get().map_or(Ok(()), |check| check.call0(py).map(drop))
}

/// The connection of a worker to its replica.
#[pyclass(frozen, module = "concoord._concoord")]
pub(crate) struct Worker(Mutex<Option<UnixStream>>);

#[pymethods]
impl Worker {
    /// Takes over the socket that is standard input. From now on, the process dies with its
    /// replica, even during a call that never ends.
    #[new]
    fn new() -> PyResult<Self> {
        concoord_os::signal_on_parent_death(Signal::KILL)?;
        let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        socket.peer_addr()?;
        Ok(Self(Mutex::new(Some(socket))))
    }

    /// Gives the programs that this process executes the same addresses in each run, if possible.
    /// Returns whether that is a change.
    #[staticmethod]
    fn disable_address_randomization() -> PyResult<bool> {
        Ok(concoord_os::disable_address_randomization()?)
    }

    /// Makes all clients of this process call `check` before they connect or send. It may raise.
    #[staticmethod]
    #[pyo3(signature = (check, /))]
    fn guard_clients(check: Py<PyAny>) {
        CLIENT_GUARD.get_or_init(|| check);
    }

    /// Executes the requests of the replica with `host` until the connection is closed.
    #[pyo3(signature = (host, /))]
    fn serve(&self, host: Bound<'_, PyAny>) -> PyResult<()> {
        let socket = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        let socket = socket.ok_or_else(|| PyRuntimeError::new_err("this worker serves already"))?;
        Service {
            host: Host::new(host, Version::V1)?,
            records: None,
            has_store: false,
            socket,
            incoming: BytesMut::new(),
            pipes: VecDeque::new(),
            outgoing: BytesMut::new(),
            last_flush: Instant::now(),
            done: vec![],
            done_bytes: 0,
            snapshots: vec![],
            growth: Growth::default(),
        }
        .run()
    }
}

struct Service<'py> {
    host: Host<'py>,
    /// `None` before the classes are loaded.
    records: Option<Bound<'py, Records>>,
    /// Whether the host keeps its objects in these records.
    has_store: bool,
    socket: UnixStream,
    incoming: BytesMut,
    /// Pipes from the replica, each for the state of the next message that reads or writes one.
    pipes: VecDeque<OwnedFd>,
    /// Encoded answers. They are sent together once all requests that have arrived are done.
    outgoing: BytesMut,
    /// When `outgoing` was last empty.
    last_flush: Instant,
    /// Results that are not in a frame yet.
    done: Vec<StepProgress>,
    done_bytes: usize,
    snapshots: Vec<Snapshot>,
    growth: Growth,
}

impl<'py> Service<'py> {
    fn run(mut self) -> PyResult<()> {
        let py = self.host.object.py();
        let mut buffer = vec![0; READ_BYTES];
        loop {
            self.last_flush = Instant::now();
            // Execute the requests that have arrived.
            while let Some(frame) = self.next_frame()? {
                let message = read_message(&frame).map_err(to_error)?;
                self.serve(message)?;
                if self.last_flush.elapsed() > FLUSH_AFTER {
                    self.write()?;
                }
            }
            // Send the answers. Then wait for more requests, or for the end of a snapshot process.
            let Self { socket, incoming, pipes, outgoing, snapshots, .. } = &mut self;
            let more = py.detach(|| {
                socket.write_all(outgoing)?;
                outgoing.clear();
                receive(socket, incoming, pipes, snapshots, &mut buffer)
            });
            match more {
                Ok(true) => self.finish_snapshots(|snapshot| snapshot.is_closed)?,
                Ok(false) => return Ok(()),
                Err(error) if is_gone(&error) => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn next_frame(&mut self) -> PyResult<Option<Bytes>> {
        take_frame(&mut self.incoming, WORKER_FRAME_BYTES_MAX).map_err(to_error)
    }

    fn serve(&mut self, message: ToWorker) -> PyResult<()> {
        let answer = match message {
            ToWorker::Load { classes, sources, default_class, cache } => {
                let py = self.host.object.py();
                self.records = Some(Bound::new(py, Records::new(self.pipe()?.into(), cache))?);
                let loaded = self.load(&classes, sources, &default_class);
                loaded.unwrap_or_else(|error| FromWorker::NotLoaded(message_of(py, &error)))
            }
            ToWorker::Apply { index, time_ms, clock_ms, version, calls } => {
                self.begin(version, &calls)?;
                let skips_first = calls.first().is_some_and(|call| call.step.is_skipped());
                // Timers fire first, and may issue fencing tokens.
                running::set_first_token(calls.first().map_or(0, |call| call.first_token));
                let begin = intern!(self.host.object.py(), "begin");
                self.host.object.call_method1(begin, (index, time_ms, clock_ms, skips_first))?;
                return self.apply_all(&calls);
            }
            ToWorker::Read { time_ms, version, calls } => {
                self.begin(version, &calls)?;
                self.host.object.call_method1("begin_read", (time_ms,))?;
                for HostedCall { number, step, .. } in &calls {
                    self.flush_if_due()?;
                    let outcome = running::with_caller(step.call(), || self.host.read(step))?;
                    self.add(StepProgress::Ended(*number, outcome))?;
                }
                self.last_part()?
            }
            ToWorker::Snapshot(id) => return self.save(id, "snapshot"),
            ToWorker::Export(id) => {
                self.host.set_version(Version::V2)?;
                return self.save(id, "export");
            }
            ToWorker::Checkpoint(id, version) => {
                self.host.set_version(version)?;
                let result = self
                    .start(id, |host, to, status| host.call_method1("normalize", (to, status)))?;
                write_frame(
                    &FromWorker::Checkpointed(id, result.clone().map_err(Into::into)),
                    &mut self.outgoing,
                );
                self.report_failure(id, result);
                return Ok(());
            }
            ToWorker::Restore => self.restore(None)?,
            ToWorker::Migrate { id, time_ms, clock_ms, version } => {
                self.host.set_version(version)?;
                self.restore(Some((id.0, time_ms, clock_ms)))?
            }
            ToWorker::Open => {
                self.finish_snapshots(|snapshot| snapshot.has_changes)?;
                self.use_store(false)?;
                FromWorker::Restored(Ok(()))
            }
            ToWorker::SaveChanges(number, _) => return self.save_changes(number),
            ToWorker::Stored(number) => {
                self.records()?.borrow_mut().overlay.stored(number);
                return Ok(());
            }
            ToWorker::ExportPage(id, ExportPage { class, names, renamed, .. }) => {
                self.use_store(true)?;
                let result = self.start(id, |host, to, status| {
                    host.call_method1("export_page", (class, names, renamed, to, status))
                })?;
                self.report_failure(id, result);
                return Ok(());
            }
            ToWorker::MigratePage { id, time_ms, clock_ms, .. } => {
                self.restore(Some((id.0, time_ms, clock_ms)))?
            }
        };
        write_frame(&answer, &mut self.outgoing);
        Ok(())
    }

    fn records(&self) -> PyResult<&Bound<'py, Records>> {
        self.records.as_ref().ok_or_else(|| PyValueError::new_err("no classes are loaded"))
    }

    /// Makes the host keep its objects in the store: those that it has, or those that are there.
    fn use_store(&mut self, keeps_objects: bool) -> PyResult<()> {
        if !std::mem::replace(&mut self.has_store, true) || !keeps_objects {
            self.host.set_version(Version::V2)?;
            let arguments = (self.records()?, keeps_objects);
            self.host.object = self.host.object.call_method1("with_store", arguments)?;
            self.host.refresh()?;
            self.growth.has_grown(Instant::now());
        }
        Ok(())
    }

    /// Prepares the host for these steps or reads.
    fn begin(&mut self, version: Version, calls: &[HostedCall]) -> PyResult<()> {
        if version >= Version::V2 {
            self.use_store(true)?;
            self.host.fetch(calls)?;
        }
        notes::set_wanted(calls.first().is_some_and(|call| call.wants_notes));
        self.host.set_version(version)
    }

    fn load(
        &mut self,
        classes: &[String],
        sources: Option<Sources>,
        default_class: &str,
    ) -> PyResult<FromWorker> {
        let sources: Option<BTreeMap<_, _>> = sources
            .as_ref()
            .map(|sources| sources.iter().map(|(path, text)| (path, &text[..])).collect());
        let loaded = self.host.object.call_method1("load", (classes, sources, default_class))?;
        self.host.refresh()?;
        let (interfaces, mut code, sources, warnings): (
            Vec<InterfaceTuple>,
            BTreeMap<_, _>,
            Files,
            _,
        ) = loaded.extract()?;
        let marks: notes::Unrecorded = self.host.object.call_method0("unrecorded")?.extract()?;
        code.extend(
            marks.iter().map(|(class, it)| Fingerprint::unrecorded_entry(class, it.as_ref())),
        );
        notes::set_unrecorded(marks);
        let fingerprint = Fingerprint::new(code)
            .ok_or_else(|| PyValueError::new_err("the list of imported files is too long"))?;
        let interfaces = interfaces.into_iter().map(interface::from_python);
        let code = Code {
            interfaces: interfaces.collect::<PyResult<_>>()?,
            fingerprint,
            sources: sources.into_iter().map(|(path, text)| (path, text.into())).collect(),
        };
        Ok(FromWorker::Loaded(code, warnings))
    }

    /// Restores the state in the pipe. `migration` contains the id and the times of an upgrade.
    fn restore(&mut self, migration: Option<(u64, u64, u64)>) -> PyResult<FromWorker> {
        let pipe = self.pipe()?;
        let restored = match migration {
            Some(migration) => {
                self.host.object.call_method1("migrate", (pipe.as_raw_fd(), migration))
            }
            None => self.host.object.call_method1("restore", (pipe.as_raw_fd(),)),
        };
        self.host.refresh()?;
        let py = self.host.object.py();
        Ok(FromWorker::Restored(restored.map(drop).map_err(|error| message_of(py, &error).into())))
    }

    /// Returns the pipe that came with the current message.
    fn pipe(&mut self) -> PyResult<OwnedFd> {
        let pipe = self.pipes.pop_front();
        pipe.ok_or_else(|| PyValueError::new_err("a message lacks its pipe"))
    }

    fn apply_all(&mut self, calls: &[HostedCall]) -> PyResult<()> {
        let (mut progress, mut last) = (Vec::new(), None);
        self.done.reserve(calls.len());
        for call in calls {
            self.flush_if_due()?;
            self.host.apply(call, &mut last, &mut progress)?;
            progress.drain(..).try_for_each(|done| self.add(done))?;
        }
        // A worker that starts from a checkpoint does not know the last step either.
        running::set_first_token(0);
        notes::set_wanted(false);
        write_frame(&self.last_part()?, &mut self.outgoing);
        let take_due = intern!(self.host.object.py(), "take_checkpoint_due");
        if self.has_store
            && (self.host.object.call_method0(take_due)?.is_truthy()?
                || self.growth.has_grown(self.last_flush))
        {
            write_frame(&FromWorker::CheckpointDue, &mut self.outgoing);
        }
        Ok(())
    }

    /// Adds a result to the next frame.
    fn add(&mut self, done: StepProgress) -> PyResult<()> {
        let size = match &done {
            StepProgress::Ended(_, outcome) | StepProgress::Woken(_, _, outcome) => outcome.size(),
            StepProgress::Emitted(_, it) => {
                it.object.class.len() + it.object.name.len() + it.value.len()
            }
            StepProgress::Noted(_, notes) => notes.len(),
            StepProgress::Parked(_) => 0,
        };
        if !self.done.is_empty() && self.done_bytes + size > FRAME_RESULTS_BYTES {
            self.end_part()?;
        }
        self.done_bytes += size + RESULT_OVERHEAD_BYTES;
        self.done.push(done);
        if self.outgoing.len() > OUTGOING_BYTES_MAX {
            self.write()?;
        }
        Ok(())
    }

    /// Sends the results if `FLUSH_AFTER` has passed, before the next call of a frame begins.
    fn flush_if_due(&mut self) -> PyResult<()> {
        if self.done.is_empty() || self.last_flush.elapsed() <= FLUSH_AFTER {
            return Ok(());
        }
        self.end_part()?;
        self.write()
    }

    fn write(&mut self) -> PyResult<()> {
        let Self { host, socket, outgoing, .. } = self;
        host.object.py().detach(|| socket.write_all(outgoing))?;
        outgoing.clear();
        self.last_flush = Instant::now();
        Ok(())
    }

    fn end_part(&mut self) -> PyResult<()> {
        let part = self.part()?;
        write_frame(&part, &mut self.outgoing);
        Ok(())
    }

    /// Ends a request. Returns its remaining results.
    fn last_part(&mut self) -> PyResult<FromWorker> {
        self.host.object.call_method0(intern!(self.host.object.py(), "end"))?;
        self.part()
    }

    /// Returns the results since the last part. Each part contains the time of the next timer.
    fn part(&mut self) -> PyResult<FromWorker> {
        self.done_bytes = 0;
        let wake_at =
            self.host.object.call_method0(intern!(self.host.object.py(), "wake_at"))?.extract()?;
        Ok(FromWorker::Done { done: std::mem::take(&mut self.done), wake_at })
    }

    /// Makes that method of the host write the state to the pipe of the current message.
    fn save(&mut self, id: SnapshotId, method: &str) -> PyResult<()> {
        let result = self.start(id, |host, to, status| host.call_method1(method, (to, status)))?;
        self.report_failure(id, result);
        Ok(())
    }

    /// Starts to write a state to the pipe of the current message. The inner error is the reason why
    /// that has failed.
    fn start(
        &mut self,
        id: SnapshotId,
        write: impl FnOnce(&Bound<'py, PyAny>, i32, i32) -> PyResult<Bound<'py, PyAny>>,
    ) -> PyResult<Result<(), String>> {
        let (pipe, host) = (self.pipe()?, &self.host.object);
        let started = Snapshot::start(id, &pipe, |to, status| write(host, to, status));
        let started = started.map_err(|error| message_of(host.py(), &error));
        Ok(started.map(|snapshot| self.snapshots.push(snapshot)))
    }

    fn report_failure(&mut self, id: SnapshotId, result: Result<(), String>) {
        if let Err(reason) = result {
            write_frame(&FromWorker::Snapshot(id, Err(reason.into())), &mut self.outgoing);
        }
    }

    fn save_changes(&mut self, number: u64) -> PyResult<()> {
        // The calls before must not wait for this.
        self.write()?;
        // Which objects this checkpoint loads again depends on how the last one has ended.
        self.finish_snapshots(|snapshot| snapshot.has_changes)?;
        // Otherwise a crash at this checkpoint would be blamed on that one.
        self.write()?;
        self.use_store(true)?;
        let (id, pipe) = (SnapshotId::Core(number), self.pipe()?);
        let mut snapshot = Snapshot::start(id, &pipe, |to, status| {
            self.host.object.call_method1("save_changes", (number, to, status))
        })?;
        snapshot.has_changes = true;
        self.snapshots.push(snapshot);
        write_frame(&FromWorker::Checkpointed(id, Ok(())), &mut self.outgoing);
        self.finish_snapshots(Snapshot::is_written)
    }

    /// Waits for the end of these snapshots, and reports them.
    fn finish_snapshots(&mut self, is_wanted: impl Fn(&Snapshot) -> bool) -> PyResult<()> {
        for snapshot in self.snapshots.extract_if(.., |snapshot| is_wanted(snapshot)) {
            let (id, has_changes) = (snapshot.id, snapshot.has_changes);
            let written = snapshot.finish(&self.host.object)?;
            if has_changes {
                let has_sets = written.as_ref().is_ok_and(|written| written.has_sets);
                self.host
                    .object
                    .call_method1("saved", (written.is_ok() && !has_sets, !has_sets))?;
            }
            write_frame(&FromWorker::Snapshot(id, written.map_err(Into::into)), &mut self.outgoing);
        }
        Ok(())
    }
}

/// The message of an exception.
fn message_of(py: Python<'_>, error: &PyErr) -> String {
    let message = error.value(py).to_string();
    if message.is_empty() { error.to_string() } else { message }
}

fn to_error(error: impl std::error::Error) -> PyErr {
    PyValueError::new_err(error.to_string())
}
