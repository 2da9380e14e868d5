//! HTTP, files, programs and cryptography. `reqsign` leaves them to its [`Context`].

use std::collections::HashMap;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use aws_lc_rs::hmac::{self, HMAC_SHA1_FOR_LEGACY_USE_ONLY, HMAC_SHA256};
use bytes::Bytes;
use http::header::{HOST, PROXY_AUTHORIZATION};
use http::{Request, Response, Uri};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::handshake;
use hyper::rt::{Read, Write};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Intercept;
use reqsign_core::crypto::CryptoProvider;
use reqsign_core::{CommandExecute, CommandOutput, Context, FileRead, HttpSend, StaticEnv};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier};
use tokio::process::Command;
use tokio::time::timeout;
use tower_service::Service;

use crate::error_text::with_causes;
use crate::proxy::find_proxy;
use crate::settings::Settings;

/// Maximum size of a response. A page of 300 records with a hundred values each is smaller.
const BODY_BYTES_MAX: usize = 4 << 20;

/// How long a connection may take, without TLS.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long one request may take, its connection included.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

type Exchanged = Result<Response<Bytes>, Box<dyn Error + Send + Sync>>;

/// The access of this process to the network, its files and other programs.
#[derive(Clone, Debug)]
pub struct SystemAccess {
    tls: Arc<ClientConfig>,
    has_host_authorities: bool,
    bundle: Arc<[CertificateDer<'static>]>,
    uses_proxies: bool,
}

fn tls_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("the default provider supports the default versions")
}

impl SystemAccess {
    /// Loads the certificate authorities that the host or the setting `ca_bundle` names. There may be
    /// none: keys from files and endpoints with `http://` need none.
    ///
    /// # Errors
    /// If the file that `ca_bundle` names is missing or invalid.
    pub async fn load() -> Result<Self, String> {
        let mut roots = RootCertStore::empty();
        let settings = Settings::load(&Self::trusting(roots.clone()).context()).await;
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        let has_host_authorities = !roots.is_empty();
        let bundle = match settings.get("ca_bundle").filter(|path| !path.is_empty()) {
            Some(path) => add_bundle(Path::new(&path), &mut roots).map_err(|error| {
                format!("{path}, which AWS_CA_BUNDLE or the profile's ca_bundle names: {error}")
            })?,
            None => Vec::new(),
        };
        Ok(Self { has_host_authorities, bundle: bundle.into(), ..Self::trusting(roots) })
    }

    /// Whether the host has certificate authorities of its own.
    #[must_use]
    pub const fn has_host_authorities(&self) -> bool {
        self.has_host_authorities
    }

    /// Returns the certificate authorities of the setting `ca_bundle`.
    #[must_use]
    pub fn bundle(&self) -> &[CertificateDer<'static>] {
        &self.bundle
    }

    fn trusting(roots: RootCertStore) -> Self {
        let tls = Arc::new(tls_builder().with_root_certificates(roots).with_no_client_auth());
        Self { tls, has_host_authorities: false, bundle: Arc::default(), uses_proxies: true }
    }

    pub(crate) fn without_proxies(&self) -> Self {
        Self { uses_proxies: false, ..self.clone() }
    }

    /// Returns a context with this access and the environment of the process.
    #[must_use]
    pub fn context(&self) -> Context {
        self.context_with(variables())
    }

    pub(crate) fn context_with(&self, envs: HashMap<String, String>) -> Context {
        Context::new()
            .with_env(StaticEnv { home_dir: std::env::home_dir(), envs })
            .with_crypto(self.clone())
            .with_file_read(self.clone())
            .with_http_send(self.clone())
            .with_command_execute(self.clone())
    }

    /// Sends a request over a new connection. Minutes pass between requests, and an open connection
    /// could break unnoticed.
    ///
    /// # Errors
    /// If no response arrives.
    pub async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, String> {
        let proxy = if self.uses_proxies { find_proxy(request.uri(), variable)? } else { None };
        // The URL may contain a password, which must not be logged.
        let host = request.uri().host().unwrap_or_default().to_owned();
        let route = proxy.as_ref().map(|proxy| format!(" through the proxy {}", proxy.uri()));
        let route = route.unwrap_or_default();
        match timeout(REQUEST_TIMEOUT, Box::pin(self.connect_and_send(request, proxy))).await {
            Ok(response) => response.map_err(|error| {
                format!("{host} can't be reached{route}: {}", with_causes(error.as_ref()))
            }),
            Err(_) => Err(format!("{host} gave no response in {REQUEST_TIMEOUT:?}{route}")),
        }
    }

    async fn connect_and_send(
        &self,
        mut request: Request<Bytes>,
        proxy: Option<Intercept>,
    ) -> Exchanged {
        let mut tcp = HttpConnector::new();
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        tcp.enforce_http(false);
        // It uses TLS if the scheme of a URL asks for it.
        let mut connector = HttpsConnector::from((tcp, Arc::clone(&self.tls)));
        let target = request.uri().clone();
        let authority = target.authority().map_or("", |it| it.as_str());
        let host = authority.rsplit('@').next().unwrap_or_default().parse()?;
        request.headers_mut().entry(HOST).or_insert(host);
        let path = target.path_and_query().cloned().map_or_else(Uri::default, Uri::from);
        match proxy.map(|it| (it.uri().clone(), it.basic_auth().cloned())) {
            None => exchange(connector.call(target).await?, request, path).await,
            // The proxy only passes the bytes of TLS on.
            Some((url, authorization)) if target.scheme_str() == Some("https") => {
                let tunnel =
                    authorization.into_iter().fold(Tunnel::new(url, connector), Tunnel::with_auth);
                let mut connector = HttpsConnector::from((tunnel, Arc::clone(&self.tls)));
                exchange(connector.call(target).await?, request, path).await
            }
            // The proxy gets the whole URL, and sends the request itself.
            Some((url, authorization)) => {
                request.headers_mut().extend(authorization.map(|it| (PROXY_AUTHORIZATION, it)));
                exchange(connector.call(url).await?, request, target).await
            }
        }
    }
}

/// Adds the certificates of a PEM file to `roots`, and returns them.
fn add_bundle(
    path: &Path,
    roots: &mut RootCertStore,
) -> Result<Vec<CertificateDer<'static>>, Box<dyn Error>> {
    let bytes = std::fs::read(concoord_os::expand_home(path))?;
    let text = concoord_os::decode_text(&bytes)?;
    let bundle = CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>()?;
    if bundle.is_empty() {
        return Err("it has no certificate in the PEM format".into());
    }
    for certificate in &bundle {
        roots.add(certificate.clone())?;
    }
    Ok(bundle)
}

/// Sends a request with `target` in its first line, and reads the response.
async fn exchange(
    stream: impl Read + Write + Unpin + Send + 'static,
    mut request: Request<Bytes>,
    target: Uri,
) -> Exchanged {
    *request.uri_mut() = target;
    let (mut sender, connection) = handshake(stream).await?;
    // This task does the I/O until the response is dropped. The response reports its errors.
    tokio::spawn(connection);
    let (head, body) = sender.send_request(request.map(Full::new)).await?.into_parts();
    let body = Limited::new(body, BODY_BYTES_MAX).collect().await?.to_bytes();
    Ok(Response::from_parts(head, body))
}

pub(crate) fn variables() -> HashMap<String, String> {
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    names.filter_map(|it| Some((it.clone(), variable(&it)?))).collect()
}

/// Reads an environment variable. AWS's tools ignore empty ones, too.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

impl HttpSend for SystemAccess {
    async fn http_send(&self, request: Request<Bytes>) -> reqsign_core::Result<Response<Bytes>> {
        self.send(request).await.map_err(reqsign_core::Error::unexpected)
    }
}

impl FileRead for SystemAccess {
    async fn file_read(&self, path: &str) -> reqsign_core::Result<Vec<u8>> {
        let failed = |error| reqsign_core::Error::unexpected(format!("{path}: {error}"));
        let bytes = tokio::fs::read(path).await.map_err(failed)?;
        // `reqsign` takes any failed read for a missing file, but it reports bytes that are no text.
        Ok(concoord_os::decode_text(&bytes).map_or(bytes, String::into_bytes))
    }
}

impl CommandExecute for SystemAccess {
    async fn command_execute(
        &self,
        program: &str,
        arguments: &[&str],
    ) -> reqsign_core::Result<CommandOutput> {
        let failed = |error| reqsign_core::Error::unexpected(format!("{program}: {error}"));
        let output = Command::new(program).args(arguments).kill_on_drop(true).output().await;
        let output = output.map_err(failed)?;
        let status = output.status.code().unwrap_or(-1);
        if status != 0 {
            // `reqsign` would omit why the program has failed, such as a locked store of passwords.
            let why = String::from_utf8_lossy(&output.stderr);
            let message = format!("{program} failed with status {status}: {}", why.trim());
            return Err(reqsign_core::Error::unexpected(message));
        }
        Ok(CommandOutput { status, stdout: output.stdout, stderr: output.stderr })
    }
}

impl CryptoProvider for SystemAccess {
    fn sha1(&self, input: &[u8]) -> reqsign_core::Result<[u8; 20]> {
        Ok(array(digest(&SHA1_FOR_LEGACY_USE_ONLY, input).as_ref()))
    }

    fn sha256(&self, input: &[u8]) -> reqsign_core::Result<[u8; 32]> {
        Ok(array(digest(&SHA256, input).as_ref()))
    }

    fn hmac_sha1(&self, key: &[u8], input: &[u8]) -> reqsign_core::Result<[u8; 20]> {
        let key = hmac::Key::new(HMAC_SHA1_FOR_LEGACY_USE_ONLY, key);
        Ok(array(hmac::sign(&key, input).as_ref()))
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> reqsign_core::Result<[u8; 32]> {
        Ok(array(hmac::sign(&hmac::Key::new(HMAC_SHA256, key), input).as_ref()))
    }
}

fn array<const LENGTH: usize>(hash: &[u8]) -> [u8; LENGTH] {
    hash.try_into().expect("an algorithm gives hashes of one length")
}
