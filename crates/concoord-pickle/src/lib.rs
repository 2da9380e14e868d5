//! Reads and compares Python's pickles, without Python.
//!
//! A [`Pickle`] has the objects of a pickle as data. An [`Outline`] is a digest of a pickled value:
//! a hash of the whole value, and a hash of each attribute. Two outlines tell whether two records
//! have equal values, and which attributes differ.

mod outline;
mod reader;

pub use self::outline::Outline;
pub use self::reader::{Id, Instance, Object, Pickle};
