//! The secret from which workers derive the random numbers of methods.
//!
//! It is the same on all replicas, since it is derived from the replicated state. A worker reads it
//! like a record, when it first needs it. So it reaches each process, in whichever way that has started.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use aws_lc_rs::hmac;
use concoord_protocol::worker::{SECRET_KEY, SECRET_TABLE};
use concoord_store::remote::Request;
use concoord_store::{NamedChanges, Store, StoreError, Table};

/// Results depend on this text, so it is a rule of the cluster version.
const PURPOSE: &[u8] = b"concoord: random numbers of hosted methods";

/// Has the session secret of the replicated state. Workers get only what is derived from it.
#[derive(Clone, Default)]
pub(crate) struct WorkerSecret(Arc<Mutex<Option<[u8; 32]>>>);

impl WorkerSecret {
    /// Takes the secret of the replicated state. Call it before workers get steps of that state.
    pub(crate) fn follow(&self, session_secret: [u8; 32]) {
        *self.lock() = Some(session_secret);
    }

    /// Returns the answer to a request for [`SECRET_TABLE`].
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
        // A backup is migrated before there is a cluster. Only this process does that.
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
