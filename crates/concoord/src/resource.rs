//! Locks, semaphores, conditions and elections: acquires them, and reports their loss.
//!
//! ```no_run
//! use concoord::{AcquireOptions, Client, Options};
//!
//! # fn main() -> Result<(), concoord::Error> {
//! let client = Client::connect("127.0.0.1:14000", Options::default())?;
//! if let Some(guard) = client.lock("deploy").acquire(&AcquireOptions::default())? {
//!     guard.on_lost(|| eprintln!("stop: somebody else may deploy now"));
//!     println!("deploying under fencing token {}", guard.token());
//! } // released here
//! # Ok(())
//! # }
//! ```
//!
//! # Who holds a lock
//!
//! A lock belongs to the session of its client. If the cluster does not hear from the client for
//! the session timeout, it ends the session and gives the lock to the next client. So a holder must
//! stop when it learns of the loss. If that may be too late, it must guard its calls with the
//! fencing token ([`CallOptions::guard`]).
//!
//! # The ledger
//!
//! Every call that acquires or releases goes through the session's ledger (`session/ledger.rs`).
//! [`Resource`] and [`ResourceGuard`] are built on it. Python's proxies have no guard objects, so
//! they use [`LedgerHandle`].

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use concoord_protocol::builtin::{self, Role};
use concoord_protocol::call::ObjectName;

use crate::client::thread_number;
use crate::session::{KnownToken, Ledger};
use crate::{Arguments, CallOptions, Client, Error, Value};

/// Marks callers that exist for a single acquire. Threads and tasks never have this bit.
const ANONYMOUS: u64 = 1 << 49;

/// The kind of a [`Resource`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResourceKind {
    /// A lock with one holder at a time.
    Lock,
    /// A lock that its holder may acquire again.
    RLock,
    /// A semaphore, with one holder for each permit.
    Semaphore,
    /// A semaphore that refuses to be released more often than it was acquired.
    BoundedSemaphore,
    /// The lock of a condition.
    Condition,
    /// The leadership of an election.
    Election,
    /// A read-write lock, acquired for reading.
    ReadLock,
    /// A read-write lock, acquired for writing.
    WriteLock,
}

impl ResourceKind {
    /// Returns the default kind for a class, such as [`ResourceKind::WriteLock`] for a read-write
    /// lock; `None` if objects of this class can't be acquired.
    #[must_use]
    pub fn of_class(class: &str) -> Option<Self> {
        let kinds = [
            Self::Lock,
            Self::RLock,
            Self::Semaphore,
            Self::BoundedSemaphore,
            Self::Condition,
            Self::Election,
            Self::WriteLock,
        ];
        kinds.into_iter().find(|kind| kind.class() == class)
    }

    /// Returns the class of such objects.
    #[must_use]
    pub const fn class(self) -> &'static str {
        match self {
            Self::Lock => builtin::LOCK,
            Self::RLock => builtin::RLOCK,
            Self::Semaphore => builtin::SEMAPHORE,
            Self::BoundedSemaphore => builtin::BOUNDED_SEMAPHORE,
            Self::Condition => builtin::CONDITION,
            Self::Election => builtin::ELECTION,
            Self::ReadLock | Self::WriteLock => builtin::READ_WRITE_LOCK,
        }
    }

    /// Returns the names of the methods that acquire and release.
    #[must_use]
    pub const fn methods(self) -> (&'static str, &'static str) {
        // A `const fn` can't read the declarations. A test compares the two.
        match self {
            Self::Election => ("campaign", "resign"),
            Self::ReadLock => ("acquire_read", "release_read"),
            Self::WriteLock => ("acquire_write", "release_write"),
            Self::Lock
            | Self::RLock
            | Self::Semaphore
            | Self::BoundedSemaphore
            | Self::Condition => ("acquire", "release"),
        }
    }
}

/// Returns whether a method of an object acquires something. Such a method returns a fencing token.
#[must_use]
pub fn acquires(object: &ObjectName, method: &str) -> bool {
    matches!(builtin::declarations().role(&object.class, method), Some(Role::Acquires { .. }))
}

/// The options of [`Resource::acquire`].
#[derive(Clone, Debug, PartialEq)]
pub struct AcquireOptions {
    /// How long to wait while others hold the resource; `None` to wait without limit.
    pub timeout: Option<Duration>,
    /// For an election: the value that other clients read about this leader.
    pub value: Value,
}

impl Default for AcquireOptions {
    fn default() -> Self {
        Self { timeout: None, value: Value::None }
    }
}

/// The object to acquire, and its caller.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    kind: ResourceKind,
    object: ObjectName,
    /// `None` if each acquire is a caller of its own.
    caller: Option<u64>,
}

impl Target {
    pub(crate) fn new(kind: ResourceKind, name: &str) -> Self {
        let object = ObjectName { class: kind.class().into(), name: name.into() };
        Self { kind, object, caller: None }
    }

    #[must_use]
    pub(crate) fn called_by(self, caller: u64) -> Self {
        Self { caller: Some(caller), ..self }
    }

    /// Returns the call that acquires the object.
    pub(crate) fn acquire(
        &self,
        options: &AcquireOptions,
    ) -> (CallOptions, &'static str, Arguments) {
        static CALLERS: AtomicU64 = AtomicU64::new(ANONYMOUS);
        let caller = self.caller.unwrap_or_else(|| CALLERS.fetch_add(1, Ordering::Relaxed));
        let timeout = options.timeout.map_or(Value::None, |it| Value::Float(it.as_secs_f64()));
        let first = if self.kind == ResourceKind::Election {
            options.value.clone()
        } else {
            Value::Bool(true)
        };
        let (method, _) = self.kind.methods();
        let arguments = Arguments { positional: vec![first, timeout], keyword: vec![] };
        (self.call_options(caller), method, arguments)
    }

    fn call_options(&self, caller: u64) -> CallOptions {
        let object = Some(self.object.clone());
        CallOptions { object, thread: Some(caller), updates_ledger: true, ..CallOptions::default() }
    }

    /// Returns what the call acquired; `None` if it timed out.
    pub(crate) fn acquisition(
        &self,
        by: &CallOptions,
        reply: &Value,
        ledger_handle: LedgerHandle,
    ) -> Option<Acquisition> {
        let Value::Int(token) = reply else { return None };
        Some(Acquisition {
            target: self.clone(),
            caller: by.thread?,
            token: u64::try_from(*token).ok()?,
            ledger_handle,
        })
    }
}

/// Something that was acquired: its object, its fencing token, and whether it is lost.
#[derive(Clone, Debug)]
pub struct Acquisition {
    target: Target,
    caller: u64,
    token: u64,
    ledger_handle: LedgerHandle,
}

impl Acquisition {
    /// Returns the fencing token. It is greater than that of every earlier holder. Send it with
    /// each write to another system, so that the system can refuse late writes of a former holder.
    #[must_use]
    pub const fn token(&self) -> u64 {
        self.token
    }

    /// Returns the object.
    #[must_use]
    pub const fn object(&self) -> &ObjectName {
        &self.target.object
    }

    /// Returns whether this is lost, or may be: the cluster has not answered for the session
    /// timeout.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        let ledger = self.ledger_handle.ledger();
        let now = self.ledger_handle.clock_start.elapsed();
        ledger.token(&self.target.object, self.caller) == KnownToken::NotHeld
            || ledger.is_lost(&self.target.object, now)
    }

    /// Calls `listener` in its own thread once this is lost or may be, also if it is lost already.
    pub fn on_lost(&self, listener: impl FnOnce() + Send + 'static) {
        // The ledger may report several losses, but this listener runs once.
        let listener = Mutex::new(Some(listener));
        let call: Arc<dyn Fn() + Send + Sync> = Arc::new(move || {
            let listener = listener.lock().unwrap_or_else(PoisonError::into_inner).take();
            if let Some(listener) = listener {
                listener();
            }
        });
        self.ledger_handle.ledger().add_listener(
            self.object(),
            Some(self.caller),
            Arc::clone(&call),
        );
        // Check this last. Otherwise a loss just before the listener was added would go unreported.
        if self.is_lost() {
            std::thread::spawn(move || call());
        }
    }

    /// Returns a future that ends once this is lost or may be.
    #[must_use]
    pub fn lost(&self) -> Lost {
        let waker = Arc::new(Mutex::new(None::<Waker>));
        let woken = Arc::clone(&waker);
        let call = Arc::new(move || {
            let waker = woken.lock().unwrap_or_else(PoisonError::into_inner).take();
            if let Some(waker) = waker {
                waker.wake();
            }
        });
        let listener =
            self.ledger_handle.ledger().add_listener(self.object(), Some(self.caller), call);
        Lost { acquisition: self.clone(), waker, listener }
    }

    pub(crate) fn set_token(&mut self, token: u64) {
        self.ledger_handle.ledger().set_token(&self.target.object, self.caller, token);
        self.token = token;
    }

    /// Returns the options for calls of the holder.
    pub(crate) fn call_options(&self) -> CallOptions {
        self.target.call_options(self.caller)
    }

    pub(crate) const fn release_method(&self) -> &'static str {
        self.target.kind.methods().1
    }
}

/// The future that [`Acquisition::lost`] returns.
#[derive(Debug)]
pub struct Lost {
    acquisition: Acquisition,
    waker: Arc<Mutex<Option<Waker>>>,
    listener: u64,
}

impl Future for Lost {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        // Store the waker first, so that a loss right after the check wakes the task.
        let waker = context.waker().clone();
        *self.waker.lock().unwrap_or_else(PoisonError::into_inner) = Some(waker);
        if self.acquisition.is_lost() { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for Lost {
    fn drop(&mut self) {
        self.acquisition
            .ledger_handle
            .ledger()
            .remove_listener(self.acquisition.object(), self.listener);
    }
}

/// Access to the ledger of a client, for callers without guard objects.
///
/// The ledger records calls that are made with [`CallOptions::updates_ledger`].
#[derive(Clone, Debug)]
pub struct LedgerHandle {
    ledger: Arc<Mutex<Ledger>>,
    /// The start of the session's clock.
    clock_start: Instant,
}

impl LedgerHandle {
    pub(crate) const fn new(ledger: Arc<Mutex<Ledger>>, clock_start: Instant) -> Self {
        Self { ledger, clock_start }
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the token of what a caller last acquired of an object. Without a `caller`, this is
    /// the current thread.
    ///
    /// # Errors
    /// [`Error::Lost`] if the caller has lost it and has not acquired it again.
    pub fn token(&self, object: &ObjectName, caller: Option<u64>) -> Result<KnownToken, Error> {
        let caller = caller.unwrap_or_else(thread_number);
        let mut ledger = self.ledger();
        ledger.check(object, caller)?;
        let token = ledger.token(object, caller);
        // A caller that knows of its loss must not continue as if it had never acquired anything.
        if token == KnownToken::NotHeld
            && let Some(loss) = ledger.loss(object, caller)
        {
            return Err(loss);
        }
        Ok(token)
    }

    /// Notes a call that may create something that ends with the session and that the ledger does
    /// not record, such as an ephemeral key. See [`Client::holds_something`].
    #[doc(hidden)]
    pub fn note_ephemeral(&self) {
        self.ledger().note_ephemeral();
    }

    /// Sets the caller's new token, as the object has returned it.
    pub fn know_token(&self, object: &ObjectName, caller: Option<u64>, token: u64) {
        self.ledger().set_token(object, caller.unwrap_or_else(thread_number), token);
    }

    /// Returns the method that releases what a caller last acquired of an object.
    #[must_use]
    pub fn release_method(&self, object: &ObjectName, caller: Option<u64>) -> Option<&'static str> {
        self.ledger().release_method(object, caller.unwrap_or_else(thread_number))
    }

    /// Returns whether anything that was acquired of an object is lost, or may be. The next acquire
    /// of the object resets this.
    #[must_use]
    pub fn is_lost(&self, object: &ObjectName) -> bool {
        self.ledger().is_lost(object, self.clock_start.elapsed())
    }

    /// Calls `listener`, each time in its own thread, when something that was acquired of an object
    /// is lost or may be. Returns its number for [`LedgerHandle::forget_listener`].
    pub fn on_lost(&self, object: &ObjectName, listener: Arc<dyn Fn() + Send + Sync>) -> u64 {
        self.ledger().add_listener(object, None, listener)
    }

    /// Removes a listener.
    pub fn forget_listener(&self, object: &ObjectName, listener: u64) {
        self.ledger().remove_listener(object, listener);
    }
}

/// An object that can be acquired, such as a lock.
#[derive(Clone, Debug)]
pub struct Resource<'a> {
    client: &'a Client,
    target: Target,
}

/// The constructors that both clients have.
macro_rules! resources {
    ($resource:ty) => {
        /// Returns the lock with this name.
        #[must_use]
        pub fn lock(&self, name: &str) -> $resource {
            self.resource($crate::ResourceKind::Lock, name)
        }

        /// Returns the semaphore with this name. It has one permit, unless it was created with
        /// more.
        #[must_use]
        pub fn semaphore(&self, name: &str) -> $resource {
            self.resource($crate::ResourceKind::Semaphore, name)
        }

        /// Returns the condition with this name. Acquiring it acquires its lock.
        #[must_use]
        pub fn condition(&self, name: &str) -> $resource {
            self.resource($crate::ResourceKind::Condition, name)
        }

        /// Returns the election with this name.
        #[must_use]
        pub fn election(&self, name: &str) -> $resource {
            self.resource($crate::ResourceKind::Election, name)
        }

        /// Returns the read-write lock with this name, for reading.
        #[must_use]
        pub fn read_lock(&self, name: &str) -> $resource {
            self.resource($crate::ResourceKind::ReadLock, name)
        }

        /// Returns the read-write lock with this name, for writing.
        #[must_use]
        pub fn write_lock(&self, name: &str) -> $resource {
            self.resource($crate::ResourceKind::WriteLock, name)
        }
    };
}
#[cfg(feature = "tokio")]
pub(crate) use resources;

impl Client {
    resources!(Resource<'_>);

    /// Returns access to the record of what the callers hold.
    #[must_use]
    pub fn ledger_handle(&self) -> LedgerHandle {
        let (ledger, clock_start) = self.ledger();
        LedgerHandle::new(ledger, clock_start)
    }

    /// Returns the reentrant lock with this name, for the current thread.
    #[must_use]
    pub fn rlock(&self, name: &str) -> Resource<'_> {
        self.resource(ResourceKind::RLock, name).called_by(thread_number())
    }

    /// Returns the resource with this kind and name.
    #[must_use]
    pub fn resource(&self, kind: ResourceKind, name: &str) -> Resource<'_> {
        Resource { client: self, target: Target::new(kind, name) }
    }
}

impl<'a> Resource<'a> {
    /// Returns the same resource for a fixed caller; see [`CallOptions::thread`]. Otherwise each
    /// acquire is a caller of its own, which holds nothing yet.
    #[must_use]
    pub fn called_by(self, caller: u64) -> Self {
        Self { target: self.target.called_by(caller), ..self }
    }

    /// Acquires the resource. Returns `None` if others held it until the timeout.
    ///
    /// # Errors
    /// See [`Error`]. Then nothing was acquired.
    pub fn acquire(&self, options: &AcquireOptions) -> Result<Option<ResourceGuard<'a>>, Error> {
        let (call_options, method, arguments) = self.target.acquire(options);
        let timeout = self.client.options().timeout;
        let reply =
            self.client.call_as(&call_options, method, &arguments, timeout, &mut || false)?;
        let acquisition =
            self.target.acquisition(&call_options, &reply, self.client.ledger_handle());
        Ok(acquisition.map(|acquisition| ResourceGuard {
            client: self.client,
            acquisition,
            is_released: false,
        }))
    }
}

/// Holds a [`Resource`] until it is dropped.
///
/// Its [`Acquisition`] contains the fencing token, and reports the loss.
#[derive(Debug)]
pub struct ResourceGuard<'a> {
    client: &'a Client,
    acquisition: Acquisition,
    is_released: bool,
}

impl std::ops::Deref for ResourceGuard<'_> {
    type Target = Acquisition;

    fn deref(&self) -> &Acquisition {
        &self.acquisition
    }
}

impl ResourceGuard<'_> {
    /// Releases the resource, and waits until the cluster has released it. Dropping the guard does
    /// not wait.
    ///
    /// # Errors
    /// [`Error::Lost`] if it was lost before; see [`Error`].
    pub fn release(mut self) -> Result<(), Error> {
        self.is_released = true;
        self.call(self.acquisition.release_method(), vec![]).map(drop)
    }

    /// Waits at a condition: releases its lock until another holder notifies this one, or until the
    /// timeout. Then acquires the lock again, under a new token. Returns whether it was notified.
    ///
    /// # Errors
    /// See [`Error`]. Then the lock is not held.
    pub fn wait(&mut self, timeout: Option<Duration>) -> Result<bool, Error> {
        let timeout = timeout.map_or(Value::None, |it| Value::Float(it.as_secs_f64()));
        let is_notified = self.call("wait", vec![timeout])? == Value::Bool(true);
        if let Value::Int(token) = self.call("gettoken", vec![])? {
            self.acquisition.set_token(token.unsigned_abs());
        }
        Ok(is_notified)
    }

    fn call(&self, method: &str, positional: Vec<Value>) -> Result<Value, Error> {
        let arguments = Arguments { positional, keyword: vec![] };
        let timeout = self.client.options().timeout;
        let call_options = self.acquisition.call_options();
        self.client.call_as(&call_options, method, &arguments, timeout, &mut || false)
    }
}

impl Drop for ResourceGuard<'_> {
    fn drop(&mut self) {
        if !self.is_released {
            let call_options = self.acquisition.call_options();
            // If the client is closed, the end of its session has released the resource.
            drop(self.client.send(call_options, self.acquisition.release_method()));
        }
    }
}

#[cfg(test)]
mod tests;
