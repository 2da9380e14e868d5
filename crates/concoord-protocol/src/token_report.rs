//! What a replica knows about the tokens of its clients: which end soon, and which it refuses.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A token is reported from this time before its end on.
pub const NOTICE_PERIOD: Duration = Duration::from_hours(14 * 24);

/// The tokens that need the attention of an operator, for `concoord status` and the metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenReport {
    /// The tokens in use that end within [`NOTICE_PERIOD`]: the earliest one of each client name.
    pub ending: Vec<EndingToken>,
    /// The clients whose tokens the replica has refused in the last minutes.
    pub refused: Vec<RefusedClient>,
}

/// A token that is still valid, but not for long.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndingToken {
    /// The client name in the token.
    pub client: String,
    /// When the token ends, in milliseconds since 1970.
    pub ends_ms: u64,
}

/// A client that could not connect, because of its token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedClient {
    /// The client name in the token. `None` if the replica lacks the key that would verify the name.
    pub client: Option<String>,
    /// The IP address or the local user from which the client has connected.
    pub source: String,
    /// What is wrong with the token.
    pub flaw: TokenFlaw,
    /// When the client was last refused, in milliseconds since 1970.
    pub at_ms: u64,
}

/// Why a replica refuses a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenFlaw {
    /// The token has ended.
    Expired,
    /// An operator has revoked the tokens with its client name.
    Revoked,
    /// None of the replica's keys has signed the token.
    UnknownKey,
    /// The token names another cluster.
    OtherCluster,
}

impl TokenFlaw {
    /// Returns the name of the flaw in JSON output.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::Revoked => "revoked",
            Self::UnknownKey => "unknown_key",
            Self::OtherCluster => "other_cluster",
        }
    }
}

impl fmt::Display for TokenFlaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Expired => "its token has expired",
            Self::Revoked => "its token was revoked",
            Self::UnknownKey => "it uses a removed key, or the key of another cluster",
            Self::OtherCluster => "its token is for another cluster",
        })
    }
}
