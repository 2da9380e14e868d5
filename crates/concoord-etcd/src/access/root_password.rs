//! The password of the user `root`, with which `etcdctl auth enable` closes anonymous access.
//!
//! A client gets a *proof*: the slow, salted hash of the password. The cluster stores only the salt
//! and a hash of the proof, so readers of its state can't pose as `root`.

use std::net::IpAddr;
use std::num::NonZeroU32;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::pbkdf2::{PBKDF2_HMAC_SHA256, derive};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

use crate::cluster::Facts;
use crate::problem::Problem;

pub(crate) const ROOT: &str = "root";

/// The settings. The first has the salt and the hash of the proof; the others only exist or not.
pub(crate) const USER_SETTING: &str = "root user";
pub(crate) const ROLE_SETTING: &str = "root role";
pub(crate) const GRANTED_SETTING: &str = "root role granted";
pub(crate) const REQUIRED_SETTING: &str = "root password required";

/// Part of the stored format: with another number, no stored password would be valid.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(100_000).expect("it is not 0");

pub(crate) fn is_required(facts: &Facts) -> bool {
    facts.settings.contains_key(REQUIRED_SETTING)
}

pub(super) fn is_proof(facts: &Facts, proof: &str) -> bool {
    stored(facts).is_some_and(|(_, hashed)| hashed == hash(proof))
}

/// Returns the value of [`USER_SETTING`] for a new password.
pub(crate) async fn setting(password: String) -> Result<String, Problem> {
    let mut salt = [0; 16];
    getrandom::fill(&mut salt).map_err(|error| Problem::Internal(error.to_string()))?;
    let salt = hex::encode(salt);
    Ok(format!("{salt} {}", hash(&derive_proof(salt.clone(), password).await)))
}

/// Returns the proof for a password, which need not be the right one.
pub(crate) async fn proof(facts: &Facts, password: String, from: IpAddr) -> Option<String> {
    /// The attempts of each host wait for each other first, so that guesses delay no other host.
    static HOSTS: [Mutex<()>; 256] = [const { Mutex::const_new(()) }; 256];
    let host = crc32c::crc32c(from.to_string().as_bytes()) as usize % HOSTS.len();
    let _turn = HOSTS.get(host)?.lock().await;
    Some(derive_proof(stored(facts)?.0.into(), password).await)
}

fn stored(facts: &Facts) -> Option<(&str, &str)> {
    facts.settings.get(USER_SETTING)?.split_once(' ')
}

fn hash(proof: &str) -> String {
    hex::encode(digest(&SHA256, proof.as_bytes()))
}

async fn derive_proof(salt: String, password: String) -> String {
    /// Guessing takes at most one processor.
    static TURN: Mutex<()> = Mutex::const_new(());
    let turn = TURN.lock().await;
    let derived = spawn_blocking(move || {
        let (_turn, mut proof) = (turn, [0; 32]);
        derive(PBKDF2_HMAC_SHA256, ITERATIONS, salt.as_bytes(), password.as_bytes(), &mut proof);
        hex::encode(proof)
    });
    derived.await.expect("hashing does not panic")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stored_password_of_release_2_1_stays_valid() {
        let stored = "c5a76cec81717971e9e7a0b65c541bf061136d8e2fa1defef7411d5f20fe69bf";
        assert_eq!(hash(&derive_proof("salt".into(), "secret".into()).await), stored);
        assert_eq!([USER_SETTING, REQUIRED_SETTING], ["root user", "root password required"]);
    }
}
