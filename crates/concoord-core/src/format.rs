//! What a replica writes: log entries, the records of its log on disk, snapshot files, and the
//! blocks of its history. Also the calls that upload a state.

pub mod durable;
pub mod entry;
pub mod history_block;
pub mod snapshot_file;
pub mod upload;
pub mod wal;
