//! The calls that change keys or leases. All changes of a call get one revision.

use std::collections::BTreeSet;

use concoord_protocol::value::{Exception, FromValue, Value};

use super::key_plan::KeyPlan;
use super::key_reads::{self, Fields, Room};
use super::key_requests::{Blob, ENTRY_BYTES_MAX, Put, Range, Request, or_default};
use super::key_versions::{At, Stamp};
use super::{KeyRange, Keyspace};
use crate::object::{BoundCall, Context};

impl Keyspace {
    pub(super) fn write(
        &mut self,
        request: Request,
        context: &mut Context<'_>,
    ) -> Result<Value, Exception> {
        let plan = KeyPlan::of(self, request)?;
        let (revision, mut room) = (self.versions.revision() + 1, Room::default());
        let is_txn = matches!(plan, KeyPlan::Branch { .. });
        let fields = plan.run(&mut |request| {
            let fields = self.run_single(request, revision, &mut room, context);
            if is_txn { fields.with("revision", self.versions.revision()) } else { fields }
        });
        Ok(fields.with_revision(self.versions.revision()))
    }

    fn run_single(
        &mut self,
        request: Request,
        revision: i64,
        room: &mut Room,
        context: &mut Context<'_>,
    ) -> Fields {
        let now = At { revision: revision - 1, ..self.versions.now() };
        let mut read = |range: Range| key_reads::range(&self.versions, &range, now, room);
        match request {
            Request::Range(range) => read(range),
            Request::Put(put) => {
                let previous = || read(Range::plain(KeyRange::new(&put.key, &[]), true));
                let fields = put.wants_previous.then(previous).unwrap_or_default();
                self.put(put, revision, context);
                fields
            }
            Request::Delete(delete) => {
                let found = self.versions.range(&delete.keys, now);
                let keys: Vec<Box<[u8]>> = found.map(|change| change.key().into()).collect();
                let fields = read(Range::plain(delete.keys, delete.wants_previous));
                self.delete(keys, revision, context);
                fields
            }
            Request::Txn(_) => unreachable!("a plan contains branches instead"),
        }
    }

    fn put(&mut self, put: Put, mod_revision: i64, context: &mut Context<'_>) {
        let Put { key, value, lease, .. } = put;
        let found = self.versions.find(&key, self.versions.now());
        let new = Stamp { create_revision: mod_revision, ..Stamp::default() };
        let old = found.map_or(new, |change| change.stamp);
        let value = value.or_else(|| found.map(|it| it.value().to_vec())).unwrap_or_default();
        let (version, lease) = (old.version + 1, lease.unwrap_or(old.lease));
        let stamp = Stamp { mod_revision, version, lease, ..old };
        self.leases.move_key(&key, old.lease, lease);
        self.versions.add(&key, &value, stamp, &mut self.records);
        if context.is_watched {
            let (key, value) = (Value::Bytes(key), Value::Bytes(value));
            context.notify(Value::Tuple(vec!["put".into(), key, value, mod_revision.into()]));
        }
    }

    fn delete(
        &mut self,
        keys: impl IntoIterator<Item = Box<[u8]>>,
        mod_revision: i64,
        context: &mut Context<'_>,
    ) {
        let stamp = Stamp { mod_revision, ..Stamp::default() };
        for key in keys {
            let found = self.versions.find(&key, self.versions.now());
            self.leases.move_key(&key, found.map_or(0, |change| change.stamp.lease), 0);
            self.versions.add(&key, &[], stamp, &mut self.records);
            if context.is_watched {
                let key = Value::Bytes(key.into());
                context.notify(Value::Tuple(vec!["delete".into(), key, mod_revision.into()]));
            }
        }
    }

    pub(super) fn grant(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Value, Exception> {
        let wanted = (or_default(call, "lease")?, call.get("ttl")?);
        let (id, ttl) = self.leases.grant(wanted, &mut self.records, context)?;
        let fields = Fields::default().with("lease", id).with("ttl", ttl);
        Ok(fields.with_revision(self.versions.revision()))
    }

    pub(super) fn renew(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Value, Exception> {
        let id = call.get("lease")?;
        self.leases.check_rights(id, call)?;
        let ttl = self.leases.renew(id, &mut self.records, context).unwrap_or(0);
        Ok(Fields::default().with("ttl", ttl).with_revision(self.versions.revision()))
    }

    /// Ends a lease, and deletes its keys.
    pub(super) fn revoke(&mut self, id: i64, context: &mut Context<'_>) {
        context.cancel_timer(id.cast_unsigned());
        let keys = self.leases.remove(id, &mut self.records);
        self.delete(keys, self.versions.revision() + 1, context);
    }

    /// Carries out the method `load`.
    pub(super) fn load_entries(&mut self, call: &BoundCall<'_>) -> Result<usize, Exception> {
        let mut entries: Vec<Entry> = call.get("entries")?;
        let mut seen = BTreeSet::new();
        if !entries.iter().all(|Entry { key, stamp, .. }| {
            seen.insert(key) && self.versions.may_load(key, stamp.mod_revision)
        }) {
            let words = "load() takes only new keys, with revisions before that of advance()";
            return Err(Exception::builtin("ValueError", words));
        }
        entries.retain(|it| it.stamp.lease == 0 || self.leases.check(it.stamp.lease, None).is_ok());
        for Entry { key, value, stamp } in &entries {
            self.leases.move_key(key, 0, stamp.lease);
            self.versions.add(key, value, *stamp, &mut self.records);
        }
        Ok(entries.len())
    }
}

/// An argument in the form of [`Change::entry`](super::key_versions::Change::entry).
struct Entry {
    key: Vec<u8>,
    value: Vec<u8>,
    stamp: Stamp,
}

impl FromValue<'_> for Entry {
    fn expected() -> String {
        "an entry as range() returns it".into()
    }

    fn from_value(value: &Value) -> Option<Self> {
        let [key, value, created, modified, version, lease] = *value.to::<Vec<&Value>>()? else {
            return None;
        };
        let (Blob(key), Blob(value)) = (key.to()?, value.to()?);
        let stamp = Stamp {
            create_revision: created.to()?,
            mod_revision: modified.to()?,
            version: version.to()?,
            lease: lease.to()?,
        };
        let is_valid = !key.is_empty()
            && key.len() + value.len() <= ENTRY_BYTES_MAX
            && (1..=stamp.mod_revision).contains(&stamp.create_revision)
            && (1..1 << 62).contains(&stamp.version);
        is_valid.then_some(Self { key, value, stamp })
    }
}
