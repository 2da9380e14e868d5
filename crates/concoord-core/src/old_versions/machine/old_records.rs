//! Converts the objects in a snapshot of version 1 to records, for an export.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;

use crate::builtin::built_in;
use crate::error::RestoreError;
use crate::machine::directory::EncodedObjects;
use crate::machine::records::Kind;
use crate::machine::state::State;
use crate::object::ItemChange;

/// Returns the records that the objects would have in a store; `None` if there is a store.
pub(crate) fn of(
    state: &State,
    objects: &EncodedObjects,
) -> Result<Option<BTreeMap<Vec<u8>, Bytes>>, RestoreError> {
    if state.has_store() {
        return Ok(None);
    }
    let mut records = BTreeMap::new();
    for (id, snapshot) in objects {
        let name = state.directory.name(*id).ok_or(RestoreError::UnnamedObject)?;
        let (mut saved, mut items) = (snapshot.clone(), Vec::new());
        if let Some(mut object) = built_in(&name.class) {
            object.restore(snapshot)?;
            saved = object.save(&mut items).into();
        }
        records.insert(Kind::Name.key(id), encoded(name));
        records.insert(Kind::Object.key(id), saved);
        for item in items {
            if let ItemChange::Put(key, value) = item {
                records.insert([Kind::Item.key(id), key].concat(), value);
            }
        }
        for (due, number) in state.waits.timers(*id) {
            records.insert(Kind::Timer.key(&(id, number)), encoded(&due));
        }
    }
    Ok(Some(records))
}

fn encoded(value: &impl Serialize) -> Bytes {
    postcard::to_vec(value).expect("encoding into memory can't fail").into()
}
