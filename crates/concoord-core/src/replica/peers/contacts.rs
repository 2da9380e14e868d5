//! The addresses that a replica keeps a connection to.
//!
//! A member streams to all members. It also greets the addresses of members that were removed: a
//! first replica that is started again with its old command would otherwise start a second cluster,
//! and this greeting makes it join instead. A replica that joins streams to the addresses of `-b`,
//! and to the replicas that answered there.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use concoord_protocol::address::Address;
use concoord_protocol::limits::MEMBERS_MAX;
use concoord_protocol::message::Purpose;
use concoord_protocol::view::{Member, ReplicaId, View, ViewId};

use crate::replica::base::{Base, Phase};
use crate::replica::events::Contact;

/// Maximum addresses to join through. Beyond it, the oldest ones are dropped.
const FOUND_MAX: usize = 2 * MEMBERS_MAX;

/// How often the same problem is logged. The connection is tried again all the time: another replica
/// may use the address now.
const PROBLEM_LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Contacts {
    /// The addresses to join through: those of `-b`, and those that its names were resolved to.
    bootstrap: Vec<Address>,
    /// Replicas outside of the view that must receive messages: those that a joining replica asks,
    /// and members of a later view.
    outsiders: BTreeMap<ReplicaId, Member>,
    /// Peers whose streams were accepted before this replica had a view to check them against.
    unchecked: BTreeMap<ReplicaId, ViewId>,
    /// The cluster that this replica is joining, once a peer has named it.
    cluster: Option<ViewId>,
    /// Addresses of `-b` to greet once after a restart. Unknown members may answer there.
    to_greet: BTreeSet<Address>,
    /// More addresses to greet once, from the last name lookup or from the view of a peer.
    discovered: BTreeSet<Address>,
    /// The last problem of each kind with a peer that was logged: when, and for what reason.
    logged_problems: BTreeMap<(Address, PeerProblem), (Duration, String)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PeerProblem {
    /// This replica refuses the peer.
    Refused,
    /// The peer refuses this replica.
    Refuses,
    /// The peer asks to join, and can't be reached.
    Unreachable,
}

impl Contacts {
    pub(crate) fn new(bootstrap: Vec<Address>) -> Self {
        Self { bootstrap, ..Self::default() }
    }

    /// Adds addresses to join through.
    pub(crate) fn add_bootstrap(&mut self, addresses: impl Iterator<Item = Address>) {
        // Move known addresses to the end, where they count as the latest ones.
        for address in addresses {
            self.bootstrap.retain(|before| *before != address);
            self.bootstrap.push(address);
        }
        self.bootstrap.drain(..self.bootstrap.len().saturating_sub(FOUND_MAX));
    }

    pub(crate) fn is_bootstrap(&self, address: &Address) -> bool {
        self.bootstrap.contains(address)
    }

    /// Adds a replica outside of the view. Returns whether it is new or has changed.
    pub(crate) fn add_outsider(&mut self, member: Member) -> bool {
        self.outsiders.insert(member.id, member.clone()) != Some(member)
    }

    pub(crate) fn has_room(&self) -> bool {
        self.outsiders.len() < MEMBERS_MAX
    }

    pub(crate) fn outsiders(&self) -> impl Iterator<Item = ReplicaId> {
        self.outsiders.keys().copied()
    }

    pub(crate) fn is_outsider(&self, id: ReplicaId) -> bool {
        self.outsiders.contains_key(&id)
    }

    pub(crate) fn remove_outsider(&mut self, id: ReplicaId) {
        self.outsiders.remove(&id);
    }

    pub(crate) fn clear_outsiders(&mut self) {
        self.outsiders.clear();
    }

    /// The view has changed.
    pub(crate) fn drop_members(&mut self, view: &View) {
        self.outsiders.retain(|id, _| view.member(*id).is_none());
    }

    /// Remembers a peer whose stream was accepted unchecked.
    pub(crate) fn add_unchecked(&mut self, id: ReplicaId, view: ViewId) {
        if self.unchecked.len() < MEMBERS_MAX {
            self.unchecked.insert(id, view);
        }
    }

    pub(crate) fn take_unchecked(&mut self) -> BTreeMap<ReplicaId, ViewId> {
        std::mem::take(&mut self.unchecked)
    }

    pub(crate) const fn cluster(&self) -> Option<&ViewId> {
        self.cluster.as_ref()
    }

    pub(crate) const fn set_joined_view(&mut self, view: ViewId) {
        self.cluster = Some(view);
    }

    pub(crate) fn greet(&mut self, addresses: impl IntoIterator<Item = Address>) {
        self.to_greet.extend(addresses);
    }

    /// Replaces the discovered addresses: earlier ones may be outdated.
    pub(crate) fn discover(&mut self, addresses: impl Iterator<Item = Address>) {
        self.discovered = addresses.take(FOUND_MAX).collect();
    }

    /// A replica at that address has answered. Returns whether it was to be greeted once.
    pub(crate) fn greeted(&mut self, address: &Address) -> bool {
        self.to_greet.remove(address) | self.discovered.remove(address)
    }

    /// Whether a problem with a peer must be logged now.
    pub(crate) fn logs_problem(
        &mut self,
        peer: &Address,
        problem: PeerProblem,
        reason: &str,
        now: Duration,
    ) -> bool {
        let logged = &mut self.logged_problems;
        logged.retain(|_, (since, _)| *since + PROBLEM_LOG_INTERVAL > now);
        let is_new = logged.get(&(peer.clone(), problem)).is_none_or(|(_, last)| last != reason);
        // Anybody may connect, from any address.
        let has_room = logged.len() < 4 * MEMBERS_MAX;
        if is_new && has_room {
            logged.insert((peer.clone(), problem), (now, reason.to_owned()));
        }
        is_new && has_room
    }

    /// Returns the addresses that the server must keep a connection to. They include addresses
    /// `to_greet`, and streams to some replicas that are not members.
    pub(crate) fn list<'a>(
        &self,
        to_greet: impl Iterator<Item = Address>,
        non_members: impl Iterator<Item = &'a Member>,
        base: &Base,
    ) -> Vec<Contact> {
        // A replica that is about to continue alone communicates with no other.
        if base.consensus.is_going_solo() {
            return Vec::new();
        }
        let mut contacts: BTreeSet<Contact> = BTreeSet::new();
        if let Some(view) = base.joined_view() {
            let former = view.removed_unreplaced().map(|removed| &removed.address);
            // An operator may have corrected `-b` since the provisional cluster was created.
            let listed = base.config().founders.iter().filter(|_| view.is_provisional());
            let founders = view.founders.iter().chain(listed);
            let known = former.chain(&self.to_greet).chain(&self.discovered).chain(founders);
            for address in known.cloned().chain(to_greet) {
                contacts.insert(Contact { address, id: None, purpose: Purpose::Greet });
            }
            contacts.extend(view.members.iter().map(|(member, _)| stream_to(base.latest(member))));
            contacts.extend(self.outsiders.values().map(stream_to));
            contacts.extend(non_members.map(stream_to));
        } else if base.phase() == Phase::Joining {
            let bootstrap = &self.bootstrap;
            for address in bootstrap {
                // Any replica may answer there.
                contacts.insert(Contact {
                    address: address.clone(),
                    id: None,
                    purpose: Purpose::Stream,
                });
            }
            let others =
                self.outsiders.values().filter(|member| !bootstrap.contains(&member.address));
            contacts.extend(others.map(stream_to));
        }
        let me = &base.config().member;
        // An address of `-b` may be that of this replica.
        contacts.retain(|contact| contact.address != me.address && contact.id != Some(me.id));
        contacts.into_iter().collect()
    }
}

fn stream_to(member: &Member) -> Contact {
    Contact { address: member.address.clone(), id: Some(member.id), purpose: Purpose::Stream }
}
