//! The *header* of a class: data that concerns all its objects, such as their number, the blocked
//! methods, and unfinished background work. Each class has one record for its header.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use concoord_protocol::facet::name_in_python;
use concoord_protocol::unit::Block;
use pyo3::prelude::*;

use super::keys::HEADER;
use super::records::Records;
use super::sweep::Sweep;
use crate::base::classes::{Class, Classes, Key};
use crate::old_versions::objects::FailureCounts;
use crate::python::cells::Exclusive;
use crate::python::host::Host;

/// The data about all objects of one class. `_host/state/headers.py` converts a header to its
/// record and back.
#[derive(Clone, Default, PartialEq, Eq, FromPyObject, IntoPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct Header {
    /// The number of objects of the class.
    count: u64,
    sweep: Sweep,
    /// The last fencing token that an object of the class has issued.
    last_token: u64,
    /// The last number that a timer or a `SortedDict` of this class was given. It is used from
    /// cluster version 3 on.
    last_number: u64,
    blocks: Vec<BlockedMethod>,
    /// The log time at which the next batch of items of dropped `SortedDict`s (cleared, or no
    /// longer part of an object) is deleted; `None` if there is nothing to delete.
    frees_at_ms: Option<u64>,
    /// Whether the last entry has left due timers unfired, in any class. This concerns the whole
    /// worker, so only the header of the class whose name sorts first stores it.
    has_overdue: bool,
    /// How often timers and the cleanup for ended sessions have crashed workers. Only cluster
    /// version 2 counts this. It concerns the whole worker, so only the header of the class whose
    /// name sorts first stores it.
    failures: FailureCounts,
    /// The unfinished cascades, by the name of the removed object of this class whose children are
    /// still being removed.
    cascades: BTreeMap<String, Cascade>,
    /// Whether an object of this class was ever removed without being erased, while the class had
    /// an index with `on_remove="cascade"`, which removes its objects together with their parent. A
    /// later erasure of the parent can't find that object, and so warns.
    has_unerased_removals: bool,
}

/// The state of a *cascade*: the removal of the children of one removed object.
#[derive(Clone, Default, PartialEq, Eq, FromPyObject, IntoPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct Cascade {
    pub(crate) is_erasure: bool,
    /// Whether at least one child has been removed.
    pub(crate) has_begun: bool,
    /// The class and the name of the ancestor whose removal has led to this removal of children;
    /// `None` if the parent was removed directly.
    pub(crate) root: Option<String>,
}

impl Cascade {
    /// Returns the text that identifies `ancestor` in the field `root` of the cascades (removals of
    /// children) that its removal leads to.
    pub(crate) fn root_for(ancestor: &Key) -> String {
        format!("{} {}", ancestor.class.name, ancestor.name)
    }
}

#[derive(Clone, PartialEq, Eq, FromPyObject, IntoPyObject)]
#[pyo3(from_item_all)]
struct BlockedMethod {
    method: String,
    /// The name of the object whose method is blocked; `None` if the method is blocked for all
    /// objects of the class.
    name: Option<String>,
}

impl Header {
    pub(crate) fn load(py: Python<'_>, host: &Host, record: Option<&[u8]>) -> PyResult<Self> {
        match record {
            Some(record) => host.load_header(py, record)?.extract(),
            None => Ok(Self::default()),
        }
    }

    /// Encodes the header as a record. Returns `None` if the header has only default values, and so
    /// needs no record.
    fn dump(self, py: Python<'_>, host: &Host) -> PyResult<Option<Bytes>> {
        if self == Self::default() {
            return Ok(None);
        }
        Ok(Some(Bytes::from_owner(host.dump_header(py, self)?)))
    }
}

pub(crate) struct Headers {
    /// The header of each class, at the position of the class's number.
    all: Exclusive<Vec<Tracked>>,
    /// The number of the class whose name sorts first. Its header also stores the data that
    /// concerns the whole worker.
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
        // A worker without classes still needs a header for the data that concerns the whole
        // worker. This header is never stored.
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

    /// Writes the header of `class` to its record, if the header has changed since the last
    /// checkpoint.
    pub(super) fn save(
        &self,
        py: Python<'_>,
        host: &Host,
        class: &Arc<Class>,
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

    /// During an upgrade, gives `class` the header that it had under the old code. The number of
    /// objects and the counts of failures keep their new values.
    pub(crate) fn take_over(&self, class: &Class, mut old: Header) {
        // No object stays set aside as unloadable: the migration has loaded every object, and has
        // written all its keys to the new table.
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

    /// Returns by how much the number of objects has changed since the last checkpoint, summed over
    /// all classes.
    pub(super) fn count_change(&self) -> u64 {
        self.all.with(|all| all.iter().map(|it| it.current.count.abs_diff(it.saved.count)).sum())
    }

    pub(crate) fn sweep<T>(&self, class: &Class, code: impl FnOnce(&mut Sweep) -> T + Send) -> T {
        self.of(class, |header| code(&mut header.sweep))
    }

    /// Issues the next fencing token of a class. It is greater than the class's last token, and not
    /// less than `least`.
    pub(crate) fn next_token(&self, class: &Class, least: u64) -> u64 {
        self.of(class, |header| {
            header.last_token = least.max(header.last_token + 1);
            header.last_token
        })
    }

    /// Returns the last number that the class has given to a timer or a `SortedDict`.
    pub(super) fn last_number(&self, class: &Class) -> u64 {
        self.of(class, |header| header.last_number)
    }

    /// Returns the highest [`Self::last_number`] of all classes.
    pub(super) fn highest_number(&self) -> u64 {
        self.all.with(|all| all.iter().map(|it| it.current.last_number).max()).unwrap_or(0)
    }

    pub(super) fn set_last_number(&self, class: &Class, number: u64) {
        self.of(class, |header| header.last_number = number);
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

    /// Returns the earliest log time at which any class must delete items of dropped `SortedDict`s
    /// (cleared, or no longer part of an object).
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

    /// Returns the first removed object whose unfinished cascade (the removal of its children)
    /// satisfies `is_wanted`.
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

    /// Records that the children of `parent` must be removed. Savepoints don't undo this record. If
    /// the parent's removal is undone, the cascade later finds that the parent exists, and does
    /// nothing.
    pub(crate) fn begin_cascade(&self, parent: &Key) {
        self.of(&parent.class, |header| {
            header.cascades.entry(parent.name.to_string()).or_default();
        });
    }

    /// Applies `change` to the unfinished removal of the children of `parent`, if there is one.
    pub(crate) fn change_cascade(&self, parent: &Key, change: impl FnOnce(&mut Cascade) + Send) {
        self.of(&parent.class, |header| header.cascades.get_mut(&*parent.name).map(change));
    }

    /// Turns the unfinished cascades (removals of children) that an earlier removal of `ancestor`
    /// has caused into erasures. The remaining descendants are then erased too.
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

    /// Records that an object of `class` was removed without being erased. Savepoints don't undo
    /// this flag, and nothing ever clears it, because the history may keep the removed object's
    /// data for ever.
    pub(super) fn note_unerased_removal(&self, class: &Class) {
        self.of(class, |header| header.has_unerased_removals = true);
    }

    /// Whether some object may have timers, hooks or cleanup that must precede its next call. Also
    /// true while any method is blocked or any object is set aside, since their work is not listed.
    pub(crate) fn may_have_late_work(&self) -> bool {
        let may_be_late = |Tracked { current, .. }: &Tracked| {
            current.has_overdue || !current.blocks.is_empty() || !current.sweep.is_done()
        };
        self.all.with(|all| all.iter().any(may_be_late))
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
