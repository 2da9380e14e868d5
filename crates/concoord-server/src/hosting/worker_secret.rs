//! Provides the secret from which workers derive the random numbers that hosted methods draw.
//!
//! The secret is derived from the replicated state, so it is the same on all replicas. A worker
//! requests it when it first needs it, in the same way as it reads a record from the store. So
//! every worker process can get the secret, however that process was started.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use aws_lc_rs::hmac;
use concoord_protocol::worker::{SECRET_KEY, SECRET_TABLE};
use concoord_store::remote::Request;
use concoord_store::{NamedChanges, Store, StoreError, Table};

/// The text that is hashed with the cluster's secret to derive the workers' secret. Changing the
/// text would change the random numbers of methods, so that needs a new cluster version.
const PURPOSE: &[u8] = b"concoord: random numbers of hosted methods";

/// Holds the session secret of the replicated state. Workers never see that secret itself, but only
/// a value that is derived from it by HMAC.
#[derive(Clone, Default)]
pub(crate) struct WorkerSecret(Arc<Mutex<Option<[u8; 32]>>>);

impl WorkerSecret {
    /// Stores the session secret of the replicated state. Call this before a worker runs any step
    /// on that state.
    pub(crate) fn follow(&self, session_secret: [u8; 32]) {
        *self.lock() = Some(session_secret);
    }

    /// Answers a worker's request to read [`SECRET_TABLE`]. The store has no such table, so this
    /// builds a temporary table whose only record is the derived secret.
    pub(super) fn answer(&self, request: &Request) -> Result<Vec<u8>, StoreError> {
        let mut changes = NamedChanges::default();
        changes.of(SECRET_TABLE).put(SECRET_KEY, 0, self.derive()?);
        let store = Store::in_memory();
        let table = Table::default();
        store.write_drafts(&[(SECRET_TABLE.into(), table.clone())].into(), &changes)?;
        request.answer(&store.reader()?, &table)
    }

    fn derive(&self) -> Result<Vec<u8>, StoreError> {
        let known = *self.lock();
        // No secret is known while a backup is migrated for a new cluster. A random secret will do
        // then, because no other replica runs that migration.
        let source = known.map_or_else(random, Ok)?;
        Ok(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &source), PURPOSE).as_ref().into())
    }

    fn lock(&self) -> MutexGuard<'_, Option<[u8; 32]>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn random() -> Result<[u8; 32], StoreError> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|error| StoreError::Failed(error.to_string()))?;
    Ok(bytes)
}
