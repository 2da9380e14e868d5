//! What a replica provides to its worker, and the names by which the worker finds it.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The environment variable with the folder in which a worker may keep large records for a moment.
pub const SPOOL_VARIABLE: &str = "CONCOORD_SPOOL";

/// The table from which a worker reads the secret for random numbers. No class has such a name.
pub const SECRET_TABLE: &str = "secret of the cluster";

/// The key of the only record in [`SECRET_TABLE`].
pub const SECRET_KEY: &[u8] = b"";

/// Random bytes that a leader writes to the log, from cluster version 5 on. The random numbers of
/// methods depend on the cluster's secret and on the last salt. Two copies of a data folder have the
/// same secret, but get different salts.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Salt(pub [u8; 16]);

/// Omits the bytes, so that no log message reveals them.
impl fmt::Debug for Salt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Salt(..)")
    }
}
