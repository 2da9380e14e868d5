//! Lists what the records of a class may contain, so that an upgrade need not read them to know.
//!
//! The record of the list is text, with lines of these forms:
//!
//! ```text
//! type shop:Order
//! timer expire 1 reason
//! ```
//!
//! A timer has its method, the number of its positional arguments, and the names of the others. The
//! list only grows, until the last object is removed. It is the single line [`UNKNOWN`] if some record
//! is not plain, is very large, or is older than the list.
//!
//! Replicas may have different lists, since they migrate different states of an object. Each list
//! covers all records, but a decision that depends on one must go through the log.

use std::collections::BTreeSet;
use std::sync::Arc;

use concoord_protocol::message::UNKNOWN_TYPES as UNKNOWN;
use foldhash::HashSet;

use super::keys::TYPES;
use super::records::Records;
use crate::driver::classes::Class;
use crate::driver::parts::Parts;

/// Timers may use data as the names of arguments.
const LINES_MAX: usize = 4096;
const LINE_BYTES_MAX: usize = 512;

#[derive(Default)]
pub(super) struct TypeList {
    lines: BTreeSet<String>,
    /// The addresses of the layouts that are listed.
    listed: HashSet<usize>,
    /// What the store has.
    record: Option<String>,
    /// Whether an object was saved since the last checkpoint.
    is_used: bool,
}

impl TypeList {
    pub(super) fn load(class: &Class, has_objects: bool, records: &mut Records) -> Self {
        let record = has_objects.then(|| records.get(class, TYPES.into())).flatten();
        let record = record.map(|it| String::from_utf8_lossy(&it.value).into_owned());
        let text = record.as_deref().unwrap_or(if has_objects { UNKNOWN } else { "" });
        Self {
            lines: text.split_terminator('\n').map(Into::into).collect(),
            record,
            ..Self::default()
        }
    }

    /// Ends a checkpoint. The list has a record only if `is_stored`.
    pub(super) fn save(
        &mut self,
        class: &Class,
        has_objects: bool,
        is_stored: bool,
        records: &mut Records,
    ) {
        if !has_objects {
            if std::mem::take(self).record.is_some() {
                records.set(class, TYPES.into(), 0, None);
            }
        } else if !is_stored {
            self.add_unknown();
            self.is_used = false;
        } else if std::mem::take(&mut self.is_used) {
            let text = Some(self.lines.iter().flat_map(|line| [line, "\n"]).collect::<String>());
            if self.record != text {
                self.record.clone_from(&text);
                records.set(class, TYPES.into(), 0, text.map(Into::into));
            }
        }
    }

    pub(super) fn add_unknown(&mut self) {
        (self.lines, self.is_used) = ([UNKNOWN.into()].into(), true);
    }

    /// Adds a plain object with the signatures of its timers.
    pub(super) fn add(&mut self, parts: &Parts, timers: Vec<String>) {
        self.is_used = true;
        if self.lines.contains(UNKNOWN) {
            return;
        }
        let mut lines: Vec<_> = timers.iter().map(|timer| format!("timer {timer}")).collect();
        for node in parts.nodes() {
            if self.listed.insert(Arc::as_ptr(&node.layout).addr()) {
                lines.push(format!("type {}", node.layout.name));
            }
        }
        let is_unfit = lines.iter().any(|line| line.len() > LINE_BYTES_MAX || line.contains('\n'));
        self.lines.extend(lines);
        if is_unfit || self.lines.len() > LINES_MAX {
            self.add_unknown();
        }
    }
}
