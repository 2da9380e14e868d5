//! The addresses that a replica keeps a connection to.
//!
//! A member streams to all members. It also greets the addresses of members that were removed: a
//! first replica that is started again with its old command would otherwise start a second cluster,
//! and this greeting makes it join instead. A replica that joins streams to the addresses of `-b`,
//! and to the replicas that answered there. A replica that may create a cluster greets its former
//! members.

use std::collections::{BTreeMap, BTreeSet};

use concoord_protocol::address::Address;
use concoord_protocol::limits::MEMBERS_MAX;
use concoord_protocol::message::Purpose;
use concoord_protocol::view::{Member, ReplicaId, View, ViewId};

use super::founding::former_members;
use crate::replica::base::{Facts, Phase};
use crate::replica::events::Contact;

/// Maximum addresses to join through. Beyond it, the oldest ones are dropped.
const FOUND_MAX: usize = 2 * MEMBERS_MAX;

#[derive(Default)]
pub(super) struct Contacts {
    /// The addresses to join through: the addresses given with `-b`, and the addresses to which their
    /// host names were resolved.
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
}

impl Contacts {
    pub(super) fn new(bootstrap: Vec<Address>) -> Self {
        Self { bootstrap, ..Self::default() }
    }

    /// Adds addresses to join through.
    pub(super) fn add_bootstrap(&mut self, addresses: impl Iterator<Item = Address>) {
        // Move known addresses to the end, where they count as the latest ones.
        for address in addresses {
            self.bootstrap.retain(|before| *before != address);
            self.bootstrap.push(address);
        }
        self.bootstrap.drain(..self.bootstrap.len().saturating_sub(FOUND_MAX));
    }

    pub(super) fn is_bootstrap(&self, address: &Address) -> bool {
        self.bootstrap.contains(address)
    }

    /// Adds a replica outside of the view.
    pub(super) fn add_outsider(&mut self, member: Member) {
        self.outsiders.insert(member.id, member);
    }

    pub(super) fn has_room(&self) -> bool {
        self.outsiders.len() < MEMBERS_MAX
    }

    pub(super) fn outsiders(&self) -> impl Iterator<Item = ReplicaId> {
        self.outsiders.keys().copied()
    }

    pub(super) fn is_outsider(&self, id: ReplicaId) -> bool {
        self.outsiders.contains_key(&id)
    }

    pub(super) fn remove_outsider(&mut self, id: ReplicaId) {
        self.outsiders.remove(&id);
    }

    pub(super) fn clear_outsiders(&mut self) {
        self.outsiders.clear();
    }

    /// The view has changed.
    pub(super) fn drop_members(&mut self, view: &View) {
        self.outsiders.retain(|id, _| view.member(*id).is_none());
    }

    /// Remembers a peer whose stream was accepted unchecked.
    pub(super) fn add_unchecked(&mut self, id: ReplicaId, view: ViewId) {
        if self.unchecked.len() < MEMBERS_MAX {
            self.unchecked.insert(id, view);
        }
    }

    pub(super) fn take_unchecked(&mut self) -> BTreeMap<ReplicaId, ViewId> {
        std::mem::take(&mut self.unchecked)
    }

    pub(super) const fn cluster(&self) -> Option<&ViewId> {
        self.cluster.as_ref()
    }

    pub(super) const fn set_joined_view(&mut self, view: ViewId) {
        self.cluster = Some(view);
    }

    pub(super) fn greet(&mut self, addresses: impl IntoIterator<Item = Address>) {
        self.to_greet.extend(addresses);
    }

    /// Replaces the discovered addresses: earlier ones may be outdated.
    pub(super) fn discover(&mut self, addresses: impl Iterator<Item = Address>) {
        self.discovered = addresses.take(FOUND_MAX).collect();
    }

    /// A replica at that address has answered. Returns whether it was to be greeted once.
    pub(super) fn greeted(&mut self, address: &Address) -> bool {
        self.to_greet.remove(address) | self.discovered.remove(address)
    }

    /// Returns the addresses that the server must keep a connection to. They include addresses
    /// `to_greet`, and streams to some replicas that are not members.
    pub(super) fn list<'a>(
        &self,
        to_greet: impl Iterator<Item = Address>,
        non_members: impl Iterator<Item = &'a Member>,
        facts: Facts<'_>,
    ) -> Vec<Contact> {
        // A replica that is about to continue alone communicates with no other.
        if facts.consensus.is_going_solo() {
            return Vec::new();
        }
        let mut contacts: BTreeSet<Contact> = BTreeSet::new();
        if let Some(view) = facts.joined_view() {
            let former = view.removed_unreplaced().map(|removed| &removed.address);
            // An operator may have corrected `-b` since the provisional cluster was created.
            let listed = facts.config.founders.iter().filter(|_| view.is_provisional());
            let founders = view.founders.iter().chain(listed);
            let known = former.chain(&self.to_greet).chain(&self.discovered).chain(founders);
            for address in known.cloned().chain(to_greet) {
                contacts.insert(Contact { address, id: None, purpose: Purpose::Greet });
            }
            contacts.extend(view.members.iter().map(|(member, _)| stream_to(facts.latest(member))));
            contacts.extend(self.outsiders.values().map(stream_to));
            contacts.extend(non_members.map(stream_to));
        } else if facts.phase == Phase::Joining {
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
        if facts.joined_view().is_none()
            && self.cluster.is_none()
            && let Some(former) = former_members(facts)
        {
            for address in former.addresses().filter(|it| !self.is_bootstrap(it)).cloned() {
                contacts.insert(Contact { address, id: None, purpose: Purpose::Greet });
            }
        }
        let me = &facts.config.member;
        // An address of `-b` may be that of this replica.
        contacts.retain(|contact| contact.address != me.address && contact.id != Some(me.id));
        contacts.into_iter().collect()
    }
}

fn stream_to(member: &Member) -> Contact {
    Contact { address: member.address.clone(), id: Some(member.id), purpose: Purpose::Stream }
}
