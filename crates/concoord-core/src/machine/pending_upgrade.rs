//! The replicated part of an upgrade: its beginning, the steps that it defers, and its end. The
//! module [`upgrades`](crate::replica::upgrades) describes the protocol.

use std::sync::Arc;
use std::time::Duration;

use concoord_protocol::call::{Call, CallId, SessionId};
use concoord_protocol::code::{Code, Migration, UpgradeError, UpgradeId};
use concoord_protocol::limits::DEFERRED_BYTES_MAX;
use concoord_protocol::message::{HostedCall, WAKE};
use concoord_protocol::value::{Arguments, Exception, Value};
use serde::{Deserialize, Serialize};

use super::builtin_steps::outcome_of;
use super::{Effect, HOSTED_BYTES, Hosted, Machine};
use crate::format::entry::Times;

/// An upgrade that is neither committed nor aborted yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingUpgrade {
    pub(crate) migration: Migration,
    /// The operator's call. It is answered when the upgrade ends.
    pub(super) call: CallId,
    /// The steps that the worker gets after the upgrade, in order.
    deferred: Vec<(Hosted, Times, HostedCall)>,
    /// Approximate memory of these steps.
    deferred_bytes: usize,
}

impl Machine {
    /// Returns the code of the hosted classes.
    pub(crate) const fn code(&self) -> &Arc<Code> {
        &self.state.code
    }

    /// Replaces the code. The caller must tell the worker.
    pub(crate) fn set_code(&mut self, code: Arc<Code>) {
        if let Some(first) = code.interfaces.first()
            && first.class == self.interface.class
        {
            self.interface = first.clone();
        }
        self.state.code = code;
    }

    pub(crate) const fn pending_upgrade(&self) -> Option<&PendingUpgrade> {
        self.state.upgrade.as_ref()
    }

    /// Applies a call of [`Operation::Upgrade`](concoord_protocol::operation::Operation::Upgrade).
    pub(super) fn begin_upgrade(&mut self, call: &Call, emit: &mut impl FnMut(Effect)) {
        let (code, timeout) = match self.check_upgrade(call) {
            Ok(request) => request,
            Err(error) => return self.answer_operator(call.id(), Err(error), emit),
        };
        // An operator may repeat the command. The migration must not run twice.
        if code.fingerprint == self.code().fingerprint {
            return self.answer_operator(call.id(), Ok(()), emit);
        }
        self.state.step += 1;
        self.state.sessions.start(call.session, call.sequence);
        self.state.upgrade = Some(PendingUpgrade {
            migration: self.state.migration_to(Arc::new(code), timeout),
            call: call.id(),
            deferred: Vec::new(),
            deferred_bytes: 0,
        });
    }

    /// Returns the code and the timeout of a request, if the upgrade may begin.
    fn check_upgrade(&self, call: &Call) -> Result<(Code, Duration), UpgradeError> {
        if self.state.upgrade.is_some() {
            return Err(UpgradeError::InProgress);
        }
        if let Ok(arguments) = Arguments::decode(&call.arguments)
            && let [code, Value::Int(timeout_ms @ 0..)] = arguments.positional.as_slice()
            && let Some(code) = Code::from_value(code)
            && self.has_worker()
            && code.classes() == self.code().classes()
        {
            return Ok((code, Duration::from_millis(timeout_ms.unsigned_abs())));
        }
        Err(UpgradeError::InvalidRequest)
    }

    /// Sends a step to the worker, or defers it while an upgrade is pending.
    pub(super) fn send_or_defer(
        &mut self,
        hosted: Hosted,
        call: HostedCall,
        emit: &mut impl FnMut(Effect),
    ) {
        let Some(upgrade) = &mut self.state.upgrade else {
            let number = self.add_hosted(hosted);
            return emit(Effect::Host(HostedCall { number, ..call }));
        };
        upgrade.deferred_bytes += hosted.bytes + call.object.name.len() + HOSTED_BYTES;
        let times = Times { time_ms: self.state.time_ms, clock_ms: self.state.clock_ms };
        upgrade.deferred.push((hosted, times, call));
        if upgrade.deferred_bytes > DEFERRED_BYTES_MAX {
            let id = upgrade.migration.id;
            self.end_upgrade(hosted.index, id, Err(UpgradeError::TooManyCalls), emit);
        }
    }

    /// Returns the unfinished steps: those in the worker, then the deferred ones.
    pub(super) fn unfinished_steps(&self) -> impl Iterator<Item = &Hosted> {
        let deferred = self.state.upgrade.iter().flat_map(|upgrade| &upgrade.deferred);
        self.hosted.values().chain(deferred.map(|(hosted, ..)| hosted))
    }

    /// Aborts the pending upgrade if the operator no longer waits for its call.
    pub(super) fn cancel_upgrade_if(
        &mut self,
        index: u64,
        is_abandoned: impl Fn(CallId) -> bool,
        emit: &mut impl FnMut(Effect),
    ) {
        if let Some(upgrade) = self.pending_upgrade().filter(|it| is_abandoned(it.call)) {
            self.end_upgrade(index, upgrade.migration.id, Err(UpgradeError::Cancelled), emit);
        }
    }

    /// Aborts the pending upgrade, since the entry at `index` has raised the cluster version. A
    /// replica that starts from a later snapshot would migrate by other rules than those that have
    /// begun already.
    pub(crate) fn version_raised(&mut self, index: u64, emit: &mut impl FnMut(Effect)) {
        if let Some(upgrade) = self.pending_upgrade() {
            self.end_upgrade(index, upgrade.migration.id, Err(UpgradeError::VersionRaised), emit);
        }
    }

    /// Commits or aborts an upgrade at the entry with that index.
    pub(super) fn end_upgrade(
        &mut self,
        index: u64,
        id: UpgradeId,
        result: Result<(), UpgradeError>,
        emit: &mut impl FnMut(Effect),
    ) {
        // Several leaders may have decided. The first decision in the log counts.
        let upgrade = self.state.upgrade.take_if(|upgrade| upgrade.migration.id == id);
        let Some(PendingUpgrade { migration, call, deferred, .. }) = upgrade else { return };
        if result.is_ok() {
            self.set_code(Arc::clone(&migration.code));
        }
        emit(Effect::UpgradeEnded(result.clone().map(|()| migration.code)));
        self.answer_operator(call, result, emit);
        // Send the deferred steps to the worker. Each step keeps the times of its original entry,
        // so that no timer overtakes it. The divergence check counts its result under `index`, the
        // entry that ends the upgrade.
        for (hosted, times, call) in deferred {
            let number = self.add_hosted(Hosted { index, ..hosted });
            emit(Effect::HostDeferred(hosted.index, times, HostedCall { number, ..call }));
        }
        // Timers may have become due, and the migration may have set new ones.
        self.host_step(index, SessionId(0), WAKE, emit);
    }

    fn answer_operator(
        &mut self,
        call: CallId,
        result: Result<(), UpgradeError>,
        emit: &mut impl FnMut(Effect),
    ) {
        let result = match result {
            Ok(()) => Ok(Value::None),
            Err(error) => Err(Exception::builtin("RuntimeError", error.to_string())),
        };
        self.finish(call, &outcome_of(result), emit);
    }
}
