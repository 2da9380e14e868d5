//! The I/O thread of a blocking client. It connects, sends keep-alives, and reads while no other
//! thread waits for a reply.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::BytesMut;
use concoord_auth::Channel;

use super::shared::{Inbox, Shared, Socket, State, WAIT_MAX, read_next};
use crate::bootstrap::Bootstrap;
use crate::names;
use crate::route::Dial;
use crate::transport::{BlockingStream, connect_on_same_host, is_folder_address, tls_channel};

/// How often the I/O thread checks for data while no answer is due. It does not block in a read
/// then: otherwise the reply to a single call would wake this thread instead of the caller.
const IDLE_INTERVAL: Duration = Duration::from_millis(250);

/// Minimum time to sleep, or to try to connect.
const WAIT_MIN: Duration = Duration::from_millis(1);

/// Maximum number of bytes of one read.
const READ_BYTES: usize = 64 << 10;

/// Runs the I/O thread until the client is closed.
pub(super) fn run(shared: &Arc<Shared>, bootstrap: &Bootstrap) {
    let mut state = shared.lock();
    while !state.closed {
        let now = shared.now();
        state.session.wake(now);
        let State { background, session, .. } = &mut *state;
        background.time_out_overdue(now, session);
        shared.drive(&mut state, now);
        // Don't connect or sleep for longer than until the loss of a lock must be reported.
        let loss_at = state.session.loss_at().unwrap_or(Duration::MAX);
        let loss_due = loss_at.saturating_sub(now).max(WAIT_MIN);
        state = match state.session.dial(now) {
            Dial::LookUp => {
                drop(state);
                look_up(shared, bootstrap);
                shared.lock()
            }
            Dial::Connect { address, within } => {
                drop(state);
                let within = within.min(loss_due);
                let connected = names::resolve(&address, within).and_then(|address| {
                    let left = (now + within).saturating_sub(shared.now()).max(WAIT_MIN);
                    connect(address, bootstrap, left)
                });
                let mut state = shared.lock();
                shared.connected(&mut state, connected);
                state
            }
            Dial::WaitUntil(at) => shared.sleep(state, at.saturating_sub(now).min(loss_due)),
            Dial::Idle => shared.read_idle(state, now),
        };
    }
}

impl Shared {
    fn connected(&self, state: &mut State, connected: std::io::Result<(BlockingStream, Channel)>) {
        let now = self.now();
        if state.closed {
            return;
        }
        match connected {
            Ok((stream, channel)) => {
                state.session.connected(now);
                let inbox = Inbox { bytes: BytesMut::new(), buffer: vec![0; READ_BYTES] };
                let link = state.session.link_number();
                state.socket = Some(Socket { link, stream: Arc::new(stream), channel, inbox });
                state.wake_reader();
            }
            Err(error) => state.session.connect_failed(now, &error),
        }
        self.drive(state, now);
    }

    /// Reads unless another thread does so, then sleeps.
    fn read_idle<'a>(
        &'a self,
        mut state: MutexGuard<'a, State>,
        now: Duration,
    ) -> MutexGuard<'a, State> {
        let wake_at = state.session.wake_at().into_iter().chain(state.background.deadline()).min();
        let wake = wake_at.map_or(IDLE_INTERVAL, |at| at.saturating_sub(now).min(IDLE_INTERVAL));
        if state.reading || state.socket.is_none() {
            return self.sleep(state, wake);
        }
        if state.waiting_threads.is_empty()
            && (state.session.awaits_answer() || !state.background.is_empty())
        {
            return read_next(self, state).0;
        }
        // Answers may have arrived nevertheless, such as the report of a new leader.
        self.drain(&mut state);
        if state.session.is_connected() && !state.closed { self.sleep(state, wake) } else { state }
    }

    /// Reads without blocking. No other thread uses the socket meanwhile: writers need the lock,
    /// and no thread is reading.
    fn drain(&self, state: &mut State) {
        let Some(socket) = state.socket.as_mut() else { return };
        let link = socket.link;
        let mut inbox = std::mem::take(&mut socket.inbox);
        let read = socket.stream.try_read(&mut inbox.buffer);
        let now = self.now();
        state.read(now, link, inbox, read);
        self.drive(state, now);
    }

    fn sleep<'a>(&self, state: MutexGuard<'a, State>, time: Duration) -> MutexGuard<'a, State> {
        // Even if something is due at once, other threads must get the lock.
        let time = time.max(WAIT_MIN);
        self.io_wakeup.wait_timeout(state, time).unwrap_or_else(PoisonError::into_inner).0
    }
}

/// Starts to look up the names of the bootstrap. The look-ups don't keep a closed client or an
/// ending process alive.
fn look_up(shared: &Arc<Shared>, bootstrap: &Bootstrap) {
    let shared = Arc::downgrade(shared);
    names::look_up_all(bootstrap, &move |nth, found| {
        let Some(shared) = shared.upgrade() else { return };
        let mut state = shared.lock();
        state.session.name_looked_up(nth, found);
        shared.io_wakeup.notify_one();
    });
}

fn connect(
    address: SocketAddr,
    bootstrap: &Bootstrap,
    within: Duration,
) -> std::io::Result<(BlockingStream, Channel)> {
    if let Some(local) = &bootstrap.local {
        let stream = BlockingStream::Memory { stream: local.connect()?, timeout: WAIT_MAX };
        return Ok((stream, Channel::unix_client(None)));
    }
    let credentials = bootstrap.credentials();
    let (stream, channel) = match connect_on_same_host(address, bootstrap.folder(), credentials) {
        Ok(connected) => connected,
        Err(error) if is_folder_address(address) => return Err(error),
        Err(_) => (connect_by_tcp(address, within)?, tls_channel(credentials)?),
    };
    Ok((BlockingStream::of_socket(stream, WAIT_MAX)?, channel))
}

fn connect_by_tcp(address: SocketAddr, within: Duration) -> std::io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, within)?;
    // If no server listens at a port of the ephemeral range, a socket can connect to itself.
    if stream.local_addr()? == address {
        return Err(ErrorKind::ConnectionRefused.into());
    }
    stream.set_nodelay(true)?;
    Ok(stream)
}
