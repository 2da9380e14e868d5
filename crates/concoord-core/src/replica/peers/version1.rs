//! Joining in protocol version 1, whose state does not name the default class.

use concoord_protocol::version::Version;
use concoord_protocol::view::View;

use crate::raft::Envelope;

/// Whether a new member must know the default class already.
pub(super) fn needs_default_class(view: &View) -> bool {
    view.version < Version::V2
}

/// Whether the message has a snapshot that does not name the default class. A leader may still have
/// one after the version was raised.
pub(super) fn lacks_default_class(message: &Envelope) -> bool {
    message.snapshot_version() == Some(Version::V1)
}
