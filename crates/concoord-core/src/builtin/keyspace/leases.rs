//! Leases. They belong to no session: any client that knows the id can renew one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use concoord_protocol::value::{Exception, Value};

use super::key_reads::{Fields, Room};
use super::key_requests::{Blob, or_default, within};
use super::{KeyRange, KeyspaceError, Records};
use crate::builtin::tracker;
use crate::error::RestoreError;
use crate::object::{BoundCall, Context};

/// The number of the records of all leases. The detail is the id.
pub(super) const LEASE_RECORDS: u64 = 0;

/// A shorter time to live is raised to this one, and a longer one is refused, as in etcd.
const TTL_MIN_SECONDS: i64 = 2;
const TTL_MAX_SECONDS: i64 = 9_000_000_000;

/// Maximum number of leases in one result.
const LISTED_MAX: usize = 20_000;

#[derive(Debug, Default)]
pub(super) struct Leases(BTreeMap<i64, Lease>);

#[derive(Debug, Default)]
struct Lease {
    ttl_seconds: i64,
    /// The time of the clock at which it ends.
    end_ms: u64,
    keys: BTreeSet<Box<[u8]>>,
}

impl Lease {
    fn record(&self) -> Bytes {
        tracker::encode(&(self.ttl_seconds, self.end_ms)).into()
    }

    /// Whether all its keys are in these ranges. It looks at one key for each range.
    fn is_within(&self, ranges: &[KeyRange]) -> bool {
        let mut from: &[u8] = &[];
        while let Some(key) =
            self.keys.range::<[u8], _>((Bound::Included(from), Bound::Unbounded)).next()
        {
            match ranges.iter().find(|range| range.contains(key)).map(KeyRange::end) {
                None => return false,
                Some(None) => break,
                Some(Some(end)) => from = end,
            }
        }
        true
    }
}

impl Leases {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = i64> {
        self.0.keys().copied()
    }

    /// Carries out the method `leases`.
    pub(super) fn page(&self, after: Option<i64>) -> Value {
        let later =
            self.0.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let pairs = later.take(LISTED_MAX).map(|(id, it)| ((*id).into(), it.ttl_seconds.into()));
        Value::Map(pairs.collect())
    }

    /// Fails unless the lease exists, and has only keys in these ranges.
    pub(super) fn check(&self, id: i64, within: Option<&[KeyRange]>) -> Result<(), KeyspaceError> {
        let lease = self.0.get(&id).ok_or(KeyspaceError::LeaseNotFound)?;
        let is_allowed = within.is_none_or(|ranges| lease.is_within(ranges));
        is_allowed.then_some(()).ok_or(KeyspaceError::PermissionDenied)
    }

    /// Like [`Leases::check`], but accepts a lease that has ended.
    pub(super) fn check_rights(&self, id: i64, call: &BoundCall<'_>) -> Result<(), Exception> {
        match self.check(id, within(call)?.as_deref()) {
            Err(KeyspaceError::LeaseNotFound) => Ok(()),
            checked => Ok(checked?),
        }
    }

    /// Carries out the method `lease`.
    pub(super) fn describe(&self, id: i64, context: &Context<'_>) -> Value {
        let Some(lease) = self.0.get(&id) else { return Value::None };
        let remaining = lease.end_ms.saturating_sub(context.step.clock_ms) / 1000;
        Fields::default().with("ttl", lease.ttl_seconds).with("remaining", remaining).into()
    }

    /// Carries out the method `lease_keys`.
    pub(super) fn keys(&self, call: &BoundCall<'_>) -> Result<Value, Exception> {
        let (id, Blob(after)) = (call.get("lease")?, or_default(call, "after")?);
        self.check_rights(id, call)?;
        let bounds = (Bound::Excluded(&after[..]), Bound::Unbounded);
        let keys = self.0.get(&id).into_iter().flat_map(|it| it.keys.range::<[u8], _>(bounds));
        let mut room = Room::default();
        Ok(Value::List(keys.map_while(|key| room.key(key)).collect()))
    }

    /// Creates a lease. With the id 0, it chooses one. Returns the id and the time to live.
    pub(super) fn grant(
        &mut self,
        (mut id, ttl_seconds): (i64, i64),
        records: &mut Records,
        context: &mut Context<'_>,
    ) -> Result<(i64, i64), KeyspaceError> {
        if ttl_seconds > TTL_MAX_SECONDS {
            return Err(KeyspaceError::TtlTooLarge);
        }
        if self.0.contains_key(&id) {
            return Err(KeyspaceError::LeaseExists);
        }
        while id == 0 || self.0.contains_key(&id) {
            id = context.token().cast_signed();
        }
        let ttl_seconds = ttl_seconds.max(TTL_MIN_SECONDS);
        self.start(id, Lease { ttl_seconds, ..Lease::default() }, records, context);
        Ok((id, ttl_seconds))
    }

    /// Starts the time of a lease again. Returns its time to live.
    pub(super) fn renew(
        &mut self,
        id: i64,
        records: &mut Records,
        context: &mut Context<'_>,
    ) -> Option<i64> {
        let lease = self.0.remove(&id)?;
        let ttl_seconds = lease.ttl_seconds;
        records.remove((LEASE_RECORDS, id.cast_unsigned()));
        self.start(id, lease, records, context);
        Some(ttl_seconds)
    }

    /// Lets all leases end this much later.
    pub(super) fn postpone(
        &mut self,
        delay_ms: u64,
        records: &mut Records,
        context: &mut Context<'_>,
    ) {
        for (id, lease) in &mut self.0 {
            let id = id.cast_unsigned();
            lease.end_ms = lease.end_ms.saturating_add(delay_ms);
            context.set_timer(id, lease.end_ms);
            records.remove((LEASE_RECORDS, id));
            records.add((LEASE_RECORDS, id), lease.record());
        }
    }

    fn start(&mut self, id: i64, lease: Lease, records: &mut Records, context: &mut Context<'_>) {
        let lease =
            Lease { end_ms: context.after(lease.ttl_seconds.unsigned_abs() * 1000), ..lease };
        context.set_timer(id.cast_unsigned(), lease.end_ms);
        records.add((LEASE_RECORDS, id.cast_unsigned()), lease.record());
        self.0.insert(id, lease);
    }

    /// Deletes a lease, and returns its keys.
    pub(super) fn remove(&mut self, id: i64, records: &mut Records) -> BTreeSet<Box<[u8]>> {
        let Some(lease) = self.0.remove(&id) else { return BTreeSet::new() };
        records.remove((LEASE_RECORDS, id.cast_unsigned()));
        lease.keys
    }

    /// Moves a key from one lease to another. 0 stands for none.
    pub(super) fn move_key(&mut self, key: &[u8], from: i64, to: i64) {
        if let Some(lease) = self.0.get_mut(&from) {
            lease.keys.remove(key);
        }
        if let Some(lease) = self.0.get_mut(&to) {
            lease.keys.insert(key.into());
        }
    }

    pub(super) fn records(&self) -> impl Iterator<Item = ((u64, u64), Bytes)> {
        self.0.iter().map(|(id, lease)| ((LEASE_RECORDS, id.cast_unsigned()), lease.record()))
    }

    /// Adds a saved lease, without its keys.
    pub(super) fn insert(&mut self, id: u64, record: &[u8]) -> Result<(), RestoreError> {
        let (ttl_seconds, end_ms) = tracker::decode(record)?;
        self.0.insert(id.cast_signed(), Lease { ttl_seconds, end_ms, keys: BTreeSet::new() });
        Ok(())
    }
}
