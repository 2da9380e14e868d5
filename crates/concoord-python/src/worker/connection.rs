//! The socket to the replica: receives requests with their pipes, and sends answers in batches.

use std::collections::VecDeque;
use std::io::{self, IoSliceMut, Write};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use concoord_protocol::message::{
    FromWorker, HostedCall, StepProgress, ToWorker, read_message, take_frame, write_frame,
};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use rustix::cmsg_space;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{FdFlags, fcntl_setfd, retry_on_intr};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

use super::saving::Writer;
use crate::driver::exclusive::Exclusive;
use crate::driver::units::Units;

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
const FLUSH_AFTER: Duration = Duration::from_millis(2);

pub(super) struct Connection {
    socket: UnixStream,
    buffer: Vec<u8>,
    incoming: BytesMut,
    /// Each is for the state of the next request that reads or writes one.
    pipes: VecDeque<OwnedFd>,
    /// Encoded answers. They are sent together once all requests that have arrived are done.
    outgoing: BytesMut,
    /// When `outgoing` was last empty.
    pub(super) last_flush: Instant,
    /// See [`ToWorker::Observe`].
    pub(super) slow_step: Duration,
}

impl Connection {
    pub(super) fn new(socket: UnixStream) -> Self {
        let (incoming, pipes, outgoing) = Default::default();
        Self {
            socket,
            buffer: vec![0; READ_BYTES],
            incoming,
            pipes,
            outgoing,
            last_flush: Instant::now(),
            slow_step: Duration::MAX,
        }
    }

    /// Returns the next request that has arrived.
    pub(super) fn next(&mut self) -> PyResult<Option<ToWorker>> {
        let frame = take_frame(&mut self.incoming, WORKER_FRAME_BYTES_MAX);
        let request = frame.and_then(|frame| frame.map(|it| read_message(&it)).transpose());
        request.map_err(|error| PyValueError::new_err(error.to_string()))
    }

    /// Returns the pipe that came with the current request.
    pub(super) fn pipe(&mut self) -> PyResult<OwnedFd> {
        self.pipes.pop_front().ok_or_else(|| PyValueError::new_err("a message lacks its pipe"))
    }

    pub(super) fn send(&mut self, answer: &FromWorker) {
        write_frame(answer, &mut self.outgoing);
    }

    pub(super) fn is_flush_due(&self) -> bool {
        self.last_flush.elapsed() > FLUSH_AFTER
    }

    pub(super) fn flush(&mut self, py: Python<'_>) -> io::Result<()> {
        py.detach(|| self.socket.write_all(&self.outgoing))?;
        self.outgoing.clear();
        self.last_flush = Instant::now();
        Ok(())
    }

    /// Runs the calls of a request and sends their progress. Each frame has the time of the next timer.
    pub(super) fn answer_all(
        &mut self,
        py: Python<'_>,
        units: &Exclusive<Units>,
        calls: &[HostedCall],
        run: impl Fn(&HostedCall, &mut Vec<StepProgress>) -> PyResult<()>,
        wake_at: impl Fn() -> PyResult<Option<u64>>,
    ) -> PyResult<()> {
        let (mut progress, mut batch) = (Vec::new(), (Vec::with_capacity(calls.len()), 0));
        let send = |to: &mut Self, batch: &mut (Vec<StepProgress>, usize)| {
            wake_at().map(|wake_at| {
                to.send(&FromWorker::Done { done: std::mem::take(batch).0, wake_at });
            })
        };
        let mut waited = Duration::ZERO;
        for call in calls {
            if waited > FLUSH_AFTER {
                send(self, &mut batch)?;
                if let Some(report) = units.lock().take_interim_report() {
                    self.send(&FromWorker::Report(report.into()));
                }
                self.flush(py)?;
            }
            units.lock().begin_step(call);
            run(call, &mut progress)?;
            waited = self.last_flush.elapsed();
            if waited > self.slow_step {
                send(self, &mut batch)?;
                self.send(&FromWorker::Slow(call.number));
            }
            for done in progress.drain(..) {
                if !batch.0.is_empty() && batch.1 + size(&done) > FRAME_RESULTS_BYTES {
                    send(self, &mut batch)?;
                }
                batch.1 += size(&done) + RESULT_OVERHEAD_BYTES;
                batch.0.push(done);
                if self.outgoing.len() > OUTGOING_BYTES_MAX {
                    self.flush(py)?;
                }
            }
        }
        send(self, &mut batch)
    }

    /// Sends the answers. Then waits at most `limit` for data from the replica or a writer, and reads it.
    /// Returns false once the replica has closed the connection.
    pub(super) fn wait(
        &mut self,
        py: Python<'_>,
        writers: &mut [Writer],
        limit: Option<Duration>,
    ) -> io::Result<bool> {
        let is_open = self.flush(py).and_then(|()| py.detach(|| self.receive(writers, limit)));
        self.last_flush = Instant::now();
        is_open.or_else(|error| if is_gone(&error) { Ok(false) } else { Err(error) })
    }

    fn receive(&mut self, writers: &mut [Writer], limit: Option<Duration>) -> io::Result<bool> {
        let Self { socket, buffer, incoming, pipes, .. } = self;
        // Even for the socket alone: a blocked read also wakes whenever the replica reads an answer.
        let mut ready = vec![PollFd::new(&*socket, PollFlags::IN)];
        ready.extend(writers.iter().map(|writer| PollFd::new(&writer.pipe, PollFlags::IN)));
        let limit = limit.and_then(|limit| limit.try_into().ok());
        retry_on_intr(|| poll(&mut ready, limit.as_ref()))?;
        let ready: Vec<bool> = ready.iter().map(|each| !each.revents().is_empty()).collect();
        let (socket_ready, writers_ready) = ready.split_first().expect("the socket is the first");
        for (writer, _) in writers.iter_mut().zip(writers_ready).filter(|(_, ready)| **ready) {
            writer.read_status()?;
        }
        if !socket_ready {
            return Ok(true);
        }
        let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(1))];
        let mut ancillary = RecvAncillaryBuffer::new(&mut space);
        let into = &mut [IoSliceMut::new(buffer)];
        // The kernel never combines the data of two messages with descriptors in one read.
        let count = recvmsg(&*socket, into, &mut ancillary, RecvFlags::empty())?.bytes;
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
}

fn size(done: &StepProgress) -> usize {
    match done {
        StepProgress::Ended(_, outcome) | StepProgress::Woken(_, _, outcome) => outcome.size(),
        StepProgress::Emitted(_, it) => {
            it.object.class.len() + it.object.name.len() + it.value.len()
        }
        StepProgress::Noted(_, notes) => notes.len(),
        StepProgress::Parked(_) | StepProgress::SkippedUnit(_) => 0,
    }
}

fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
}
