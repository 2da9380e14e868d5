//! The driver runs the Python classes of users. A worker uses it in a cluster, and `LocalObjects`
//! uses it in the unit tests of a program.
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
//! A *step* is one piece of work that the replica asks for, such as the call of a client. A step
//! runs *units* of user code: first the timers and hooks that are late, and then its own call. A
//! unit may contain other units, such as a constructor or an inner call. `Runner::run` runs every
//! unit.
//!
//! The package `concoord._host` does the work that is specific to Python: imports, determinism,
//! migrations, the waits of objects, and the pickles that the driver can't write itself.
//! `python::host` declares what the driver calls in Python, and `calls::functions` declares what
//! Python calls in the driver.
//!
//! `ARCHITECTURE.md` lists the modules as layers. Each module uses only the layers below it.
//!
//! # Terms
//!
//! `ARCHITECTURE.md` has the general terms. These further terms are used throughout this crate:
//!
//! - The *waits* of an object are its parked calls, its timers, and the locks in it that sessions
//!   own. They are stored in the object's record.
//! - The *header* of a class is a record with data about all its objects, such as their number.
//! - A *mapping* is a `SortedDict`. Each of its *items* has a record of its own. An item is *open*
//!   while a running method may still change its value in memory.
//! - A *sort key* is the encoding of a key as bytes that sort like the key itself.
//! - A state is *data-only* if its pickle can be loaded without running code of a user.
//! - A *before image* is what a savepoint keeps of an object, so that it can undo changes.
//! - The *sweep* is the cleanup after a session has ended: see `background::session_ends`.
//! - A *cascade* removes the children of a removed object: see `background::cascades`.
//! - An object is *set aside* if it failed to load. Timers and the sweep then leave it out.
//!
//! # Invariants
//!
//! - No result depends on a cache, or on how the replica divides an entry into requests.
//! - No frame, savepoint, woken call, event or note outlives its step. `Step::end` asserts that.
//! - No state is locked while code of a user runs: see `python::cells`.
//! - Cluster versions differ only in `Rules` and in `old_versions`. Version 1 has no records,
//!   so `old_versions::worker` runs its calls without the driver.

mod background;
mod base;
mod batch;
mod calls;
mod collections;
mod driver;
mod formats;
mod local_driver;
mod objects;
mod old_versions;
mod operations;
mod pickling;
mod python;
mod runner;
mod shadow;
mod upgrade;
mod worker;

use pyo3::prelude::*;

pub use self::worker::check_client_is_allowed;

/// Adds the classes, functions and constants of the driver to the extension module.
pub fn add_to(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<calls::functions::Running>()?;
    module.add_class::<collections::class_objects::ClassObjects>()?;
    module.add_class::<collections::items::StoredItems>()?;
    module.add_class::<collections::record_range::RecordRange>()?;
    module.add_class::<formats::contents::Contents>()?;
    module.add_class::<local_driver::LocalDriver>()?;
    module.add_class::<pickling::pickles::PickleSpool>()?;
    module.add_class::<pickling::plain::PlainPickles>()?;
    module.add_class::<runner::KeptParts>()?;
    module.add_class::<shadow::exposed::ExposedShadow>()?;
    module.add_class::<shadow::opaque::Linker>()?;
    module.add_class::<upgrade::definitions::Definitions>()?;
    module.add_class::<worker::Worker>()?;
    module.add_function(wrap_pyfunction!(shadow::exposed::compact_record, module)?)?;
    module.add_function(wrap_pyfunction!(shadow::exposed::whole_pickle, module)?)?;
    module.add_function(wrap_pyfunction!(formats::sort_key::joined, module)?)?;
    module.add_function(wrap_pyfunction!(formats::sort_key::sort_key, module)?)?;
    module.add("FIRST_TIMER_NUMBER", objects::table::FIRST_TIMER_NUMBER)
}
