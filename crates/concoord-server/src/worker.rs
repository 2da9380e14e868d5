//! Manages the worker: the process that hosts the objects of Python classes.
//!
//! This module starts the worker, sends it requests, kills it if it takes too long, and replaces it
//! if it has ended. The [`Journal`] contains the requests that a new worker needs.

use std::cell::RefCell;
use std::env;
use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as Socket;
use std::process::Stdio;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use concoord_core::fingerprint::Fingerprint;
use concoord_core::limits::FRAME_BYTES_MAX;
use concoord_core::object::Interface;
use concoord_core::protocol::{
    FromWorker, ToWorker, Written, read_message, take_frame, write_frame,
};
use concoord_core::replica::{Event, WorkerAction};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::process::{Child, Command};
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::config::WorkerSpec;
use crate::connection::{ReadError, Reader};
use crate::fail_point::{before_worker_event, maybe_abort};
use crate::inbox::Inbox;
use crate::journal::{Journal, NextMessage};
use crate::python_process;
use crate::task::Task;
use crate::worker::state_pipes::StatePipes;

/// Size of the buffer after which it is written to the worker.
const WRITE_BYTES: usize = 256 << 10;

/// Pause before a new worker is started. It doubles after each crash, so that a worker that always
/// crashes uses little processor time.
const RESTART_PAUSE: Duration = Duration::from_millis(100);

/// The longest pause. A worker that ran for longer resets the pause.
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(5);

/// How long to wait for the exit status and the last output of a worker that has closed its socket.
const LAST_OUTPUT_TIMEOUT: Duration = Duration::from_millis(500);

/// Number of the last lines of standard error that an error message quotes.
const TAIL_LINES: usize = 12;

/// Maximum length of a line of output, in bytes. A longer line is split.
const LINE_BYTES_MAX: usize = 4 << 10;

/// Why the object could not be loaded, as a sentence for operators.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct LoadError(String);

/// What the worker has loaded.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(crate) interfaces: Vec<Interface>,
    pub(crate) fingerprint: Fingerprint,
}

/// The worker. Its process is replaced when it ends.
pub(crate) struct Worker {
    host: Rc<Host>,
    _supervisor: Task,
}

struct Host {
    spec: WorkerSpec,
    /// The code that the first worker loaded. Later workers must load the same.
    fingerprint: Fingerprint,
    journal: RefCell<Journal>,
    /// Notified when the journal has changed.
    changed: Notify,
    inbox: Inbox,
}

impl Worker {
    /// Starts a worker and waits until it has loaded its classes. Its answers go to the inbox.
    pub(crate) async fn load(spec: WorkerSpec, inbox: Inbox) -> Result<(Self, Loaded), LoadError> {
        let (process, loaded) = start(&spec).await?;
        let host = Rc::new(Host {
            journal: RefCell::new(Journal::new(spec.apply_timeout, spec.load_timeout)),
            spec,
            fingerprint: loaded.fingerprint.clone(),
            changed: Notify::new(),
            inbox,
        });
        let _supervisor = Task::spawn(supervise(Rc::clone(&host), process));
        Ok((Self { host, _supervisor }, loaded))
    }

    /// Sends a request of the core to the worker. The answer is delivered as an event.
    pub(crate) fn request(&self, action: WorkerAction) {
        let event = self.host.journal.borrow_mut().add(action);
        self.host.deliver(event);
        self.host.free_outdated();
        self.host.changed.notify_one();
    }
}

/// Keeps a worker running until this task is dropped.
async fn supervise(host: Rc<Host>, mut process: Process) {
    let mut pause = RESTART_PAUSE;
    loop {
        let started = Instant::now();
        let reason = host.serve(&mut process).await;
        process.kill().await;
        let event = host.journal.borrow_mut().worker_ended();
        tracing::warn!("the worker of {} is replaced: {reason}", host.spec.name());
        host.deliver(event);
        if started.elapsed() > RESTART_PAUSE_MAX {
            pause = RESTART_PAUSE;
        }
        process = host.replace(&mut pause).await;
    }
}

impl Host {
    fn deliver(&self, event: Option<Event>) {
        if let Some(event) = event {
            maybe_abort(before_worker_event(&event));
            self.inbox.post(event);
        }
    }

    /// Serves a worker until it must be replaced. Returns the reason.
    async fn serve(self: &Rc<Self>, process: &mut Process) -> String {
        let Process { child, reader, writer, states, tail, .. } = process;
        let ended = tokio::select! {
            ended = self.write(writer, states) => ended,
            error = self.read(reader, states) => error,
            reason = self.check_timeouts(states) => return reason,
            ended = child.wait() => describe(ended),
        };
        with_output(ended, &tail.borrow().join("\n"))
    }

    /// Sends requests. Returns when the worker can't be written to or must be replaced.
    async fn write(&self, writer: &mut OwnedWriteHalf, states: &RefCell<StatePipes>) -> String {
        let mut out = BytesMut::new();
        loop {
            if self.journal.borrow().is_invalid() {
                return "it has run a call that must be skipped".into();
            }
            if self.journal.borrow().has_failed() {
                return "it could not restore the state".into();
            }
            let next = self.journal.borrow_mut().send(Instant::now(), &mut out);
            // Collect frames, so that one system call writes many of them.
            if next == NextMessage::Frame && out.len() < WRITE_BYTES {
                continue;
            }
            if next == NextMessage::Nothing && out.is_empty() {
                self.changed.notified().await;
                continue;
            }
            if let Err(error) = send(next, &mut out, writer, states).await {
                return format!("it can't be written to: {error}");
            }
        }
    }

    /// Handles the answers of the worker. Returns when it has closed its socket or sent nonsense.
    async fn read(
        self: &Rc<Self>,
        reader: &mut Reader<OwnedReadHalf>,
        states: &RefCell<StatePipes>,
    ) -> String {
        loop {
            let answer = match next(reader).await {
                // The state itself comes through a pipe, and may still be on its way.
                Ok(FromWorker::Snapshot(number, written)) => {
                    self.receive_state(number, written.map_err(|error| error.to_string()), states);
                    continue;
                }
                Ok(answer) => answer,
                Err(error) => return error.to_string(),
            };
            let received = self.journal.borrow_mut().receive(answer, Instant::now());
            match received {
                Ok(event) => self.deliver(event),
                Err(error) => return error.to_string(),
            }
            // The next request may have waited for this answer.
            self.changed.notify_one();
        }
    }

    /// Handles a state that the worker has written, as soon as its pipe is read to the end.
    fn receive_state(
        self: &Rc<Self>,
        number: u64,
        written: Result<Written, String>,
        states: &RefCell<StatePipes>,
    ) {
        let mut states = states.borrow_mut();
        let Some(reader) = states.take(number) else { return };
        let host = Rc::clone(self);
        states.add_task(Task::spawn(async move {
            let state = reader.finish(written).await;
            let event = host.journal.borrow_mut().receive_state(number, state);
            host.deliver(event);
            host.free_outdated();
            host.changed.notify_one();
        }));
    }

    /// Frees old states in another thread: for hundreds of megabytes, this takes tens of
    /// milliseconds.
    fn free_outdated(&self) {
        let outdated = self.journal.borrow_mut().take_outdated();
        if !outdated.is_empty() {
            spawn_blocking(move || drop(outdated));
        }
    }

    /// Returns when the worker has exceeded a timeout, with the reason for its replacement.
    async fn check_timeouts(&self, states: &RefCell<StatePipes>) -> String {
        loop {
            match self.time_left(states) {
                Ok(left) => sleep(left).await,
                Err(reason) => return reason,
            }
        }
    }

    /// Returns when to check again, or why the worker must be replaced.
    fn time_left(&self, states: &RefCell<StatePipes>) -> Result<Duration, String> {
        let WorkerSpec { apply_timeout, load_timeout, .. } = self.spec;
        // No request that begins until the next check can exceed its timeout before.
        let shortest = apply_timeout.min(load_timeout);
        let now = Instant::now();
        let journal = self.journal.borrow();
        let left = journal.time_left(now).unwrap_or(shortest);
        if left.is_zero() {
            return Err("it did not answer a request in time".into());
        }
        let stalled = states.borrow_mut().stalled(now, |number| journal.is_saving(number));
        if stalled > load_timeout {
            return Err(format!("saving its state made no progress for {load_timeout:?}"));
        }
        Ok(left.min(shortest))
    }

    /// Starts a new worker. Tries again until one has loaded the same code as the first.
    async fn replace(&self, pause: &mut Duration) -> Process {
        let mut has_failed = false;
        loop {
            sleep(*pause).await;
            *pause = RESTART_PAUSE_MAX.min(*pause * 2);
            // Wait until the core has decided what to do, if a new worker would crash again.
            while self.journal.borrow().has_failed() {
                self.changed.notified().await;
            }
            match self.start_again().await {
                Ok(process) => {
                    self.deliver(has_failed.then_some(Event::WorkerAvailable(Ok(()))));
                    return process;
                }
                Err(reason) => {
                    has_failed = true;
                    self.deliver(Some(Event::WorkerAvailable(Err(reason.into()))));
                }
            }
        }
    }

    /// Starts a new worker. Fails if it has loaded other code than the first one.
    async fn start_again(&self) -> Result<Process, String> {
        let (process, loaded) = start(&self.spec).await.map_err(|error| error.to_string())?;
        let before = "when this replica started";
        match loaded.fingerprint.difference("now", &self.fingerprint, before) {
            None => Ok(process),
            Some(difference) => Err(format!(
                "the code of {} has changed on this host: {difference}. Restore it, and this \
                 replica serves the object again. Restarting the replica does not help: it must \
                 run the same code as the other replicas and as its data folder",
                self.spec.name()
            )),
        }
    }
}

/// Writes the buffer and the next message.
async fn send(
    next: NextMessage,
    out: &mut BytesMut,
    writer: &mut OwnedWriteHalf,
    states: &RefCell<StatePipes>,
) -> io::Result<()> {
    match next {
        NextMessage::Frame | NextMessage::Nothing => writer.write_all_buf(out).await,
        NextMessage::SaveState(request, number) => {
            write_frame(&request, out);
            let pipe = states.borrow_mut().read(number)?;
            state_pipes::send(writer, out, pipe).await
        }
        NextMessage::RestoreState(state) => {
            write_frame(&ToWorker::Restore, out);
            state_pipes::send(writer, out, state_pipes::write(state)?).await
        }
    }
}

/// Reads the next message of the worker.
async fn next(reader: &mut Reader<OwnedReadHalf>) -> Result<FromWorker, ReadError> {
    loop {
        if let Some(frame) = take_frame(&mut reader.pending, FRAME_BYTES_MAX)? {
            return Ok(read_message(&frame)?);
        }
        reader.fill().await?;
    }
}

/// The process of a worker, with the replica's end of the socket.
struct Process {
    child: Child,
    reader: Reader<OwnedReadHalf>,
    writer: OwnedWriteHalf,
    states: RefCell<StatePipes>,
    /// The last lines of its standard error.
    tail: Rc<RefCell<Vec<String>>>,
    /// Tasks that copy standard output and standard error to the log.
    logs: [Task; 2],
}

impl Process {
    /// Kills the process and its children.
    async fn kill(&mut self) {
        self.states.take();
        self.kill_group();
        if let Err(error) = self.child.kill().await {
            tracing::debug!("the worker can't be killed: {error}");
        }
    }

    fn kill_group(&self) {
        let pid = self.child.id().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
        if let Some(pid) = pid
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
        with_output(ended, &self.tail.borrow().join("\n"))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill_group();
    }
}

/// Appends the last output of a worker to the description of its end.
fn with_output(ended: String, tail: &str) -> String {
    if tail.is_empty() { ended } else { format!("{ended}; its last output: {tail}") }
}

fn describe(ended: io::Result<std::process::ExitStatus>) -> String {
    match ended {
        Ok(status) => format!("it ended ({status})"),
        Err(error) => format!("its exit status is unknown: {error}"),
    }
}

/// Starts a worker and waits until it has loaded its classes.
async fn start(spec: &WorkerSpec) -> Result<(Process, Loaded), LoadError> {
    let class = spec.name();
    let mut process = spawn(spec).map_err(|error| {
        let program = spec.command.first().map_or_else(Default::default, |it| it.to_string_lossy());
        LoadError(format!("{program} can't be started to host {class}: {error}"))
    })?;
    let answer = timeout(spec.load_timeout, load(&mut process, spec.classes.clone())).await;
    let Ok(answer) = answer else {
        return Err(LoadError(format!(
            "{class} did not load within {:?}: does its module wait for something?",
            spec.load_timeout
        )));
    };
    let reason = match answer {
        Ok(FromWorker::Loaded { interfaces, fingerprint }) => {
            return Ok((process, Loaded { interfaces, fingerprint }));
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

async fn load(process: &mut Process, classes: Vec<String>) -> Result<FromWorker, ReadError> {
    let mut frame = BytesMut::new();
    write_frame(&ToWorker::Load { classes }, &mut frame);
    process.writer.write_all_buf(&mut frame).await?;
    next(&mut process.reader).await
}

fn spawn(spec: &WorkerSpec) -> io::Result<Process> {
    let (ours, theirs) = Socket::pair()?;
    ours.set_nonblocking(true)?;
    let (reader, writer) = UnixStream::from_std(ours)?.into_split();
    let (program, arguments) = spec.command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut child = Command::from(python_process::command(program))
        .args(arguments)
        // All replicas must compute the same results, so hashes, texts and times must not depend on
        // the host.
        .env("PYTHONHASHSEED", "0")
        .env("LC_ALL", "C.UTF-8")
        .env("TZ", "UTC")
        .env(TUNABLES, tunables())
        .stdin(Stdio::from(OwnedFd::from(theirs)))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        // With a process group of its own, the worker does not receive Ctrl-C. The replica needs it
        // until it has left the view.
        .process_group(0)
        .kill_on_drop(true)
        .spawn()?;
    let tail = Rc::new(RefCell::new(Vec::new()));
    let stdout = child.stdout.take().expect("it is piped");
    let stderr = child.stderr.take().expect("it is piped");
    let logs = [Task::spawn(log(stdout, None)), Task::spawn(log(stderr, Some(Rc::clone(&tail))))];
    Ok(Process {
        child,
        reader: Reader::new(reader),
        writer,
        states: RefCell::default(),
        tail,
        logs,
    })
}

/// The environment variable with settings of the C library's memory allocator.
const TUNABLES: &str = "GLIBC_TUNABLES";

/// Returns the user's settings and enables huge pages. With them, the fork of a worker with 500 MB
/// takes 1 ms instead of 30 ms.
fn tunables() -> OsString {
    const HUGE_PAGES: &str = "glibc.malloc.hugetlb=1";
    let mut tunables = env::var_os(TUNABLES).unwrap_or_default();
    if !tunables.is_empty() {
        tunables.push(":");
    }
    tunables.push(HUGE_PAGES);
    tunables
}

/// Copies the output of a worker to the log, line by line, and the last lines to `tail`.
async fn log(pipe: impl AsyncRead + Unpin, tail: Option<Rc<RefCell<Vec<String>>>>) {
    let mut reader = Reader::new(pipe);
    loop {
        let ended = reader.fill().await.is_err();
        while let Some(line) = take_line(&mut reader.pending, ended) {
            tracing::info!(target: "worker", "{line}");
            if let Some(tail) = &tail {
                let mut tail = tail.borrow_mut();
                if tail.len() == TAIL_LINES {
                    tail.remove(0);
                }
                tail.push(line);
            }
        }
        if ended {
            return;
        }
    }
}

fn take_line(from: &mut BytesMut, ended: bool) -> Option<String> {
    let end = from.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n');
    let line = match end {
        Some(end) => from.split_to(end + 1),
        None if from.len() >= LINE_BYTES_MAX => from.split_to(LINE_BYTES_MAX),
        None if ended && !from.is_empty() => from.split(),
        None => return None,
    };
    Some(String::from_utf8_lossy(&line).trim_end().to_owned())
}

mod state_pipes;
#[cfg(test)]
mod tests;
