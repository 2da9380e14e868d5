//! Saves the objects of this process as records, and loads them.

use std::collections::BTreeMap;

use super::directory::{Directory, ObjectId};
use super::records::{Kind, Loading, Saving, decode_key};
use super::tracked::Tracked;
use crate::classes::Classes;
use crate::error::{MissingClass, RestoreError};
use crate::object::{ItemChange, Object};

pub(super) type Instances = Tracked<ObjectId, Box<dyn Object>>;

/// Adds the objects that have changed.
pub(super) fn save(instances: &mut Instances, to: &mut Saving) {
    let Saving { index, changes } = to;
    let mut items = Vec::new();
    instances.take_changes(|id, object| {
        let prefix = Kind::Item.key(id);
        let Some(object) = object else {
            changes.delete(Kind::Object.key(id));
            return changes.clear(prefix);
        };
        changes.put(Kind::Object.key(id), *index, object.save(&mut items));
        for item in items.drain(..) {
            match item {
                ItemChange::Clear => changes.clear(prefix.clone()),
                ItemChange::Put(key, value) => {
                    changes.put([&*prefix, &key].concat(), *index, value);
                }
                ItemChange::Delete(key) => changes.delete([&*prefix, &key].concat()),
            }
        }
    });
}

/// Loads all objects.
pub(super) fn load(
    Loading(table): Loading<'_>,
    directory: &Directory,
    classes: &Classes,
) -> Result<Instances, RestoreError> {
    let mut instances = BTreeMap::new();
    for record in table.values(&[Kind::Object as u8]) {
        let (key, state) = record?;
        let id = decode_key(&key)?;
        let mut object = create(id, directory, classes)?;
        let (prefix, mut failure) = (Kind::Item.key(&id), None);
        let loaded = {
            let items = table.values(&prefix);
            let items = items.map_while(|item| item.map_err(|error| failure = Some(error)).ok());
            object.load(&state, &mut items.map(|(key, value)| (key.slice(prefix.len()..), value)))
        };
        failure.map_or(loaded, |error| Err(error.into()))?;
        instances.insert(id, object);
    }
    Ok(Tracked::stored(instances))
}

/// Creates the object with that id in its initial state.
pub(super) fn create(
    id: ObjectId,
    directory: &Directory,
    classes: &Classes,
) -> Result<Box<dyn Object>, RestoreError> {
    let class = &directory.name(id).ok_or(RestoreError::UnnamedObject)?.class;
    Ok(classes.get(class).ok_or_else(|| MissingClass::Class(class.clone()))?.create())
}
