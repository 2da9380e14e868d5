//! Runs the methods of users.
//!
//! A call comes from a client (`client_call`), from a transaction (`transactions`), or from another
//! method (`inner_calls`). `methods` then calls the user's method. `atomic` undoes an atomic method
//! that raises. After a method, `method_ends` writes the changed items of its `SortedDict`s, and
//! updates its indexes. `functions` has what a running method can call in the driver.

mod atomic;
pub(crate) mod client_call;
mod edits;
pub(crate) mod functions;
mod inner_calls;
pub(crate) mod method_ends;
pub(crate) mod methods;
pub(crate) mod transactions;
