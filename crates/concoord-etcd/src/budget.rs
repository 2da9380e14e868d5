//! Limits the memory that requests take at a replica.
//!
//! Each identity has a fixed [`Budget`], so that others are not disturbed. All of them also draw on one
//! [`Pool`], which follows the memory of the replica. Large reads leave a fifth of the pool to writes.
//! Small requests, such as renewals, get a fifth whatever the large ones have taken.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use crate::problem::Problem;
use crate::rare_warning::warn_rarely;

/// Maximum bytes of open requests, streams, watchers and unread answers.
const BYTES_MAX: usize = 1 << 30;

/// What an open request or stream counts besides its messages. It allows 16,384 of them.
pub(crate) const REQUEST_BYTES: usize = 64 << 10;

/// What a connection counts. It allows half of all connections.
pub(crate) const CONNECTION_BYTES: usize = 128 << 10;

/// What a watcher counts besides its keys. It allows 250,000 of them.
pub(crate) const WATCHER_BYTES: usize = 4 << 10;

/// Connections, streams and watchers really take less than this part of what they count.
const OVERHEAD_PERCENT: usize = 25;

/// A charge above this size is large.
const SMALL_BYTES: usize = 64 << 10;

/// Bytes in use, and their limit.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    used: AtomicUsize,
    /// The part of that in small charges.
    small: AtomicUsize,
    limit: AtomicUsize,
}

impl Pool {
    /// Lets the data and the pool together take five eighths of the memory. The rest is for the log, the
    /// store, and the replies on their way here.
    pub(crate) fn fit(&self, memory: u64, data: u64) {
        let limit = (memory / 8 * 5).saturating_sub(data).max(memory / 16);
        self.limit.store(limit.try_into().unwrap_or(usize::MAX), Relaxed);
    }

    /// A charge changes from `old` to `new` bytes.
    fn change(&self, old: usize, new: usize) {
        let if_small = |bytes| if bytes <= SMALL_BYTES { bytes } else { 0 };
        self.used.fetch_add(new.wrapping_sub(old), Relaxed);
        self.small.fetch_add(if_small(new).wrapping_sub(if_small(old)), Relaxed);
    }

    /// Fails unless a charge may grow from `old` to `new` bytes.
    fn check(&self, old: usize, new: usize, is_read: bool) -> Result<(), Problem> {
        let (fifth, is_small) = (self.limit.load(Relaxed) / 5, new <= SMALL_BYTES);
        let limit = fifth * if is_read && !is_small { 4 } else { 5 };
        if self.used.load(Relaxed) + new - old <= limit
            || is_small && self.small.load(Relaxed) < fifth
        {
            return Ok(());
        }
        warn_rarely!(
            "--etcd: requests need more than the {} MiB that this replica has for them: read fewer \
             keys at once, or give it more memory",
            limit >> 20
        );
        Err(Problem::TooManyRequests)
    }
}

/// Its clones share the bytes. Only the thread of the front end adds some.
#[derive(Clone, Debug)]
pub(crate) struct Budget {
    used: Arc<AtomicUsize>,
    limit: usize,
    pool: Option<Arc<Pool>>,
    /// What 100 bytes take of the pool.
    percent: usize,
    is_for_reads: bool,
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
        Self { used: Arc::default(), limit, pool: None, percent: 100, is_for_reads: false }
    }

    pub(crate) fn within(pool: &Arc<Pool>) -> Self {
        Self { pool: Some(Arc::clone(pool)), ..Self::default() }
    }

    /// Returns the same budget, for bytes that take more or less memory than they count.
    pub(crate) fn weighted(&self, percent: usize) -> Self {
        Self { percent, ..self.clone() }
    }

    /// Returns it for connections, streams and watchers.
    pub(crate) fn for_overhead(&self) -> Self {
        self.weighted(OVERHEAD_PERCENT)
    }

    /// Returns it for the answers of requests that change nothing.
    pub(crate) fn for_reads(&self) -> Self {
        Self { is_for_reads: true, ..self.clone() }
    }

    const fn weight(&self, bytes: usize) -> usize {
        (bytes as u64 * self.percent as u64 / 100) as usize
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
        let charge = Charge { budget: self.clone(), bytes: 0.into() };
        charge.set(bytes);
        charge
    }
}

impl Charge {
    pub(crate) fn add(&self, bytes: usize) -> Result<(), Problem> {
        let (budget, sum) = (&self.budget, self.bytes.load(Relaxed) + bytes);
        if bytes == 0 {
            return Ok(());
        }
        if budget.used.load(Relaxed) + bytes > budget.limit {
            return Err(Problem::TooManyRequests);
        }
        if let Some(pool) = &budget.pool {
            pool.check(budget.weight(sum - bytes), budget.weight(sum), budget.is_for_reads)?;
        }
        self.set(sum);
        Ok(())
    }

    /// Raises this charge on the memory budget to `bytes`, unless it is already that large.
    pub(crate) fn raise_to(&self, bytes: usize) -> Result<(), Problem> {
        self.add(bytes.saturating_sub(self.bytes.load(Relaxed)))
    }

    /// Moves the bytes of another charge of the same budget to this one.
    pub(crate) fn take_over(&self, other: &Self) {
        self.set(self.bytes.load(Relaxed) + other.bytes.load(Relaxed));
        other.set(0);
    }

    fn set(&self, bytes: usize) {
        let (budget, old) = (&self.budget, self.bytes.swap(bytes, Relaxed));
        budget.used.fetch_add(bytes.wrapping_sub(old), Relaxed);
        if let Some(pool) = &budget.pool {
            pool.change(budget.weight(old), budget.weight(bytes));
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identities_share_the_pool_and_large_reads_leave_room() {
        let pool = Arc::<Pool>::default();
        pool.fit(32 << 20, 10 << 20);
        let (one, other) = (Budget::within(&pool), Budget::within(&pool));
        let large = one.for_reads().weighted(200).reserve(4 << 20).unwrap();
        assert!(other.for_reads().reserve(1 << 20).is_err());
        assert!(other.reserve(2 << 20).is_ok() && other.reserve(3 << 20).is_err());
        drop(large);
        let _all = other.reserve(10 << 20).unwrap();
        let small = Vec::from_iter(std::iter::from_fn(|| one.reserve(SMALL_BYTES).ok()));
        assert_eq!(small.len() * SMALL_BYTES, 2 << 20);
    }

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
