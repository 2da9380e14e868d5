//! Takes erased objects out of the state machine's part of a backup.

use concoord_protocol::call::ObjectName;
use concoord_store::Changes;

use super::applying::Applying;
use super::{Hosting, Machine};
use crate::error::RestoreError;
use crate::format::durable::Snapshot;

impl Snapshot {
    /// Deletes the built-in objects with these names from a backup, and the events of all objects
    /// with these names. Returns the changes that the caller must apply to the table of the state
    /// machine. The caller must also delete the records of the hosted objects.
    ///
    /// A stored reply does not say which object has given it, so all of them go. No client can miss
    /// them: it has received or given up its replies long before somebody restores the backup.
    ///
    /// # Errors
    /// If this version can't load the state.
    pub fn erase(&mut self, names: &[ObjectName]) -> Result<Changes, RestoreError> {
        let summary = self.summary()?;
        let mut machine = Machine::new(Hosting::new(&summary.default_class), summary.view);
        machine.restore(self)?;
        let Machine { state, objects, recorder, .. } = &mut machine;
        let at = &mut Applying { index: self.index, state, recorder, effects: &mut drop };
        for name in names {
            if let Some(id) = at.state.directory.find(&name.class, &name.name) {
                objects.remove(at, id, name);
            }
        }
        state.events.erase_built_in(names);
        state.events.erase_hosted(names);
        state.sessions.forget_replies();
        state.idempotency_keys.expire(u64::MAX);
        let (mut captured, changes) = machine.checkpoint(self.index);
        self.state = captured.encode();
        Ok(changes)
    }
}
