//! TLS with certificate files, and the name in a client's certificate.

use std::path::Path;
use std::sync::Arc;

use concoord_auth::pem_files::{CertificateError, read_certificates, read_private_key};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::CertificateDer;
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::TlsAcceptor;

/// The TLS settings of the port: the server's certificate, and the certificate authorities that may
/// sign the certificates of clients.
pub struct ServerTls(pub(super) TlsAcceptor);

impl ServerTls {
    /// Reads PEM files. With `authorities`, a client may show a certificate that they have signed.
    ///
    /// # Errors
    /// See [`CertificateError`].
    pub fn load(
        chain: &Path,
        key: &Path,
        authorities: Option<&Path>,
    ) -> Result<Self, CertificateError> {
        let verifier = match authorities {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(path) => {
                WebPkiClientVerifier::builder_with_provider(roots(path)?.into(), provider())
                    .allow_unauthenticated()
                    .build()
                    .expect("there is an authority, and no list of revocations")
            }
        };
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier)
            .with_single_cert(read_certificates(chain)?, read_private_key(key)?)?;
        config.alpn_protocols = vec![b"h2".into(), b"http/1.1".into()];
        Ok(Self(Arc::new(config).into()))
    }
}

/// Reads the PEM files of a client: the authorities, and perhaps its own certificate and key.
///
/// # Errors
/// See [`CertificateError`].
pub fn client_tls(
    authorities: &Path,
    own: Option<(&Path, &Path)>,
) -> Result<ClientConfig, CertificateError> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots(authorities)?);
    let mut config = match own {
        Some((chain, key)) => {
            builder.with_client_auth_cert(read_certificates(chain)?, read_private_key(key)?)?
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".into()];
    Ok(config)
}

fn provider() -> Arc<CryptoProvider> {
    aws_lc_rs::default_provider().into()
}

fn roots(path: &Path) -> Result<RootCertStore, CertificateError> {
    let mut roots = RootCertStore::empty();
    read_certificates(path)?.into_iter().try_for_each(|certificate| roots.add(certificate))?;
    Ok(roots)
}

/// Returns the common name of a verified certificate; an empty one if it has none.
pub(super) fn common_name(certificate: &CertificateDer<'_>) -> String {
    const COMMON_NAME: &[u8] = &[85, 4, 3];
    let Ok(parsed) = webpki::EndEntityCert::try_from(certificate) else { return String::new() };
    // A subject is a list of sets of attributes. An attribute is its type and its value.
    let names = elements(parsed.subject()).flat_map(elements).filter_map(|attribute| {
        let mut parts = elements(attribute);
        parts.next().filter(|kind| *kind == COMMON_NAME).and_then(|_| parts.next())
    });
    String::from_utf8_lossy(names.last().unwrap_or_default()).into()
}

/// Returns the contents of DER elements that follow each other.
fn elements(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = match *bytes {
            [_, length @ ..=0x7f, ref rest @ ..] | [_, 0x81, length, ref rest @ ..] => {
                (length.into(), rest)
            }
            [_, 0x82, high, low, ref rest @ ..] => (u16::from_be_bytes([high, low]), rest),
            _ => return None,
        };
        let content;
        (content, bytes) = rest.split_at_checked(length.into())?;
        Some(content)
    })
}
