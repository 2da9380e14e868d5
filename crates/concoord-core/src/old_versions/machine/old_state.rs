//! The state in protocol version 1, as release 2.0 reads and writes it.
//!
//! That state does not name the default class: each replica knows it from its options or its data
//! folder. Objects of that class have an empty class name, and the default object has no name at
//! all. Steps of the worker are calls of reserved methods.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use concoord_protocol::call::{CallId, ObjectName};
use concoord_protocol::classes::ClassChanges;
use concoord_protocol::code::{Code, Migration, UpgradeId, UpgradeOptions};
use concoord_protocol::message::{HostedStep, MethodCall};
use concoord_protocol::operation::Operation;
use concoord_protocol::view::View;
use serde::{Deserialize, Serialize};

use crate::format::entry::Times;
use crate::machine::catalog::Catalog;
use crate::machine::directory::{Directory, EncodedObjects, ObjectId};
use crate::machine::event_state::Events;
use crate::machine::idempotency::IdempotencyKeys;
use crate::machine::pending_upgrade::{PendingUpgrade, Unfinished};
use crate::machine::quota_state::Quotas;
use crate::machine::session::Sessions;
use crate::machine::state::State;
use crate::machine::tracked::Tracked;
use crate::machine::waits::Waits;
use crate::machine::watches::Watches;

/// [`State`] describes the fields.
#[derive(Serialize, Deserialize)]
pub(crate) struct OldState {
    view: View,
    sessions: Sessions,
    time_ms: u64,
    clock_ms: u64,
    step: u64,
    calls: u64,
    outcomes: u64,
    answers: u64,
    last_checkpoint: u64,
    skipped: BTreeSet<u64>,
    directory: OldDirectory,
    waits: Waits,
    watches: Watches,
    session_secret: [u8; 32],
    revocations: BTreeMap<String, u64>,
    code: Arc<Code>,
    upgrade: Option<OldUpgrade>,
    idempotency_keys: IdempotencyKeys,
}

#[derive(Serialize, Deserialize)]
struct OldDirectory {
    ids: BTreeMap<ObjectName, ObjectId>,
    names: BTreeMap<ObjectId, ObjectName>,
    configured: Tracked<ObjectId, ()>,
    last_id: u64,
}

#[derive(Serialize, Deserialize)]
struct OldUpgrade {
    id: UpgradeId,
    time_ms: u64,
    clock_ms: u64,
    code: Arc<Code>,
    timeout: Duration,
    call: CallId,
    deferred: Vec<(Unfinished, Times, OldStep)>,
    deferred_bytes: usize,
}

#[derive(Default, Serialize, Deserialize)]
struct OldStep {
    /// Always 0.
    number: u64,
    call: CallId,
    thread: u64,
    object: ObjectName,
    method: String,
    arguments: Bytes,
}

/// Returns a name as this version stores it, and shows it in exceptions.
pub(super) fn old_name(ObjectName { class, name }: &ObjectName, default_class: &str) -> ObjectName {
    let class = if class == default_class { String::new() } else { class.clone() };
    ObjectName { class, name: name.clone() }
}

fn new_name(ObjectName { class, name }: ObjectName, default_class: &str) -> ObjectName {
    ObjectName { class: if class.is_empty() { default_class.into() } else { class }, name }
}

impl OldState {
    pub(crate) fn of(state: &State) -> Self {
        let default_class = &state.catalog.default_class;
        let named = state.directory.iter().filter(|(id, _)| *id != ObjectId::FIRST);
        let names: BTreeMap<_, _> =
            named.map(|(id, it)| (id, old_name(it, default_class))).collect();
        let directory = OldDirectory {
            ids: names.iter().map(|(id, name)| (name.clone(), *id)).collect(),
            names,
            configured: state.directory.configured.clone(),
            last_id: state.directory.last_id,
        };
        let upgrade = state.upgrade.as_ref().map(|upgrade| {
            let Migration { id, time_ms, clock_ms, ref code, timeout, .. } = upgrade.migration;
            let PendingUpgrade { call, ref deferred, deferred_bytes, .. } = *upgrade;
            let deferred = deferred.iter().map(|(unfinished, times, step)| {
                (*unfinished, *times, OldStep::of(step, default_class))
            });
            let (code, deferred) = (Arc::clone(code), deferred.collect());
            OldUpgrade { id, time_ms, clock_ms, code, timeout, call, deferred, deferred_bytes }
        });
        Self {
            view: state.view.clone(),
            sessions: state.sessions.clone(),
            time_ms: state.time_ms,
            clock_ms: state.clock_ms,
            step: state.step,
            calls: state.calls,
            outcomes: state.outcomes,
            answers: state.answers,
            last_checkpoint: state.last_checkpoint,
            skipped: state.skipped.clone(),
            waits: state.waits.clone(),
            watches: state.watches.clone(),
            session_secret: state.session_secret,
            revocations: state.revocations.clone(),
            idempotency_keys: state.idempotency_keys.clone(),
            directory,
            code: Arc::clone(&state.catalog.code),
            upgrade,
        }
    }

    /// Converts the state. It shows its default class only if that is a hosted one. Otherwise that is
    /// `known_class`.
    pub(crate) fn into_state(self, objects: &EncodedObjects, known_class: &str) -> State {
        let is_hosted = objects.first().is_none_or(|(id, _)| *id != ObjectId::FIRST);
        let hosted = self.code.interfaces.first().filter(|_| is_hosted);
        let default_class = &hosted.map_or(known_class, |interface| &interface.class).to_owned();
        let OldDirectory { names, configured, last_id, .. } = self.directory;
        let mut directory = Directory::default();
        for (id, name) in [(ObjectId::FIRST, ObjectName::default())].into_iter().chain(names) {
            directory.insert(id, new_name(name, default_class));
        }
        directory.configured = configured;
        directory.last_id = last_id;
        let upgrade =
            self.upgrade.map(|upgrade| {
                let OldUpgrade {
                    id,
                    time_ms,
                    clock_ms,
                    code,
                    timeout,
                    call,
                    deferred,
                    deferred_bytes,
                } = upgrade;
                let changes = ClassChanges::default();
                let migration = Migration {
                    rewound_ms: 0,
                    salt: None,
                    id,
                    time_ms,
                    clock_ms,
                    code,
                    timeout,
                    changes,
                    options: UpgradeOptions::default(),
                };
                let deferred = deferred.into_iter().map(|(unfinished, times, step)| {
                    (unfinished, times, step.into_step(default_class))
                });
                let deferred = deferred.collect();
                PendingUpgrade { migration, call, is_paused: true, deferred, deferred_bytes }
            });
        let catalog =
            Catalog { default_class: default_class.into(), code: self.code, ..Catalog::default() };
        State {
            view: self.view,
            sessions: self.sessions,
            time_ms: self.time_ms,
            clock_ms: self.clock_ms,
            step: self.step,
            calls: self.calls,
            outcomes: self.outcomes,
            answers: self.answers,
            last_checkpoint: self.last_checkpoint,
            skipped: self.skipped,
            waits: self.waits,
            watches: self.watches,
            session_secret: self.session_secret,
            revocations: self.revocations,
            idempotency_keys: self.idempotency_keys,
            quotas: Quotas::default(),
            events: Events::default(),
            directory,
            catalog: Arc::new(catalog),
            upgrade,
            ..State::default()
        }
    }
}

impl OldStep {
    fn of(step: &HostedStep, default_class: &str) -> Self {
        let object = step.object().map(|it| old_name(it, default_class)).unwrap_or_default();
        let (thread, arguments) =
            step.call().map(|call| (call.thread, call.arguments.clone())).unwrap_or_default();
        let (call, method) = step.label();
        Self { number: 0, call, thread, object, method: method.into(), arguments }
    }

    fn into_step(self, default_class: &str) -> HostedStep {
        let Self { call: id, thread, object, method, arguments, .. } = self;
        let object = new_name(object, default_class);
        let internal = [
            HostedStep::Remove(object.clone()),
            HostedStep::EndSession(id.session),
            HostedStep::Cancel(id),
            HostedStep::Wake,
        ];
        internal.into_iter().find(|step| step.label().1 == method).unwrap_or_else(|| {
            let is_create = Operation::of(&method) == Some(Operation::Create);
            let call = MethodCall { id, thread, object, method, arguments, ..Default::default() };
            if is_create { HostedStep::Create(call) } else { HostedStep::Call(call) }
        })
    }
}
