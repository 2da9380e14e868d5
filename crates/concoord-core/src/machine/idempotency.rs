//! Idempotency keys: a call takes effect once, even if it is repeated in another session.
//!
//! # Problem
//!
//! An HTTP client may repeat a request at another gateway, or at one that was restarted. The two
//! attempts then belong to different sessions, so the session table sees two different calls.
//!
//! # Steps
//!
//! 1. The first call with a key runs. The table records the key, and later the outcome.
//! 2. A later call with that key does not run. It gets [`Refusal::Repeated`].
//! 3. Its client reads the outcome of the first call, with
//!    [`Operation::GetOutcome`](concoord_protocol::operation::Operation::GetOutcome).
//! 4. The table deletes the key after [`IDEMPOTENCY_KEY_LIFETIME`] of log time.
//!
//! # Invariants
//!
//! - All replicas have the same keys at the same index, so they agree on which calls run.
//! - Replicas may differ in the outcomes, since their workers finish at different times. So only a
//!   read returns an outcome, and never a call in the log.
//! - Each client name has its own keys and its own limits.

use std::collections::{BTreeMap, VecDeque};

use concoord_protocol::call::{Call, CallId, IdempotencyKey, Outcome, Refusal};
use concoord_protocol::limits::{
    CLIENT_IDEMPOTENCY_KEYS_MAX, CLIENT_KEYED_BYTES_MAX, IDEMPOTENCY_KEY_LIFETIME,
};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Machine;
use super::directory::Place;

/// Outcomes up to this size are stored even beyond [`CLIENT_KEYED_BYTES_MAX`].
const SMALL_OUTCOME_BYTES: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct IdempotencyKeys {
    /// By client name. Operators share the empty name.
    clients: BTreeMap<String, ClientKeys>,
    /// The client name and the key of each call that has no outcome yet.
    running: BTreeMap<CallId, (String, IdempotencyKey)>,
    /// All keys with the log time at which they expire, the earliest first.
    expirations: VecDeque<(u64, String, IdempotencyKey)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct ClientKeys {
    calls: BTreeMap<IdempotencyKey, KeyedCall>,
    /// Bytes of the stored outcomes.
    bytes: usize,
}

/// The first call with a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct KeyedCall {
    id: CallId,
    /// A hash of the caller's number, the object, the method and the arguments.
    request: u64,
    outcome: Option<Outcome>,
}

impl IdempotencyKeys {
    /// Stores the outcome of a call, if the call has a key.
    pub(super) fn store_outcome(&mut self, id: CallId, outcome: &Outcome) {
        let Some((name, key)) = self.running.remove(&id) else { return };
        let client = self.clients.get_mut(&name).expect("a running call has a key");
        let fits = outcome.size() <= SMALL_OUTCOME_BYTES
            || client.bytes + outcome.size() <= CLIENT_KEYED_BYTES_MAX;
        let outcome = if fits { outcome.clone() } else { Outcome::Refused(Refusal::OutcomeLost) };
        client.bytes += outcome.size();
        client.calls.get_mut(&key).expect("a running call has a key").outcome = Some(outcome);
    }

    /// Deletes the keys that have expired at that log time.
    pub(super) fn expire(&mut self, clock_ms: u64) {
        while self.expirations.front().is_some_and(|(at, ..)| *at <= clock_ms)
            && let Some((_, name, key)) = self.expirations.pop_front()
            && let Some(client) = self.clients.get_mut(&name)
            && let Some(call) = client.calls.remove(&key)
        {
            client.bytes -= call.outcome.as_ref().map_or(0, Outcome::size);
            self.running.remove(&call.id);
            if client.calls.is_empty() {
                self.clients.remove(&name);
            }
        }
    }
}

impl Machine {
    /// Returns where a new call runs, and records its key. A refused call does not use up its key.
    ///
    /// # Errors
    /// If the call must not run.
    pub(super) fn place_once(&mut self, call: &Call) -> Result<Place, Refusal> {
        let Some(key) = call.idempotency_key.filter(|_| !self.is_read_only(call)) else {
            return self.place(call);
        };
        let object = self.normalize(&call.object);
        let parts = [object.class.as_bytes(), object.name.as_bytes(), call.method.as_bytes()];
        let seed = parts.iter().fold(call.thread, |seed, part| xxh3_64_with_seed(part, seed));
        let request = xxh3_64_with_seed(&call.arguments, seed);

        // Look for the key before the guard is checked: the first call may have run while the
        // fencing token was valid.
        let name = self.client_name(call).to_owned();
        if let Some(ClientKeys { calls, .. }) = self.state.idempotency_keys.clients.get(&name) {
            match calls.get(&key) {
                Some(first) if first.request == request => return Err(Refusal::Repeated),
                Some(_) => return Err(Refusal::KeyReused),
                None if calls.len() >= CLIENT_IDEMPOTENCY_KEYS_MAX => {
                    return Err(Refusal::IdempotencyQuota);
                }
                None => {}
            }
        }
        let place = self.place(call)?;

        let keys = &mut self.state.idempotency_keys;
        let first = KeyedCall { id: call.id(), request, outcome: None };
        keys.clients.entry(name.clone()).or_default().calls.insert(key, first);
        keys.running.insert(call.id(), (name.clone(), key));
        let lifetime_ms = IDEMPOTENCY_KEY_LIFETIME.as_secs() * 1000;
        keys.expirations.push_back((self.state.clock_ms.saturating_add(lifetime_ms), name, key));
        Ok(place)
    }

    /// Returns the outcome of the first call that had the key of this read.
    pub(super) fn keyed_outcome(&self, read: &Call) -> Outcome {
        let client = self.state.idempotency_keys.clients.get(self.client_name(read));
        let first = client.zip(read.idempotency_key).and_then(|(it, key)| it.calls.get(&key));
        let Some(first) = first else { return Outcome::Refused(Refusal::OutcomeLost) };
        if let Some(outcome) = &first.outcome {
            return outcome.clone();
        }
        // The end of a session cancels its parked calls, and records no outcome for them. An
        // unfinished step of the worker may still end the call in another way.
        let may_end = self.state.sessions.contains(first.id.session)
            || self.unfinished_steps().next().is_some();
        Outcome::Refused(if may_end { Refusal::Repeated } else { Refusal::Cancelled })
    }

    fn client_name(&self, call: &Call) -> &str {
        let origin = self.state.sessions.origin(call.session);
        origin.and_then(|origin| origin.client_name.as_deref()).unwrap_or_default()
    }
}
