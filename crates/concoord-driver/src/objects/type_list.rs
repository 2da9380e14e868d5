//! Lists the types and the timers that the records of a class may contain. An upgrade can then
//! check them against the new code without reading every record.
//!
//! The list is stored as text in one record, with lines of these forms:
//!
//! ```text
//! type shop:Order
//! timer expire 1 reason
//! ```
//!
//! The line of a timer has its method, the number of its positional arguments, and the names of its
//! keyword arguments. The list only grows, until the last object of the class is removed. The list
//! is the single line [`UNKNOWN`] if some record is not data-only (loading it may run code of a
//! user), is very large, or was written before the list existed.
//!
//! Replicas may have different lists, because during an upgrade they migrate different intermediate
//! states of an object. Each list covers all records of its replica. But a decision that depends on
//! a list must go through the log, so that all replicas decide alike.

use std::collections::BTreeSet;
use std::sync::Arc;

use concoord_protocol::message::UNKNOWN_TYPES as UNKNOWN;
use foldhash::HashSet;

use super::headers::Headers;
use super::keys::TYPES;
use super::records::Records;
use crate::base::classes::Class;
use crate::pickling::parts::{Layout, Parts};
use crate::python::cells::Exclusive;

/// Limits for a class's list of the types and timers that its records contain. Beyond these limits,
/// the list counts as unknown. The line of a timer has the names of its keyword arguments. A
/// program may use arbitrary data as such names, so the list could otherwise grow without bound.
const LINES_MAX: usize = 4096;
const LINE_BYTES_MAX: usize = 512;

/// For each class, the list of the types and timers that its records may contain, at the position
/// of the class's number.
pub(super) struct TypeLists(Exclusive<Vec<TypeList>>);

impl TypeLists {
    pub(super) fn load(classes: &[Arc<Class>], headers: &Headers, records: &Records) -> Self {
        let mut lists = Vec::new();
        for class in classes {
            let has_objects = headers.count(class) > 0;
            lists.push(if has_objects {
                TypeList::load(class, records)
            } else {
                TypeList::default()
            });
        }
        Self(Exclusive::new(lists))
    }

    /// Notes that the records of `class` contain the types in a saved value, and the signatures of
    /// the value's timers.
    pub(super) fn add(&self, class: &Class, parts: &Parts, timers: &[String]) {
        self.of(class, |list| list.add(parts.nodes().map(|node| &node.layout), timers));
    }

    pub(super) fn add_layouts(&self, class: &Class, layouts: &[Arc<Layout>], timers: &[String]) {
        self.of(class, |list| list.add(layouts.iter(), timers));
    }

    pub(super) fn add_unknown(&self, class: &Class) {
        self.of(class, TypeList::add_unknown);
    }

    /// At a checkpoint, writes the list of the stored types and timers of a class that has objects,
    /// if the list has changed.
    pub(super) fn save(&self, class: &Arc<Class>, records: &Records) {
        self.of(class, |list| list.save(class, records));
    }

    /// Replaces [`TypeLists::save`] in a cluster version that stores no lists of types. The list
    /// then counts as unknown.
    pub(super) fn leave_unsaved(&self, class: &Class) {
        self.of(class, |list| {
            list.add_unknown();
            list.is_used = false;
        });
    }

    /// At a checkpoint, empties the list of the stored types and timers of a class that has no
    /// objects, and deletes its record.
    pub(super) fn clear(&self, class: &Arc<Class>, records: &Records) {
        let old = self.of(class, std::mem::take);
        if old.record.is_some() {
            records.set(class, TYPES.into(), 0, None);
        }
    }

    fn of<T>(&self, class: &Class, code: impl FnOnce(&mut TypeList) -> T + Send) -> T {
        self.0.with(|lists| code(lists.get_mut(class.number).expect("each class has a list")))
    }
}

#[derive(Default)]
struct TypeList {
    lines: BTreeSet<String>,
    /// The types that are in `lines` already, each identified by the address of its `Layout`.
    listed: HashSet<usize>,
    /// The text of the list of types and timers as it was last written to its record.
    record: Option<String>,
    /// Whether any object of the class was saved since the last checkpoint. If not, the class's
    /// list of types need not be written.
    is_used: bool,
}

impl TypeList {
    fn load(class: &Class, records: &Records) -> Self {
        let record = records.get(class, TYPES.into());
        let record = record.map(|record| String::from_utf8_lossy(&record.value).into_owned());
        let text = record.as_deref().unwrap_or(UNKNOWN);
        let lines = text.split_terminator('\n').map(Into::into).collect();
        Self { lines, record, ..Self::default() }
    }

    fn save(&mut self, class: &Arc<Class>, records: &Records) {
        if !self.is_used {
            return;
        }
        self.is_used = false;
        let text: String = self.lines.iter().flat_map(|line| [line, "\n"]).collect();
        if self.record.as_ref() != Some(&text) {
            self.record = Some(text.clone());
            records.set(class, TYPES.into(), 0, Some(text.into()));
        }
    }

    fn add_unknown(&mut self) {
        self.lines = [UNKNOWN.into()].into();
        self.is_used = true;
    }

    fn add<'a>(&mut self, layouts: impl Iterator<Item = &'a Arc<Layout>>, timers: &[String]) {
        self.is_used = true;
        if self.lines.contains(UNKNOWN) {
            return;
        }
        let mut lines: Vec<_> = timers.iter().map(|timer| format!("timer {timer}")).collect();
        for layout in layouts {
            if self.listed.insert(Arc::as_ptr(layout).addr()) {
                lines.push(format!("type {}", layout.name));
            }
        }
        let is_unfit = lines.iter().any(|line| line.len() > LINE_BYTES_MAX || line.contains('\n'));
        self.lines.extend(lines);
        if is_unfit || self.lines.len() > LINES_MAX {
            self.add_unknown();
        }
    }
}
