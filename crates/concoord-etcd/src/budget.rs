//! Limits what the requests of one identity take at a replica, so that others are not disturbed.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use crate::problem::Problem;

/// Maximum bytes of open requests, streams, watchers and unread answers.
const BYTES_MAX: usize = 1 << 30;

/// What an open request or stream counts besides its messages. It allows 16,384 of them.
pub(crate) const REQUEST_BYTES: usize = 64 << 10;

/// What a connection counts. It allows half of all connections.
pub(crate) const CONNECTION_BYTES: usize = 128 << 10;

/// What a watcher counts besides its keys. It allows 250,000 of them.
pub(crate) const WATCHER_BYTES: usize = 4 << 10;

#[derive(Clone, Debug)]
pub(crate) struct Budget {
    used: Arc<AtomicUsize>,
    limit: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self::of(BYTES_MAX)
    }
}

/// Bytes that count until this is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    budget: Budget,
    bytes: AtomicUsize,
}

impl Budget {
    pub(crate) fn of(limit: usize) -> Self {
        Self { used: Arc::default(), limit }
    }

    pub(crate) const fn limit(&self) -> usize {
        self.limit
    }

    /// Counts bytes that are about to be taken.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<Charge, Problem> {
        let charge = self.count(0);
        charge.add(bytes)?;
        Ok(charge)
    }

    /// Counts bytes that are taken already, also beyond the limit.
    pub(crate) fn count(&self, bytes: usize) -> Charge {
        self.used.fetch_add(bytes, Relaxed);
        Charge { budget: self.clone(), bytes: bytes.into() }
    }
}

impl Charge {
    pub(crate) fn add(&self, bytes: usize) -> Result<(), Problem> {
        let add = |used: usize| {
            used.checked_add(bytes).filter(|sum| bytes == 0 || *sum <= self.budget.limit)
        };
        self.budget.used.fetch_update(Relaxed, Relaxed, add).or(Err(Problem::TooManyRequests))?;
        self.bytes.fetch_add(bytes, Relaxed);
        Ok(())
    }

    /// Counts at least so many bytes.
    pub(crate) fn raise_to(&self, bytes: usize) -> Result<(), Problem> {
        self.add(bytes.saturating_sub(self.bytes.load(Relaxed)))
    }

    /// Moves the bytes of another charge of the same budget to this one.
    pub(crate) fn take_over(&self, other: &Self) {
        self.bytes.fetch_add(other.bytes.swap(0, Relaxed), Relaxed);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(*self.bytes.get_mut(), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raised_charge_keeps_its_peak() {
        let budget = Budget::of(10);
        let charge = budget.count(0);
        assert_eq!([6, 8, 2, 11].map(|it| charge.raise_to(it).is_ok()), [true, true, true, false]);
        assert!(budget.reserve(2).is_ok() && budget.reserve(3).is_err());
    }

    #[test]
    fn bytes_count_until_their_charge_is_dropped() {
        let budget = Budget::default();
        let (first, answer) = (budget.reserve(BYTES_MAX).unwrap(), budget.count(10));
        drop(first);
        assert!(budget.reserve(BYTES_MAX).is_err());
        drop(answer);
        assert!(budget.reserve(BYTES_MAX).is_ok());
    }
}
