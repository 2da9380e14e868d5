//! What a worker knows about all objects of a class. Each class has one record for that.

use std::collections::BTreeMap;

use bytes::Bytes;
use concoord_protocol::facet::name_in_python;
use concoord_protocol::unit::Block;
use pyo3::prelude::*;

use super::keys::HEADER;
use super::records::Records;
use super::sweep::Sweep;
use super::version2::FailureCounts;
use crate::base::classes::{Class, Classes, Key};
use crate::python::cells::Exclusive;
use crate::python::host::Host;

/// `_host/state/headers.py` converts it to its record and back.
#[derive(Clone, Default, PartialEq, Eq, FromPyObject, IntoPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct Header {
    /// The number of objects.
    count: u64,
    sweep: Sweep,
    /// The last fencing token that an object of the class has issued.
    last_token: u64,
    /// The last number that a timer or a mapping of the class has got, from version 3 on.
    last_number: u64,
    blocks: Vec<BlockedMethod>,
    /// The log time at which the next items of dropped mappings are freed.
    frees_at_ms: Option<u64>,
    /// Whether an entry has left due timers of any class. Only the first header uses it.
    has_overdue: bool,
    /// The counts of the whole worker. Only the first header uses them.
    failures: FailureCounts,
    /// The removed objects that may still have children, by their names.
    cascades: BTreeMap<String, Cascade>,
    /// Whether an object was removed without an erasure while the class had a cascading reference.
    has_unerased_removals: bool,
}

/// The removal of the children of an object.
#[derive(Clone, Default, PartialEq, Eq, FromPyObject, IntoPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct Cascade {
    pub(crate) is_erasure: bool,
    /// Whether a child has gone.
    pub(crate) has_begun: bool,
    /// The class and the name of the ancestor whose cascade has caused this one.
    pub(crate) root: Option<String>,
}

impl Cascade {
    /// Returns the `root` of the cascades that the removal of this object causes.
    pub(crate) fn root_for(ancestor: &Key) -> String {
        format!("{} {}", ancestor.class.name, ancestor.name)
    }
}

#[derive(Clone, PartialEq, Eq, FromPyObject, IntoPyObject)]
#[pyo3(from_item_all)]
struct BlockedMethod {
    method: String,
    /// The object; `None` for all objects of the class.
    name: Option<String>,
}

impl Header {
    pub(crate) fn load(py: Python<'_>, host: &Host, record: Option<&[u8]>) -> PyResult<Self> {
        match record {
            Some(record) => host.load_header(py, record)?.extract(),
            None => Ok(Self::default()),
        }
    }

    /// Returns the record; `None` if a new header needs none.
    fn dump(self, py: Python<'_>, host: &Host) -> PyResult<Option<Bytes>> {
        if self == Self::default() {
            return Ok(None);
        }
        Ok(Some(Bytes::from_owner(host.dump_header(py, self)?)))
    }
}

pub(crate) struct Headers {
    /// By the numbers of their classes.
    all: Exclusive<Vec<Tracked>>,
    /// The number of the class whose name sorts first.
    first: usize,
}

#[derive(Default)]
struct Tracked {
    current: Header,
    /// The header as of the last checkpoint.
    saved: Header,
}

impl Headers {
    pub(super) fn load(
        py: Python<'_>,
        host: &Host,
        classes: &Classes,
        records: &Records,
    ) -> PyResult<Self> {
        let mut all = Vec::new();
        for class in &classes.as_loaded {
            let record = records.get(class, HEADER.into()).map(|record| record.value);
            let header = Header::load(py, host, record.as_deref())?;
            all.push(Tracked { current: header.clone(), saved: header });
        }
        // A worker without classes needs a first header, too. That one is never stored.
        if all.is_empty() {
            all.push(Tracked::default());
        }
        let first = classes.by_name.first().map_or(0, |class| class.number);
        Ok(Self { all: Exclusive::new(all), first })
    }

    pub(super) fn reload(
        &self,
        py: Python<'_>,
        host: &Host,
        classes: &Classes,
        records: &Records,
    ) -> PyResult<()> {
        let loaded = Self::load(py, host, classes, records)?.all.with(std::mem::take);
        self.all.with(|all| *all = loaded);
        Ok(())
    }

    /// Writes the record of a header, if that has changed since the last checkpoint.
    pub(super) fn save(
        &self,
        py: Python<'_>,
        host: &Host,
        class: &Class,
        records: &Records,
    ) -> PyResult<()> {
        let changed =
            self.tracked(
                class.number,
                |Tracked { current, saved }| {
                    if current == saved { None } else { Some(current.clone()) }
                },
            );
        let Some(header) = changed else { return Ok(()) };
        records.set(class, HEADER.into(), 0, header.clone().dump(py, host)?);
        self.tracked(class.number, |tracked| tracked.saved = header);
        Ok(())
    }

    /// Continues with the header of a class from before a migration.
    pub(crate) fn take_over(&self, class: &Class, mut old: Header) {
        // The migration has loaded the objects that were set aside, and the new table has all their keys.
        old.sweep.take_all_back();
        if !class.has_lost_hook {
            old.sweep.drop_pending();
        }
        self.of(class, |new| *new = Header { count: new.count, failures: new.failures, ..old });
    }

    pub(crate) fn count(&self, class: &Class) -> u64 {
        self.of(class, |header| header.count)
    }

    pub(super) fn count_added(&self, class: &Class) {
        self.of(class, |header| header.count += 1);
    }

    pub(super) fn count_removed(&self, class: &Class) {
        self.of(class, |header| header.count -= 1);
    }

    /// Returns by how much the numbers of objects differ from those of the last checkpoint.
    pub(super) fn count_change(&self) -> u64 {
        self.all.with(|all| all.iter().map(|it| it.current.count.abs_diff(it.saved.count)).sum())
    }

    pub(crate) fn sweep<T>(&self, class: &Class, code: impl FnOnce(&mut Sweep) -> T + Send) -> T {
        self.of(class, |header| code(&mut header.sweep))
    }

    /// Issues a fencing token of at least `least`.
    pub(crate) fn next_token(&self, class: &Class, least: u64) -> u64 {
        self.of(class, |header| {
            header.last_token = least.max(header.last_token + 1);
            header.last_token
        })
    }

    /// Issues a number for a timer or a mapping. It is greater than `floor`, and new in all classes.
    pub(super) fn next_number(&self, class: &Class, floor: u64) -> u64 {
        let last = self.all.with(|all| all.iter().map(|it| it.current.last_number).max());
        let number = floor.max(last.unwrap_or(0)) + 1;
        self.of(class, |header| header.last_number = number);
        number
    }

    pub(crate) fn set_blocks(&self, classes: &Classes, blocks: &[Block]) {
        for class in &classes.as_loaded {
            let own = blocks.iter().filter(|block| block.method.class == class.name);
            let own = own.map(|Block { method, name }| BlockedMethod {
                method: method.method.clone(),
                name: name.clone(),
            });
            self.of(class, |header| header.blocks = own.collect());
        }
    }

    pub(crate) fn is_blocked(&self, key: &Key, method: &str) -> bool {
        self.of(&key.class, |header| {
            let is_meant = |blocked| name_in_python(blocked) == name_in_python(method);
            let mut blocks = header.blocks.iter().filter(|block| is_meant(&block.method));
            blocks.any(|block| block.name.as_ref().is_none_or(|name| **name == *key.name))
        })
    }

    /// Returns the log time at which the next items of any class are freed.
    pub(crate) fn next_free_at_ms(&self) -> Option<u64> {
        self.all.with(|all| all.iter().filter_map(|it| it.current.frees_at_ms).min())
    }

    pub(super) fn frees_at_ms(&self, class: &Class) -> Option<u64> {
        self.of(class, |header| header.frees_at_ms)
    }

    pub(crate) fn set_frees_at_ms(&self, class: &Class, due: Option<u64>) {
        self.of(class, |header| header.frees_at_ms = due);
    }

    pub(crate) fn cascade(&self, parent: &Key) -> Option<Cascade> {
        self.of(&parent.class, |header| header.cascades.get(&*parent.name).cloned())
    }

    /// Returns the first parent whose cascade is wanted.
    pub(crate) fn find_cascade(
        &self,
        classes: &Classes,
        is_wanted: impl Fn(&Cascade) -> bool + Sync,
    ) -> Option<Key> {
        self.all.with(|all| {
            classes.by_name.iter().find_map(|class| {
                let mut cascades = all.get(class.number)?.current.cascades.iter();
                cascades.find(|(_, it)| is_wanted(it)).map(|(name, _)| Key::new(class, name))
            })
        })
    }

    /// No savepoint undoes this. So a cascade does nothing if its parent exists.
    pub(crate) fn begin_cascade(&self, parent: &Key) {
        self.of(&parent.class, |header| {
            header.cascades.entry(parent.name.to_string()).or_default();
        });
    }

    /// Changes the cascade of a parent, if there is one.
    pub(crate) fn change_cascade(&self, parent: &Key, change: impl FnOnce(&mut Cascade) + Send) {
        self.of(&parent.class, |header| header.cascades.get_mut(&*parent.name).map(change));
    }

    /// Makes erasures of the cascades that an earlier removal of this object has caused.
    pub(crate) fn erase_below(&self, ancestor: &Key) {
        let root = Some(Cascade::root_for(ancestor));
        self.all.with(|all| {
            for cascade in all.iter_mut().flat_map(|it| it.current.cascades.values_mut()) {
                cascade.is_erasure |= cascade.root == root;
            }
        });
    }

    pub(crate) fn end_cascade(&self, parent: &Key) {
        self.of(&parent.class, |header| header.cascades.remove(&*parent.name));
    }

    pub(super) fn has_unerased_removals(&self, class: &Class) -> bool {
        self.of(class, |header| header.has_unerased_removals)
    }

    /// No savepoint undoes this, and nothing ends it: the history may keep a removed object for ever.
    pub(super) fn note_unerased_removal(&self, class: &Class) {
        self.of(class, |header| header.has_unerased_removals = true);
    }

    pub(crate) fn has_overdue(&self) -> bool {
        self.tracked(self.first, |first| first.current.has_overdue)
    }

    pub(crate) fn set_has_overdue(&self, has_overdue: bool) {
        self.tracked(self.first, |first| first.current.has_overdue = has_overdue);
    }

    pub(crate) fn failures<T>(&self, code: impl FnOnce(&mut FailureCounts) -> T + Send) -> T {
        self.tracked(self.first, |first| code(&mut first.current.failures))
    }

    fn of<T>(&self, class: &Class, code: impl FnOnce(&mut Header) -> T + Send) -> T {
        self.tracked(class.number, |tracked| code(&mut tracked.current))
    }

    fn tracked<T>(&self, number: usize, code: impl FnOnce(&mut Tracked) -> T + Send) -> T {
        self.all.with(|all| code(all.get_mut(number).expect("each class has a header")))
    }
}
