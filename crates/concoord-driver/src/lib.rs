//! The driver runs the code of users: in a worker, and in `LocalObjects`.
//!
//! ```text
//! replica ─ socket ─▶ worker ─┬─▶ Driver
//! unit test ─ local_driver ───┘
//!
//! step ─▶ Driver ─┬─ client_call, transactions ───────────┐
//!                 ├─ cascades ────────────────────────────┤
//!                 └─ timers, session_ends ─▶ timer_calls ─┼─▶ Runner::run ─▶ user's method
//!                                            inner_calls ─┘                        │
//!                                                 ▲                                ▼
//!                                                 └─────────────────────────── functions
//!
//! Runner: frames, savepoints, outbox, woken calls, notes ─▶ Objects ─▶ Records ─▶ store
//! ```
//!
//! A *step* is what the replica asks for. It runs *units* of user code: the timers and hooks that are
//! late, and then its own call. A unit may contain others, such as a constructor or an inner call.
//! `Runner::run` runs them all.
//!
//! Python does what is about Python: imports, determinism, migrations, the waits inside of a record,
//! and the pickles that are not plain. `python::host` declares what the driver calls in Python, and
//! `calls::functions` declares what Python calls in the driver.
//!
//! `ARCHITECTURE.md` lists the modules as layers. Each module uses only the layers below it.
//!
//! # Invariants
//!
//! - No result depends on a cache, or on how the replica divides an entry into requests.
//! - No frame, savepoint, woken call, event or note outlives its step. `Step::end` asserts that.
//! - No state is locked while code of a user runs: see `python::cells`.
//! - Cluster versions differ only in `Rules` and in the modules `version2`. Version 1 has no records,
//!   so `worker::version1` runs its calls without the driver.

mod background;
mod base;
mod calls;
mod collections;
mod driver;
mod formats;
mod local_driver;
mod objects;
mod operations;
mod pickling;
mod python;
mod runner;
mod upgrade;
mod worker;

use pyo3::prelude::*;

pub use self::worker::check_client_is_allowed;

/// Adds the classes, functions and constants of the driver to the extension module.
pub fn add_to(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<calls::functions::Running>()?;
    module.add_class::<collections::items::StoredItems>()?;
    module.add_class::<collections::record_range::RecordRange>()?;
    module.add_class::<formats::contents::Contents>()?;
    module.add_class::<local_driver::LocalDriver>()?;
    module.add_class::<pickling::pickles::PickleSpool>()?;
    module.add_class::<pickling::plain::PlainPickles>()?;
    module.add_class::<runner::KeptParts>()?;
    module.add_class::<upgrade::definitions::Definitions>()?;
    module.add_class::<worker::Worker>()?;
    module.add_function(wrap_pyfunction!(formats::sort_key::joined, module)?)?;
    module.add_function(wrap_pyfunction!(formats::sort_key::sort_key, module)?)?;
    module.add("FIRST_TIMER_NUMBER", objects::table::FIRST_TIMER_NUMBER)
}
