//! What a replica does when its state machine has switched to the state that an operator has uploaded.
//! `machine::restores` describes the protocol.

use std::sync::Arc;

use tracing::Level;

use super::Replica;
use crate::machine::{Switch, TABLE};
use crate::replica::events::{Action, CodeAction, WorkerAction};

impl Replica {
    /// Makes the store, the worker and the clients follow the state machine.
    pub(super) fn follow_switch(&mut self, switch: Switch) {
        let Self { base, actions, requests, snapshots, copies, upgrades, .. } = self;
        let index = switch.checkpoint.index;
        let mut tables = switch.checkpoint.tables.clone();
        tables.remove(TABLE);

        // End the old worker at once. Its results would be taken for results of the new state.
        actions.release_worker();
        let machine = &base.machine;
        actions.push(
            CodeAction::Load(Arc::clone(machine.code()), machine.default_class().into()).into(),
        );
        base.environment.begin_check();
        // The last staged records are not in the store yet, so the new worker must not read the tables.
        actions.hold_worker(index);
        if machine.has_worker() {
            actions.push(Action::Worker(WorkerAction::Open(tables)));
        }
        snapshots.switched(switch, &mut base.capturing(actions));
        copies.state_replaced(index);
        upgrades.snapshot_installed(base.facts(), actions);

        requests.disconnect_all(actions);
        requests.reset_activity(&base.machine.state().sessions, base.now());
        let text = format!(
            "`concoord restore` has replaced the data at entry {index}, and has ended all sessions"
        );
        actions.note(Level::WARN, text);
    }

    /// Lets the worker continue once the store has the checkpoint of the switch.
    pub(super) fn release_worker_if_stored(&mut self) {
        let Some(needed_index) = self.actions.worker_waits_for() else { return };
        if self.snapshots.stored_index() >= Some(needed_index) {
            self.actions.release_worker();
            // The code may have failed to load while the store was writing.
            if self.base.machine.has_worker() && !self.base.facts().awaits_upgrade() {
                self.health.begin_restore(self.base.now());
            }
        }
    }
}
