//! What is known about the running step.

use crate::python::cells::Exclusive;

#[derive(Default)]
pub(crate) struct Context(Exclusive<State>);

#[derive(Default)]
struct State {
    clock_ms: u64,
    time_ms: u64,
    first_token: u64,
    touched_items: usize,
}

impl Context {
    /// Returns the log time.
    pub(crate) fn clock_ms(&self) -> u64 {
        self.0.with(|state| state.clock_ms)
    }

    /// Returns the time of day.
    pub(crate) fn time_ms(&self) -> u64 {
        self.0.with(|state| state.time_ms)
    }

    /// Takes the times of an entry. The log time never goes back.
    pub(crate) fn set_times(&self, clock_ms: u64, time_ms: u64) {
        self.0.with(|state| {
            state.clock_ms = state.clock_ms.max(clock_ms);
            state.time_ms = time_ms;
        });
    }

    /// Returns the least fencing token that the step may issue.
    pub(crate) fn first_token(&self) -> u64 {
        self.0.with(|state| state.first_token)
    }

    pub(crate) fn set_first_token(&self, token: u64) {
        self.0.with(|state| state.first_token = token);
    }

    /// Counts items that are loaded, assigned or deleted. Returns the count so far.
    pub(crate) fn touch_items(&self, count: usize) -> usize {
        self.0.with(|state| {
            state.touched_items += count;
            state.touched_items
        })
    }

    pub(super) fn reset_touched_items(&self) {
        self.0.with(|state| state.touched_items = 0);
    }
}
