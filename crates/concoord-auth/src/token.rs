//! Tokens: proof of an identity.
//!
//! # The problem
//!
//! A replica must know who a client is, without a list of clients or a server to ask. So an operator
//! computes a MAC of the client's [`Identity`] with the cluster key, and gives both to the
//! client. Replicas have the key as well, and can check the MAC.
//!
//! # What a client gets
//!
//! The text form of a token is one line, which the client reads from a file:
//!
//! ```text
//! concoord-token-7f3a91c0-BASE64
//!                ~~~~~~~~ ~~~~~~ the public key of the replicas, and the wire form
//!                the id of the cluster key
//! ```
//!
//! The wire form is what the client sends first on each connection: the length of the rest in two
//! bytes, little-endian, then 32 bytes of MAC, then the text of the identity.
//!
//! # What its holder can't do
//!
//! - It can't change the text, since it can't compute another MAC. So a client can't extend its
//!   rights, or claim to be a replica or an operator.
//! - It can't pose as a replica, even though it can recognize one: it has only the public key. If
//!   clients had the cluster key, or recognized replicas by a shared secret, each could deceive all
//!   others.
//! - It can't read the tokens of other clients on the network. A token is a secret, like a
//!   password. So a client sends it only by TLS to a replica that has proven its key, or through
//!   the Unix socket of a trusted user.
//!
//! Nothing binds a token to one connection. That would help only against a replica that steals
//! tokens; but each replica has the cluster key and needs none.

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::hmac;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use jiff::Timestamp;
use thiserror::Error;
use zeroize::Zeroizing;

use crate::identity::{Identity, IdentityError};
use crate::key::{ClusterKey, KeyRing, PublicKey};

/// Maximum bytes of the wire form, which a replica reads from unknown senders. There is room for
/// about forty rights.
pub const TOKEN_BYTES_MAX: usize = 1024;

/// The bytes that a client sends instead of a token. On a Unix socket, it asks the replica to
/// identify the client by its user.
pub const NO_TOKEN: [u8; LENGTH_BYTES] = [0; LENGTH_BYTES];

/// The beginning of the text form.
pub(crate) const PREFIX: &str = "concoord-token-";

const LENGTH_BYTES: usize = 2;
const MAC_BYTES: usize = 32;

/// What a client needs to connect: its identity with the MAC, and the public key of the replicas.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    replicas: PublicKey,
    wire: Zeroizing<Vec<u8>>,
}

impl Token {
    /// Creates a token.
    ///
    /// # Errors
    /// If the identity has an invalid name, or more rights than fit into a token.
    pub fn sign(key: &ClusterKey, identity: &Identity) -> Result<Self, TokenError> {
        let text = identity.to_string();
        // A name such as "web; admin *" would make another identity.
        if text.parse().as_ref() != Ok(identity) {
            return Err(TokenError::InvalidName(text));
        }
        let length = MAC_BYTES + text.len();
        if LENGTH_BYTES + length > TOKEN_BYTES_MAX {
            return Err(TokenError::TooLong);
        }
        let length = u16::try_from(length).map_err(|_| TokenError::TooLong)?.to_le_bytes();
        let mac = hmac::sign(&mac_key(key), text.as_bytes());
        let wire = Zeroizing::new([&length, mac.as_ref(), text.as_bytes()].concat());
        Ok(Self { replicas: key.public(), wire })
    }

    /// The bytes that a client sends first.
    #[must_use]
    pub fn wire(&self) -> &[u8] {
        &self.wire
    }

    /// The public key by which the client recognizes replicas.
    #[must_use]
    pub const fn replicas(&self) -> PublicKey {
        self.replicas
    }

    /// The text of the identity. The client can't check whether it is genuine.
    #[must_use]
    pub fn claim(&self) -> String {
        let text = self.wire.get(LENGTH_BYTES + MAC_BYTES..).unwrap_or_default();
        String::from_utf8_lossy(text).into_owned()
    }

    /// Returns the line for a token file. `Token` does not implement `Display`, so that no log
    /// contains the line by mistake.
    #[must_use]
    pub fn to_text(&self) -> Zeroizing<String> {
        let bytes = Zeroizing::new([&self.replicas.0, self.wire()].concat());
        let encoded = Zeroizing::new(BASE64.encode(&*bytes));
        Zeroizing::new(format!("{PREFIX}{}-{}", self.replicas.id(), *encoded))
    }
}

impl FromStr for Token {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let text = text.trim().strip_prefix(PREFIX).ok_or(TokenError::OtherText)?;
        let (id, encoded) = text.split_once('-').ok_or(TokenError::Incomplete)?;
        let bytes =
            BASE64.decode(encoded).map_err(|_| TokenError::Incomplete).map(Zeroizing::new)?;
        let (public, wire) = bytes.split_first_chunk().ok_or(TokenError::Incomplete)?;
        let token = Self { replicas: PublicKey(*public), wire: Zeroizing::new(wire.to_vec()) };
        parts(wire)?;
        if token.replicas.id() == id { Ok(token) } else { Err(TokenError::Incomplete) }
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({:?}, key {})", self.claim(), self.replicas.id())
    }
}

/// Returns the size of the token that starts with these bytes, or `None` if more are needed to tell.
///
/// # Errors
/// If it is longer than [`TOKEN_BYTES_MAX`].
pub fn announced_bytes(arrived: &[u8]) -> Result<Option<usize>, TokenError> {
    let Some(length) = arrived.first_chunk() else { return Ok(None) };
    let bytes = LENGTH_BYTES + usize::from(u16::from_le_bytes(*length));
    if bytes > TOKEN_BYTES_MAX { Err(TokenError::TooLong) } else { Ok(Some(bytes)) }
}

impl KeyRing {
    /// Returns the key that has signed a token, if it is one of these.
    #[must_use]
    pub fn signer(&self, wire: &[u8]) -> Option<PublicKey> {
        let (mac, text) = parts(wire).ok()?;
        // `hmac::verify` takes the same time for each wrong MAC.
        self.keys()
            .find(|key| hmac::verify(&mac_key(key), text, mac).is_ok())
            .map(ClusterKey::public)
    }

    /// Returns the identity that a token proves.
    ///
    /// # Errors
    /// If the token is not genuine, or has expired.
    pub fn verify(&self, wire: &[u8], now: Timestamp) -> Result<Identity, TokenError> {
        let (_, text) = parts(wire)?;
        self.signer(wire).ok_or(TokenError::UnknownKey)?;
        // Only a holder of the cluster key can have written the text, so now it may be parsed.
        let identity: Identity = String::from_utf8_lossy(text).parse()?;
        if identity.has_expired(now) {
            return Err(TokenError::Expired(identity));
        }
        Ok(identity)
    }
}

/// Splits the wire form into MAC and text.
fn parts(wire: &[u8]) -> Result<(&[u8], &[u8]), TokenError> {
    if announced_bytes(wire)? != Some(wire.len()) {
        return Err(TokenError::Incomplete);
    }
    let signed = wire.get(LENGTH_BYTES..).unwrap_or_default();
    signed.split_at_checked(MAC_BYTES).ok_or(TokenError::Incomplete)
}

fn mac_key(key: &ClusterKey) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &*key.derive("token"))
}

/// Why a token can't be created, read or accepted.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum TokenError {
    /// The text is something else.
    #[error("not a token: these start with {PREFIX}")]
    OtherText,
    /// A part is missing, or was copied with a mistake.
    #[error("the token is incomplete: copy the whole line that `concoord key client` prints")]
    Incomplete,
    /// The token is longer than [`TOKEN_BYTES_MAX`].
    #[error("a token has at most {TOKEN_BYTES_MAX} bytes: use fewer patterns, with `*`")]
    TooLong,
    /// The name of the client or operator can't be part of a token.
    #[error("{0:?}: a name has at most 64 letters, digits, and characters of ._-+@\\")]
    InvalidName(String),
    /// No accepted key has signed the token, or its text was changed.
    #[error(
        "no key of this cluster has signed the token, or the key was removed: \
         create a new one with `concoord key client`"
    )]
    UnknownKey,
    /// The token is genuine, but too old.
    #[error("the token has expired ({0}): create a new one with `concoord key client`")]
    Expired(Identity),
    /// The token is genuine, but this version can't parse its identity.
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

/// Returns whether a text contains a key or a token. People paste them where a path belongs.
#[must_use]
pub fn contains_secret(text: &str) -> bool {
    // The id of the key and the encoded secret follow the prefix.
    const ENCODED_BYTES_MIN: usize = 50;
    let is_encoded = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
    let mut rests = [crate::key::PREFIX, PREFIX].into_iter().flat_map(|it| text.split(it).skip(1));
    rests.any(|rest| rest.bytes().take_while(is_encoded).count() >= ENCODED_BYTES_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEB: &str = "client web; read *; call hits.*; until 2027-06-01";

    fn ring() -> KeyRing {
        KeyRing::new(ClusterKey::generate(), vec![])
    }

    fn token(ring: &KeyRing, text: &str) -> Token {
        Token::sign(ring.primary(), &text.parse().unwrap()).unwrap()
    }

    fn now() -> Timestamp {
        "2027-06-01T23:59:59Z".parse().unwrap()
    }

    #[test]
    fn token_proves_the_identity_that_was_signed() {
        let ring = ring();
        for text in ["replica", "operator ann", WEB] {
            let token = token(&ring, text);
            assert_eq!(token.claim(), text);
            assert_eq!(ring.verify(token.wire(), now()), Ok(text.parse().unwrap()));
        }
    }

    #[test]
    fn token_with_any_changed_bit_is_refused() {
        let ring = ring();
        let genuine = token(&ring, WEB);
        for bit in 0..genuine.wire().len() * 8 {
            let mut forged = genuine.wire().to_vec();
            forged[bit / 8] ^= 1 << (bit % 8);
            assert!(ring.verify(&forged, now()).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn client_can_not_become_a_replica() {
        let ring = ring();
        let web = token(&ring, WEB);
        let mac = &web.wire()[LENGTH_BYTES..][..MAC_BYTES];
        let length = u16::try_from(MAC_BYTES + "replica".len()).unwrap().to_le_bytes();
        let forged = [&length, mac, b"replica"].concat();
        assert_eq!(ring.verify(&forged, now()), Err(TokenError::UnknownKey));
    }

    #[test]
    fn truncated_and_oversized_tokens_are_refused() {
        let ring = ring();
        let token = token(&ring, WEB);
        for end in 0..token.wire().len() {
            assert_eq!(ring.verify(&token.wire()[..end], now()), Err(TokenError::Incomplete));
        }
        let followed = [token.wire(), b"x"].concat();
        assert_eq!(ring.verify(&followed, now()), Err(TokenError::Incomplete));
        assert_eq!(announced_bytes(&followed), Ok(Some(token.wire().len())));
        assert_eq!(announced_bytes(&[0xff]), Ok(None));
        assert_eq!(announced_bytes(&[0xff, 0xff]), Err(TokenError::TooLong));
        assert_eq!(ring.verify(&[0xff; 1 << 16], now()), Err(TokenError::TooLong));
    }

    #[test]
    fn token_of_another_cluster_or_a_removed_key_is_refused() {
        let (old, new) = (ring(), ring());
        let token = token(&old, WEB);
        let both = KeyRing::new(new.primary().clone(), vec![old.primary().clone()]);
        assert!(both.verify(token.wire(), now()).is_ok());
        assert_eq!(new.verify(token.wire(), now()), Err(TokenError::UnknownKey));
    }

    #[test]
    fn token_is_valid_through_its_last_day() {
        let ring = ring();
        let token = token(&ring, WEB);
        assert!(ring.verify(token.wire(), now()).is_ok());
        let next_day = "2027-06-02T00:00:00Z".parse().unwrap();
        let expired = ring.verify(token.wire(), next_day);
        assert_eq!(expired, Err(TokenError::Expired(WEB.parse().unwrap())));
    }

    #[test]
    fn name_can_not_add_rights() {
        let name = "web; admin *".to_owned();
        let until = "2027-06-01".parse().ok();
        let identity = Identity::Client {
            name,
            rights: Default::default(),
            cluster: None,
            issued: None,
            until,
        };
        let refused = Token::sign(ring().primary(), &identity);
        assert!(matches!(refused, Err(TokenError::InvalidName(_))));
    }

    #[test]
    fn identity_with_too_many_rights_is_refused() {
        let text = format!("client web{}", "; call hits-and-misses.*".repeat(50));
        let refused = Token::sign(ring().primary(), &text.parse().unwrap());
        assert_eq!(refused, Err(TokenError::TooLong));
    }

    #[test]
    fn token_is_read_back_from_its_text_and_truncation_is_found() {
        let ring = ring();
        let token = token(&ring, WEB);
        let text = token.to_text();
        assert!(text.starts_with(&format!("concoord-token-{}-", ring.primary().public().id())));
        assert_eq!(format!("{}\n", *text).parse(), Ok(token));
        for end in PREFIX.len()..text.len() {
            assert_eq!(text[..end].parse::<Token>(), Err(TokenError::Incomplete));
        }
        let key = ring.primary().to_text();
        assert_eq!(key.parse::<Token>(), Err(TokenError::OtherText));
    }

    #[test]
    fn debug_output_contains_no_mac() {
        let ring = ring();
        let id = ring.primary().public().id();
        let expected = format!("Token(\"operator ann\", key {id})");
        assert_eq!(format!("{:?}", token(&ring, "operator ann")), expected);
    }

    /// Tokens stay valid when the replicas are upgraded. A Python program has computed this one.
    #[test]
    fn keys_and_tokens_of_other_versions_are_valid() {
        let key = "concoord-key-29b88fd4-AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8";
        let token = "concoord-token-29b88fd4-KbiP1IpPViA44_satKAdinlYYDNr7TAe_epkBiLusqoyADTZIaGzU\
                     GnPO8MwmxhmMV_xK4GLf5vhYXqqb_BZA6LMY2xpZW50IHdlYjsgcmVhZCAq";
        let identity = "client web; read *".parse().unwrap();
        assert_eq!(token.parse(), Token::sign(&key.parse().unwrap(), &identity));
    }
}
