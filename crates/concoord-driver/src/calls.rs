//! Runs the methods of users.
//!
//! A call comes from a client (`client_call`), from a list of calls (`transactions`), or from another
//! method (`inner_calls`). `methods` then calls the user's method. `atomic` undoes an atomic method
//! that raises, and `method_ends` writes items and indexes after a method. A running method returns
//! into the driver through `functions`.

mod atomic;
pub(crate) mod client_call;
pub(crate) mod functions;
mod inner_calls;
pub(crate) mod method_ends;
pub(crate) mod methods;
pub(crate) mod transactions;
