//! The ledger: locks, permits and leaderships that the callers of a session hold. In this module,
//! an *entry* records one acquisition, and a *token* is a fencing token.
//!
//! # The problem
//!
//! If the cluster grants a lock and the client forgets it, the lock stays held until the session
//! ends. An interrupt, a cancelled task or a timeout may end a call at any moment, also between the
//! reply and the line of code that would store its result. So the session keeps the record for its
//! callers. The ledger changes in the same critical section in which the session makes a call,
//! reads its reply or drops it. No caller ever sees a state in between.
//!
//! # The steps
//!
//! The [`Role`] of a method, which its class declares, says what a call does to the ledger.
//!
//! 1. [`Ledger::begin`]: a caller makes a call. For a release, the ledger marks the entry and adds
//!    its fencing token to the call. If the caller has lost something, the call fails here.
//! 2. [`Ledger::finish`]: the reply arrives. The ledger records what was acquired before the caller
//!    wakes up.
//! 3. [`Ledger::abandon`]: the caller stops waiting before the reply arrives. The session cancels
//!    the call. If the call has acquired something, the session releases it (`ReleaseOnCancel`).
//! 4. [`Ledger::release_undelivered`]: the caller stops waiting just as the reply arrives. The
//!    ledger deletes the new entry, and the session releases the lock.
//! 5. [`Ledger::end_session`]: the session ended. The cluster has released everything.
//!
//! # Invariants
//!
//! - Everything that a session holds is in the ledger, or a call that releases it is under way.
//! - A release never takes away what another session acquired: it runs only in the session that
//!   acquired. Its fencing token guards it as well, except for semaphores, and while the token is
//!   not known, as after a condition's `wait`. But a caller's guard may name any permit.
//! - A lost entry stays until its caller releases it or acquires again. If it were deleted earlier,
//!   the caller's release would take the lock away from the next holder.
//! - Each loss is reported to its caller once. After that the caller may acquire again.
//!
//! # A release of several permits
//!
//! `release(n)` of a semaphore may find that some of the caller's permits are lost. Then it is sent
//! with a smaller `n`, for those that are still held, and reports the loss when it ends.
//!
//! # Forks
//!
//! A forked child does not share its parent's session. Its ledger marks the parent's entries as
//! lost.

mod record;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use concoord_protocol::builtin::{Declarations, Owner, Role};
use concoord_protocol::call::{Call, ObjectName, Outcome, Refusal};
use concoord_protocol::warnings::Warned;

use self::record::{EntryState, ObjectRecord};
use super::{NewCall, ReleaseOnCancel, Reply, Ticket};
use crate::error::Loss;
use crate::{Error, Value};

/// What the ledger knows about the fencing token of a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KnownToken {
    /// The caller holds nothing.
    NotHeld,
    /// The caller holds something under a new token. Only the object knows that token.
    Renewed,
    /// The token.
    Known(u64),
}

/// Records what the callers of a session hold.
#[derive(Debug, Default)]
pub struct Ledger {
    pub(super) declarations: &'static Declarations,
    objects: BTreeMap<ObjectName, ObjectRecord>,
    /// The calls that change the ledger and have not ended.
    pending: HashMap<Ticket, TrackedCall>,
    /// When the cluster may expire the session if it answers nothing more.
    expires_at: Duration,
    /// Whether the listeners were notified that this time has passed.
    is_expiry_reported: bool,
    listeners: u64,
    /// Whether a caller has asked for something that ends with its session and has no entry here,
    /// such as an ephemeral key.
    may_have_ephemerals: bool,
}

/// A call that changes the ledger, and has not ended.
#[derive(Debug)]
struct TrackedCall {
    object: ObjectName,
    caller: u64,
    role: Option<Role>,
    /// For a release: the error for those entries that are lost. The caller receives it when the
    /// call ends.
    lost: Option<Error>,
}

impl Ledger {
    /// Prepares a call before it is sent: adds its fencing token and how to release what it
    /// acquires.
    ///
    /// # Errors
    /// [`Error::Lost`], once for each loss, or an error for a guard that does not fit a release. Then the call must not be sent.
    pub(super) fn begin(&mut self, ticket: Ticket, new_call: &mut NewCall) -> Result<(), Error> {
        let role = self.declarations.role(&new_call.object.class, &new_call.method);
        let object = new_call.object.clone();
        let caller = new_call.thread;
        let lost = if let Some(Role::Releases { owner, all }) = role {
            new_call.runs_if_abandoned = true;
            let record = self.objects.get_mut(&object);
            let lost = record.map(|record| record.begin_release(ticket, new_call, owner, all));
            lost.transpose().inspect_err(|_| self.clean_up(&object))?.flatten()
        } else {
            self.check(&object, caller)?;
            None
        };
        new_call.release_on_cancel = role.and_then(ReleaseOnCancel::of_acquiring);
        if matches!(role, Some(Role::Acquires { once: true, .. }))
            && self.token(&object, caller) != KnownToken::NotHeld
        {
            // The leader of an `Election` campaigns again. If it abandons that call, it must not
            // resign.
            new_call.release_on_cancel = None;
        }
        if let Some(Role::Downgrades { .. }) = role {
            // The call must run even if its caller stops waiting. Otherwise the ledger would not
            // know whether the lock is a write lock or a read lock.
            new_call.runs_if_abandoned = true;
            new_call.same_session_only = true;
        }
        // Calls without a role matter only while something is held: they report its loss.
        if role.is_some() || self.objects.contains_key(&object) {
            self.pending.insert(ticket, TrackedCall { object, caller, role, lost });
        }
        Ok(())
    }

    /// Updates the ledger when a call has ended. Returns the result for the caller.
    pub(super) fn finish(
        &mut self,
        ticket: Ticket,
        result: Result<Reply, Error>,
    ) -> Result<Reply, Error> {
        let Some(call) = self.pending.remove(&ticket) else { return result };
        let TrackedCall { object, caller, role, .. } = &call;
        let record = self.objects.get_mut(object);
        match (*role, returned(&result), record) {
            (Some(Role::Releases { owner, .. }), ..) => {
                return self.finish_release(ticket, call, owner, result);
            }
            (Some(Role::Acquires { release, once, .. }), Some(value), _) => {
                if let Some(token) = token_of(&value) {
                    let is_permit = matches!(
                        self.declarations.role(&object.class, release),
                        Some(Role::Releases { owner: Owner::Count, .. })
                    );
                    let record = self.objects.entry(object.clone()).or_default();
                    record.add(*caller, release, token, once, is_permit);
                    return result;
                }
            }
            // The caller holds the lock again, under a token that only the object knows.
            (Some(Role::Reacquires { .. }), Some(_), Some(record)) => {
                record.set_token(*caller, None);
            }
            (Some(Role::Downgrades { exclusive, shared }), Some(value), Some(record)) => {
                record.downgrade(*caller, exclusive, shared, token_of(&value));
            }
            _ => {}
        }
        // The session may have ended since the call was made.
        if matches!(result, Ok(_) | Err(Error::SessionExpired)) {
            self.check(object, *caller)?;
        }
        result
    }

    fn finish_release(
        &mut self,
        ticket: Ticket,
        call: TrackedCall,
        owner: Owner,
        result: Result<Reply, Error>,
    ) -> Result<Reply, Error> {
        let TrackedCall { object, lost, .. } = call;
        let Some(record) = self.objects.get_mut(&object) else { return lost.map_or(result, Err) };
        let why = match &result {
            Err(Error::SessionExpired | Error::Closed) => Some(Loss::SessionEnded),
            // A reset may have taken the permit. It then waits for a release without a guard.
            Ok(Reply::Outcome(Outcome::Refused(Refusal::Fenced { .. }), _))
                if owner == Owner::Count =>
            {
                record.set_releasing(ticket, EntryState::Held);
                return lost.map_or(result, Err);
            }
            Ok(Reply::Outcome(Outcome::Refused(Refusal::Fenced { .. }), _)) => Some(Loss::Released),
            Ok(Reply::Outcome(Outcome::Raised(_), _)) if owner != Owner::Count => None,
            // A reset has taken the permit.
            Ok(_) if owner == Owner::Count && returned(&result) == Some(Value::Bool(false)) => {
                Some(Loss::Released)
            }
            // The entries are held again. This includes the permits of a semaphore that has raised
            // an exception, because it refused their number.
            Ok(Reply::Outcome(Outcome::Raised(_) | Outcome::Refused(_), _)) | Err(_) => {
                record.set_releasing(ticket, EntryState::Held);
                return result;
            }
            Ok(_) => None,
        };
        let released = record.end_release(ticket, why.is_some());
        self.clean_up(&object);
        if let (Some(why), Some(token)) = (why, released) {
            return Err(Error::Lost { object, token, why });
        }
        // Some of the permits may have been lost before the release.
        lost.map_or(result, Err)
    }

    /// Updates the ledger when a caller stops waiting for a call.
    pub(super) fn abandon(&mut self, ticket: Ticket) {
        let Some(TrackedCall { object, caller, role, .. }) = self.pending.remove(&ticket) else {
            return;
        };
        let Some(record) = self.objects.get_mut(&object) else { return };
        match role {
            Some(Role::Releases { .. }) => {
                let lost = EntryState::Lost { why: Loss::ReleaseUnanswered, reported: true };
                record.set_releasing(ticket, lost);
            }
            Some(Role::Reacquires { .. }) => record.lose_held(caller),
            Some(Role::Downgrades { exclusive, shared }) => {
                record.downgrade(caller, exclusive, shared, None);
            }
            Some(Role::Acquires { .. } | Role::Takes { .. } | Role::Leases { .. }) | None => {}
        }
    }

    /// Updates the ledger when a reply could not be delivered to its caller. The session releases
    /// what the call acquired.
    pub(super) fn release_undelivered(
        &mut self,
        object: &ObjectName,
        call: &Call,
        outcome: &Outcome,
    ) {
        let Outcome::Returned(bytes) = outcome else { return };
        let Some(record) = self.objects.get_mut(object) else { return };
        match self.declarations.role(&object.class, &call.method) {
            Some(Role::Acquires { .. }) => {
                let token =
                    Value::decode(Warned::split(bytes).value).ok().as_ref().and_then(token_of);
                record.remove(call.thread, token);
                self.clean_up(object);
            }
            Some(Role::Reacquires { .. }) => record.lose_held(call.thread),
            Some(
                Role::Releases { .. }
                | Role::Downgrades { .. }
                | Role::Takes { .. }
                | Role::Leases { .. },
            )
            | None => {}
        }
    }

    /// Marks everything as lost, since the session has ended. If the client closed the session, the
    /// listeners are not notified.
    pub(super) fn end_session(&mut self, is_closed: bool) {
        for record in self.objects.values_mut() {
            if !is_closed {
                record.notify_listeners();
            }
            record.end_session();
        }
        self.is_expiry_reported = false;
    }

    /// Sets the time at which the cluster may expire the session.
    pub(super) const fn set_expiry(&mut self, until: Duration) {
        self.expires_at = until;
        self.is_expiry_reported = false;
    }

    /// Notifies the listeners once the cluster may have expired the session.
    pub(super) fn check_expiry(&mut self, now: Duration) {
        if now >= self.expires_at && !self.is_expiry_reported {
            self.is_expiry_reported = true;
            self.objects.values_mut().for_each(ObjectRecord::notify_listeners);
        }
    }

    /// Returns when to notify the listeners of a loss if the cluster answers nothing more.
    pub(super) fn loss_at(&self) -> Option<Duration> {
        if self.is_expiry_reported {
            return None;
        }
        self.objects.values().any(ObjectRecord::awaits_loss).then_some(self.expires_at)
    }

    /// Returns the ledger for a forked child, in which the entries of the parent are lost.
    pub(crate) fn inherited(&self) -> Self {
        let objects = self.objects.iter().map(|(name, record)| (name.clone(), record.inherited()));
        Self { objects: objects.collect(), listeners: self.listeners, ..Self::default() }
    }

    /// Notes a call that may create something that ends with the session and has no entry here.
    pub(crate) const fn note_ephemeral(&mut self) {
        self.may_have_ephemerals = true;
    }

    /// Returns whether the session holds anything of built-in objects, or may do so.
    pub(super) fn holds_something(&self) -> bool {
        self.may_have_ephemerals || self.objects.values().any(ObjectRecord::is_held)
    }

    /// Returns the token of the caller's latest held entry.
    pub fn token(&self, object: &ObjectName, caller: u64) -> KnownToken {
        self.objects.get(object).map_or(KnownToken::NotHeld, |record| record.token(caller))
    }

    /// Returns the method that releases the caller's latest entry.
    pub(crate) fn release_method(&self, object: &ObjectName, caller: u64) -> Option<&'static str> {
        self.objects.get(object)?.release_method(caller)
    }

    /// Sets the caller's token, as the object has reported it.
    pub(crate) fn set_token(&mut self, object: &ObjectName, caller: u64, token: u64) {
        if let Some(record) = self.objects.get_mut(object) {
            record.set_token(caller, Some(token));
        }
    }

    /// Returns whether an entry of this object is lost, or may be.
    pub fn is_lost(&self, object: &ObjectName, now: Duration) -> bool {
        self.objects.get(object).is_some_and(|record| record.is_lost(now >= self.expires_at))
    }

    /// Checks whether the caller has lost an entry. Reports each loss only once.
    ///
    /// # Errors
    /// [`Error::Lost`] if the caller has lost an entry and doesn't know it yet.
    pub(crate) fn check(&mut self, object: &ObjectName, caller: u64) -> Result<(), Error> {
        let loss = self.objects.get_mut(object).and_then(|record| record.take_loss(caller));
        let Some((token, why)) = loss else { return Ok(()) };
        Err(Error::Lost { object: object.clone(), token, why })
    }

    /// Returns the loss of the caller's latest entry, even if the caller knows of it.
    pub(crate) fn loss(&self, object: &ObjectName, caller: u64) -> Option<Error> {
        let (token, why) = self.objects.get(object)?.loss(caller)?;
        Some(Error::Lost { object: object.clone(), token, why })
    }

    /// Adds a listener, which runs in its own thread when an entry of this object is lost or may
    /// be. With a `caller`, it runs only for the entries of that caller. Returns the listener's
    /// number.
    pub(crate) fn add_listener(
        &mut self,
        object: &ObjectName,
        caller: Option<u64>,
        call: Arc<dyn Fn() + Send + Sync>,
    ) -> u64 {
        self.listeners += 1;
        let record = self.objects.entry(object.clone()).or_default();
        record.add_listener(self.listeners, caller, call);
        self.listeners
    }

    /// Removes a listener.
    pub(crate) fn remove_listener(&mut self, object: &ObjectName, number: u64) {
        if let Some(record) = self.objects.get_mut(object) {
            record.remove_listener(number);
        }
        self.clean_up(object);
    }

    /// Deletes the record of an object if it is no longer needed.
    fn clean_up(&mut self, object: &ObjectName) {
        if self.objects.get_mut(object).is_some_and(ObjectRecord::clean_up) {
            self.objects.remove(object);
        }
    }
}

/// Returns the value that a call returned, if it returned one.
fn returned(result: &Result<Reply, Error>) -> Option<Value> {
    let Ok(Reply::Outcome(Outcome::Returned(bytes), _)) = result else { return None };
    Value::decode(Warned::split(bytes).value).ok()
}

/// Returns the fencing token that a call returned; `None` if it acquired nothing.
fn token_of(value: &Value) -> Option<u64> {
    if let Value::Int(token) = value { u64::try_from(*token).ok() } else { None }
}
