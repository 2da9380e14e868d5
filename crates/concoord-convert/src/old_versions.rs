//! The code that only the logs of releases 2.x need.

use concoord_protocol::version::Version;

/// How much of a time zone was encoded before cluster version 6, which depended on the purpose of
/// the value. Later versions ignore this, and always encode the name of the zone.
#[derive(Clone, Copy)]
pub(crate) enum OldZones {
    /// Only the offset from UTC.
    Offset,
    /// Only the offset from UTC, with a warning if the zone has a name.
    OffsetWithWarning,
    /// The offset from UTC, followed by the name of the zone.
    Named,
}

impl OldZones {
    /// Returns the choice for the results and exceptions of hosted methods.
    pub(crate) fn of_answers(version: Version) -> Self {
        if version < Version::V4 { Self::Offset } else { Self::Named }
    }

    /// Returns the name that `version5_zones.py` has for this choice.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Offset => "offset",
            Self::OffsetWithWarning => "warned",
            Self::Named => "named",
        }
    }
}
