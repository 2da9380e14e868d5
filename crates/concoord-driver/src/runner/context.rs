//! The context of the running step: its times, its first fencing token, and how many items of
//! `SortedDict`s it has used.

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
    /// Returns the log time of the running entry, which timeouts and `call_later` follow.
    pub(crate) fn clock_ms(&self) -> u64 {
        self.0.with(|state| state.clock_ms)
    }

    /// Returns the wall clock time of the running entry.
    pub(crate) fn time_ms(&self) -> u64 {
        self.0.with(|state| state.time_ms)
    }

    /// Sets the log time and the wall clock time of a new entry. The log time never goes back.
    pub(crate) fn set_times(&self, clock_ms: u64, time_ms: u64) {
        self.0.with(|state| {
            state.clock_ms = state.clock_ms.max(clock_ms);
            state.time_ms = time_ms;
        });
    }

    /// Returns the lowest value that a fencing token may have if the running step issues one.
    pub(crate) fn first_token(&self) -> u64 {
        self.0.with(|state| state.first_token)
    }

    pub(crate) fn set_first_token(&self, token: u64) {
        self.0.with(|state| state.first_token = token);
    }

    /// Adds `count` to the number of `SortedDict` items that the running call has loaded, assigned
    /// or deleted. Returns the new total.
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
