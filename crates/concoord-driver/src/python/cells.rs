//! The containers (*cells*) for all mutable state of the driver.
//!
//! Code of a user can call back into the driver through the functions of `concoord`. So that code
//! must never run while a cell is locked. To ensure this, neither kind of cell hands out a lock
//! guard:
//!
//! - [`Exclusive`] lends its contents to a closure that must be `Send`. The token `Python` and all
//!   `Bound` values are not `Send`, so the compiler refuses a closure that could call Python.
//! - [`Slot`] holds one Python value, which can only be read or replaced.
//!
//! The types leave two gaps. First, a closure could get a new token, from `Python::attach` or by
//! formatting a Python value. A test of the repository therefore forbids `attach` in the driver.
//! Second, dropping a Python value needs no token, but may run the value's `__del__`. So a closure
//! must return the values that it removes instead of dropping them. A debug build asserts that no
//! `Slot` drops a value while a cell is locked.

use std::cell::Cell;
use std::sync::{Mutex, MutexGuard, TryLockError};

use pyo3::prelude::*;

/// Mutable state, like a `RefCell`, but `Sync`, so that a Python object may own it. It is never
/// locked while Python code runs.
#[derive(Default)]
pub(crate) struct Exclusive<T>(Mutex<T>);

impl<T> Exclusive<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    /// Locks the contents while `code` runs. The bound `Send` keeps `code` from calling Python.
    #[track_caller]
    pub(crate) fn with<R>(&self, code: impl FnOnce(&mut T) -> R + Send) -> R {
        let _counted = CountedLock::new();
        code(&mut lock(&self.0))
    }
}

/// A replaceable reference to one Python value. It may be empty.
pub(crate) struct Slot<T = PyAny>(Mutex<Option<Py<T>>>);

impl<T> Slot<T> {
    pub(crate) const fn empty() -> Self {
        Self(Mutex::new(None))
    }

    pub(crate) fn is_set(&self) -> bool {
        lock(&self.0).is_some()
    }

    pub(crate) fn get<'py>(&self, py: Python<'py>) -> Option<Bound<'py, T>> {
        lock(&self.0).as_ref().map(|value| value.bind(py).clone())
    }

    /// Stores `new`, and returns the old value. The old value is dropped by the caller, after the
    /// slot is unlocked.
    pub(crate) fn replace(&self, new: Option<Py<T>>) -> Option<Py<T>> {
        debug_assert!(!CountedLock::is_any_held(), "dropping the old value may run user code");
        std::mem::replace(&mut lock(&self.0), new)
    }
}

impl<T> Drop for Slot<T> {
    fn drop(&mut self) {
        debug_assert!(
            !CountedLock::is_any_held() || !self.is_set(),
            "dropping the value may run user code"
        );
    }
}

#[track_caller]
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    match mutex.try_lock() {
        Ok(guard) => guard,
        Err(TryLockError::Poisoned(error)) => error.into_inner(),
        Err(TryLockError::WouldBlock) => panic!("this cell of the driver is locked already"),
    }
}

thread_local! {
    static LOCKS_HELD: Cell<usize> = const { Cell::new(0) };
}

/// While this guard exists, one [`Exclusive`] counts as locked by this thread. Only debug builds
/// count, for their assertions.
struct CountedLock;

impl CountedLock {
    fn new() -> Self {
        if cfg!(debug_assertions) {
            LOCKS_HELD.set(LOCKS_HELD.get() + 1);
        }
        Self
    }

    fn is_any_held() -> bool {
        LOCKS_HELD.get() > 0
    }
}

impl Drop for CountedLock {
    fn drop(&mut self) {
        if cfg!(debug_assertions) {
            LOCKS_HELD.set(LOCKS_HELD.get() - 1);
        }
    }
}
