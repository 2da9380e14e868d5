//! The state as the bytes of a snapshot, in the format of its cluster version.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use concoord_protocol::builtin;
use concoord_protocol::call::CallId;
use concoord_protocol::classes::ClassChanges;
use concoord_protocol::code::{Code, Migration, Repeats, UpgradeOptions};
use concoord_protocol::quota::PerQuota;
use concoord_protocol::unit::{Block, MethodName};
use concoord_protocol::version::{Version, Versions};
use concoord_protocol::view::ClusterId;
use concoord_protocol::worker::Salt;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::directory::{EncodedObjects, ObjectId};
use super::hosted_steps::StepResult;
use super::restore_state::{Closure, Restores};
use super::state::State;
use crate::error::RestoreError;
use crate::format::durable::{Snapshot, SnapshotSummary};
use crate::old_versions::machine::OldState;

impl Snapshot {
    /// Summarizes the state for operators.
    ///
    /// # Errors
    /// If this version can't decode the state.
    pub fn summary(&self) -> Result<SnapshotSummary, RestoreError> {
        Versions::SUPPORTED.check(self.version())?;
        self.own_summary()
    }

    /// Like [`Snapshot::summary`], for a state that this replica has encoded, and whose version it thus knows.
    ///
    /// # Errors
    /// If the state is invalid.
    pub fn own_summary(&self) -> Result<SnapshotSummary, RestoreError> {
        // The summary does not depend on the default class.
        let CapturedState { state, sessions, .. } = CapturedState::decode(&self.state, "")?;
        Ok(SnapshotSummary {
            sessions,
            calls: state.calls,
            time_ms: state.time_ms,
            rewound_ms: state.rewound_ms,
            clock_ms: state.clock_ms,
            default_class: state.catalog.default_class.clone(),
            code: Arc::clone(&state.catalog.code),
            renamed: state.catalog.renamed.clone(),
            is_paused: state.is_paused(),
            view: state.view,
        })
    }

    /// Replaces the code in a backup or checkpoint of that default class. The new code must have all classes of
    /// the old one. Returns the migration that the caller must apply to [`Snapshot::content`], by the
    /// rules of the latest version, which the backup has from now on.
    ///
    /// # Errors
    /// If this version can't decode the state, or a name of the new code is in use.
    pub fn replace_code(
        &mut self,
        default_class: &str,
        code: Arc<Code>,
    ) -> Result<Migration, RestoreError> {
        let mut captured = CapturedState::decode(&self.state, default_class)?;
        let state = &mut captured.state;
        let is_built_in = |name: &str| builtin::interface(name).is_some();
        let catalog = state.catalog.changed(&code, &ClassChanges::default(), is_built_in);
        state.catalog = Arc::new(catalog.map_err(RestoreError::Classes)?);
        state.previous_code = None;
        // A pending upgrade was made for the former code, so it must end without an effect.
        if let Some(upgrade) = &mut state.upgrade {
            upgrade.migration.options.is_rehearsal = true;
        }
        state.view.version = Versions::SUPPORTED.max;
        self.state = captured.encode();
        Ok(captured.state.migration_to(code, Duration::MAX))
    }

    /// Prepares this backup to replace the state of a replica that has no peers. `replaced` is the last
    /// checkpoint of that replica. The revoked tokens of `replaced` stay revoked, and none of its session
    /// ids or fencing tokens is issued again.
    ///
    /// # Errors
    /// If this version can't decode one of the two states.
    pub fn succeed(&mut self, replaced: &Self) -> Result<(), RestoreError> {
        let former = CapturedState::decode(&replaced.state, "")?.state;
        let mut captured = CapturedState::decode(&self.state, "")?;
        let state = &mut captured.state;
        state.add_revocations(former.revocations);
        state.ancestors.extend(former.ancestors);
        state.view.recovery_epoch = state.view.recovery_epoch.max(former.view.recovery_epoch);
        let session_epochs = &mut state.restores.session_epochs;
        *session_epochs = former.restores.session_epochs.max(*session_epochs);
        // The first fencing token after a restore follows from these two times.
        state.time_ms = state.time_ms.max(former.time_ms);
        state.rewound_ms = state.rewound_ms.max(former.rewound_ms);
        self.state = captured.encode();
        Ok(())
    }

    /// Blocks a method for all objects of this backup. Returns false and changes nothing if an operator has
    /// blocked the method for any object, or if the backup's version has no blocks.
    ///
    /// # Errors
    /// If this version can't decode the state.
    pub fn block(&mut self, method: MethodName) -> Result<bool, RestoreError> {
        let mut captured = CapturedState::decode(&self.state, "")?;
        let state = &mut captured.state;
        let blocks = &state.containment.restrictions.blocks;
        if !state.has_containment() || blocks.iter().any(|block| block.method == method) {
            return Ok(false);
        }
        state.containment.block(Block { method, name: None });
        self.state = captured.encode();
        Ok(true)
    }

    /// Returns the quotas of the state; `None` if it has none yet.
    ///
    /// # Errors
    /// If this version can't decode the state.
    pub fn quotas(&self) -> Result<Option<PerQuota>, RestoreError> {
        Ok(CapturedState::decode(&self.state, "")?.state.quotas.limits)
    }
}

/// A copy of the state. That of a checkpoint lacks everything that is a record.
pub(crate) struct CapturedState {
    pub(crate) state: State,
    /// The number of sessions.
    pub(super) sessions: usize,
    pub(super) objects: EncodedObjects,
    /// Results of earlier steps that have arrived since the copy was made. The hosted objects of the
    /// snapshot contain their effects.
    pub(crate) late: Vec<StepResult>,
}

/// What version 4 encodes after the fields of version 3.
#[derive(Default, Serialize, Deserialize)]
struct Version4 {
    rewound_ms: u64,
    counted_reads: VecDeque<CallId>,
}

/// What version 5 encodes after the fields of version 4.
#[derive(Default, Serialize, Deserialize)]
struct Version5 {
    salt: Option<Salt>,
    /// The salt of the pending upgrade. A new leader may have replaced `salt` since the upgrade began.
    upgrade_salt: Option<Salt>,
    restores: Restores,
    /// Whether the pending upgrade is a conversion.
    conversion: Option<Repeats>,
    /// The lowest position after which a reader can get hosted events.
    hosted_start: u64,
}

/// What version 6 encodes after the fields of version 5.
#[derive(Default, Serialize, Deserialize)]
struct Version6 {
    origin_ms: Option<i64>,
    closure: Option<Closure>,
    ancestors: BTreeSet<ClusterId>,
}

impl CapturedState {
    /// Decodes [`Snapshot::state`]. A state of version 1 may need the default class.
    pub(super) fn decode(encoded: &Bytes, default_class: &str) -> Result<Self, RestoreError> {
        if encoded.first() == Some(&Version::V1.0) {
            let (state, objects) = decode::<OldState>(encoded)?;
            let state = state.into_state(&objects, default_class);
            return Ok(Self { sessions: state.sessions.len(), state, objects, late: Vec::new() });
        }
        if encoded.first() == Some(&Version::V2.0) {
            let ((state, sessions, late), objects) = decode(encoded)?;
            return Ok(Self { state, sessions, objects, late });
        }
        let (mut version4, mut version5, mut version6) = Default::default();
        let (version3, objects);
        if encoded.first() == Some(&Version::V3.0) {
            (version3, objects) = decode(encoded)?;
        } else if encoded.first() == Some(&Version::V4.0) {
            ((version3, version4), objects) = decode(encoded)?;
        } else if encoded.first() == Some(&Version::V5.0) {
            ((version3, version4, version5), objects) = decode(encoded)?;
        } else {
            ((version3, version4, version5, version6), objects) = decode(encoded)?;
        }
        let Version6 { origin_ms, closure, ancestors } = version6;
        let Version4 { rewound_ms, counted_reads } = version4;
        let Version5 { salt, upgrade_salt, restores, conversion, hosted_start } = version5;
        let (state, sessions, late, containment, disks, previous_code, options, erasures, age) =
            version3;
        let mut state = State {
            containment,
            previous_code,
            erasures,
            rewound_ms,
            salt,
            restores,
            origin_ms,
            ancestors,
            ..state
        };
        state.containment.counted_reads = counted_reads;
        state.restores.closure = closure;
        if let Some(upgrade) = &mut state.upgrade {
            upgrade.migration.rewound_ms = rewound_ms;
            upgrade.migration.salt = upgrade_salt;
        }
        if let (Some(upgrade), Some(options)) = (&mut state.upgrade, options) {
            upgrade.migration.options = UpgradeOptions { conversion, ..options };
        }
        (state.quotas.disks, state.events.rules.age) = (disks, age);
        state.events.rules.hosted_start = hosted_start;
        Ok(Self { state, sessions, objects, late })
    }

    pub(crate) fn encode(&mut self) -> Bytes {
        let Self { state, sessions, objects, late } = &*self;
        if state.has_containment() {
            let State { containment, quotas, previous_code, upgrade, .. } = state;
            let options = upgrade.as_ref().map(|it| &it.migration.options);
            let version3 = (
                state,
                sessions,
                late,
                containment,
                quotas.disks,
                previous_code,
                options,
                state.erasures,
                state.events.rules.age,
            );
            if state.view.version == Version::V3 {
                return encode(&version3, objects);
            }
            let counted_reads = containment.counted_reads.clone();
            let version4 = Version4 { rewound_ms: state.rewound_ms, counted_reads };
            if state.view.version == Version::V4 {
                return encode(&(version3, version4), objects);
            }
            let upgrade_salt = upgrade.as_ref().and_then(|it| it.migration.salt);
            let restores = state.restores.without_records();
            let conversion = options.and_then(|it| it.conversion);
            let hosted_start = state.events.hosted_start();
            let version5 =
                Version5 { salt: state.salt, upgrade_salt, restores, conversion, hosted_start };
            if state.view.version == Version::V5 {
                return encode(&(version3, version4, version5), objects);
            }
            let version6 = Version6 {
                origin_ms: state.origin_ms,
                closure: state.restores.closure,
                ancestors: state.ancestors.clone(),
            };
            return encode(&(version3, version4, version5, version6), objects);
        }
        if state.has_store() {
            return encode(&(state, sessions, late), objects);
        }
        self.record_late_results();
        encode(&OldState::of(&self.state), &self.objects)
    }

    /// Returns the digest of the answers of hosted objects, with the late results.
    pub(crate) fn answers(&self) -> u64 {
        self.late.iter().fold(self.state.answers, |sum, result| sum.wrapping_add(result.hash()))
    }

    /// Returns the count of erasures, with the late results.
    pub(crate) fn erasures(&self) -> u64 {
        self.late.iter().fold(self.state.erasures, |sum, result| sum + result.erasures())
    }

    /// Records the late results in the state, which must be complete.
    pub(super) fn record_late_results(&mut self) {
        for result in self.late.drain(..) {
            result.record(&mut self.state);
        }
    }
}

fn encode(state: &impl Serialize, objects: &[(ObjectId, Bytes)]) -> Bytes {
    // Objects may take gigabytes, so allocate the memory once.
    let bytes = objects.iter().map(|(_, object)| object.len() + 16).sum();
    let encoded = postcard::serialize_with_flavor(&(state, objects), Vec::with_capacity(bytes));
    encoded.expect("encoding into memory can't fail").into()
}

/// The objects share the memory of `encoded`.
fn decode<S: DeserializeOwned>(encoded: &Bytes) -> Result<(S, EncodedObjects), RestoreError> {
    let (state, objects): (S, Vec<(ObjectId, &[u8])>) =
        postcard::from_bytes(encoded).map_err(RestoreError::InvalidState)?;
    let objects = objects.into_iter().map(|(id, object)| (id, encoded.slice_ref(object)));
    Ok((state, objects.collect()))
}
