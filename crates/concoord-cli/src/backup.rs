//! The code that several commands share to read and write backups. A backup can be a file, a point
//! in an archive, or a download from a running replica.

pub(crate) mod backup_io;
pub(crate) mod folder_source;
pub(crate) mod opened_archive;
pub(crate) mod scratch_folder;
pub(crate) mod scratch_store;
pub(crate) mod source;
pub(crate) mod transfer;
