//! A small gRPC client of etcd's API, for the import and for tests.

use std::io;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper::client::conn::http2::{self, SendRequest};
use hyper::{Request, Uri};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_stream::{Stream, StreamExt};
use tonic::body::Body;
use tonic::{Code, Status, Streaming};

use super::connections::Socket;
use super::replies::with_grpc_prefix;
use super::requests::RawDecoder;
use crate::api::{AuthenticateResponse, Message, UserRequest};

const DEFAULT_PORT: u16 = 2379;

/// A connection to one server. Its clones share it.
#[derive(Clone, Debug)]
pub struct Connection {
    sender: SendRequest<Body>,
    /// The URL without a path.
    origin: String,
    token: Option<String>,
}

/// The responses of a stream.
#[derive(Debug)]
pub struct Responses<T>(Streaming<Bytes>, PhantomData<fn() -> T>);

/// Why a request has no response.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The URL is invalid, or does not fit the certificates.
    #[error("{0}")]
    Url(&'static str),
    /// There is no connection.
    #[error(transparent)]
    Connect(#[from] io::Error),
    /// The connection has failed. The request may have run.
    #[error("the connection has failed: {0}")]
    Http(#[from] hyper::Error),
    /// The server has answered with an error.
    #[error("{}", .0.message())]
    Status(#[from] Status),
}

impl Connection {
    /// Connects to `http://HOST:PORT`, or with `tls` to `https://HOST:PORT`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn open(url: &str, tls: Option<ClientConfig>) -> Result<Self, ClientError> {
        let invalid = || ClientError::Url("write one URL, such as http://127.0.0.1:2379");
        let url: Uri = url.parse().map_err(|_| invalid())?;
        let scheme = if tls.is_some() { "https" } else { "http" };
        if url.scheme_str().is_some_and(|given| given != scheme) {
            return Err(ClientError::Url("https needs --cacert, and http must not have it"));
        }
        let authority = url.authority().ok_or_else(invalid)?;
        let host = authority.host().trim_matches(['[', ']']);
        let stream = TcpStream::connect((host, url.port_u16().unwrap_or(DEFAULT_PORT))).await?;
        stream.set_nodelay(true)?;
        let stream: Box<dyn Socket> = match tls {
            None => Box::new(stream),
            Some(config) => {
                let name = ServerName::try_from(host.to_owned()).map_err(|_| invalid())?;
                Box::new(TlsConnector::from(Arc::new(config)).connect(name, stream).await?)
            }
        };
        let (sender, driver) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        tokio::spawn(driver);
        Ok(Self { sender, origin: format!("{scheme}://{authority}"), token: None })
    }

    /// Authenticates the requests that follow.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn authenticate(&mut self, name: &str, password: &str) -> Result<(), ClientError> {
        let request = UserRequest { name: name.into(), password: password.into() };
        let response: AuthenticateResponse =
            self.call("/etcdserverpb.Auth/Authenticate", request).await?;
        self.token = Some(response.token);
        Ok(())
    }

    /// Calls a method, such as `/etcdserverpb.KV/Put`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn call<T: Message>(
        &self,
        path: &str,
        request: impl Message,
    ) -> Result<T, ClientError> {
        let mut responses = self.stream(path, tokio_stream::once(request)).await?;
        let response = responses.next().await?;
        // Without the trailers, the stream would be reset.
        responses.next().await?;
        response.ok_or_else(|| Status::internal("there is no response").into())
    }

    /// Opens a stream.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn stream<T: Message>(
        &self,
        path: &str,
        requests: impl Stream<Item: Message> + Send + 'static,
    ) -> Result<Responses<T>, ClientError> {
        let frames = requests.map(|it| Frame::data(Bytes::from(with_grpc_prefix(&it))));
        let mut request = Request::post(format!("{}{path}", self.origin))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        if let Some(token) = &self.token {
            request = request.header("token", token);
        }
        let body = Body::new(StreamBody::new(frames.map(Ok::<_, Status>)));
        let request = request.body(body).or(Err(ClientError::Url("the request is invalid")))?;
        let (head, body) = self.sender.clone().send_request(request).await?.into_parts();
        if let Some(status) =
            Status::from_header_map(&head.headers).filter(|it| it.code() != Code::Ok)
        {
            return Err(status.into());
        }
        let stream = Streaming::new_response(RawDecoder, body, head.status, None, Some(usize::MAX));
        Ok(Responses(stream, PhantomData))
    }
}

impl<T: Message> Responses<T> {
    /// Returns the next response; `None` after the last one. It may be cancelled.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn next(&mut self) -> Result<Option<T>, ClientError> {
        let decoded = self.0.message().await?.map(T::decode).transpose();
        Ok(decoded.map_err(|error| Status::internal(error.to_string()))?)
    }
}
