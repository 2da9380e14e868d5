//! Turns the state of an object into a pickle, and a pickle into a state.
//!
//! `parts` lists the containers and instances in a state. `plain` pickles simple states in Rust.
//! Python's module `pickle` handles all other states, and `pickles` provides the file objects that
//! it writes to and reads from.

pub(crate) mod parts;
pub(crate) mod pickles;
pub(crate) mod plain;
