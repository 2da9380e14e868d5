//! Joining in protocol version 1, whose state does not name the default class. `older_peers` has
//! the rules for peers of release 2.x.

pub(crate) mod older_peers;

use concoord_protocol::version::Version;

use crate::raft::Envelope;

/// Whether the message has a snapshot that does not name the default class. A learner may get
/// such a snapshot until the version is raised.
pub(crate) fn lacks_default_class(message: &Envelope) -> bool {
    message.snapshot_version() == Some(Version::V1)
}
