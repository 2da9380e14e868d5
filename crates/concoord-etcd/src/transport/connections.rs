//! Accepts connections, and limits them.

use std::cell::OnceCell;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use hyper::Request;
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto::Builder;
use rustix::process::{Resource, getrlimit};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::SetOnce;
use tokio::task::{AbortHandle, JoinSet, spawn_local};
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;

use super::authority::WithValidAuthority;
use super::replies::Response;
use super::tls::{ServerTls, common_name};
use crate::budget::{Budget, CONNECTION_BYTES, Charge};
use crate::problem::Problem;
use crate::rare_warning::warn_rarely;

/// Maximum number of connections. Further ones wait.
const CONNECTIONS_MAX: usize = 16_384;

/// Maximum number of connections that have shown no identity. Beyond it the oldest is closed.
const STRANGERS_MAX: usize = 1024;

/// Maximum number of open requests of a connection whose identity is not known yet.
const STRANGER_REQUESTS_MAX: usize = 256;

/// Maximum number of open requests of a connection. Clients queue further ones.
const STREAMS_MAX: u32 = 4096;

/// Maximum unread bytes of a request. Then its client waits.
const STREAM_WINDOW_BYTES: u32 = 128 << 10;

/// Maximum unread bytes of a connection.
///
/// h2 counts 256 bytes for each unread frame, and closes the connection if
/// that exceeds half of this. A stream that is full of the smallest messages must stay below.
const CONNECTION_WINDOW_BYTES: u32 = 128 * STREAM_WINDOW_BYTES;

/// Maximum bytes of the head of a request.
const HEAD_BYTES_MAX: u32 = 32 << 10;

/// A connection is closed if its client reads nothing, or answers no TCP keep-alive, for this long.
const DEAD_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause after a failed `accept`.
const ACCEPT_PAUSE: Duration = Duration::from_millis(250);

/// The other end of a connection.
pub(crate) struct Peer {
    pub(crate) ip: IpAddr,
    /// The common name in its certificate, if it has shown one.
    pub(crate) certificate_name: OnceCell<String>,
    /// Counts the connection towards the first identity that it has shown.
    charge: OnceCell<Charge>,
    /// For its requests whose identity is not known yet.
    strangers: Budget,
}

impl Peer {
    /// The connection has shown the identity with this budget.
    pub(crate) fn admit(&self, budget: &Budget) -> Result<(), Problem> {
        if self.charge.get().is_none() {
            drop(self.charge.set(budget.for_overhead().reserve(CONNECTION_BYTES)?));
        }
        Ok(())
    }

    /// Counts a request whose identity is not known yet.
    pub(crate) fn charge_stranger(&self) -> Result<Charge, Problem> {
        // Clients repeat a request after this kind of error.
        let reason = "too many requests of this connection wait for their authentication";
        self.strangers.reserve(1).map_err(|_| Problem::Unavailable(reason.into()))
    }
}

/// The replica needs the other half of the files.
fn connections_max() -> usize {
    let files = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok());
    CONNECTIONS_MAX.min(files.unwrap_or(usize::MAX) / 2)
}

/// Serves connections until `stopping` is set, and then until their open requests have ended.
pub(crate) async fn serve(
    listener: TcpListener,
    tls: Option<ServerTls>,
    answer: impl AsyncFn(Request<Incoming>, Rc<Peer>) -> Response + 'static,
    stopping: Arc<SetOnce<()>>,
) {
    let (answer, mut open) = (Rc::new(answer), JoinSet::new());
    let mut strangers = VecDeque::<(Weak<Peer>, AbortHandle)>::new();
    loop {
        let accepted = tokio::select! {
            _ = stopping.wait() => break,
            Some(_) = open.join_next() => continue,
            accepted = listener.accept(), if open.len() < connections_max() => accepted,
        };
        let Ok((stream, address)) = accepted.inspect_err(|it| tracing::warn!("--etcd: {it}"))
        else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        strangers
            .retain(|(peer, _)| peer.upgrade().is_some_and(|peer| peer.charge.get().is_none()));
        if strangers.len() >= STRANGERS_MAX.min(connections_max() / 2) {
            strangers.pop_front().inspect(|(_, oldest)| oldest.abort());
        }
        let peer = Rc::new(Peer {
            ip: address.ip(),
            certificate_name: OnceCell::new(),
            charge: OnceCell::new(),
            strangers: Budget::of(STRANGER_REQUESTS_MAX),
        });
        let stranger = Rc::downgrade(&peer);
        let tls = tls.as_ref().map(|tls| tls.0.clone());
        let served = serve_socket(stream, tls, peer, Rc::clone(&answer), Arc::clone(&stopping));
        let task = open.spawn_local(async move {
            if let Err(error) = served.await {
                report_end(address.ip(), &error);
            }
        });
        strangers.push_back((stranger, task));
    }
    drop(listener);
    while open.join_next().await.is_some() {}
}

async fn serve_socket(
    stream: TcpStream,
    tls: Option<TlsAcceptor>,
    peer: Rc<Peer>,
    answer: Rc<impl AsyncFn(Request<Incoming>, Rc<Peer>) -> Response + 'static>,
    stopping: Arc<SetOnce<()>>,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let probes = TcpKeepalive::new().with_time(DEAD_TIMEOUT / 3).with_interval(DEAD_TIMEOUT / 3);
    SockRef::from(&stream).set_tcp_keepalive(&probes)?;
    concoord_os::set_unacknowledged_timeout(stream.as_fd(), DEAD_TIMEOUT)?;
    let stream: Box<dyn Socket> = match tls {
        None => Box::new(stream),
        Some(tls) => {
            let stream = tls.accept(stream).await?;
            if let Some([own, ..]) = stream.get_ref().1.peer_certificates() {
                peer.certificate_name.get_or_init(|| common_name(own));
            }
            Box::new(stream)
        }
    };
    let service = service_fn(move |request| {
        let (answer, peer) = (Rc::clone(&answer), Rc::clone(&peer));
        async move { Ok::<_, Infallible>(answer(request, peer).await) }
    });
    let mut builder = Builder::new(OnThisThread);
    builder.http1().max_buf_size(HEAD_BYTES_MAX as usize);
    builder
        .http2()
        .max_concurrent_streams(STREAMS_MAX)
        // A client may cancel all its requests at once.
        .max_pending_accept_reset_streams(STREAMS_MAX as usize)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_header_list_size(HEAD_BYTES_MAX);
    let stream = TokioIo::new(WithValidAuthority::new(stream));
    let mut connection = pin!(builder.serve_connection(stream, service));
    tokio::select! {
        ended = &mut connection => return ended.map_err(io::Error::other),
        _ = stopping.wait() => connection.as_mut().graceful_shutdown(),
    }
    connection.await.map_err(io::Error::other)
}

/// Logs why a connection has ended. It warns if this end has refused it: clients hardly say why.
fn report_end(from: IpAddr, error: &io::Error) {
    tracing::debug!("--etcd: the connection of {from} ended: {error}");
    if let Some(cause) = error.source().and_then(|cause| cause.downcast_ref::<h2::Error>())
        && cause.is_library()
    {
        warn_rarely!("--etcd: the connection of {from} is closed: {cause}");
    }
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    if let Some(rustls::Error::InvalidCertificate(cause)) = cause {
        warn_rarely!(
            "--etcd: the certificate of {from} is refused ({cause}). It must be of X.509 version 3, \
             and signed by an authority of --etcd-trusted-ca-file"
        );
    }
}

pub(super) trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Socket for T {}

#[derive(Clone, Copy)]
struct OnThisThread;

impl<F: Future + 'static> Executor<F> for OnThisThread {
    fn execute(&self, future: F) {
        spawn_local(future);
    }
}
