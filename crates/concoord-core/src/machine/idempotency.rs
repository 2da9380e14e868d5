//! Idempotency keys: a call takes effect once, even if it is repeated in another session.
//!
//! # Problem
//!
//! An HTTP client may repeat a request at another gateway, or at a gateway that was restarted. The two
//! attempts then belong to different sessions, so the session table sees two different calls.
//!
//! # Steps
//!
//! 1. The first call with a key runs. The table records the key, and later the outcome.
//! 2. A later call with that key does not run. It gets [`Refusal::Repeated`].
//! 3. Its client reads the outcome of the first call, with
//!    [`Operation::GetOutcome`](concoord_protocol::operation::Operation::GetOutcome).
//! 4. The table deletes the key after [`IDEMPOTENCY_KEY_LIFETIME`] of log time. An outage does not
//!    count, since no client could repeat its call meanwhile.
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

use super::catalog::Catalog;
use super::records::{Kind, Loading, Saving};
use super::tracked::Tracked;
use crate::error::RestoreError;

/// Outcomes up to this size are stored even beyond [`CLIENT_KEYED_BYTES_MAX`].
const SMALL_OUTCOME_BYTES: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IdempotencyKeys {
    /// By client name. Operators share the empty name.
    clients: BTreeMap<String, ClientKeys>,
    /// The client name and the key of each call that has no outcome yet.
    running: BTreeMap<CallId, (String, IdempotencyKey)>,
    /// All keys with the log time at which they expire, the earliest first.
    expirations: VecDeque<(u64, String, IdempotencyKey)>,
    /// When each key expires. It knows which keys have changed, and is empty until the first
    /// checkpoint needs it.
    #[serde(skip)]
    stored: Option<Tracked<(String, IdempotencyKey), u64>>,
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
        if let Some(stored) = &mut self.stored {
            stored.get_mut(&(name, key));
        }
    }

    pub(super) fn contains(&self, client: &str, key: IdempotencyKey) -> bool {
        self.clients.get(client).is_some_and(|keys| keys.calls.contains_key(&key))
    }

    /// Returns the log time at which the next key expires.
    pub(super) fn next_expiry(&self) -> Option<u64> {
        self.expirations.front().map(|(at, ..)| *at)
    }

    /// Lets all keys expire this much later.
    pub(super) fn postpone(&mut self, delay_ms: u64) {
        for (at, name, key) in &mut self.expirations {
            *at = at.saturating_add(delay_ms);
            if let Some(stored) = &mut self.stored {
                stored.insert((name.clone(), *key), *at);
            }
        }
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
            if let Some(stored) = &mut self.stored {
                stored.remove(&(name, key));
            }
        }
    }

    /// Checks that a call of that client is the first one with its key. A retry equals the first
    /// attempt in one of its `forms`.
    ///
    /// # Errors
    /// If the call must not run.
    pub(super) fn check<'a>(
        &self,
        client: &str,
        key: IdempotencyKey,
        forms: impl Iterator<Item = &'a Call>,
        catalog: &Catalog,
    ) -> Result<(), Refusal> {
        let Some(ClientKeys { calls, .. }) = self.clients.get(client) else { return Ok(()) };
        let mut requests = forms.flat_map(|call| hashes(call, catalog));
        match calls.get(&key) {
            Some(first) if requests.any(|hash| hash == first.request) => Err(Refusal::Repeated),
            Some(_) => Err(Refusal::KeyReused),
            None if calls.len() >= CLIENT_IDEMPOTENCY_KEYS_MAX => Err(Refusal::IdempotencyQuota),
            None => Ok(()),
        }
    }

    /// Records the first call with a key, at that log time.
    pub(super) fn record(
        &mut self,
        client: &str,
        key: IdempotencyKey,
        call: &Call,
        catalog: &Catalog,
        clock_ms: u64,
    ) {
        let request = hashes(call, catalog).next().expect("a class has a name");
        let first = KeyedCall { id: call.id(), request, outcome: None };
        self.clients.entry(client.into()).or_default().calls.insert(key, first);
        self.running.insert(call.id(), (client.into(), key));
        let lifetime_ms = IDEMPOTENCY_KEY_LIFETIME.as_secs() * 1000;
        let expiration = clock_ms.saturating_add(lifetime_ms);
        self.expirations.push_back((expiration, client.into(), key));
        if let Some(stored) = &mut self.stored {
            stored.insert((client.into(), key), expiration);
        }
    }

    /// Returns the outcome of the first call with that key. `may_end` tells whether a call that has
    /// none yet may still get one.
    pub(super) fn outcome(
        &self,
        client: &str,
        key: Option<IdempotencyKey>,
        may_end: impl FnOnce(CallId) -> bool,
    ) -> Outcome {
        let first = self.clients.get(client).zip(key).and_then(|(it, key)| it.calls.get(&key));
        match first {
            None => Outcome::Refused(Refusal::OutcomeLost),
            Some(KeyedCall { outcome: Some(outcome), .. }) => outcome.clone(),
            Some(first) if may_end(first.id) => Outcome::Refused(Refusal::Repeated),
            Some(_) => Outcome::Refused(Refusal::Cancelled),
        }
    }
}

/// Checkpoints.
impl IdempotencyKeys {
    pub(super) fn save(&mut self, to: &mut Saving) {
        let stored = self.stored.get_or_insert_with(|| {
            let all = self.expirations.iter().map(|(at, name, key)| ((name.clone(), *key), *at));
            all.collect::<BTreeMap<_, _>>().into()
        });
        stored.take_changes(|name_and_key @ (name, key), expiration| {
            let call = self.clients.get(name).and_then(|client| client.calls.get(key));
            to.set(Kind::IdempotencyKey, name_and_key, expiration.zip(call).as_ref());
        });
    }

    /// Returns what a loaded table has as well. Keys that expire together may have any order.
    #[cfg(test)]
    pub(super) fn normalized(&self) -> Self {
        let mut this = Self { stored: None, ..self.clone() };
        this.expirations.make_contiguous().sort();
        this
    }

    pub(super) fn load(from: Loading<'_>) -> Result<Self, RestoreError> {
        let (mut this, mut stored) = (Self::default(), BTreeMap::new());
        let records: Tracked<(String, IdempotencyKey), (u64, KeyedCall)> =
            from.map(Kind::IdempotencyKey)?;
        for ((name, key), (expiration, call)) in records.iter() {
            let client = this.clients.entry(name.clone()).or_default();
            client.calls.insert(*key, call.clone());
            match &call.outcome {
                Some(outcome) => client.bytes += outcome.size(),
                None => drop(this.running.insert(call.id, (name.clone(), *key))),
            }
            this.expirations.push_back((*expiration, name.clone(), *key));
            stored.insert((name.clone(), *key), *expiration);
        }
        this.expirations.make_contiguous().sort();
        Ok(Self { stored: Some(Tracked::stored(stored)), ..this })
    }
}

/// Returns the hash of a request for each name of its class, since the class may be renamed between
/// two attempts. The first name of the default class is the empty one.
fn hashes<'a>(call: &'a Call, catalog: &'a Catalog) -> impl Iterator<Item = u64> {
    let class = catalog.resolve(&call.object.class);
    let is_default = class == catalog.default_class || class == catalog.removed_default;
    is_default.then_some("").into_iter().chain(catalog.names(&call.object.class)).map(|class| {
        let parts = [class.as_bytes(), call.object.name.as_bytes(), call.method.as_bytes()];
        let seed = parts.iter().fold(call.thread, |seed, part| xxh3_64_with_seed(part, seed));
        xxh3_64_with_seed(&call.arguments, seed)
    })
}
