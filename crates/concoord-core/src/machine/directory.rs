//! The names of objects.
//!
//! The directory has all built-in and embedded objects. From version 2 on, it has a hosted object
//! only while somebody watches it, so hosted objects can't fill it and keep a program from taking a
//! lock. The worker answers all questions about which of them exist.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use concoord_protocol::call::{ObjectName, Refusal};
use concoord_protocol::limits::OBJECTS_MAX;
use serde::{Deserialize, Serialize};

use super::records::{Kind, Loading, Saving};
use super::tracked::Tracked;
use crate::error::RestoreError;

/// The id of an object. The cluster numbers them in the order of their creation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ObjectId(pub(crate) u64);

impl ObjectId {
    /// The object that a cluster is founded with.
    pub(crate) const FIRST: Self = Self(0);
}

/// The objects that live in the replica, each with its encoded state.
pub(crate) type EncodedObjects = Vec<(ObjectId, Bytes)>;

/// The names of the objects in this process, and of the hosted ones that are watched. In version 1
/// it has all hosted ones. Classes have their present names here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Directory {
    /// By class, then by name.
    ids: BTreeMap<String, BTreeMap<String, ObjectId>>,
    names: Tracked<ObjectId, ObjectName>,
    /// Objects that were created with arguments.
    pub(crate) configured: Tracked<ObjectId, ()>,
    /// The last id that was assigned.
    pub(crate) last_id: u64,
}

impl Directory {
    pub(super) fn find(&self, class: &str, name: &str) -> Option<ObjectId> {
        let objects = self.ids.get(class)?;
        // Comparing an empty `String` is slow with AVX-512: `memcmp` touches its dangling pointer.
        if name.is_empty() {
            return objects.first_key_value().filter(|(first, _)| first.is_empty()).map(|it| *it.1);
        }
        objects.get(name).copied()
    }

    pub(crate) fn name(&self, id: ObjectId) -> Option<&ObjectName> {
        self.names.get(&id)
    }

    /// Returns the id of an object. Assigns one if the name is new.
    ///
    /// # Errors
    /// If the cluster has too many objects.
    pub(crate) fn find_or_add(&mut self, class: &str, name: &str) -> Result<ObjectId, Refusal> {
        if let Some(id) = self.find(class, name) {
            return Ok(id);
        }
        if self.names.len() - usize::from(self.names.contains_key(&ObjectId::FIRST)) >= OBJECTS_MAX
        {
            let words = format!("the cluster already has {OBJECTS_MAX} objects, the maximum");
            return Err(Refusal::NoSuchObject(words));
        }
        self.last_id += 1;
        let id = ObjectId(self.last_id);
        self.insert(id, ObjectName { class: class.into(), name: name.into() });
        Ok(id)
    }

    pub(crate) fn insert(&mut self, id: ObjectId, name: ObjectName) {
        self.ids.entry(name.class.clone()).or_default().insert(name.name.clone(), id);
        self.names.insert(id, name);
    }

    pub(crate) fn remove(&mut self, id: ObjectId) {
        let Some(ObjectName { class, name }) = self.names.remove(&id) else { return };
        let of_class = self.ids.get_mut(&class).expect("both maps have each object");
        of_class.remove(&name);
        if of_class.is_empty() {
            self.ids.remove(&class);
        }
        self.configured.remove(&id);
    }

    /// Records whether an object was created with arguments.
    pub(super) fn configure(&mut self, id: ObjectId, with_arguments: bool) {
        if with_arguments {
            self.configured.insert(id, ());
        } else {
            self.configured.remove(&id);
        }
    }

    /// Moves the objects of a class to a name that has none.
    pub(super) fn rename(&mut self, old: &str, new: &str) {
        let Some(objects) = self.ids.remove(old) else { return };
        for id in objects.values() {
            self.names.get_mut(id).expect("both maps have each object").class = new.into();
        }
        let others = self.ids.insert(new.into(), objects);
        assert!(others.is_none(), "{new} is no class yet, so it has no objects");
    }

    /// Returns all objects in the order of their ids.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (ObjectId, &ObjectName)> {
        self.names.iter().map(|(id, name)| (*id, name))
    }

    /// Returns the classes that have objects, in order.
    pub(super) fn classes(&self) -> impl Iterator<Item = &str> {
        self.ids.keys().map(String::as_str)
    }

    pub(super) fn count(&self, class: &str) -> usize {
        self.ids.get(class).map_or(0, BTreeMap::len)
    }

    /// Returns the objects of a class from that name on, in order.
    pub(super) fn of_class<'a>(
        &'a self,
        class: &str,
        start: Bound<&str>,
    ) -> impl Iterator<Item = (&'a str, ObjectId)> + use<'a> {
        let objects = self.ids.get(class).map(|it| it.range::<str, _>((start, Bound::Unbounded)));
        objects.into_iter().flatten().map(|(name, id)| (name.as_str(), *id))
    }
}

/// Checkpoints.
impl Directory {
    pub(super) fn without_records(&self) -> Self {
        Self { last_id: self.last_id, ..Self::default() }
    }

    pub(super) fn save(&mut self, to: &mut Saving) {
        to.map(Kind::Name, &mut self.names);
        to.map(Kind::Configured, &mut self.configured);
    }

    pub(super) fn load(&mut self, from: Loading<'_>) -> Result<(), RestoreError> {
        self.names = from.map(Kind::Name)?;
        self.configured = from.map(Kind::Configured)?;
        for (id, ObjectName { class, name }) in self.names.iter() {
            self.ids.entry(class.clone()).or_default().insert(name.clone(), *id);
        }
        Ok(())
    }
}
