//! The gateway of `concoord console`, which serves only the user who has started it.
//!
//! Such a gateway connects to the replicas as its own process does: with the user's key or token, or
//! through the Unix socket. The browser gets a token that no cluster accepts. That token is signed
//! with a key that exists only in this process, so it becomes worthless when the process ends.

use concoord_auth::{ClusterKey, Identity, KeyRing, Token};

/// Recognizes the requests of the user who has started the gateway.
pub struct Owner {
    keys: KeyRing,
}

impl Owner {
    /// Creates an owner with a new random key.
    #[must_use]
    pub fn generate() -> Self {
        Self { keys: KeyRing::new(ClusterKey::generate(), Vec::new()) }
    }

    /// Returns the token for the owner's browser.
    #[must_use]
    pub fn token(&self) -> Token {
        let identity = Identity::Operator("console".into());
        Token::sign(self.keys.primary(), &identity).expect("the name is valid and short")
    }

    pub(crate) fn has_signed(&self, token: &Token) -> bool {
        self.keys.signer(token.wire()).is_some()
    }
}
