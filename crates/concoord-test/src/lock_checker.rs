//! Checks that a lock had at most one holder at a time.
//!
//! Each holder appends its fencing token to a log, guarded by that token.
//!
//! - The tokens in the log never decrease, and no token was given twice.
//! - Everything that was done under a token began before the next one was acquired.
//! - Each acknowledged append is in the log once, and no refused or late one is.
//! - No client that released a lock under its token had been refused before.

use std::collections::{BTreeMap, HashMap};

/// A successful acquire.
#[derive(Clone, Debug)]
pub struct Grant {
    pub lock: u64,
    pub token: u64,
    /// When the acquire returned, in nanoseconds.
    pub acquired: u64,
    /// Nobody else can have acquired the lock before this time: the start of the last call that
    /// succeeded under the token.
    pub held_until: u64,
    /// Whether the lock was released under this token.
    pub is_released: bool,
}

/// A write under a fencing token.
#[derive(Clone, Debug)]
pub struct Write {
    pub lock: u64,
    pub token: u64,
    pub number: i64,
    /// Whether the client had certainly lost or released the lock when it sent the write.
    pub is_late: bool,
    pub ended: WriteOutcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    Done,
    Refused,
    /// The write may have been applied or not.
    Unknown,
}

/// Compares the record of a lock with its log. Returns an error if the lock had two holders at
/// once, or if writes are missing, repeated or out of order.
pub fn check_lock(
    lock: u64,
    grants: &[Grant],
    writes: &[Write],
    log: &[(u64, i64)],
) -> Result<(), String> {
    let mut grants: Vec<_> = grants.iter().filter(|grant| grant.lock == lock).collect();
    grants.sort_by_key(|grant| grant.token);
    check_single_holder(&grants)?;
    let mut count = HashMap::<(u64, i64), usize>::new();
    for entry in log {
        *count.entry(*entry).or_default() += 1;
    }
    if let Some(pair) = log.windows(2).find(|pair| pair[0].0 > pair[1].0) {
        return Err(format!("{:?} was written after {:?}", pair[1], pair[0]));
    }
    let released: BTreeMap<u64, bool> =
        grants.iter().map(|grant| (grant.token, grant.is_released)).collect();
    for write in writes.iter().filter(|write| write.lock == lock) {
        let times = count.remove(&(write.token, write.number)).unwrap_or_default();
        let Some(is_released) = released.get(&write.token) else {
            return Err(format!("{write:?}: no client received that token"));
        };
        let is_good = match write.ended {
            WriteOutcome::Done => times == 1 && !write.is_late,
            WriteOutcome::Refused => times == 0 && (write.is_late || !is_released),
            WriteOutcome::Unknown => times <= usize::from(!write.is_late),
        };
        if !is_good {
            return Err(format!("{write:?} is in the log {times} times"));
        }
    }
    if count.is_empty() { Ok(()) } else { Err(format!("no client wrote {count:?}")) }
}

/// Checks that tokens are unique and grow with time, and that no client acquired the lock while
/// another one certainly held it.
fn check_single_holder(grants: &[&Grant]) -> Result<(), String> {
    let Some(mut before) = grants.first() else { return Ok(()) };
    let mut last = before;
    for grant in &grants[1..] {
        if grant.token == last.token {
            return Err(format!("{last:?} and {grant:?} have the same token"));
        }
        if last.held_until > before.held_until {
            before = last;
        }
        if before.held_until > grant.acquired {
            return Err(format!("{before:?} was still held when {grant:?} was acquired"));
        }
        last = grant;
    }
    Ok(())
}
