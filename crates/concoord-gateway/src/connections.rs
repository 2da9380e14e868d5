//! Accepts connections, with or without TLS, and limits them.

use std::cell::Cell;
use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use concoord_auth::pem_files::{CertificateError, read_certificates, read_private_key};
use concoord_http::{ConnectionLimits, Connections};
use hyper::Request;
use hyper::header::HOST;
use hyper::rt::{Sleep, Timer};
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::tokio::{TokioIo, TokioLocalExecutor, TokioTimer};
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{interval, timeout};
use tokio_rustls::TlsAcceptor;

use crate::GatewayConfig;
use crate::owner::Owner;
use crate::peer::HttpPeer;
use crate::routes::Gateway;

/// Maximum number of connections that have shown no valid token. Beyond it the oldest is closed.
const STRANGERS_MAX: usize = 512;

/// Maximum bytes of the head of a request.
const HEAD_BYTES_MAX: usize = 32 << 10;

/// How long the TLS handshake may take, and how long a connection that has shown no valid token may
/// take for the head of its next request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(15);

/// How long, and up to how many bytes, a connection that has ended still takes what its client sends.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);
const LINGER_BYTES_MAX: u64 = 256 << 20;

/// How often expired sessions and idle clients are closed.
const TICK: Duration = Duration::from_millis(250);

/// The name of HTTP/2 in the TLS handshake, and the most open requests of such a connection.
const HTTP2: &[u8] = b"h2";
const STREAMS_MAX: u32 = 256;
const STREAM_WINDOW_BYTES: u32 = 128 << 10;

/// A certificate chain with its private key.
pub struct Certificate(TlsAcceptor);

impl Certificate {
    /// Reads two PEM files.
    ///
    /// # Errors
    /// See [`CertificateError`].
    pub fn load(chain: &Path, key: &Path) -> Result<Self, CertificateError> {
        let mut config = ServerConfig::builder_with_provider(aws_lc_rs::default_provider().into())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(read_certificates(chain)?, read_private_key(key)?)?;
        // Over HTTP/1.1, six streams of events would take all connections of a browser.
        config.alpn_protocols = [HTTP2, b"http/1.1", b"http/1.0"].map(Vec::from).into();
        Ok(Self(Arc::new(config).into()))
    }
}

/// Serves connections until the future is dropped. It needs a [`tokio::runtime::LocalRuntime`].
pub fn serve(
    listener: TcpListener,
    config: GatewayConfig,
) -> Pin<Box<dyn Future<Output = Infallible>>> {
    // Without the box, the caller's crate would compile the whole gateway.
    Box::pin(accept_all(listener, config, None))
}

/// Like [`serve`], but accepts only the token of the owner, and gives it the rights that
/// [`GatewayConfig::bootstrap`] has.
pub fn serve_owner(
    listener: TcpListener,
    config: GatewayConfig,
    owner: Owner,
) -> Pin<Box<dyn Future<Output = Infallible>>> {
    Box::pin(accept_all(listener, config, Some(owner)))
}

async fn accept_all(
    listener: TcpListener,
    mut config: GatewayConfig,
    owner: Option<Owner>,
) -> Infallible {
    let tls = config.certificate.take().map(|certificate| certificate.0);
    let gateway = Rc::new(Gateway::new(config, owner));
    let limits = || ConnectionLimits { connections_max: usize::MAX, strangers_max: STRANGERS_MAX };
    let mut connections = Connections::new(listener, limits);
    let mut ticks = interval(TICK);
    loop {
        let (stream, address) = tokio::select! {
            _ = ticks.tick() => {
                gateway.tick();
                continue;
            }
            accepted = connections.accept() => accepted,
        };
        let peer = Arc::new(HttpPeer { ip: address.ip(), permit: OnceLock::new() });
        let weak = Arc::downgrade(&peer);
        let is_stranger = move || weak.upgrade().is_some_and(|peer| peer.permit.get().is_none());
        let served = serve_socket(Rc::clone(&gateway), stream, peer, tls.clone());
        connections.spawn(is_stranger, async move {
            if let Err(error) = served.await {
                tracing::debug!("the connection of {address} ended: {error}");
            }
        });
    }
}

/// Serves one connection, for the fuzz target.
#[doc(hidden)]
pub async fn serve_stream(stream: impl AsyncRead + AsyncWrite + Unpin, config: GatewayConfig) {
    let peer = HttpPeer { ip: [127, 0, 0, 1].into(), permit: OnceLock::new() };
    drop(serve_http(Rc::new(Gateway::new(config, None)), stream, Arc::new(peer)).await);
}

async fn serve_socket(
    gateway: Rc<Gateway>,
    stream: TcpStream,
    peer: Arc<HttpPeer>,
    tls: Option<TlsAcceptor>,
) -> io::Result<()> {
    match tls {
        Some(tls) => {
            let stream = timeout(HEAD_TIMEOUT, tls.accept(stream)).await??;
            if stream.get_ref().1.alpn_protocol() == Some(HTTP2) {
                return serve_http2(gateway, stream, peer).await.map_err(io::Error::other);
            }
            serve_http(gateway, stream, peer).await
        }
        None => serve_http(gateway, stream, peer).await,
    }
}

/// Answers requests. If the client disconnects, the future of its open request is dropped.
async fn serve_http(
    gateway: Rc<Gateway>,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    peer: Arc<HttpPeer>,
) -> io::Result<()> {
    let timer = HeadTimer { peer: Arc::clone(&peer), idle_timeout: gateway.config.idle_timeout };
    let service =
        service_fn(|request| async { Ok::<_, Infallible>(gateway.answer(request, &peer).await) });
    let served = http1::Builder::new()
        .timer(timer)
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(&mut stream), service)
        .await;
    // Many clients read the refusal of a request only after they have sent all of it. Closing a
    // socket with unread bytes would reset the connection before that.
    let linger = async {
        stream.shutdown().await?;
        copy(&mut stream.take(LINGER_BYTES_MAX), &mut sink()).await
    };
    drop(timeout(LINGER_TIMEOUT, linger).await);
    served.map_err(io::Error::other)
}

async fn serve_http2(
    gateway: Rc<Gateway>,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    peer: Arc<HttpPeer>,
) -> hyper::Result<()> {
    let last_request = Cell::new(Instant::now());
    let service = service_fn(|mut request: Request<_>| {
        last_request.set(Instant::now());
        if let Some(Ok(host)) = request.uri().authority().map(|it| it.as_str().parse()) {
            request.headers_mut().insert(HOST, host);
        }
        let (gateway, peer) = (Rc::clone(&gateway), Arc::clone(&peer));
        async move { Ok::<_, Infallible>(gateway.answer(request, &peer).await) }
    });
    let mut served = pin!(
        http2::Builder::new(TokioLocalExecutor::new())
            .max_concurrent_streams(STREAMS_MAX)
            .max_pending_accept_reset_streams(STREAMS_MAX as usize)
            // The body of a request that waits for memory must not hold back the others.
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(2 * STREAMS_MAX * STREAM_WINDOW_BYTES)
            .max_header_list_size(HEAD_BYTES_MAX as u32)
            .serve_connection(TokioIo::new(stream), service)
    );
    let limit =
        || if peer.permit.get().is_some() { gateway.config.idle_timeout } else { HEAD_TIMEOUT };
    while let Some(left) = limit().checked_sub(last_request.get().elapsed()) {
        if let Ok(ended) = timeout(left, served.as_mut()).await {
            return ended;
        }
    }
    // Open streams continue. The client sends further requests over a new connection.
    served.as_mut().graceful_shutdown();
    served.await
}

/// Times the wait for the head of the next request. hyper has one fixed timeout for that, so this
/// timer replaces it once the connection has shown a valid token.
struct HeadTimer {
    peer: Arc<HttpPeer>,
    idle_timeout: Duration,
}

impl Timer for HeadTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        let is_admitted = self.peer.permit.get().is_some();
        TokioTimer::new().sleep(if is_admitted { self.idle_timeout } else { duration })
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        self.sleep(deadline.saturating_duration_since(self.now()))
    }
}
