//! Reads and writes backups for the commands: files, points of an archive, and transfers from a replica.

pub(crate) mod backup_io;
pub(crate) mod opened_archive;
pub(crate) mod scratch_store;
pub(crate) mod source;
pub(crate) mod transfer;
