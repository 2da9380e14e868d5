//! The work for which no client waits.
//!
//! `timers` fires the timers that are due. `session_ends` releases what an ended session has held.
//! Both modules run the user's code through `timer_calls`. `cascades` removes the children of a
//! removed object. `maintenance` runs the steps in which the replica asks for any of this work.
//! `old_versions::background` has the rules that differ in cluster version 2.

pub(crate) mod cascades;
pub(crate) mod maintenance;
pub(crate) mod session_ends;
pub(crate) mod timer_calls;
pub(crate) mod timers;
