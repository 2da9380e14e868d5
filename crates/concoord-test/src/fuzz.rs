//! Fuzz targets. `run` of each module turns bytes into input from a disk or a network, and panics
//! if the code that reads it breaks its contract.
//!
//! The fuzzer calls them through `fuzz/fuzz_targets`. `tests/it/corpus.rs` runs them over the saved
//! corpus. The comment of each `run` says what it checks.

pub mod archive;
pub mod dns_answer;
pub mod dns_query;
pub mod frames;
pub mod handshake;
pub mod hello;
pub mod history_block;
mod input;
pub mod records;
pub mod recovery;
pub mod segments;
pub mod snapshot;
pub mod token;
pub mod value;
pub mod wal_record;

/// Panics if the code under test breaks its contract.
pub type Run = fn(&[u8]);

/// All targets by name.
pub const TARGETS: [(&str, Run); 14] = [
    ("archive", archive::run),
    ("dns_answer", dns_answer::run),
    ("dns_query", dns_query::run),
    ("frames", frames::run),
    ("handshake", handshake::run),
    ("hello", hello::run),
    ("history_block", history_block::run),
    ("records", records::run),
    ("recovery", recovery::run),
    ("segments", segments::run),
    ("snapshot", snapshot::run),
    ("token", token::run),
    ("value", value::run),
    ("wal_record", wal_record::run),
];
