//! What a replica writes: log entries, the records of its log on disk, and snapshot files.

pub mod durable;
pub mod entry;
pub mod snapshot_file;
pub mod wal;
