//! Protocol versions: how two releases work in one cluster.
//!
//! A protocol version defines the messages, the log entries, the state in snapshots, and the
//! results of applying an entry. Each release supports a range of versions. Replicas and clients
//! send their range in the hello.
//!
//! - A connection carries only messages of versions that both ends support.
//! - Entries, snapshots and results follow the *cluster version*,
//!   [`View::version`](crate::view::View::version). The leader raises it by a log entry, to the
//!   highest version that all members and all joining replicas support. So all replicas change
//!   their behaviour at the same index.
//! - A release also reads the stored data of all versions below its range, but takes no calls at such a
//!   version. The replicas replay their logs, and a majority raises the version.
//! - A replica whose range is below the cluster version can't join. If it is a member, it stops
//!   before it applies an entry or a snapshot of that version.
//!
//! `docs/design/formats.md` has the rules for adding a version.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What an operator must do if programs of release 2.x meet programs of this release.
pub const STEPS_FROM_2_X: &str = "Releases 2.x and 3.x don't work together. If the cluster already runs \
    3.x, install 3.x for each remaining replica and program. Otherwise stop all programs, save a backup \
    with `concoord snapshot save` of 2.x, stop all replicas, install 3.x everywhere, and start again. A \
    cluster that keeps its data only in memory must then restore the backup";

/// Returns why a replica has refused a client, with the upgrade steps if the replica has release 2.x.
#[must_use]
pub fn explain_refusal(reason: String) -> String {
    // Such a replica tells its versions only in this text, and only releases 2.x support version 1.
    let is_of_2_x = reason.starts_with("it supports protocol version 1,")
        || reason.starts_with("it supports protocol version 1-");
    if is_of_2_x { format!("it runs release 2.x. {STEPS_FROM_2_X}") } else { reason }
}

/// A protocol version. It is encoded as one byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version(pub u8);

/// The protocol versions in which a program talks to others, and takes calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    /// The lowest one.
    pub min: Version,
    /// The highest one.
    pub max: Version,
}

/// A program does not support the cluster version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster uses protocol version {needed}, but this release of ConCoord supports only \
     {supported}: install the release that the cluster runs"
)]
pub struct UnsupportedVersion {
    needed: Version,
    supported: Versions,
}

impl Version {
    /// The version of release 2.0.
    pub const V1: Self = Self(1);
    /// The version of release 2.1.
    pub const V2: Self = Self(2);
    /// The version of release 2.2.
    pub const V3: Self = Self(3);
    /// The version of release 2.3.
    pub const V4: Self = Self(4);
    /// The version of release 2.4.
    pub const V5: Self = Self(5);
    /// The version of release 3.0.
    pub const V6: Self = Self(6);
    /// The latest version whose formats are final. Tests keep its messages and files.
    pub const RELEASED: Self = Self::V5;
}

impl Versions {
    /// The versions of this program.
    pub const SUPPORTED: Self = Self { min: Version::V6, max: Version::V6 };

    /// Returns the highest version in both ranges, if there is one.
    #[must_use]
    pub fn negotiate(self, other: Self) -> Option<Version> {
        Some(self.max.min(other.max)).filter(|version| *version >= self.min.max(other.min))
    }

    /// Returns whether the range contains a version.
    #[must_use]
    pub fn contains(self, version: Version) -> bool {
        (self.min..=self.max).contains(&version)
    }

    /// Checks that a program with this range can read data of a version. It reads all earlier ones.
    ///
    /// # Errors
    /// If the version is above the range.
    pub fn check(self, needed: Version) -> Result<(), UnsupportedVersion> {
        if needed <= self.max {
            return Ok(());
        }
        Err(UnsupportedVersion { needed, supported: self })
    }
}

impl Default for Version {
    fn default() -> Self {
        Versions::SUPPORTED.max
    }
}

impl Default for Versions {
    fn default() -> Self {
        Self::SUPPORTED
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { min, max } = self;
        if min == max { min.fmt(f) } else { write!(f, "{min}-{max}") }
    }
}
