//! Releases what a call acquired after its caller stopped waiting.
//!
//! # The problem
//!
//! A timeout, an interrupt or a cancelled task may end the wait for a reply at any moment. If the
//! call has acquired a lock, no caller would release it. If it has taken an item from a queue, the
//! item would be lost.
//!
//! # The steps
//!
//! 1. The session sends a call, and stores its [`ReleaseOnCancel`] if the call may acquire or take
//!    something. The [`Role`] of the method says so.
//! 2. The caller stops waiting. If the reply has not arrived, the session cancels the call.
//! 3. The replica may have run the call before the cancellation arrived. Then the session makes the
//!    release call: it releases the lock, puts back the item, or ends the lease. This happens
//!    before the caller's next call of the same object.
//!
//! # What is not released
//!
//! If the session ends before the release call, the cluster releases its locks and ends its leases.
//! But an item that a call took from a `Queue`, `PriorityQueue` or `DelayQueue` is lost, as it is
//! if the client process dies. So a client that closes waits for the release calls first, for
//! [`RELEASE_TIMEOUT`](super::RELEASE_TIMEOUT) at most.
//!
//! Items that several callers took at the same time may come back in another order.

use concoord_protocol::builtin::Role;
use concoord_protocol::call::{Call, Guard, Outcome, SessionId};
use concoord_protocol::warnings::Warned;

use super::NewCall;
use crate::{Arguments, Value};

/// The call that releases what another call acquired, if the caller of that stopped waiting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReleaseOnCancel {
    /// The method of the same object, such as `release`.
    pub method: String,
    /// The condition for the release call, and its arguments.
    pub when: ReleaseWhen,
}

/// The condition for a [`ReleaseOnCancel`], and the arguments of the release call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleaseWhen {
    /// The call acquired something and returned its fencing token. The token guards the release
    /// call, which therefore never releases what a later holder acquired.
    GotToken,
    /// The call returned any value, or was never sent. This is for the `wait` of a condition: the
    /// caller holds the lock in both cases. The object accepts the release call from this caller
    /// only.
    Returned,
    /// The call took an item and returned it. The item is the argument of the release call.
    TookItem,
    /// The call returned a lease and its item. The lease is the argument of the release call.
    LeasedItem,
}

/// A call that may have acquired or taken something, and how to release that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReleasableCall {
    release_on_cancel: ReleaseOnCancel,
    call: Call,
}

impl ReleasableCall {
    pub(super) const fn new(release_on_cancel: ReleaseOnCancel, call: Call) -> Self {
        Self { release_on_cancel, call }
    }

    /// Returns the session that made the call.
    pub(super) const fn session(&self) -> SessionId {
        self.call.session
    }

    pub(super) const fn call(&self) -> &Call {
        &self.call
    }

    /// Returns the release call, or `None` if this call acquired and took nothing.
    pub(super) fn release_call(self, outcome: &Outcome) -> Option<NewCall> {
        let Self { release_on_cancel: ReleaseOnCancel { method, when }, call } = self;
        let Outcome::Returned(bytes) = outcome else { return None };
        let value = Value::decode(Warned::split(bytes).value).ok()?;
        let mut guard = None;
        let mut positional = Vec::new();
        match (when, value) {
            (ReleaseWhen::GotToken, Value::Int(token)) => {
                let token = token.try_into().ok()?;
                guard = Some(Box::new(Guard { object: call.object.clone(), token }));
            }
            (ReleaseWhen::GotToken, _) => return None,
            (ReleaseWhen::Returned, _) => {}
            (ReleaseWhen::TookItem, item) => positional.push(item),
            (ReleaseWhen::LeasedItem, Value::Tuple(leased)) => {
                positional.extend(leased.into_iter().next());
            }
            (ReleaseWhen::LeasedItem, _) => return None,
        }
        Some(NewCall {
            object: call.object,
            thread: call.thread,
            guard,
            // No caller waits for it from the beginning.
            runs_if_abandoned: true,
            method,
            arguments: Arguments { positional, keyword: Vec::new() }.encode().ok()?,
            ..NewCall::default()
        })
    }
}

impl ReleaseOnCancel {
    /// Returns the call that undoes a method with this role.
    fn of(role: Role) -> Option<Self> {
        let (method, when) = match role {
            Role::Acquires { release, .. } => (release, ReleaseWhen::GotToken),
            Role::Reacquires { release, .. } => (release, ReleaseWhen::Returned),
            Role::Takes { put_back } => (put_back, ReleaseWhen::TookItem),
            Role::Leases { release } => (release, ReleaseWhen::LeasedItem),
            Role::Releases { .. } | Role::Downgrades { .. } => return None,
        };
        Some(Self { method: method.into(), when })
    }

    /// Returns the release of a method that acquires. Only calls that update the ledger get it.
    pub(super) fn of_acquiring(role: Role) -> Option<Self> {
        matches!(role, Role::Acquires { .. } | Role::Reacquires { .. }).then(|| Self::of(role))?
    }

    /// Returns the release of a method that takes or leases an item.
    pub(super) fn of_taking(role: Role) -> Option<Self> {
        matches!(role, Role::Takes { .. } | Role::Leases { .. }).then(|| Self::of(role))?
    }

    /// Returns the release call to send instead of `new_call`, whose caller stopped waiting before
    /// it was sent.
    pub(super) fn instead_of(self, new_call: &NewCall) -> NewCall {
        NewCall {
            object: new_call.object.clone(),
            thread: new_call.thread,
            method: self.method,
            arguments: Arguments::default().encode().unwrap_or_default(),
            runs_if_abandoned: true,
            ..NewCall::default()
        }
    }
}
