//! The effect of each lock method on the ledger.

use concoord_protocol::builtin;

use crate::session::{ReleaseOnCancel, ReleaseWhen};

pub(super) const RELEASE_ALL: &str = "release_all";
pub(super) const RELEASE_READ: &str = "release_read";
pub(super) const RELEASE_WRITE: &str = "release_write";

/// The callers that may release an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    /// The caller that acquired it.
    Caller,
    /// Any caller of the session, as with `threading.Lock`.
    Session,
    /// Any client: a semaphore only counts its permits, as `threading.Semaphore` does.
    Count,
}

/// The effect of a call on the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockOperation {
    /// It acquires, unless it returns false. With `once`, a holder that acquires again releases
    /// only once.
    Acquire {
        release: &'static str,
        once: bool,
        owner: Owner,
    },
    Release(Owner),
    /// It releases all entries of the caller, and acquires them again under a new token.
    Wait,
    /// It turns a write lock into a read lock.
    Downgrade,
    Other,
}

impl LockOperation {
    pub(crate) fn of(class: &str, method: &str) -> Self {
        let acquire =
            |release, owner| Self::Acquire { release, owner, once: class == builtin::ELECTION };
        match (class, method) {
            (builtin::LOCK, "acquire") => acquire("release", Owner::Session),
            (builtin::LOCK, "release") => Self::Release(Owner::Session),
            (builtin::RLOCK | builtin::CONDITION, "acquire") => acquire("release", Owner::Caller),
            (builtin::RLOCK | builtin::CONDITION, "release")
            | (builtin::CONDITION, RELEASE_ALL) => Self::Release(Owner::Caller),
            (builtin::CONDITION, "wait") => Self::Wait,
            (builtin::SEMAPHORE | builtin::BOUNDED_SEMAPHORE, "acquire") => {
                acquire("release", Owner::Count)
            }
            (builtin::SEMAPHORE | builtin::BOUNDED_SEMAPHORE, "release") => {
                Self::Release(Owner::Count)
            }
            (builtin::ELECTION, "campaign") => acquire("resign", Owner::Session),
            (builtin::ELECTION, "resign") => Self::Release(Owner::Session),
            (builtin::READ_WRITE_LOCK, "acquire_read") => acquire(RELEASE_READ, Owner::Caller),
            (builtin::READ_WRITE_LOCK, "acquire_write") => acquire(RELEASE_WRITE, Owner::Caller),
            (builtin::READ_WRITE_LOCK, RELEASE_READ | RELEASE_WRITE) => {
                Self::Release(Owner::Caller)
            }
            (builtin::READ_WRITE_LOCK, "downgrade") => Self::Downgrade,
            _ => Self::Other,
        }
    }

    /// Returns the call that releases what this one acquired, if its caller stops waiting.
    pub(super) fn release_on_cancel(self) -> Option<ReleaseOnCancel> {
        let release_with = |method: &str, when| ReleaseOnCancel { method: method.into(), when };
        match self {
            Self::Acquire { release, .. } => Some(release_with(release, ReleaseWhen::GotToken)),
            Self::Wait => Some(release_with(RELEASE_ALL, ReleaseWhen::Returned)),
            Self::Release(_) | Self::Downgrade | Self::Other => None,
        }
    }
}
