//! Log lines about the cluster: one for each event, at each replica that sees it.
//!
//! Changes of the membership are entries of the replicated log, so each replica notes them as it
//! applies the entry ([`note_change`]). Other events, such as a lost quorum, are found by comparing:
//! [`Notices`] remembers the situation that it noted last, and notes what has changed since.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use concoord_protocol::address::{Address, is_folder_address};
use concoord_protocol::host::FORCE_SOLO_ADVICE;
use concoord_protocol::version::Version;
use concoord_protocol::view::{Change, RemovalReason, Role, View};
use tracing::Level;

use crate::replica::base::{Actions, Facts};
use crate::replica::readiness::MissingVoters;

/// Ticks between two comparisons. Shorter events are not logged.
const COMPARE_TICKS: u64 = 10;

/// For this time after its start, a replica without a quorum assumes that the others are starting too.
const START_TIME: Duration = Duration::from_secs(30);

/// Something that an operator reads about in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Notice {
    NewLeader(Address, u64),
    /// This replica has just started, and has had no quorum yet.
    QuorumAwaited(MissingVoters),
    QuorumLost(MissingVoters),
    QuorumRegained,
    /// A watched member has stopped answering.
    ContactLost(Address),
    /// A watched member answers again.
    ContactRegained(Address),
    Joined(Address),
    /// A replica joined at the address of a removed member.
    Rejoined(Address),
    Removed(Address, RemovalReason),
    /// A member has moved from the first address to the second.
    Moved(Address, Address),
    VersionRaised(Version),
}

impl Notice {
    const fn level(&self) -> Level {
        match self {
            Self::QuorumLost(_) => Level::ERROR,
            Self::ContactLost(_)
            | Self::Removed(
                _,
                RemovalReason::Silent | RemovalReason::Died | RemovalReason::Diverged,
            ) => Level::WARN,
            Self::NewLeader(..)
            | Self::QuorumAwaited(_)
            | Self::QuorumRegained
            | Self::ContactRegained(_)
            | Self::Joined(_)
            | Self::Rejoined(_)
            | Self::Moved(..)
            | Self::VersionRaised(_)
            | Self::Removed(..) => Level::INFO,
        }
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NewLeader(address, term) => write!(f, "new leader: {address} (term {term})"),
            Self::QuorumAwaited(missing) => {
                write!(f, "waiting for the other replicas to start: {missing}")
            }
            Self::QuorumLost(missing) => write!(f, "quorum lost: {missing}{FORCE_SOLO_ADVICE}"),
            Self::QuorumRegained => f.write_str("quorum regained"),
            Self::ContactLost(address) => write!(
                f,
                "lost contact with {address}. This is normal if you have stopped that replica"
            ),
            Self::ContactRegained(address) => write!(f, "regained contact with {address}"),
            Self::Joined(address) => write!(f, "{address} joined the cluster"),
            Self::Rejoined(address) => write!(f, "{address} rejoined the cluster"),
            Self::Removed(address, reason) => write!(f, "{address} was removed: {reason}"),
            Self::Moved(from, to) if from.as_ip().is_some_and(is_folder_address) => {
                write!(f, "the data of a folder from `concoord.open` is now served at {to}")
            }
            Self::Moved(from, to) if to.as_ip().is_some_and(is_folder_address) => {
                write!(f, "the data folder of {from} is now served by `concoord.open`")
            }
            Self::Moved(from, to) => write!(f, "{from} moved to {to}"),
            Self::VersionRaised(version) => write!(f, "raised the cluster version to {version}"),
        }
    }
}

/// The state of the cluster as this replica sees it now.
#[derive(Clone, Debug, Default)]
struct Situation {
    /// The leader and its term.
    leader: Option<(Address, u64)>,
    /// The missing replicas, if there is no quorum.
    missing: Option<MissingVoters>,
    /// Whether this replica has run for less than [`START_TIME`].
    has_just_started: bool,
    /// Watched members that answer. The leader watches all members; a learner watches its leader.
    heard: BTreeSet<Address>,
    /// Watched members that don't answer.
    silent: BTreeSet<Address>,
}

/// The situation that was noted last.
#[derive(Default)]
pub(super) struct Notices {
    leader: Option<(Address, u64)>,
    awaits_quorum: bool,
    lacks_quorum: bool,
    silent: BTreeSet<Address>,
}

impl Notices {
    /// Notes what has changed since the last comparison.
    pub(super) fn tick(&mut self, facts: Facts<'_>, actions: &mut Actions) {
        if facts.clock.is_every(COMPARE_TICKS) {
            let last_leader = self.leader.as_ref().map(|(address, _)| address);
            for notice in self.compare(situation(facts, last_leader)) {
                let text = if matches!(notice, Notice::QuorumAwaited(_)) {
                    format!("{notice}. {}", facts.config.fresh_start)
                } else {
                    notice.to_string()
                };
                actions.note(notice.level(), text);
            }
        }
    }

    fn compare(&mut self, now: Situation) -> Vec<Notice> {
        let Situation { leader, missing, has_just_started, heard, silent } = now;
        let mut news = Vec::new();
        if leader != self.leader
            && let Some((address, term)) = leader.clone()
        {
            self.leader.clone_from(&leader);
            news.push(Notice::NewLeader(address, term));
        }
        match missing {
            Some(missing) if has_just_started && self.leader.is_none() => {
                if !std::mem::replace(&mut self.awaits_quorum, true) {
                    news.push(Notice::QuorumAwaited(missing));
                }
            }
            Some(missing) if !self.lacks_quorum => {
                self.lacks_quorum = true;
                news.push(Notice::QuorumLost(missing));
            }
            // Contact with a majority is not enough: it must elect a leader first.
            None if leader.is_some() && self.lacks_quorum => {
                self.lacks_quorum = false;
                news.push(Notice::QuorumRegained);
            }
            Some(_) | None => {}
        }
        news.extend(silent.difference(&self.silent).cloned().map(Notice::ContactLost));
        news.extend(self.silent.intersection(&heard).cloned().map(Notice::ContactRegained));
        self.silent = silent;
        news
    }
}

fn situation(facts: Facts<'_>, last_leader: Option<&Address>) -> Situation {
    let me = facts.id();
    let view = facts.view();
    let silence = facts.config.election_timeout;
    let leader = facts.consensus.leader().filter(|id| *id == me || facts.is_reachable(*id));
    let may_have_quorum = leader.is_some() || facts.may_be_electing();
    let mut situation = Situation {
        leader: leader
            .and_then(|id| view.member(id))
            .map(|leader| (leader.address.clone(), facts.consensus.term())),
        missing: if may_have_quorum { None } else { facts.missing_voters() },
        has_just_started: facts.clock.run_time() < START_TIME,
        ..Situation::default()
    };
    // A learner takes no part in elections, so it can't tell whether the voters reach each other.
    if view.role(me) != Some(Role::Voter) {
        if let Some(missing) = situation.missing.take() {
            // After a restart, any voter may be the leader.
            situation.silent.extend(last_leader.map_or(missing.silent, |it| vec![it.clone()]));
        }
        situation.heard.extend(situation.leader.iter().map(|(address, _)| address.clone()));
    }
    if facts.consensus.is_leader() {
        for (member, _) in view.members.iter().filter(|(member, _)| member.id != me) {
            if facts.heard_within(member.id, 2 * silence) {
                situation.heard.insert(member.address.clone());
            } else {
                situation.silent.insert(member.address.clone());
            }
        }
    }
    situation
}

/// Notes a change of the membership before it is applied to the view.
pub(super) fn note_change(change: &Change, view: &View, actions: &mut Actions) {
    if let Some(notice) = notice_of(view, change) {
        actions.note(notice.level(), notice.to_string());
    }
}

fn notice_of(view: &View, change: &Change) -> Option<Notice> {
    match change {
        Change::Add(member) => {
            let address = member.address.clone();
            let is_back = view.removed_unreplaced().any(|removed| removed.address == address);
            Some(if is_back { Notice::Rejoined(address) } else { Notice::Joined(address) })
        }
        Change::Remove { id, reason, .. } => {
            view.member(*id).map(|member| Notice::Removed(member.address.clone(), *reason))
        }
        Change::Promote(_) => None,
        Change::Update(new) => {
            let old = view.member(new.id).filter(|old| old.address != new.address)?;
            Some(Notice::Moved(old.address.clone(), new.address.clone()))
        }
        Change::RaiseVersion(version) => Some(Notice::VersionRaised(*version)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(number: u16) -> Address {
        ([127, 0, 0, 1], number).into()
    }

    #[test]
    fn each_event_is_noted_once() {
        let mut notices = Notices::default();
        let calm = Situation {
            leader: Some((address(1), 2)),
            heard: [address(2)].into(),
            ..Situation::default()
        };
        assert_eq!(notices.compare(calm.clone()), [Notice::NewLeader(address(1), 2)]);
        assert_eq!(notices.compare(calm.clone()), []);

        let silent =
            Situation { heard: BTreeSet::new(), silent: [address(2)].into(), ..calm.clone() };
        assert_eq!(notices.compare(silent.clone()), [Notice::ContactLost(address(2))]);
        assert_eq!(notices.compare(silent), []);
        assert_eq!(notices.compare(calm.clone()), [Notice::ContactRegained(address(2))]);

        let missing = MissingVoters { voters: 3, silent: vec![address(2), address(3)] };
        let no_quorum = Situation { missing: Some(missing.clone()), ..Situation::default() };
        assert_eq!(notices.compare(no_quorum.clone()), [Notice::QuorumLost(missing)]);
        assert_eq!(notices.compare(no_quorum), []);
        assert_eq!(notices.compare(Situation::default()), [], "there is no leader yet");
        assert_eq!(notices.compare(calm), [Notice::QuorumRegained]);
    }

    #[test]
    fn made_up_address_of_a_folder_is_not_logged() {
        let folder: Address = "[100::7]:1".parse().unwrap();
        for notice in [Notice::Moved(folder.clone(), address(1)), Notice::Moved(address(1), folder)]
        {
            let text = notice.to_string();
            assert!(text.contains("127.0.0.1:1") && !text.contains("100::"), "{text}");
        }
    }

    #[test]
    fn contact_with_a_removed_member_is_not_regained() {
        let mut notices = Notices::default();
        let silent = Situation { silent: [address(2)].into(), ..Situation::default() };
        assert_eq!(notices.compare(silent), [Notice::ContactLost(address(2))]);
        assert_eq!(notices.compare(Situation::default()), []);
    }
}
