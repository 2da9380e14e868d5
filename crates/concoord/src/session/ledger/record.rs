//! The record of one object: what the callers of a session have acquired of it.

use std::fmt;
use std::sync::Arc;
use std::thread;

use concoord_protocol::builtin::Owner;
use concoord_protocol::call::Guard;

use super::{KnownToken, Loss};
use crate::session::{NewCall, Ticket};
use crate::{Arguments, Error, Exception, Value};

/// Maximum number of entries of one semaphore. Without it, a client that only acquires, while other
/// clients release, would fill its memory. A permit without an entry can still be released.
const PERMITS_MAX: usize = 4096;

/// What the callers have acquired of one object.
#[derive(Debug, Default)]
pub(super) struct ObjectRecord {
    /// In the order of acquiring.
    entries: Vec<Entry>,
    /// Whether an entry was lost, or may have been, since the last acquire.
    was_lost: bool,
    listeners: Vec<Listener>,
}

/// A lock, permit or leadership that a caller acquired.
#[derive(Clone, Debug)]
struct Entry {
    caller: u64,
    /// The method that releases it.
    release: &'static str,
    /// The fencing token. `None` if it has changed and the new one is not known yet.
    token: Option<u64>,
    state: EntryState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EntryState {
    Held,
    /// This call releases it.
    Releasing(Ticket),
    /// It is lost. `reported` is true once its caller has received the error.
    Lost {
        why: Loss,
        reported: bool,
    },
    /// The current method is about to delete it.
    Deleted,
}

/// A callback that runs when an entry is lost, or may be.
#[derive(Clone)]
struct Listener {
    number: u64,
    /// The callback runs only for entries of this caller; with `None`, it runs for the entries of
    /// all callers.
    caller: Option<u64>,
    call: Arc<dyn Fn() + Send + Sync>,
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Listener({})", self.number)
    }
}

impl Entry {
    fn is_held_by(&self, caller: u64) -> bool {
        self.caller == caller && self.state == EntryState::Held
    }
}

impl ObjectRecord {
    /// Whether the record can be deleted. Also deletes the listeners of callers that hold nothing.
    pub(super) fn clean_up(&mut self) -> bool {
        let holds = |caller| self.entries.iter().any(|entry| entry.caller == caller);
        self.listeners.retain(|listener| listener.caller.is_none_or(holds));
        self.entries.is_empty() && self.listeners.is_empty() && !self.was_lost
    }

    /// Returns the record for a forked child, in which the entries of the parent are lost.
    pub(super) fn inherited(&self) -> Self {
        let mut entries = self.entries.clone();
        for entry in &mut entries {
            entry.state = EntryState::Lost { why: Loss::Forked, reported: true };
        }
        let was_lost = !entries.is_empty();
        Self { entries, was_lost, listeners: self.listeners.clone() }
    }

    /// Returns whether any caller holds the object.
    pub(super) fn is_held(&self) -> bool {
        self.entries.iter().any(|entry| entry.state == EntryState::Held)
    }

    /// Returns the token of the caller's latest held entry.
    pub(super) fn token(&self, caller: u64) -> KnownToken {
        let latest = self.entries.iter().rev().find(|entry| entry.is_held_by(caller));
        match latest {
            None => KnownToken::NotHeld,
            Some(entry) => entry.token.map_or(KnownToken::Renewed, KnownToken::Known),
        }
    }

    /// Sets the token of all entries that the caller holds; `None` if only the object knows it.
    pub(super) fn set_token(&mut self, caller: u64, token: Option<u64>) {
        for entry in self.entries.iter_mut().filter(|entry| entry.is_held_by(caller)) {
            entry.token = token;
        }
    }

    /// Returns the method that releases the caller's latest entry.
    pub(super) fn release_method(&self, caller: u64) -> Option<&'static str> {
        let mut own = self.entries.iter().rev().filter(|entry| entry.caller == caller);
        let held = own.clone().find(|entry| entry.state == EntryState::Held);
        // The caller may still have to release what it has lost, to learn of the loss.
        held.or_else(|| own.next()).map(|entry| entry.release)
    }

    /// Returns whether an entry is lost, or may be because the session has expired.
    pub(super) fn is_lost(&self, is_expired: bool) -> bool {
        let is_held = self.entries.iter().any(|entry| entry.state == EntryState::Held);
        self.was_lost || (is_held && is_expired)
    }

    /// Returns the token and the reason of a loss that the caller doesn't know yet. Marks all
    /// losses of the caller as reported.
    pub(super) fn take_loss(&mut self, caller: u64) -> Option<(Option<u64>, Loss)> {
        let mut loss = None;
        for entry in self.entries.iter_mut().filter(|entry| entry.caller == caller) {
            if let EntryState::Lost { why, reported: reported @ false } = &mut entry.state {
                *reported = true;
                loss = Some((entry.token, *why));
            }
        }
        loss
    }

    /// Returns the token and the reason if the caller's latest entry is lost.
    pub(super) fn loss(&self, caller: u64) -> Option<(Option<u64>, Loss)> {
        let entry = self.entries.iter().rev().find(|entry| entry.caller == caller)?;
        let EntryState::Lost { why, .. } = entry.state else { return None };
        Some((entry.token, why))
    }

    /// Adds what the caller has acquired. With `once`, acquiring again under the same token adds
    /// nothing.
    pub(super) fn add(
        &mut self,
        caller: u64,
        release: &'static str,
        token: u64,
        once: bool,
        is_permit: bool,
    ) {
        // Another caller may not know yet that it has lost its entry.
        self.was_lost = self.entries.iter().any(|old| {
            old.caller != caller && matches!(old.state, EntryState::Lost { reported: false, .. })
        });
        // A caller that acquires again will not release the entries that it knows to be lost.
        self.entries.retain(|old| {
            old.caller != caller || !matches!(old.state, EntryState::Lost { reported: true, .. })
        });
        let token = Some(token);
        if once && self.entries.iter().any(|old| old.caller == caller && old.token == token) {
            return;
        }
        if is_permit && self.entries.len() >= PERMITS_MAX {
            self.entries.remove(0);
        }
        self.entries.push(Entry { caller, release, token, state: EntryState::Held });
    }

    /// Deletes what the caller acquired under this token, since the session releases it.
    pub(super) fn remove(&mut self, caller: u64, token: Option<u64>) {
        let is_same = |entry: &Entry| entry.caller == caller && entry.token == token;
        if let Some(at) = self.entries.iter().rposition(is_same) {
            self.entries.remove(at);
        }
    }

    /// Turns the caller's entries that the method `exclusive` releases into a single entry that
    /// `shared` releases.
    pub(super) fn downgrade(
        &mut self,
        caller: u64,
        exclusive: &str,
        shared: &'static str,
        token: Option<u64>,
    ) {
        let mut is_first = true;
        self.entries.retain_mut(|entry| {
            if !entry.is_held_by(caller) || entry.release != exclusive {
                return true;
            }
            (entry.release, entry.token) = (shared, token);
            std::mem::take(&mut is_first)
        });
    }

    /// The caller gave up a `wait`, which had released all its entries. Marks them as lost.
    pub(super) fn lose_held(&mut self, caller: u64) {
        for entry in self.entries.iter_mut().filter(|entry| entry.is_held_by(caller)) {
            entry.state = EntryState::Lost { why: Loss::GivenUp, reported: true };
        }
    }

    /// Chooses the entries that a release call releases, and marks them. If only some of them are
    /// lost, the call releases the others, and this function returns the error for the end of the
    /// call.
    ///
    /// # Errors
    /// [`Error::Lost`] if all of them are lost, so that there is nothing to release. `ValueError` if the
    /// guard of a release of several permits names another one.
    pub(super) fn begin_release(
        &mut self,
        ticket: Ticket,
        new_call: &mut NewCall,
        owner: Owner,
        all: bool,
    ) -> Result<Option<Error>, Error> {
        let count = if owner == Owner::Count { permit_count(new_call) } else { 1 };
        let most = if all { usize::MAX } else { count.max(1) };
        let release = (!all).then_some(new_call.method.as_str());
        let mut chosen = self.choose(release, new_call.thread, owner, most);
        let named = named_token(new_call, owner);
        if named.is_some() && !chosen.is_empty() && chosen.iter().all(|it| it.token != named) {
            if count > 1 {
                let text = "a guard can choose the permit only if a call releases one";
                return Err(Error::Raised(Exception::builtin("ValueError", text)));
            }
            let may_release = |entry: &Entry| match entry.state {
                EntryState::Held => true,
                EntryState::Lost { .. } => entry.caller == new_call.thread,
                EntryState::Releasing(_) | EntryState::Deleted => false,
            };
            let entries = self.entries.iter_mut();
            chosen = entries.filter(|it| it.token == named && may_release(it)).collect();
        }

        let mut lost = None;
        let mut lost_count = 0;
        for entry in chosen {
            if let EntryState::Lost { why, .. } = entry.state {
                // It needs no release, but the caller must learn of the loss.
                let object = &new_call.object;
                let token = entry.token;
                lost.get_or_insert_with(|| Error::Lost { object: object.clone(), token, why });
                lost_count += 1;
                entry.state = EntryState::Deleted;
                continue;
            }
            entry.state = EntryState::Releasing(ticket);
            if new_call.same_session_only {
                continue;
            }
            // This is the first held entry. Its token guards the call, but that of a permit only if
            // the caller has asked for this permit.
            new_call.same_session_only = true;
            new_call.guard = match entry.token {
                Some(token) if owner != Owner::Count || (count == 1 && named == Some(token)) => {
                    Some(Box::new(Guard { object: new_call.object.clone(), token }))
                }
                _ => None,
            };
        }
        self.entries.retain(|entry| entry.state != EntryState::Deleted);

        let Some(error) = lost else { return Ok(None) };
        let is_any_held = new_call.same_session_only;
        if !is_any_held && (all || count <= lost_count) {
            return Err(error);
        }
        if !all {
            set_permit_count(new_call, count.saturating_sub(lost_count).max(1));
        }
        Ok(Some(error))
    }

    /// Changes the state of the entries that this call releases.
    pub(super) fn set_releasing(&mut self, ticket: Ticket, state: EntryState) {
        for entry in &mut self.entries {
            if entry.state == EntryState::Releasing(ticket) {
                entry.state = state;
            }
        }
    }

    /// A release has ended. Deletes its entries, and returns the first one's token if there are
    /// any. With `is_lost`, they were lost before.
    pub(super) fn end_release(&mut self, ticket: Ticket, is_lost: bool) -> Option<Option<u64>> {
        let is_releasing = |entry: &mut Entry| entry.state == EntryState::Releasing(ticket);
        let released: Vec<Entry> = self.entries.extract_if(.., is_releasing).collect();
        self.was_lost |= is_lost && !released.is_empty();
        released.first().map(|entry| entry.token)
    }

    /// The session has ended, so everything is lost.
    pub(super) fn end_session(&mut self) {
        for entry in self.entries.iter_mut().filter(|entry| entry.state == EntryState::Held) {
            entry.state = EntryState::Lost { why: Loss::SessionEnded, reported: false };
            self.was_lost = true;
        }
    }

    pub(super) fn add_listener(
        &mut self,
        number: u64,
        caller: Option<u64>,
        call: Arc<dyn Fn() + Send + Sync>,
    ) {
        self.listeners.push(Listener { number, caller, call });
    }

    pub(super) fn remove_listener(&mut self, number: u64) {
        self.listeners.retain(|listener| listener.number != number);
    }

    /// Whether listeners wait for a loss that may still happen.
    pub(super) const fn awaits_loss(&self) -> bool {
        !self.listeners.is_empty() && !self.was_lost && !self.entries.is_empty()
    }

    /// Chooses up to `most` entries that the method `release` releases, or any method if that is
    /// `None`. These are the caller's own entries: held ones first, and the latest first. If the
    /// caller has none, and `owner` allows it, they are entries of other callers.
    fn choose(
        &mut self,
        release: Option<&str>,
        caller: u64,
        owner: Owner,
        most: usize,
    ) -> Vec<&mut Entry> {
        let fits = |entry: &Entry| {
            // Another call may be releasing the entry already.
            !matches!(entry.state, EntryState::Releasing(_))
                && release.is_none_or(|release| entry.release == release)
        };
        let has_own = self.entries.iter().any(|entry| entry.caller == caller && fits(entry));
        let entries = self.entries.iter_mut().rev().filter(|entry| fits(entry));
        if has_own || owner == Owner::Caller {
            let mut own: Vec<_> = entries.filter(|entry| entry.caller == caller).collect();
            own.sort_by_key(|entry| entry.state != EntryState::Held);
            own.truncate(most);
            return own;
        }
        // As in Python, one thread may release what another one acquired.
        entries.filter(|entry| entry.state == EntryState::Held).take(most).collect()
    }

    /// Notifies the listeners that the held entries of this object are lost, or may be. Each
    /// listener has its own thread. So it may call the client, and can't delay another listener.
    pub(super) fn notify_listeners(&mut self) {
        if self.was_lost {
            return;
        }
        let callers: Vec<u64> = self
            .entries
            .iter()
            .filter(|entry| entry.state == EntryState::Held)
            .map(|entry| entry.caller)
            .collect();
        if callers.is_empty() {
            return;
        }
        self.was_lost = true;
        for listener in &self.listeners {
            if listener.caller.is_none_or(|caller| callers.contains(&caller)) {
                let call = Arc::clone(&listener.call);
                let thread = thread::Builder::new().name("concoord-lost".into());
                // Without a thread, the caller still learns of the loss at its next call.
                drop(thread.spawn(move || call()));
            }
        }
    }
}

/// Returns the token of a release's guard, if that is of the same object. The token of a lock that belongs
/// to its caller may change while it is held, so it names nothing.
fn named_token(new_call: &NewCall, owner: Owner) -> Option<u64> {
    let guard = new_call.guard.as_deref().filter(|guard| guard.object == new_call.object)?;
    (owner != Owner::Caller).then_some(guard.token)
}

/// Returns the number of permits that a call releases.
fn permit_count(new_call: &NewCall) -> usize {
    if new_call.arguments.is_empty() {
        return 1;
    }
    let Ok(given) = Arguments::decode(&new_call.arguments) else { return 1 };
    let named = given.keyword.iter().find(|(name, _)| name == "n").map(|(_, value)| value);
    let count = given.positional.first().or(named);
    if let Some(Value::Int(count)) = count { usize::try_from(*count).unwrap_or(1) } else { 1 }
}

fn set_permit_count(new_call: &mut NewCall, count: usize) {
    let positional = vec![Value::from(count)];
    if let Ok(arguments) = (Arguments { positional, keyword: vec![] }).encode() {
        new_call.arguments = arguments;
    }
}
