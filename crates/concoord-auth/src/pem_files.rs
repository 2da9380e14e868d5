//! Reads certificates and their keys, for the ports that other programs' clients use.

use std::io;
use std::path::{Path, PathBuf};

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Why a certificate can't be used.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// A file can't be read, or is not in the PEM format.
    #[error("{}: {}", .0.display(), reason(.1))]
    File(PathBuf, pem::Error),
    /// The key does not belong to the certificate, or is of an unknown kind.
    #[error("the certificate or its key can't be used: {0}")]
    Invalid(#[from] rustls::Error),
}

/// Reads one or more certificates.
///
/// # Errors
/// [`CertificateError::File`].
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    read(path, "certificate", |text| {
        let all: Vec<_> = CertificateDer::pem_slice_iter(text).collect::<Result<_, _>>()?;
        if all.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(all) }
    })
}

/// Reads a private key.
///
/// # Errors
/// [`CertificateError::File`].
pub fn read_private_key(path: &Path) -> Result<PrivateKeyDer<'static>, CertificateError> {
    read(path, "unencrypted private key", PrivateKeyDer::from_pem_slice)
}

fn read<T>(
    path: &Path,
    what: &str,
    parse: impl FnOnce(&[u8]) -> Result<T, pem::Error>,
) -> Result<T, CertificateError> {
    let parsed = std::fs::read(path).map_err(pem::Error::Io).and_then(|bytes| {
        let text = concoord_os::decode_text(&bytes).map_err(|_| {
            let cause = format!("{}, since it is not valid UTF-8 or UTF-16", lacks(what));
            pem::Error::Io(io::Error::other(cause))
        })?;
        // The lines are indented if they were copied from a YAML file.
        let lines = text.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty());
        let lines = lines.flat_map(|line| [line, "\n"]);
        parse(lines.collect::<String>().as_bytes())
    });
    parsed.map_err(|mut error| {
        if matches!(error, pem::Error::NoItemsFound) {
            error = pem::Error::Io(io::Error::other(lacks(what)));
        }
        CertificateError::File(path.into(), error)
    })
}

fn lacks(what: &str) -> String {
    format!("it has no {what} in the PEM format")
}

/// Omits the words "I/O error", which the library puts before an error of the system.
fn reason(error: &pem::Error) -> String {
    if let pem::Error::Io(cause) = error { cause.to_string() } else { error.to_string() }
}
