//! Creates objects with the arguments of their proxies, such as `Semaphore(address, value=3)`.
//!
//! # The problem
//!
//! A cluster that keeps its state in memory loses its objects when all replicas restart. A pickled
//! or forked proxy may then connect to the new cluster. Its call of a missing object would create
//! it with default arguments: a semaphore of three permits would come back with one.
//!
//! # The steps
//!
//! 1. A proxy that was made with arguments passes a [`Creation`] to the session with each call.
//! 2. Before the first such call in each cluster, the session sends a [`Operation::Create`] call with the
//!    arguments. If the object exists, this changes nothing. A cluster that starts again without
//!    its old data has a new id.
//! 3. The first call waits for the reply. If the reply is an error, such as a `LimitError`, the
//!    first call fails with it, and the next call sends [`Operation::Create`] again.
//!
//! The same proxy and its copies do not repeat this in later sessions of that cluster: an object
//! that was created with arguments stays until an operator removes it. It may have another limit by
//! then, since any client may call its `__concoordinit__`. A proxy that removes its object creates it
//! again with its next call.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use concoord_protocol::operation::Operation;
use concoord_protocol::view::ClusterId;

use super::NewCall;
use crate::{Arguments, Error, request};

/// The arguments that an object is created with. Clones share the record of where it was created.
#[derive(Clone, Debug)]
pub struct Creation(Arc<State>);

#[derive(Debug)]
struct State {
    arguments: Bytes,
    /// The id of the last cluster in which the object was created or found to exist; 0 if none.
    /// It is not behind a mutex, which could stay locked for ever in a forked child.
    created_in: AtomicU64,
}

impl PartialEq for Creation {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Creation {}

impl Creation {
    /// Encodes the arguments.
    ///
    /// # Errors
    /// [`Error::Encode`], [`Error::TooLarge`].
    pub fn new(arguments: &Arguments) -> Result<Self, Error> {
        let arguments = request::encode(Operation::Create.method(), arguments, None)?;
        Ok(Self(Arc::new(State { arguments, created_in: AtomicU64::new(0) })))
    }

    /// Returns the encoded arguments and the id of the cluster in which the object was created, for
    /// a copy in another process.
    #[must_use]
    pub fn to_parts(&self) -> (Vec<u8>, u64) {
        (self.0.arguments.to_vec(), self.0.created_in.load(Ordering::Relaxed))
    }

    /// Returns a copy that was made with [`Creation::to_parts`].
    #[must_use]
    pub fn from_parts((arguments, created_in): (Vec<u8>, u64)) -> Self {
        let created_in = AtomicU64::new(created_in);
        Self(Arc::new(State { arguments: arguments.into(), created_in }))
    }

    /// Makes the next call create the object again: a transaction may remove it.
    #[doc(hidden)] // Only for the Python client.
    pub fn repeat(&self) {
        self.set_created(None);
    }

    /// Records that the object exists in this cluster.
    pub(super) fn set_created(&self, cluster: Option<ClusterId>) {
        self.0.created_in.store(cluster.map_or(0, |cluster| cluster.0), Ordering::Relaxed);
    }

    /// Whether the session must create the object before it sends this call.
    pub(super) fn precedes(&self, new_call: &NewCall, cluster: Option<ClusterId>) -> bool {
        let created_in = self.0.created_in.load(Ordering::Relaxed);
        !matches!(
            Operation::of(&new_call.method),
            Some(Operation::Create | Operation::Remove | Operation::Erase)
        ) && cluster != Some(ClusterId(created_in))
    }

    /// Returns the [`Operation::Create`] call for the object of `call`.
    pub(super) fn create_call(&self, call: &NewCall) -> NewCall {
        NewCall {
            object: call.object.clone(),
            thread: call.thread,
            creation: Some(self.clone()),
            runs_if_abandoned: true,
            is_ordered: call.is_ordered,
            batch: call.batch.clone(),
            method: Operation::Create.method().into(),
            arguments: self.0.arguments.clone(),
            ..NewCall::default()
        }
    }
}
