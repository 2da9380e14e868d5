//! The state as the bytes of a snapshot, in the format of its cluster version.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use concoord_protocol::builtin;
use concoord_protocol::classes::ClassChanges;
use concoord_protocol::code::{Code, Migration};
use concoord_protocol::version::{Version, Versions};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::directory::{EncodedObjects, ObjectId};
use super::state::State;
use super::version1::OldState;
use crate::error::RestoreError;
use crate::format::durable::{Snapshot, SnapshotSummary};

impl Snapshot {
    /// Summarizes the state for operators.
    ///
    /// # Errors
    /// If this version can't decode the state.
    pub fn summary(&self) -> Result<SnapshotSummary, RestoreError> {
        Versions::SUPPORTED.check(self.version())?;
        // The summary does not depend on the default class.
        State::decode(&self.state, "").map(|(state, _)| state.summary())
    }

    /// Replaces the code in a backup of that default class. The new code must have all classes of
    /// the old one. Returns the migration that the caller must apply to [`Snapshot::object`], by the
    /// rules of the latest version, which the backup has from now on.
    ///
    /// # Errors
    /// If this version can't decode the state, or a name of the new code is in use.
    pub fn replace_code(
        &mut self,
        default_class: &str,
        code: Arc<Code>,
    ) -> Result<Migration, RestoreError> {
        let (mut state, objects) = State::decode(&self.state, default_class)?;
        let is_built_in = |name: &str| builtin::interface(name).is_some();
        let catalog = state.catalog.changed(&code, &ClassChanges::default(), is_built_in);
        state.catalog = Arc::new(catalog.map_err(RestoreError::Classes)?);
        state.view.version = Versions::SUPPORTED.max;
        self.state = state.encode(&objects);
        Ok(state.migration_to(code, Duration::MAX))
    }
}

/// A copy of the state, with the encoded objects of this process.
pub(crate) struct CapturedState {
    pub(crate) state: State,
    pub(super) objects: EncodedObjects,
}

impl CapturedState {
    pub(crate) fn encode(&self) -> Bytes {
        self.state.encode(&self.objects)
    }
}

impl State {
    /// Decodes the state and the objects. A state of version 1 may need the default class.
    pub(super) fn decode(
        encoded: &Bytes,
        default_class: &str,
    ) -> Result<(Self, EncodedObjects), RestoreError> {
        if encoded.first() == Some(&Version::V1.0) {
            let (state, objects) = decode::<OldState>(encoded)?;
            return Ok((state.into_state(&objects, default_class), objects));
        }
        decode(encoded)
    }

    pub(crate) fn summary(self) -> SnapshotSummary {
        let Self { view, sessions, time_ms, calls, catalog, .. } = self;
        let code = Arc::clone(&catalog.code);
        SnapshotSummary {
            view,
            sessions: sessions.len(),
            calls,
            time_ms,
            code,
            renamed: catalog.renamed.clone(),
        }
    }

    fn encode(&self, objects: &[(ObjectId, Bytes)]) -> Bytes {
        if self.view.version < Version::V2 {
            return encode(&OldState::of(self), objects);
        }
        encode(self, objects)
    }
}

fn encode(state: &impl Serialize, objects: &[(ObjectId, Bytes)]) -> Bytes {
    // Objects may take gigabytes, so allocate the memory once.
    let bytes = objects.iter().map(|(_, object)| object.len() + 16).sum();
    let encoded = postcard::to_extend(&(state, objects), Vec::with_capacity(bytes));
    encoded.expect("encoding into memory can't fail").into()
}

/// The objects share the memory of `encoded`.
fn decode<S: DeserializeOwned>(encoded: &Bytes) -> Result<(S, EncodedObjects), RestoreError> {
    let (state, objects): (S, Vec<(ObjectId, &[u8])>) =
        postcard::from_bytes(encoded).map_err(RestoreError::InvalidState)?;
    let objects = objects.into_iter().map(|(id, object)| (id, encoded.slice_ref(object)));
    Ok((state, objects.collect()))
}
