//! The connection of a worker to its replica. A worker is a Python process that hosts objects.
//!
//! The worker receives frames of [`ToWorker`] and sends frames of [`FromWorker`] over the socket
//! that is its standard input. It ends when the replica closes the socket. The part in Python
//! (imports, clock, forks) is `concoord._host.worker`. The worker does its work in one thread,
//! because it forks to write snapshots.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IoSliceMut, PipeReader, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use concoord_protocol::call::{CallId, ObjectName, Outcome, Refusal, SessionId};
use concoord_protocol::code::{Code, Sources};
use concoord_protocol::fingerprint::Fingerprint;
use concoord_protocol::message::{
    FromWorker, HostedCall, HostedStep, MethodCall, SnapshotId, StepProgress, ToWorker, Written,
    read_message, take_frame, write_frame,
};
use concoord_protocol::value::Arguments;
use concoord_protocol::version::Version;
use pyo3::exceptions::{PyBaseException, PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyDict;
use rustix::cmsg_space;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::process::Signal;

use crate::interface::{self, InterfaceTuple};
use crate::value::{arguments_to_python, encode_raised, encode_result};

/// Limit for one read from the socket, in bytes.
const READ_BYTES: usize = 64 << 10;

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

/// Limit for the status of a snapshot process, in bytes. It is one sentence at most.
const STATUS_BYTES_MAX: usize = 64 << 10;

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
    #[staticmethod]
    fn disable_address_randomization() -> PyResult<()> {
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
        let (incoming, outgoing) = (BytesMut::new(), BytesMut::new());
        let (pipes, snapshots) = (VecDeque::new(), vec![]);
        Service {
            host,
            socket,
            unnamed_class: None,
            passes_commands: false,
            version: Version::V1,
            incoming,
            pipes,
            outgoing,
            last_flush: Instant::now(),
            done: vec![],
            done_bytes: 0,
            snapshots,
        }
        .run()
    }
}

struct Service<'py> {
    host: Bound<'py, PyAny>,
    socket: UnixStream,
    /// The default class, as long as the keys of the objects leave it out, as in version 1.
    unnamed_class: Option<String>,
    /// Whether any method receives its `Command`, and so can make its caller wait.
    passes_commands: bool,
    /// The cluster version of the current request. Results that a release has changed depend on it.
    version: Version,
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
}

/// A snapshot that a forked process is writing.
struct Snapshot {
    id: SnapshotId,
    process: i32,
    /// The pipe through which the process reports its status.
    pipe: PipeReader,
    status: Vec<u8>,
    /// Whether the process has closed the pipe.
    is_closed: bool,
}

impl<'py> Service<'py> {
    fn run(mut self) -> PyResult<()> {
        let py = self.host.py();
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
                receive(socket, incoming, pipes, snapshots)
            });
            match more {
                Ok(true) => self.finish_snapshots()?,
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
        let py = self.host.py();
        let answer = match message {
            ToWorker::Load { classes, sources, default_class } => {
                match self.load(&classes, sources, &default_class) {
                    Ok(answer) => answer,
                    Err(error) => FromWorker::NotLoaded(message_of(py, &error)),
                }
            }
            ToWorker::Apply { index, time_ms, clock_ms, version, calls } => {
                self.set_version(version)?;
                let skips_first =
                    calls.first().is_some_and(|call| call.step == HostedStep::Skipped);
                self.host.call_method1("begin", (index, time_ms, clock_ms, skips_first))?;
                self.apply_all(calls)?;
                self.last_part()?
            }
            ToWorker::Read { time_ms, version, calls } => {
                self.set_version(version)?;
                self.host.call_method1("begin_read", (time_ms,))?;
                for call in calls {
                    self.flush_if_due()?;
                    let read = self.read(&call)?;
                    self.add(read)?;
                }
                self.last_part()?
            }
            ToWorker::Snapshot(id) => {
                return self.save(id, &self.host.getattr("snapshot")?);
            }
            ToWorker::Export(id, changes) => {
                self.set_version(self.version.max(Version::V2))?;
                let export =
                    self.host.call_method1("exporter", (changes.renamed, changes.removed))?;
                return self.save(id, &export);
            }
            ToWorker::Checkpoint(id, version) => {
                self.set_version(version)?;
                let pipe = self.pipe()?;
                match start_snapshot(id, &pipe, &self.host.getattr("normalize")?) {
                    Ok(snapshot) => {
                        self.snapshots.push(snapshot);
                        FromWorker::Checkpointed(id, Ok(()))
                    }
                    Err(error) => {
                        let why = message_of(py, &error);
                        let failed = FromWorker::Checkpointed(id, Err(why.as_str().into()));
                        write_frame(&failed, &mut self.outgoing);
                        FromWorker::Snapshot(id, Err(why.into()))
                    }
                }
            }
            ToWorker::Restore => self.restore(None)?,
            ToWorker::Migrate { id, time_ms, clock_ms, version } => {
                self.set_version(version)?;
                self.restore(Some((id.0, time_ms, clock_ms)))?
            }
        };
        write_frame(&answer, &mut self.outgoing);
        Ok(())
    }

    fn set_version(&mut self, version: Version) -> PyResult<()> {
        if std::mem::replace(&mut self.version, version) != version {
            self.host.call_method1("set_version", (version.0,))?;
            self.keys_changed()?;
        }
        Ok(())
    }

    fn keys_changed(&mut self) -> PyResult<()> {
        self.unnamed_class = self.host.getattr("unnamed_class")?.extract()?;
        Ok(())
    }

    /// Returns the key under which the host has an object.
    fn key<'a>(&self, ObjectName { class, name }: &'a ObjectName) -> (&'a str, &'a str) {
        (if self.unnamed_class.as_ref() == Some(class) { "" } else { class }, name)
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
        let loaded = self.host.call_method1("load", (classes, sources, default_class))?;
        self.keys_changed()?;
        self.passes_commands = self.host.getattr("passes_commands")?.is_truthy()?;
        let (interfaces, code, sources): (Vec<InterfaceTuple>, _, BTreeMap<String, Vec<u8>>) =
            loaded.extract()?;
        let fingerprint = Fingerprint::new(code)
            .ok_or_else(|| PyValueError::new_err("the list of imported files is too long"))?;
        let interfaces = interfaces.into_iter().map(interface::from_python);
        Ok(FromWorker::Loaded(Code {
            interfaces: interfaces.collect::<PyResult<_>>()?,
            fingerprint,
            sources: sources.into_iter().map(|(path, text)| (path, text.into())).collect(),
        }))
    }

    /// Restores the state in the pipe. `migration` contains the id and the times of an upgrade.
    fn restore(&mut self, migration: Option<(u64, u64, u64)>) -> PyResult<FromWorker> {
        let pipe = self.pipe()?;
        let restored = match migration {
            Some(migration) => self.host.call_method1("migrate", (pipe.as_raw_fd(), migration)),
            None => self.host.call_method1("restore", (pipe.as_raw_fd(),)),
        };
        self.keys_changed()?;
        let py = self.host.py();
        Ok(FromWorker::Restored(restored.map(drop).map_err(|error| message_of(py, &error).into())))
    }

    /// Returns the pipe that came with the current message.
    fn pipe(&mut self) -> PyResult<OwnedFd> {
        let pipe = self.pipes.pop_front();
        pipe.ok_or_else(|| PyValueError::new_err("a message lacks its pipe"))
    }

    fn apply_all(&mut self, calls: Vec<HostedCall>) -> PyResult<()> {
        for call in calls {
            self.flush_if_due()?;
            // Before the first call, these are calls that a timer has woken.
            self.add_woken(call.number)?;
            self.begin_step(&call.step)?;
            let ended = self.apply(call)?;
            self.add_woken(ended.number())?;
            self.add(ended)?;
        }
        Ok(())
    }

    /// Adds a result to the next frame.
    fn add(&mut self, done: StepProgress) -> PyResult<()> {
        let size = match &done {
            StepProgress::Ended(_, outcome) | StepProgress::Woken(_, _, outcome) => outcome.size(),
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
        host.py().detach(|| socket.write_all(outgoing))?;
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
        self.host.call_method0("end")?;
        self.part()
    }

    /// Returns the results since the last part. Each part contains the time of the next timer.
    fn part(&mut self) -> PyResult<FromWorker> {
        self.done_bytes = 0;
        let wake_at = self.host.call_method0("wake_at")?.extract()?;
        Ok(FromWorker::Done { done: std::mem::take(&mut self.done), wake_at })
    }

    /// Begins a step. Its random numbers and its `Command` depend on these values only.
    fn begin_step(&self, step: &HostedStep) -> PyResult<()> {
        let (CallId { session, sequence }, name) = step.label();
        let thread = step.call().map_or(0, |call| call.thread);
        let key = step.call().map(|call| self.key(&call.object));
        self.host.call_method1("begin_step", ((session.0, sequence, thread, name, key),)).map(drop)
    }

    fn apply(&mut self, HostedCall { number, step }: HostedCall) -> PyResult<StepProgress> {
        let done = match &step {
            HostedStep::Call(call) => return self.apply_call(number, "methods_of", call),
            HostedStep::Create(call) => return self.apply_call(number, "create", call),
            HostedStep::Remove(object) => {
                self.host.call_method1("remove", self.key(object)).map(drop)
            }
            HostedStep::RemoveClass(class) => self.remove_class(number, class),
            HostedStep::EndSession(session) => {
                self.host.call_method1("end_session", (session.0,)).map(drop)
            }
            HostedStep::Cancel(call) => self.cancel(number, *call),
            HostedStep::Wake | HostedStep::Skipped => Ok(()),
        };
        if let Err(error) = done {
            // A hook that fails must not affect other objects. Use `display` and not `print`, which
            // would end the process for a `SystemExit`.
            error.display(self.host.py());
        }
        Ok(StepProgress::Ended(number, Outcome::Returned(Bytes::from_static(&[0xf6]))))
    }

    fn remove_class(&mut self, number: u64, class: &str) -> PyResult<()> {
        self.host.call_method1("remove_class", (class,))?;
        // The remaining classes may have no method that parks calls.
        self.add_ended(number)
    }

    fn cancel(&mut self, number: u64, call: CallId) -> PyResult<()> {
        if self.host.call_method1("cancel", (call.session.0, call.sequence))?.is_truthy()? {
            self.add(StepProgress::Woken(number, call, Outcome::Refused(Refusal::Cancelled)))?;
        }
        Ok(())
    }

    /// Runs a call. `host_method` returns the methods of its object. They are looked up each time,
    /// because a call may replace the object.
    fn apply_call(
        &self,
        number: u64,
        host_method: &str,
        call: &MethodCall,
    ) -> PyResult<StepProgress> {
        let outcome = match self.host.call_method1(host_method, self.key(&call.object)) {
            Ok(methods) => match methods.cast_into::<PyDict>()?.get_item(&call.method)? {
                Some(method) => self.run_call(&method, &call.arguments)?,
                None => Execution::Ended(no_method(call)),
            },
            // The constructor failed.
            Err(error) => Execution::Ended(self.raise(&error)),
        };
        Ok(match outcome {
            Execution::Ended(outcome) => StepProgress::Ended(number, outcome),
            Execution::Parked => StepProgress::Parked(number),
        })
    }

    fn read(&self, HostedCall { number, step }: &HostedCall) -> PyResult<StepProgress> {
        let Some(call) = step.call() else {
            // The read has crashed earlier workers, and is skipped.
            return Ok(StepProgress::Ended(*number, Outcome::Refused(Refusal::ObjectCrashed)));
        };
        let (class, name) = self.key(&call.object);
        let outcome = match self.host.call_method1("method_for_read", (class, name, &call.method)) {
            Ok(method) if method.is_none() => no_method(call),
            Ok(method) => {
                self.execute(&method, &call.arguments).unwrap_or_else(|error| self.raise(&error))
            }
            Err(error) => self.raise(&error),
        };
        Ok(StepProgress::Ended(*number, outcome))
    }

    /// Executes a call. It may be parked, or wake parked calls.
    fn run_call(&self, method: &Bound<'py, PyAny>, arguments: &[u8]) -> PyResult<Execution> {
        let py = self.host.py();
        let error = match self.execute(method, arguments) {
            Ok(outcome) => return Ok(Execution::Ended(outcome)),
            Err(error) => error,
        };
        let blocking_outcome = match self.host.call_method1("blocking_outcome", (error.value(py),))
        {
            Ok(blocking_outcome) => blocking_outcome,
            // The `UnblockingReturn` is malformed.
            Err(error) => return Ok(Execution::Ended(self.raise(&error))),
        };
        Ok(match blocking_outcome.extract::<Option<(bool, Bound<'_, PyAny>)>>()? {
            None => Execution::Ended(self.raise(&error)),
            Some((true, _)) => Execution::Parked,
            Some((false, value)) => {
                Execution::Ended(self.returned(&value).unwrap_or_else(|error| self.raise(&error)))
            }
        })
    }

    /// Executes a method. All exceptions are returned, including `SystemExit`.
    fn execute(&self, method: &Bound<'py, PyAny>, arguments: &[u8]) -> PyResult<Outcome> {
        let (positional, keyword) = match Arguments::decode(arguments) {
            Ok(arguments) => arguments_to_python(method.py(), &arguments)?,
            Err(error) => return Ok(Outcome::Refused(Refusal::Malformed(error.to_string()))),
        };
        self.returned(&method.call(positional, keyword.as_ref())?)
    }

    fn returned(&self, result: &Bound<'py, PyAny>) -> PyResult<Outcome> {
        encode_result(result, self.version).map(Outcome::Returned)
    }

    fn raise(&self, error: &PyErr) -> Outcome {
        Outcome::Raised(encode_raised(self.host.py(), error, self.version))
    }

    /// Adds the calls that the call with this number has woken.
    fn add_woken(&mut self, number: u64) -> PyResult<()> {
        if self.passes_commands { self.add_ended(number) } else { Ok(()) }
    }

    fn add_ended(&mut self, number: u64) -> PyResult<()> {
        let ended = self.host.call_method0("take_ended")?;
        for (session, sequence, value) in ended.extract::<Vec<(u64, u64, Bound<'_, PyAny>)>>()? {
            let outcome = if value.is_instance_of::<PyBaseException>() {
                self.raise(&PyErr::from_value(value))
            } else {
                self.returned(&value).unwrap_or_else(|error| self.raise(&error))
            };
            let call = CallId { session: SessionId(session), sequence };
            self.add(StepProgress::Woken(number, call, outcome))?;
        }
        Ok(())
    }

    /// Makes `write` write the state to the pipe of the current message.
    fn save(&mut self, id: SnapshotId, write: &Bound<'py, PyAny>) -> PyResult<()> {
        match start_snapshot(id, &self.pipe()?, write) {
            Ok(snapshot) => self.snapshots.push(snapshot),
            Err(error) => {
                let reason = message_of(write.py(), &error).into();
                write_frame(&FromWorker::Snapshot(id, Err(reason)), &mut self.outgoing);
            }
        }
        Ok(())
    }

    /// Reports the snapshots whose process has closed its pipe.
    fn finish_snapshots(&mut self) -> PyResult<()> {
        for snapshot in self.snapshots.extract_if(.., |snapshot| snapshot.is_closed) {
            drop(snapshot.pipe);
            let whole = self.host.call_method1("reap", (snapshot.process,))?.extract::<bool>()?;
            let written = match snapshot.status.split_first() {
                Some((0, [has_sets, bytes @ ..])) if whole => Ok(written(bytes, *has_sets != 0)),
                Some((1, why)) if whole => Err(String::from_utf8_lossy(why).into()),
                _ => Err("the process that wrote the state died".into()),
            };
            write_frame(&FromWorker::Snapshot(snapshot.id, written), &mut self.outgoing);
        }
        Ok(())
    }
}

/// Calls `write`, which starts a process that writes the state to a pipe.
fn start_snapshot(id: SnapshotId, to: &OwnedFd, write: &Bound<'_, PyAny>) -> PyResult<Snapshot> {
    let (pipe, writer) = io::pipe()?;
    let process = write.call1((to.as_raw_fd(), writer.as_raw_fd()))?.extract()?;
    Ok(Snapshot { id, process, pipe, status: vec![], is_closed: false })
}

fn written(bytes: &[u8], has_sets: bool) -> Written {
    Written { bytes: bytes.try_into().map_or(u64::MAX, u64::from_le_bytes), has_sets }
}

fn no_method(MethodCall { object, method, .. }: &MethodCall) -> Outcome {
    Outcome::Refused(Refusal::NoSuchMethod { class: object.class.clone(), method: method.clone() })
}

/// The result of executing a call.
enum Execution {
    Ended(Outcome),
    Parked,
}

/// Waits for data from the replica or a snapshot process, and reads it. Returns false once the
/// replica has closed the connection.
fn receive(
    socket: &UnixStream,
    incoming: &mut BytesMut,
    pipes: &mut VecDeque<OwnedFd>,
    snapshots: &mut [Snapshot],
) -> io::Result<bool> {
    let mut ready = vec![PollFd::new(socket, PollFlags::IN)];
    ready.extend(snapshots.iter().map(|snapshot| PollFd::new(&snapshot.pipe, PollFlags::IN)));
    poll(&mut ready, None)?;
    let ready: Vec<bool> = ready.iter().map(|each| !each.revents().is_empty()).collect();
    let (socket_ready, snapshots_ready) = ready.split_first().expect("the socket is the first");
    let mut buffer = [0; READ_BYTES];
    for (snapshot, _) in snapshots.iter_mut().zip(snapshots_ready).filter(|(_, ready)| **ready) {
        let count = snapshot.pipe.read(&mut buffer)?;
        snapshot.status.extend_from_slice(buffer.get(..count).unwrap_or_default());
        snapshot.is_closed = count == 0 || snapshot.status.len() > STATUS_BYTES_MAX;
    }
    if !socket_ready {
        return Ok(true);
    }
    let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(1))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let into = &mut [IoSliceMut::new(&mut buffer)];
    // The kernel never combines the data of two messages with descriptors in one read.
    let count = recvmsg(socket, into, &mut ancillary, RecvFlags::empty())?.bytes;
    for message in ancillary.drain() {
        if let RecvAncillaryMessage::ScmRights(descriptors) = message {
            for pipe in descriptors {
                fcntl_setfd(&pipe, FdFlags::CLOEXEC)?;
                pipes.push_back(pipe);
            }
        }
    }
    incoming.extend_from_slice(buffer.get(..count).unwrap_or_default());
    Ok(count > 0)
}

fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
}

/// The message of an exception.
fn message_of(py: Python<'_>, error: &PyErr) -> String {
    let message = error.value(py).to_string();
    if message.is_empty() { error.to_string() } else { message }
}

fn to_error(error: impl std::error::Error) -> PyErr {
    PyValueError::new_err(error.to_string())
}
