//! State that the code of a user may reach again, through a function of `concoord`.

use std::sync::{Mutex, MutexGuard, TryLockError};

/// A `RefCell` that a Python object may own. Release it before any code of a user runs.
#[derive(Default)]
pub(crate) struct Exclusive<T>(Mutex<T>);

impl<T> Exclusive<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    #[track_caller]
    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        match self.0.try_lock() {
            Ok(guard) => guard,
            Err(TryLockError::Poisoned(error)) => error.into_inner(),
            Err(TryLockError::WouldBlock) => panic!("this part of the driver is in use"),
        }
    }
}
