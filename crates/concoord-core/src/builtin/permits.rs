//! Permits: what callers acquire with a fencing token, such as the permits of a semaphore.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::RangeInclusive;

use concoord_protocol::call::{Caller, SessionId};
use serde::{Deserialize, Serialize};

use crate::object::Context;

/// The permits of an object that callers hold, by fencing token.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "BTreeMap<u64, Permit>", into = "BTreeMap<u64, Permit>")]
pub(crate) struct Permits {
    by_token: BTreeMap<u64, Permit>,
    by_caller: BTreeSet<(Caller, u64)>,
    by_session: BTreeSet<(SessionId, u64)>,
    /// What a reset has taken from callers that have not released it yet. It is stored with the held
    /// permits, as those without levels.
    revoked: BTreeSet<(Caller, u64)>,
}

/// The most revoked permits that an object remembers, unless the last reset has taken more. Their
/// callers may never release them.
const REVOKED_MAX: usize = 1000;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Permit {
    pub(crate) caller: Caller,
    /// How often the caller has acquired the permit and not released it.
    pub(crate) levels: u64,
}

impl Permits {
    /// Grants a permit to the caller. Returns its fencing token.
    pub(crate) fn grant(&mut self, caller: Caller, context: &mut Context<'_>) -> u64 {
        let token = context.token();
        self.by_token.insert(token, Permit { caller, levels: 1 });
        self.by_caller.insert((caller, token));
        self.by_session.insert((caller.session, token));
        context.hold(caller.session);
        token
    }

    /// Takes the permit with this token back completely.
    pub(crate) fn take(&mut self, token: u64, context: &mut Context<'_>) {
        if let Some(permit) = self.by_token.remove(&token) {
            self.by_caller.remove(&(permit.caller, token));
            self.by_session.remove(&(permit.caller.session, token));
            context.free(permit.caller.session);
        }
    }

    pub(crate) fn take_all(&mut self, context: &mut Context<'_>) {
        for permit in std::mem::take(self).by_token.into_values() {
            context.free(permit.caller.session);
        }
    }

    /// As [`Permits::take_all`], but remembers who had them.
    pub(crate) fn revoke_all(&mut self, context: &mut Context<'_>) {
        let forgotten = BTreeSet::from_iter(self.forgotten_by_reset());
        let mut revoked = &self.revoked - &forgotten;
        revoked.extend(&self.by_caller);
        self.take_all(context);
        self.revoked = revoked;
    }

    /// Returns the oldest revoked permits, for which [`Permits::revoke_all`] would have no room.
    pub(crate) fn forgotten_by_reset(&self) -> impl Iterator<Item = (Caller, u64)> {
        let mut revoked = Vec::from_iter(self.revoked.iter().copied());
        revoked.sort_by_key(|(_, token)| Reverse(*token));
        revoked.into_iter().skip(REVOKED_MAX.saturating_sub(self.len()))
    }

    /// Forgets one revoked permit of a caller. Returns whether there was one.
    pub(crate) fn forget_revoked(&mut self, caller: Caller) -> bool {
        self.revoked.extract_if(all_of(caller), |_| true).next().is_some()
    }

    /// Returns each caller that has revoked permits, once.
    pub(crate) fn revoked_callers(&self) -> impl Iterator<Item = Caller> {
        let next = |(caller, _): &&(Caller, u64)| {
            self.revoked.range((Excluded((*caller, u64::MAX)), Unbounded)).next()
        };
        successors(self.revoked.first(), next).map(|(caller, _)| *caller)
    }

    /// Returns whether the caller has at least `count` permits, held or revoked.
    pub(crate) fn has_at_least(&self, caller: Caller, count: usize) -> bool {
        let own = self.by_caller.range(all_of(caller)).chain(self.revoked.range(all_of(caller)));
        own.take(count).count() == count
    }

    pub(crate) fn has_revoked(&self) -> bool {
        !self.revoked.is_empty()
    }

    /// Takes back all permits of an ended session. Returns their number.
    pub(crate) fn lose(&mut self, session: SessionId) -> usize {
        let all = (session, 0)..=(session, u64::MAX);
        let lost: Vec<u64> = self.by_session.extract_if(all, |_| true).map(|(_, it)| it).collect();
        for token in &lost {
            if let Some(permit) = self.by_token.remove(token) {
                self.by_caller.remove(&(permit.caller, *token));
            }
        }
        lost.len()
    }

    /// Acquires the caller's permit once more and returns its token. Returns `None` if the caller
    /// has no permit. For objects that grant each caller at most one.
    pub(crate) fn reacquire(&mut self, caller: Caller) -> Option<u64> {
        let token = self.of_caller(caller)?;
        self.by_token.get_mut(&token)?.levels += 1;
        Some(token)
    }

    /// Releases the permit with this token once.
    pub(crate) fn release(&mut self, token: u64, context: &mut Context<'_>) {
        match self.by_token.get_mut(&token) {
            Some(permit) if permit.levels > 1 => permit.levels -= 1,
            _ => self.take(token, context),
        }
    }

    pub(crate) fn contains(&self, token: u64) -> bool {
        self.by_token.contains_key(&token)
    }

    /// Returns the token of the latest permit of the caller.
    pub(crate) fn of_caller(&self, caller: Caller) -> Option<u64> {
        self.by_caller.range(all_of(caller)).next_back().map(|(_, token)| *token)
    }

    /// Returns the token of the latest permit of the session.
    pub(crate) fn of_session(&self, session: SessionId) -> Option<u64> {
        let all = (session, 0)..=(session, u64::MAX);
        self.by_session.range(all).next_back().map(|(_, token)| *token)
    }

    /// Returns the token of the permit that has been held longest.
    pub(crate) fn oldest(&self) -> Option<u64> {
        self.by_token.first_key_value().map(|(token, _)| *token)
    }

    pub(crate) fn len(&self) -> usize {
        self.by_token.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_token.is_empty()
    }
}

const fn all_of(caller: Caller) -> RangeInclusive<(Caller, u64)> {
    (caller, 0)..=(caller, u64::MAX)
}

impl From<BTreeMap<u64, Permit>> for Permits {
    fn from(mut by_token: BTreeMap<u64, Permit>) -> Self {
        let revoked = by_token.extract_if(.., |_, permit| permit.levels == 0);
        let revoked = revoked.map(|(token, permit)| (permit.caller, token)).collect();
        let by_caller = by_token.iter().map(|(token, permit)| (permit.caller, *token));
        let by_session = by_token.iter().map(|(token, permit)| (permit.caller.session, *token));
        Self { by_caller: by_caller.collect(), by_session: by_session.collect(), by_token, revoked }
    }
}

impl From<Permits> for BTreeMap<u64, Permit> {
    fn from(permits: Permits) -> Self {
        let revoked = permits.revoked.into_iter();
        let revoked = revoked.map(|(caller, token)| (token, Permit { caller, levels: 0 }));
        permits.by_token.into_iter().chain(revoked).collect()
    }
}
