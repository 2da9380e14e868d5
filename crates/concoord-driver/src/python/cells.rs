//! The cells for all state that changes in the driver.
//!
//! The code of a user returns into the driver through the functions of `concoord`, so it must never
//! run while a cell is locked. Neither cell hands out a guard:
//!
//! - [`Exclusive`] lends its contents to a closure that is `Send`. The token `Python` and each
//!   `Bound` value are not `Send`, so the compiler refuses a closure that could call Python.
//! - [`Slot`] has one Python value, which can only be read or replaced.
//!
//! The types leave two gaps. A closure could get a new token, from `Python::attach` or by formatting a
//! Python value; a test of the repository keeps `attach` out of the driver. And dropping a Python value
//! needs no token, but may run its `__del__`. So a closure returns the values that it removes, and a
//! debug build asserts that no slot drops a value while a cell is locked.

use std::cell::Cell;
use std::sync::{Mutex, MutexGuard, TryLockError};

use pyo3::prelude::*;

/// A `RefCell` that a Python object may own, and that is never locked while Python runs.
#[derive(Default)]
pub(crate) struct Exclusive<T>(Mutex<T>);

impl<T> Exclusive<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    /// Lends the contents to code that can't call Python.
    #[track_caller]
    pub(crate) fn with<R>(&self, code: impl FnOnce(&mut T) -> R + Send) -> R {
        let _counted = CountedLock::new();
        code(&mut lock(&self.0))
    }
}

/// A reference to a Python value, or none.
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

    /// Returns the old value.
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
        Err(TryLockError::WouldBlock) => panic!("this part of the driver is in use"),
    }
}

thread_local! {
    static LOCKS_HELD: Cell<usize> = const { Cell::new(0) };
}

/// Counts a locked [`Exclusive`] of this thread, in a debug build.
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
