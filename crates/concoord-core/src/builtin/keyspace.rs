//! Keys with revisions and leases: the data model of etcd.
//!
//! The crate `concoord-etcd` translates the requests of etcd's clients to calls of one such object.
//!
//! | module | content |
//! | --- | --- |
//! | `key_versions` | the versions of all keys, and the deletion of old ones |
//! | `leases` | leases, and the keys that end with them |
//! | `key_requests` | the arguments of ranges, writes and transactions |
//! | `key_reads` | ranges and changes, in parts that fit into a reply |
//! | `key_plan` | decides and checks a request, so that it can't fail halfway |
//! | `keyspace_records` | checkpoints, exports and the console |

mod key_plan;
mod key_range;
mod key_reads;
mod key_requests;
mod key_versions;
mod keyspace_error;
mod keyspace_records;
mod leases;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use concoord_protocol::interface::{INIT, Interface};
use concoord_protocol::value::{Exception, FromValue, Value};
use concoord_protocol::version::Version;
use serde::{Deserialize, Serialize};

use self::key_plan::KeyPlan;
pub use self::key_range::{KeyRange, prefix_end, text_or_bytes};
use self::key_reads::{Fields, Room};
use self::key_requests::{Blob, Delete, Put, Range, Request, or_default};
pub use self::key_requests::{ENTRY_BYTES_MAX, NESTING_MAX, REQUESTS_MAX};
use self::key_versions::{At, KeyVersions, Stamp};
pub use self::keyspace_error::KeyspaceError;
use self::leases::Leases;
use super::interface_of;
use super::tracker::Tracker;
use crate::error::RestoreError;
use crate::object::{BoundCall, Container, Context, ItemChange, Items, Object, Output, Reply};

/// The name of the class.
pub const CLASS: &str = "concoord.object.keyspace.Keyspace";

/// The name of the object that etcd's clients use.
pub const ETCD_OBJECT: &str = "etcd";

/// The bytes of old versions above which a new object compacts its oldest revisions.
pub const HISTORY_BYTES_DEFAULT: u64 = 128 << 20;

/// The least time between a revision and its deletion by a compaction. Watchers and the readers of
/// long results need it if a client compacts at once.
const COLLECT_DELAY_MS: u64 = 5000;

/// After this many changes, the deletion of old versions pauses for other calls.
const COLLECTED_MAX: usize = 10_000;

/// The timer for that deletion. All others have the id of their lease, which is never 0.
const COLLECT_TIMER: u64 = 0;

/// Maximum number of settings, and maximum bytes of each.
const SETTINGS_MAX: usize = 256;
const SETTING_BYTES_MAX: usize = 1024;

/// The records of the versions and the leases.
type Records = Tracker<u64>;

#[derive(Debug, Default)]
pub(crate) struct Keyspace {
    versions: KeyVersions,
    leases: Leases,
    upkeep: Upkeep,
    records: Records,
}

/// The state besides keys and leases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Upkeep {
    history_limit: u64,
    /// Whether `limit_history` has set it. Then `fit_history` does not.
    is_limit_chosen: bool,
    /// While [`COLLECT_TIMER`] is set: the revision at the time when it was.
    collects_until: Option<i64>,
    settings: BTreeMap<String, String>,
}

impl Default for Upkeep {
    fn default() -> Self {
        Self {
            history_limit: HISTORY_BYTES_DEFAULT,
            is_limit_chosen: false,
            collects_until: None,
            settings: BTreeMap::new(),
        }
    }
}

impl Object for Keyspace {
    fn interface(&self) -> &'static Interface {
        static INTERFACE: LazyLock<&Interface> = LazyLock::new(|| interface_of(CLASS));
        &INTERFACE
    }

    fn call(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        let result = match call.method() {
            "put" | "delete" | "txn" | "deleting_txn" => self.write(Request::of(call)?, context)?,
            "grant" => self.grant(call, context)?,
            "renew" => self.renew(call, context)?,
            "lease" => self.leases.describe(call.get("lease")?, context),
            "revoke" => {
                let id = call.get("lease")?;
                self.leases.check(id, key_requests::within(call)?.as_deref())?;
                self.revoke(id, context);
                self.versions.revision().into()
            }
            "compact" => self.versions.compact(call.get("revision")?)?.into(),
            "advance" => self.versions.advance(call.get("revision")?, &mut self.records)?.into(),
            "load" => self.load_entries(call)?.into(),
            "limit_history" => {
                let size: Option<u64> = call.get("size")?;
                self.upkeep.history_limit = size.unwrap_or(HISTORY_BYTES_DEFAULT);
                self.upkeep.is_limit_chosen = size.is_some();
                Value::None
            }
            "fit_history" => {
                let size = call.get("size")?;
                if !self.upkeep.is_limit_chosen {
                    self.upkeep.history_limit = size;
                }
                Value::None
            }
            "configure" => self.configure(call.get("name")?, call.get("value")?)?.into(),
            INIT => {
                let all = Delete { keys: KeyRange::all(), wants_previous: false };
                self.write(Request::Delete(all), context)?;
                for id in self.leases.ids().collect::<Vec<_>>() {
                    self.revoke(id, context);
                }
                Value::None
            }
            _ => return Err(call.not_implemented()),
        };
        self.schedule_collection(context);
        Ok(Reply::Value(result))
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        let versions = &self.versions;
        Ok(Output::Value(match call.method() {
            "get" => {
                let (Blob(key), revision) = (call.get("key")?, call.get::<Option<_>>("revision")?);
                let at = versions.at_revision(revision.unwrap_or(0))?;
                versions
                    .find(&key, at.unwrap_or_else(|| versions.now()))
                    .map(|it| it.value())
                    .into()
            }
            "range" | "reading_txn" => {
                let mut room = Room::default();
                let fields = KeyPlan::of(self, Request::of(call)?)?.run(&mut |request| {
                    let Request::Range(range) = request else { unreachable!("it only reads") };
                    key_reads::range(versions, &range, versions.now(), &mut room)
                });
                fields.with_revision(versions.revision())
            }
            "changes" => key_reads::changes(versions, call)?,
            "leases" => self.leases.page(call.get("after")?),
            "lease_keys" => self.leases.keys(call)?,
            "info" => Fields::default()
                .with("compacted", versions.compacted())
                .with("keys", versions.len())
                .with("history_bytes", versions.old_bytes())
                .with("history_limit", self.upkeep.history_limit)
                .with("is_limit_chosen", self.upkeep.is_limit_chosen)
                .with("settings", self.upkeep.settings.clone())
                .with_revision(versions.revision()),
            "__len__" => versions.len().into(),
            _ => return Err(call.not_implemented()),
        }))
    }

    fn timer_fired(&mut self, timer: u64, context: &mut Context<'_>) {
        if timer == COLLECT_TIMER {
            self.collect(context);
        } else {
            self.revoke(timer.cast_signed(), context);
        }
        self.schedule_collection(context);
    }

    /// No client could renew its lease during the outage, so that time does not count.
    fn end_outage(&mut self, length_ms: u64, context: &mut Context<'_>) {
        self.leases.postpone(length_ms, &mut self.records, context);
    }

    fn skip_lost_steps(&mut self, last_step: u64, context: &mut Context<'_>) {
        let least = last_step.cast_signed();
        if context.step.version >= Version::V4 {
            self.versions.leave_gap(least);
        } else {
            // It fails only above 2^62, which no step number reaches.
            drop(self.versions.advance(least, &mut self.records));
        }
        self.schedule_collection(context);
    }

    fn sends_changes(&self) -> bool {
        true
    }

    fn removal_error(&self) -> Option<Exception> {
        let words = "etcd's clients use this object, and its revision must not go back: empty it \
                     with `__concoordinit__` instead";
        (!self.upkeep.settings.is_empty()).then(|| Exception::builtin("RuntimeError", words))
    }

    fn is_initial(&self) -> bool {
        self.versions.is_initial() && self.leases.len() == 0 && self.upkeep == Upkeep::default()
    }

    fn describe(&self) -> Vec<(&'static str, Value)> {
        let mut pairs = self.attributes();
        pairs.extend([("keys", self.versions.len().into()), ("leases", self.leases.len().into())]);
        pairs
    }

    fn attributes(&self) -> Vec<(&'static str, Value)> {
        let versions = &self.versions;
        vec![("revision", versions.revision().into()), ("compacted", versions.compacted().into())]
    }

    fn container(&self) -> Option<&dyn Container> {
        Some(&self.versions)
    }

    fn items(&self) -> usize {
        self.versions.stored() + self.leases.len()
    }

    fn save(&mut self, changes: &mut Vec<ItemChange>) -> Vec<u8> {
        self.records.save(changes, self.leases.records().chain(self.versions.records()));
        self.encode_without_items()
    }

    fn load(&mut self, state: &[u8], items: Items<'_>) -> Result<(), RestoreError> {
        let mut all = Vec::new();
        let records = Records::load(items, |key, value| {
            all.push((key, value));
            Ok(())
        })?;
        *self = Self { records, ..Self::decode(state, all)? };
        Ok(())
    }
}

impl Keyspace {
    fn configure(&mut self, name: &str, value: Option<&str>) -> Result<(), Exception> {
        let settings = &mut self.upkeep.settings;
        let Some(value) = value else {
            settings.remove(name);
            return Ok(());
        };
        let is_full = settings.len() >= SETTINGS_MAX && !settings.contains_key(name);
        if is_full || name.len() + value.len() > SETTING_BYTES_MAX {
            let words = format!("at most {SETTINGS_MAX} settings of {SETTING_BYTES_MAX} bytes fit");
            return Err(Exception::builtin("ValueError", words));
        }
        settings.insert(name.into(), value.into());
        Ok(())
    }

    fn schedule_collection(&mut self, context: &mut Context<'_>) {
        let (upkeep, revision) = (&mut self.upkeep, self.versions.revision());
        if upkeep.collects_until.is_none()
            && self.versions.should_collect(revision, upkeep.history_limit)
        {
            upkeep.collects_until = Some(revision);
            context.set_timer(COLLECT_TIMER, context.after(COLLECT_DELAY_MS));
        }
    }

    /// Deletes the versions that are compacted, or that exceed the limit.
    fn collect(&mut self, context: &mut Context<'_>) {
        let Some(until) = self.upkeep.collects_until else { return };
        let mut collected = 0;
        while self.versions.should_collect(until, self.upkeep.history_limit) {
            if collected >= COLLECTED_MAX {
                return context.set_timer(COLLECT_TIMER, context.after(1));
            }
            collected += self.versions.collect_one(&mut self.records);
        }
        self.upkeep.collects_until = None;
    }
}

/// The calls that change keys or leases. All changes of a call get one revision.
impl Keyspace {
    fn write(&mut self, request: Request, context: &mut Context<'_>) -> Result<Value, Exception> {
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

    fn grant(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Value, Exception> {
        let wanted = (or_default(call, "lease")?, call.get("ttl")?);
        let (id, ttl) = self.leases.grant(wanted, &mut self.records, context)?;
        let fields = Fields::default().with("lease", id).with("ttl", ttl);
        Ok(fields.with_revision(self.versions.revision()))
    }

    fn renew(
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
    fn revoke(&mut self, id: i64, context: &mut Context<'_>) {
        context.cancel_timer(id.cast_unsigned());
        let keys = self.leases.remove(id, &mut self.records);
        self.delete(keys, self.versions.revision() + 1, context);
    }

    /// Carries out the method `load`.
    fn load_entries(&mut self, call: &BoundCall<'_>) -> Result<usize, Exception> {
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

/// An argument in the form of [`Change::entry`](key_versions::Change::entry).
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

#[cfg(test)]
mod tests;
