//! Locks, semaphores, conditions and elections for tasks. They use the same ledger as the locks of
//! the blocking client (`resource.rs`).

use ::tokio::sync::oneshot;

use super::Client;
use super::async_driver::Command;
use crate::resource::{LedgerHandle, Target, resources};
use crate::session::Ticket;
use crate::{AcquireOptions, Acquisition, Arguments, Error, ResourceKind, Value};

/// An object that can be acquired, as with [`crate::Resource`].
#[derive(Clone, Debug)]
pub struct Resource {
    client: Client,
    target: Target,
}

impl Client {
    resources!(Resource);

    /// Returns the resource with this kind and name.
    #[must_use]
    pub fn resource(&self, kind: ResourceKind, name: &str) -> Resource {
        Resource { client: self.clone(), target: Target::new(kind, name) }
    }

    /// Returns access to the record of what the callers hold.
    #[must_use]
    pub fn ledger_handle(&self) -> LedgerHandle {
        self.ledger_handle.clone()
    }
}

impl Resource {
    /// Returns the same resource for a fixed caller; see [`crate::CallOptions::thread`]. Otherwise
    /// each acquire is a caller of its own, which holds nothing yet.
    #[must_use]
    pub fn called_by(self, caller: u64) -> Self {
        Self { target: self.target.called_by(caller), ..self }
    }

    /// Acquires the resource. Returns `None` if others held it until the timeout. If the future is
    /// dropped, the call is cancelled, and what it has acquired is released.
    ///
    /// # Errors
    /// See [`Error`]. Then nothing was acquired.
    pub async fn acquire(&self, options: &AcquireOptions) -> Result<Option<ResourceGuard>, Error> {
        let (call_options, method, arguments) = self.target.acquire(options);
        let timeout = self.client.options.timeout;
        let reply = self.client.call_as(&call_options, method, &arguments, timeout).await?;
        let acquisition =
            self.target.acquisition(&call_options, &reply, self.client.ledger_handle());
        let client = self.client.clone();
        Ok(acquisition.map(|acquisition| ResourceGuard { client, acquisition, is_released: false }))
    }
}

/// Holds a [`Resource`] until it is dropped.
///
/// Its [`Acquisition`] contains the fencing token, and reports the loss.
#[derive(Debug)]
pub struct ResourceGuard {
    client: Client,
    acquisition: Acquisition,
    is_released: bool,
}

impl std::ops::Deref for ResourceGuard {
    type Target = Acquisition;

    fn deref(&self) -> &Acquisition {
        &self.acquisition
    }
}

impl ResourceGuard {
    /// Releases the resource, and waits until the cluster has released it. Dropping the guard, or
    /// this future, does not wait.
    ///
    /// # Errors
    /// [`Error::Lost`] if it was lost before; see [`Error`].
    pub async fn release(mut self) -> Result<(), Error> {
        self.is_released = true;
        self.call(self.acquisition.release_method(), vec![]).await.map(drop)
    }

    /// Waits at a condition: releases its lock until another holder notifies this one, or until the
    /// timeout. Then acquires the lock again, under a new token. Returns whether it was notified.
    ///
    /// # Errors
    /// See [`Error`]. Then the lock is not held. It is not held either if the future is dropped.
    pub async fn wait(&mut self, timeout: Option<std::time::Duration>) -> Result<bool, Error> {
        let timeout = timeout.map_or(Value::None, |it| Value::Float(it.as_secs_f64()));
        let is_notified = self.call("wait", vec![timeout]).await? == Value::Bool(true);
        if let Value::Int(token) = self.call("gettoken", vec![]).await? {
            self.acquisition.set_token(token.unsigned_abs());
        }
        Ok(is_notified)
    }

    async fn call(&self, method: &str, positional: Vec<Value>) -> Result<Value, Error> {
        let arguments = Arguments { positional, keyword: vec![] };
        let timeout = self.client.options.timeout;
        self.client.call_as(&self.acquisition.call_options(), method, &arguments, timeout).await
    }
}

impl Drop for ResourceGuard {
    fn drop(&mut self) {
        if self.is_released {
            return;
        }
        let client = &self.client;
        let call_options = self.acquisition.call_options();
        let method = self.acquisition.release_method();
        let new_call = client.options.new_call(call_options, 0, method, &Arguments::default());
        let Ok(new_call) = new_call else { return };
        let ticket = Ticket(client.tickets.fetch_add(1, std::sync::atomic::Ordering::Relaxed));
        // The reply is ignored. If the client is closed, the end of its session releases the lock.
        let (reply_tx, _) = oneshot::channel();
        drop(client.commands_tx.send(Command::Call(ticket, new_call, reply_tx)));
    }
}
