//! Accepts connections, and limits them.

use std::cell::OnceCell;
use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use concoord_http::{ConnectionLimits, Connections};
use hyper::Request;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::tokio::{TokioIo, TokioLocalExecutor};
use hyper_util::server::conn::auto::Builder;
use rustix::process::{Resource, getrlimit};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::SetOnce;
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
fn limits() -> ConnectionLimits {
    let files = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok());
    let connections_max = CONNECTIONS_MAX.min(files.unwrap_or(usize::MAX) / 2);
    ConnectionLimits { connections_max, strangers_max: STRANGERS_MAX.min(connections_max / 2) }
}

/// Serves connections until `stopping` is set, and then until their open requests have ended.
pub(crate) async fn serve(
    listener: TcpListener,
    tls: Option<ServerTls>,
    answer: impl AsyncFn(Request<Incoming>, Rc<Peer>) -> Response + 'static,
    stopping: Arc<SetOnce<()>>,
) {
    let answer = Rc::new(answer);
    let mut connections = Connections::new(listener, limits);
    loop {
        let (stream, address) = tokio::select! {
            _ = stopping.wait() => break,
            accepted = connections.accept() => accepted,
        };
        let peer = Rc::new(Peer {
            ip: address.ip(),
            certificate_name: OnceCell::new(),
            charge: OnceCell::new(),
            strangers: Budget::of(STRANGER_REQUESTS_MAX),
        });
        let weak = Rc::downgrade(&peer);
        let is_stranger = move || weak.upgrade().is_some_and(|peer| peer.charge.get().is_none());
        let tls = tls.as_ref().map(|tls| tls.0.clone());
        let served = serve_socket(stream, tls, peer, Rc::clone(&answer), Arc::clone(&stopping));
        connections.spawn(is_stranger, async move {
            if let Err(error) = served.await {
                report_end(address.ip(), &error);
            }
        });
    }
    connections.finish().await;
}

async fn serve_socket(
    stream: TcpStream,
    tls: Option<TlsAcceptor>,
    peer: Rc<Peer>,
    answer: Rc<impl AsyncFn(Request<Incoming>, Rc<Peer>) -> Response + 'static>,
    stopping: Arc<SetOnce<()>>,
) -> io::Result<()> {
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
    let mut builder = Builder::new(TokioLocalExecutor::new());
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
