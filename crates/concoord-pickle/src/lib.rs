//! Reads and compares Python's pickles, without Python.
//!
//! A [`Pickle`] has the objects of a pickle as data. An [`Outline`] is a digest of a pickled value:
//! a hash of the whole value, and a hash of each attribute. Two outlines tell whether two records
//! have equal values, and which attributes differ. A large object may have a [`patched`] record
//! instead of a pickle, and [`splices`] finds what its next patch must contain.

pub mod opcodes;
mod outline;
pub mod patched;
mod reader;
mod splices;

pub use self::outline::Outline;
pub use self::reader::{Id, Instance, Object, Pickle};
pub use self::splices::{Splice, splices};
