//! The TLS configurations of connections.
//!
//! # The problem
//!
//! A client must know that it talks to a replica of its cluster before it sends its token. Replicas
//! come and go, and have any address. So names in certificates prove nothing here, and expiry dates
//! would only stop clusters. The only question is: does the other side have the cluster key?
//!
//! # The handshake
//!
//! ```text
//!  client                                             replica
//!    │ ClientHello, server name "7f3a91c0.concoord" ──▶ │ selects the key with this id
//!    │ ◀── its public key (RFC 7250) and a signature    │
//!    │ compares the key with the one in its token       │
//!    │ token, hello ──────────────────────────────────▶ │ verifies the token
//! ```
//!
//! While a key is replaced, replicas have both, and serve clients with either.
//!
//! # What is switched off
//!
//! - **TLS 1.2.** Both sides are ConCoord, so there is no old software to support.
//! - **Session resumption.** A ticket would replace the proof of the key, so tickets would have to
//!   end with their key, on all replicas. But connections last long, and a complete handshake takes
//!   less than a millisecond.
//! - **Early data.** An attacker can send it again, and it needs resumption.
//!
//! The key exchange adds ML-KEM to X25519. So recorded traffic stays secret even if quantum computers
//! break X25519 one day. Signatures need no such protection, since a later forgery can't affect a
//! past handshake.

#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ClientConfig, Resumption};
use rustls::crypto::aws_lc_rs::{default_provider, kx_group, sign::any_eddsa_type};
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime, alg_id,
};
pub use rustls::server::ServerConfig;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::{CertifiedKey, public_key_to_spki};
use rustls::version::TLS13;
use rustls::{
    AlertDescription, CertificateError, DigitallySignedStruct, Error, PeerIncompatible,
    SignatureScheme,
};

use crate::key::{ClusterKey, KeyRing, PublicKey};
use crate::token::Token;

/// Returns the configuration of a replica that accepts these keys. After a change of the keys, new
/// connections need a new configuration.
#[must_use]
pub fn server_config(ring: &KeyRing) -> Arc<ServerConfig> {
    let keys = ring.keys().map(|key| (server_name(key.public()), certified(key))).collect();
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .expect("the provider supports TLS 1.3")
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(ReplicaKeys(keys)));
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Arc::new(config)
}

/// Returns the configuration of a client with this token, and the server name that it must ask for.
#[must_use]
pub fn client_config(token: &Token) -> (Arc<ClientConfig>, ServerName<'static>) {
    let pinned = Pinned { spki: spki(token.replicas()), provider: provider() };
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .expect("the provider supports TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(pinned))
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    let name = ServerName::try_from(server_name(token.replicas()));
    (Arc::new(config), name.expect("an id is a valid label of a domain name"))
}

/// Converts an error of TLS. A client passes the key that it `expected`.
pub(crate) fn explain(error: &Error, expected: Option<PublicKey>) -> io::Error {
    let text = match (error, expected.map(|key| key.id())) {
        (Error::AlertReceived(AlertDescription::AccessDenied), Some(id)) => {
            format!("its cluster does not use key {id}")
        }
        (Error::InvalidCertificate(_), Some(id)) => format!("it can't prove that it has key {id}"),
        // rustls reports this if `ReplicaKeys` finds no key.
        (Error::General(_), None) => "the client uses a key that this replica does not have".into(),
        (Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType), Some(_)) => {
            let text =
                "this is not the port of a replica: another program answers, such as a gateway";
            return io::Error::new(io::ErrorKind::InvalidData, text);
        }
        _ => return io::Error::new(io::ErrorKind::InvalidData, format!("TLS failed: {error}")),
    };
    io::Error::new(io::ErrorKind::PermissionDenied, text)
}

fn provider() -> Arc<CryptoProvider> {
    let kx_groups = vec![kx_group::X25519MLKEM768];
    Arc::new(CryptoProvider { kx_groups, ..default_provider() })
}

/// The name by which a client selects the key of the replica.
fn server_name(key: PublicKey) -> String {
    format!("{}.concoord", key.id())
}

/// The public key in the format of TLS.
fn spki(key: PublicKey) -> SubjectPublicKeyInfoDer<'static> {
    public_key_to_spki(&alg_id::ED25519, key.0)
}

fn certified(key: &ClusterKey) -> Arc<CertifiedKey> {
    let private = key.replica_key_pair().to_pkcs8v1().expect("it is a complete key pair");
    let private = PrivatePkcs8KeyDer::from(private.as_ref());
    let signer = any_eddsa_type(&private).expect("it is a key of Ed25519");
    Arc::new(CertifiedKey::new(vec![spki(key.public()).as_ref().to_vec().into()], signer))
}

/// The keys of a replica by their server names.
#[derive(Debug)]
struct ReplicaKeys(Vec<(String, Arc<CertifiedKey>)>);

impl ResolvesServerCert for ReplicaKeys {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let wanted = hello.server_name()?;
        self.0.iter().find(|(name, _)| name == wanted).map(|(_, key)| key.clone())
    }

    fn only_raw_public_keys(&self) -> bool {
        true
    }
}

/// Accepts one public key.
#[derive(Debug)]
struct Pinned {
    spki: SubjectPublicKeyInfoDer<'static>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if shown.as_ref() == self.spki.as_ref() {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::ApplicationVerificationFailure.into())
        }
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _key: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        _key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &self.spki, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
