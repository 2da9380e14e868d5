//! The key of a cluster.
//!
//! # The problem
//!
//! Replicas must recognize each other, clients must recognize replicas, and replicas must recognize
//! clients. With certificates, each of them needs files that somebody creates, copies and renews. A
//! ConCoord cluster has 32 random bytes instead, and HKDF (RFC 5869) derives the secrets for TLS,
//! tokens and backups from them. A derived secret reveals neither the cluster key nor another
//! derived secret.
//!
//! # The id
//!
//! People and TLS must tell keys apart without seeing them. So replicas have an Ed25519 key pair,
//! which is derived from the cluster key. The id of a cluster key is the beginning of this public
//! key: 8 hexadecimal digits.

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use aws_lc_rs::{hkdf, rand};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use thiserror::Error;
use zeroize::Zeroizing;

/// The beginning of the text form of a key.
pub(crate) const PREFIX: &str = "concoord-key-";

/// The secret of a cluster. Its holders can run code on the replicas, since replicas exchange
/// pickled objects.
#[derive(Clone)]
pub struct ClusterKey {
    secret: Zeroizing<[u8; 32]>,
    public: PublicKey,
}

impl ClusterKey {
    /// Creates a random key.
    #[must_use]
    pub fn generate() -> Self {
        let mut secret = Zeroizing::new([0; 32]);
        rand::fill(&mut *secret).expect("Linux always provides random numbers");
        Self::new(secret)
    }

    fn new(secret: Zeroizing<[u8; 32]>) -> Self {
        let mut key = Self { secret, public: PublicKey([0; 32]) };
        let public = key.replica_key_pair().public_key().as_ref().try_into();
        key.public = PublicKey(public.expect("public keys of Ed25519 have 32 bytes"));
        key
    }

    /// The key pair with which replicas prove that they have this key.
    pub(crate) fn replica_key_pair(&self) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&*self.derive("replica"))
            .expect("each 32 bytes are a private key of Ed25519")
    }

    /// The public key of the replicas.
    #[must_use]
    pub const fn public(&self) -> PublicKey {
        self.public
    }

    /// Derives the secret for a purpose, such as the MACs of backups. Each purpose has its own.
    #[must_use]
    pub fn derive(&self, purpose: &str) -> Zeroizing<[u8; 32]> {
        let mut derived = Zeroizing::new([0; 32]);
        hkdf::Salt::new(hkdf::HKDF_SHA256, b"concoord")
            .extract(&*self.secret)
            .expand(&[purpose.as_bytes()], hkdf::HKDF_SHA256)
            .and_then(|output| output.fill(&mut *derived))
            .expect("HKDF can derive 32 bytes");
        derived
    }

    /// Returns the line that people copy to other hosts. `ClusterKey` does not implement `Display`,
    /// so that no log contains the line by mistake.
    #[must_use]
    pub fn to_text(&self) -> Zeroizing<String> {
        let secret = Zeroizing::new(BASE64.encode(*self.secret));
        Zeroizing::new(format!("{PREFIX}{}-{}", self.public.id(), *secret))
    }
}

/// Reads the text form. The id in it is also a checksum: a key with a typo has another id.
impl FromStr for ClusterKey {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let text = text.trim().strip_prefix(PREFIX).ok_or(KeyError::OtherText)?;
        let (id, encoded) = text.split_once('-').ok_or(KeyError::Damaged)?;
        let decoded = BASE64.decode(encoded).map(Zeroizing::new).map_err(|_| KeyError::Damaged)?;
        let secret = decoded.as_slice().try_into().map_err(|_| KeyError::Damaged)?;
        let key = Self::new(Zeroizing::new(secret));
        if key.public.id() == id { Ok(key) } else { Err(KeyError::Damaged) }
    }
}

impl PartialEq for ClusterKey {
    fn eq(&self, other: &Self) -> bool {
        self.public == other.public
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterKey({})", self.public.id())
    }
}

/// Why a text is not a key. The errors never contain the text, since it may be a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum KeyError {
    /// The text is something else.
    #[error("not a cluster key: the line must start with {PREFIX}, without quotes or other text")]
    OtherText,
    /// The text was copied with a mistake.
    #[error(
        "the key is incomplete or has a typo: copy the whole line that `concoord key show` prints"
    )]
    Damaged,
}

/// The public key of the replicas. Clients need it to recognize them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct PublicKey(pub(crate) [u8; 32]);

impl PublicKey {
    /// The id of the cluster key: 8 hexadecimal digits.
    #[must_use]
    pub fn id(&self) -> String {
        let [a, b, c, d, ..] = self.0;
        format!("{:08x}", u32::from_be_bytes([a, b, c, d]))
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PublicKey({})", self.id())
    }
}

/// The keys that a replica accepts.
///
/// There are several while a key is replaced: first all replicas accept the new one, then they sign
/// with it, and finally they remove the old one. So no connection fails in between.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyRing {
    primary: ClusterKey,
    others: Vec<ClusterKey>,
}

impl KeyRing {
    /// Creates a key ring.
    #[must_use]
    pub const fn new(primary: ClusterKey, others: Vec<ClusterKey>) -> Self {
        Self { primary, others }
    }

    /// The primary key: it signs new tokens and backups, and is used for new connections.
    #[must_use]
    pub const fn primary(&self) -> &ClusterKey {
        &self.primary
    }

    /// All keys. The first one is the primary key.
    pub fn keys(&self) -> impl Iterator<Item = &ClusterKey> {
        std::iter::once(&self.primary).chain(&self.others)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_read_back_from_its_text() {
        let key = ClusterKey::generate();
        let text = key.to_text();
        assert!(text.len() < 80, "it fits a line of a terminal");
        assert_eq!(format!(" {}\n", *text).parse(), Ok(key));
    }

    #[test]
    fn each_typo_in_a_key_is_found() {
        let text = ClusterKey::generate().to_text();
        for at in PREFIX.len()..text.len() {
            let mut typo = text.as_bytes().to_vec();
            typo[at] = if typo[at] == b'a' { b'b' } else { b'a' };
            let typo = String::from_utf8(typo).unwrap();
            assert_eq!(typo.parse::<ClusterKey>(), Err(KeyError::Damaged), "at {at}");
            assert_eq!(text[..at].parse::<ClusterKey>(), Err(KeyError::Damaged), "cut at {at}");
        }
        assert_eq!("hunter2".parse::<ClusterKey>(), Err(KeyError::OtherText));
    }

    #[test]
    fn debug_output_contains_only_the_id() {
        let key = ClusterKey::generate();
        let ring = KeyRing::new(key.clone(), vec![]);
        let id = key.public().id();
        assert_eq!(
            format!("{ring:?}"),
            format!("KeyRing {{ primary: ClusterKey({id}), others: [] }}")
        );
        assert!(key.to_text().starts_with(&format!("concoord-key-{id}-")));
    }

    #[test]
    fn derived_secrets_differ_by_purpose_and_key() {
        let (one, other) = (ClusterKey::generate(), ClusterKey::generate());
        assert_eq!(one.derive("token"), one.derive("token"));
        assert_ne!(one.derive("token"), one.derive("replica"));
        assert_ne!(one.derive("token"), other.derive("token"));
    }
}
