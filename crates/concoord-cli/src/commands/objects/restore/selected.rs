//! The records of some objects of a backup, as the cluster's code reads them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use concoord::{Arguments, Value};
use concoord_protocol::classes::{ClassChanges, Intent, Interfaces};
use concoord_protocol::code::{Code, Direction, Migration, UpgradeId, UpgradeOptions};
use concoord_protocol::item_key::{self, ITEM_KEY, ItemKey};
use concoord_protocol::limits::ARGUMENT_BYTES_MAX;
use concoord_protocol::message::OBJECT_KEY;
use concoord_protocol::quota::Size;
use concoord_protocol::restore::Phase;
use concoord_server::hosting::local_code::migrate_drafts;
use concoord_server::node::config::WorkerSpec;
use concoord_store::{NamedChanges, Store, Table, Tables};

use crate::backup::scratch_store::{no_room, scratch_store};
use crate::commands::export::saved::{Saved, States, unread};
use crate::exit::{Exit, Failure};
use crate::output::note;
use crate::runtime::runtime;

/// What a record takes in the arguments besides its key and its value, at most.
const RECORD_BYTES: usize = 24;

pub(super) struct Selected {
    /// The name of the class in the cluster.
    pub(super) class: String,
    pub(super) names: BTreeSet<String>,
    code_digest: u64,
    table: Table,
    scratch: Store,
}

impl Selected {
    pub(super) fn of(
        saved: &Saved,
        class: String,
        is_wanted: &dyn Fn(&str) -> bool,
        (code, interfaces): (Code, &Interfaces),
        (pythons, direction): (&[PathBuf], Direction),
    ) -> Result<Self, Failure> {
        let backup = &saved.source.backup;
        if backup.tables.is_none() {
            return Err(Failure::failed(
                "this backup is from release 2.0: start a cluster from it, and save a new one there",
            ));
        }
        let old = backup.snapshot.summary().map_err(Failure::failed)?;
        let present_name =
            |name: &String| Some(interfaces.find(name, Intent::Use).ok()?.class.clone());
        let names =
            old.code.classes().into_iter().filter_map(|it| Some((it.clone(), present_name(&it)?)));
        let renamed = BTreeMap::from_iter(names.filter(|(old, new)| old != new));
        let old_class =
            renamed.iter().find(|(_, new)| **new == class).map_or(&class, |(old, _)| old);
        let scratch = scratch_store()?;
        let code_digest = code.digest();
        let (mut tables, names) = copy(saved, old_class, is_wanted, &scratch)?;
        if *old.code != code && !names.is_empty() {
            note(
                "Migrating the objects to the cluster's code. Only the migrations that it still has can run.",
            );
            let migration = Migration {
                id: UpgradeId(backup.snapshot.index),
                time_ms: old.time_ms,
                rewound_ms: old.rewound_ms,
                salt: None,
                clock_ms: old.clock_ms,
                code: code.into(),
                timeout: Duration::MAX,
                changes: ClassChanges { renamed, ..ClassChanges::default() },
                options: UpgradeOptions { direction, ..UpgradeOptions::default() },
            };
            let spec = WorkerSpec::python(pythons, Vec::new());
            let migrated = runtime()?.block_on(migrate_drafts(
                scratch.clone(),
                tables,
                &old.code,
                &migration,
                &spec,
            ));
            let advice = if direction == Direction::Forward {
                "\nIf the objects lack a migration, add it, run `concoord upgrade`, and restore them \
                 again. If the cluster has older code than the backup, add --rollback."
            } else {
                ""
            };
            tables = migrated.map_err(|error| {
                Failure::new(
                    Exit::Object,
                    format!(
                        "the objects can't be migrated: {error}\nNothing was restored. `concoord \
                         export --backup` shows what the objects held.{advice}"
                    ),
                )
            })?;
        }
        Ok(Self {
            table: tables.remove(&class).unwrap_or_default(),
            class,
            names,
            code_digest,
            scratch,
        })
    }

    /// `present` is a backup with the cluster's code.
    pub(super) fn states(&self, present: &Saved) -> Result<States, Failure> {
        present.states_in(&self.class, &self.scratch.reader().map_err(no_room)?, &self.table)
    }

    /// Passes the contents of an object to `send`, in parts of about `bytes_max`. Only an item can be larger.
    pub(super) fn each_part<E: From<Failure>>(
        &self,
        name: &str,
        bytes_max: usize,
        mut send: impl FnMut(Part) -> Result<(), E>,
    ) -> Result<(), E> {
        let reader = self.scratch.reader().map_err(no_room)?;
        let record =
            reader.get(&self.table, &[OBJECT_KEY, name.as_bytes()].concat()).map_err(no_room)?;
        let record =
            record.ok_or_else(|| Failure::new(Exit::Raised, "the migration has removed it"))?.value;
        let mut pieces = record.chunks(bytes_max - RECORD_BYTES);
        let mut part = Part::with_record(pieces.next().unwrap_or_default());
        for piece in pieces {
            send(std::mem::replace(&mut part, Part::with_record(piece)))?;
        }
        for item in reader.values(&self.table, &item_key::prefix(name)) {
            let (key, value) = item.map_err(no_room)?;
            let bytes = RECORD_BYTES + key.len() + value.len();
            if bytes > ARGUMENT_BYTES_MAX {
                let text = format!("an item has more than {}", Size(ARGUMENT_BYTES_MAX as u64));
                return Err(Failure::new(Exit::Raised, text).into());
            }
            if part.bytes + bytes > bytes_max {
                send(std::mem::take(&mut part))?;
            }
            part.bytes += bytes;
            part.items
                .push(Value::Tuple(vec![Value::Bytes(key.into()), Value::Bytes(value.into())]));
        }
        send(part)
    }

    /// Returns the arguments of a call of a restore.
    pub(super) fn arguments(&self, phase: Phase, part: Part) -> Arguments {
        let positional =
            vec![self.code_digest.into(), Value::Bytes(part.record), Value::List(part.items)];
        Arguments { positional, keyword: phase.to_keywords() }
    }
}

/// What one call sends of an object.
#[derive(Default)]
pub(super) struct Part {
    /// The record of the object, or a piece of it.
    record: Vec<u8>,
    items: Vec<Value>,
    bytes: usize,
}

impl Part {
    fn with_record(piece: &[u8]) -> Self {
        Self { record: piece.into(), items: Vec::new(), bytes: RECORD_BYTES + piece.len() }
    }
}

/// Copies the wanted objects and their items into a new table. Also returns their names.
fn copy(
    saved: &Saved,
    class: &str,
    is_wanted: &dyn Fn(&str) -> bool,
    to: &Store,
) -> Result<(Tables, BTreeSet<String>), Failure> {
    let tables = Tables::from([(class.into(), Table::default())]);
    let (mut names, mut changes, mut bytes, mut head) =
        (BTreeSet::new(), NamedChanges::default(), 0, Vec::new());
    for record in OBJECT_KEY.iter().chain(ITEM_KEY).flat_map(|kind| saved.records(class, *kind)) {
        let (key, value) = record.map_err(|error| unread(&saved.source.name, error))?;
        let is_copied = if let Some(item) = ItemKey::parse(&key) {
            if item.sort_key.is_empty() {
                head = key.to_vec();
            }
            item.head == head && names.contains(item.name)
        } else {
            let name = String::from_utf8_lossy(key.strip_prefix(OBJECT_KEY).unwrap_or_default());
            is_wanted(&name) && names.insert(name.into_owned())
        };
        if is_copied {
            bytes += key.len() + value.len();
            changes.of(class).put(key, 0, value);
        }
        if bytes > ARGUMENT_BYTES_MAX {
            to.write_drafts(&tables, &std::mem::take(&mut changes)).map_err(no_room)?;
            bytes = 0;
        }
    }
    to.write_drafts(&tables, &changes).map_err(no_room)?;
    Ok((tables, names))
}
