//! Lets time pass in the last checkpoint of a closed folder, for commands that read it without a replica.

use concoord_protocol::message::{DUE_KEY, WALL_CLOCK};
use concoord_store::View;

use super::encoding::CapturedState;
use super::records::{Loading, TABLE};
use super::state::State;
use super::waits::Waits;
use crate::error::RestoreError;
use crate::format::durable::{Content, Snapshot};

impl Snapshot {
    /// Returns this checkpoint with the times that it would have at the wall clock time `now_ms`. Returns
    /// `None` if a timer is due by then, because only a replica can fire it.
    ///
    /// # Errors
    /// If this version can't decode the state, or a record can't be read.
    pub fn at_time(&self, now_ms: u64) -> Result<Option<Self>, RestoreError> {
        let Content::Tables(view) = &self.content else { return Ok(Some(self.clone())) };
        let mut captured = CapturedState::decode(&self.state, "")?;
        let state = &mut captured.state;
        let Some(origin_ms) = state.origin_ms else { return Ok(Some(self.clone())) };
        let log_ms = state.restores.log_time_of(now_ms.saturating_sub_signed(origin_ms));
        state.clock_ms = state.clock_ms.max(log_ms);
        state.time_ms = state.time_ms.max(now_ms);
        if has_due_timer(state, view)? {
            return Ok(None);
        }
        Ok(Some(Self { state: captured.encode(), ..self.clone() }))
    }
}

fn has_due_timer(state: &State, view: &View) -> Result<bool, RestoreError> {
    let waits = Waits::load(Loading(&view.whole(TABLE)))?;
    if waits.next().is_some_and(|due| due <= state.clock_ms) {
        return Ok(true);
    }
    let key_of = |due: u64| [DUE_KEY, &due.to_be_bytes()].concat();
    for class in state.catalog.code.classes() {
        let Some(table) = view.tables().get(class.as_str()) else { continue };
        for (start, now) in [(0, state.clock_ms), (WALL_CLOCK, WALL_CLOCK + state.time_ms)] {
            let first = view.reader().keys(table, DUE_KEY, &key_of(start), 1)?;
            if first.first().is_some_and(|key| *key < key_of(now + 1)) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
