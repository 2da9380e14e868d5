//! Keeps all calls of a batch in one session.
//!
//! Other calls that were not sent go into the next session if theirs ends. A batch must not go on
//! like that: its earlier calls may have failed, or a restore may have undone them.

use std::sync::{Arc, OnceLock};

use concoord_protocol::call::SessionId;

/// The session of a batch, which is the one that sends its first call. Clones share it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BatchSession(Arc<OnceLock<SessionId>>);

impl BatchSession {
    /// Returns whether the batch has sent a call in another session than `current`, which is the id
    /// of the client's session, if it has one.
    #[must_use]
    pub fn has_ended(&self, current: Option<u64>) -> bool {
        self.0.get().is_some_and(|own| Some(own.0) != current)
    }

    /// Records that a call of the batch is sent in this session.
    pub(super) fn bind(&self, session: SessionId) {
        let own = *self.0.get_or_init(|| session);
        assert_eq!(own, session, "the calls of a batch fail once its session has ended");
    }
}
