//! The built-in and embedded objects that publish their changes.
//!
//! They are known by name, so an object stays one while it is deleted in its initial state.

use std::collections::BTreeMap;
use std::sync::Arc;

use concoord_protocol::call::ObjectName;
use serde::{Deserialize, Serialize};

use crate::error::RestoreError;
use crate::machine::records::{Kind, Loading, Saving};
use crate::machine::tracked::Tracked;

/// Maximum publishers. Beyond it the oldest one stops, since the log does not show who still reads.
const PUBLISHERS_MAX: usize = 100_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Publishers {
    /// By the position after which each has published.
    oldest_first: Tracked<u64, Arc<ObjectName>>,
    since: BTreeMap<Arc<ObjectName>, u64>,
}

impl Publishers {
    pub(super) fn is_empty(&self) -> bool {
        self.since.is_empty()
    }

    /// Returns the position after which an object has published; `None` if it does not publish.
    pub(super) fn since(&self, object: &ObjectName) -> Option<u64> {
        self.since.get(object).copied()
    }

    /// Returns the objects that have begun to publish after a position.
    pub(super) fn begun_after(&self, position: u64) -> impl Iterator<Item = &ObjectName> + Clone {
        self.oldest_first.range(position + 1..).map(|(_, object)| &**object)
    }

    pub(super) fn add(&mut self, object: Arc<ObjectName>, since: u64) {
        self.since.insert(Arc::clone(&object), since);
        self.oldest_first.insert(since, object);
        if self.since.len() > PUBLISHERS_MAX {
            let oldest = self.oldest_first.values().next().map(Arc::clone);
            self.remove(&oldest.expect("there are publishers"));
        }
    }

    /// Returns whether the object has published.
    pub(super) fn remove(&mut self, object: &ObjectName) -> bool {
        self.since.remove(object).and_then(|since| self.oldest_first.remove(&since)).is_some()
    }

    /// Gives the objects of a class its new name, or removes them.
    pub(super) fn class_changed(&mut self, old: &str, new: Option<&str>) {
        let objects: Vec<_> = self.since.extract_if(.., |object, _| object.class == old).collect();
        for (object, since) in objects {
            self.oldest_first.remove(&since);
            if let Some(class) = new {
                let object = ObjectName { class: class.into(), name: object.name.clone() };
                self.add(Arc::new(object), since);
            }
        }
    }

    pub(super) fn save(&mut self, to: &mut Saving) {
        to.map(Kind::Publisher, &mut self.oldest_first);
    }

    pub(super) fn load(from: Loading<'_>) -> Result<Self, RestoreError> {
        let oldest_first: Tracked<u64, Arc<ObjectName>> = from.map(Kind::Publisher)?;
        let since = oldest_first.iter().map(|(since, it)| (Arc::clone(it), *since)).collect();
        Ok(Self { oldest_first, since })
    }
}
