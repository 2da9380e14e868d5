//! Which node has the data of which cluster, and the check that no second cluster takes its place.

use std::collections::BTreeMap;

use concoord_core::replica::FormerMembers;
use concoord_protocol::view::{ClusterId, ReplicaId, View};

use super::World;

#[derive(Default)]
pub(super) struct Clusters {
    /// The nodes that have the state of an established cluster, in a process or on a disk.
    holders: BTreeMap<usize, (ClusterId, ReplicaId)>,
    /// The last established view of each node. It lasts as long as the node's file of members.
    last_views: BTreeMap<usize, View>,
}

impl Clusters {
    pub(super) fn lose_data(&mut self, node: usize) {
        self.holders.remove(&node);
    }

    pub(super) fn lose_members_file(&mut self, node: usize) {
        self.last_views.remove(&node);
    }
}

impl World {
    /// Returns what the server would read from the file of members.
    pub(super) fn former_members(&self, node: usize) -> Option<FormerMembers> {
        let address = self.address(node);
        let founders = if self.founders.contains(&address) { &self.founders[..] } else { &[] };
        FormerMembers::of(self.clusters.last_views.get(&node)?, &address, founders)
    }

    /// A node has applied a view. `is_new`: that view establishes its cluster.
    pub(super) fn note_view(&mut self, node: usize, view: &View, is_new: bool) {
        if view.is_provisional() {
            return self.clusters.lose_data(node);
        }
        if is_new {
            self.check_new_cluster(node);
        }
        self.clusters.holders.insert(node, (view.cluster, self.id(node)));
        self.clusters.last_views.insert(node, view.clone());
    }

    /// No cluster is established while a replica that its founders know of has the data of another one.
    /// They know of the replicas in `-b`, and of the members in their last views.
    fn check_new_cluster(&self, creator: usize) {
        let is_listed = |node| self.founders.contains(&self.address(node));
        let is_founder = |node| node == creator || is_listed(creator) && is_listed(node);
        for (&holder, &(cluster, id)) in &self.clusters.holders {
            let mut views = self.clusters.last_views.iter().filter(|(node, _)| is_founder(**node));
            let is_known = is_founder(holder) || views.any(|(_, view)| view.member(id).is_some());
            assert!(
                !is_known || self.witnesses.contains(&holder) || self.cut_links_refuse,
                "node {creator} creates a second cluster, while node {holder} has the data of {cluster}"
            );
        }
    }

    /// Whether any node has the data of an established cluster.
    pub(crate) fn has_data(&self) -> bool {
        !self.clusters.holders.is_empty()
    }

    /// Deletes the data folder of a stopped node. Its file of members stays.
    pub(crate) fn lose_data_folder(&mut self, node: usize) {
        self.lose_disk(node);
        self.nodes[node].disk.rejoin.clear();
    }

    /// Replaces the disk of a stopped node with a disk that knows of no cluster.
    pub(crate) fn replace_disk(&mut self, node: usize) {
        self.lose_data_folder(node);
        self.clusters.lose_members_file(node);
    }
}
