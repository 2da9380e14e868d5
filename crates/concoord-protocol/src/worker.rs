//! The names by which a worker finds what its replica provides, apart from messages.

/// The environment variable with the folder in which a worker may keep large records for a moment.
pub const SPOOL_VARIABLE: &str = "CONCOORD_SPOOL";

/// The table from which a worker reads the secret for random numbers. No class has such a name.
pub const SECRET_TABLE: &str = "secret of the cluster";

/// The key of the only record in [`SECRET_TABLE`].
pub const SECRET_KEY: &[u8] = b"";
