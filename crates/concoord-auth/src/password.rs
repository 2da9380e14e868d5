//! Passwords of sessions.
//!
//! # The problem
//!
//! A client continues its session at any replica, by naming its id. Ids count up, so another client
//! could name the session, too, and close it to get its locks. The replica can't look up the owner:
//! it may not have applied the entry that opened the session yet.
//!
//! # The solution
//!
//! As in ZooKeeper, a new session gets a password that each replica can compute: a MAC of the id
//! and of the client's name. So the password is useless with a token that has another name.
//!
//! The secret of the MAC is part of the replicated state. It is not derived from the cluster key,
//! since sessions must survive a key rotation.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::hmac;

use crate::identity::Identity;

/// Computes and checks the passwords of one cluster.
pub struct SessionPasswords(hmac::Key);

impl SessionPasswords {
    /// `secret` must be random, and the same on all replicas.
    #[must_use]
    pub fn new(secret: [u8; 32]) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, &secret))
    }

    /// Returns the password of a session that `owner` has opened.
    #[must_use]
    pub fn compute(&self, session: u64, owner: &Identity) -> [u8; 32] {
        // All operators count as one owner: a holder of the cluster key can take any name.
        let name = owner.client_name().unwrap_or_default();
        let mac = hmac::sign(&self.0, &[&session.to_le_bytes(), name.as_bytes()].concat());
        mac.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    /// Returns whether this is the password. Takes the same time for each wrong one.
    #[must_use]
    pub fn is_valid(&self, password: &[u8; 32], session: u64, owner: &Identity) -> bool {
        verify_slices_are_equal(password, &self.compute(session, owner)).is_ok()
    }
}
