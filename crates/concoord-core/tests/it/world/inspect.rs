//! Reads the state of the simulated cluster, and tells which replicas it can lose.

use concoord_core::error::FatalError;
use concoord_core::replica::{Replica, StopReason};
use concoord_protocol::address::Address;
use concoord_protocol::difference::Difference;
use concoord_protocol::host::HostFault;
use concoord_protocol::message::Answer;
use concoord_protocol::quota::Refusing;
use concoord_protocol::view::{ReplicaId, Role, View};

use super::{EPOCH_MS, Node, World};

impl World {
    pub(crate) fn address(&self, node: usize) -> Address {
        self.nodes[node].address.clone()
    }

    pub(crate) fn is_up(&self, node: usize) -> bool {
        self.nodes[node].replica.is_some()
    }

    pub(crate) fn is_paused(&self, node: usize) -> bool {
        self.nodes[node].paused_until > self.now
    }

    /// Whether no link is cut and no process paused.
    pub(crate) fn is_fully_connected(&self) -> bool {
        self.cut.is_empty() && self.up().iter().all(|node| !self.is_paused(*node))
    }

    pub(crate) fn has_served(&self, node: usize) -> bool {
        self.nodes[node].served
    }

    pub(crate) fn up(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self.is_up(*node)).collect()
    }

    /// Answers to that connection so far.
    pub(crate) fn answers(&self, connection: u64) -> impl Iterator<Item = &Answer> {
        self.answers.iter().filter(move |(to, _)| *to == connection).map(|(_, answer)| answer)
    }

    pub(crate) fn id(&self, node: usize) -> ReplicaId {
        self.nodes[node].id
    }

    /// Why the replica stopped, if it did.
    pub(crate) fn stopped(&self, node: usize) -> Option<&Result<StopReason, FatalError>> {
        self.nodes[node].stopped.as_ref()
    }

    /// The view of the replica on that node.
    pub(crate) fn view_of(&self, node: usize) -> Option<View> {
        self.nodes[node].replica.as_ref()?.status().view
    }

    /// The role of node `of` in the view of `node`.
    pub(crate) fn role(&self, node: usize, of: usize) -> Option<Role> {
        let view = self.nodes[node].replica.as_ref()?.status().view?;
        view.role(self.nodes[of].id)
    }

    pub(crate) fn leads(&self, node: usize) -> bool {
        let slot = &self.nodes[node];
        slot.replica.as_ref().is_some_and(|replica| replica.status().leader == Some(slot.id))
    }

    pub(crate) fn has_ready_leader(&self) -> bool {
        let mut replicas = self.nodes.iter().filter_map(|node| node.replica.as_ref());
        replicas.any(|replica| replica.leads() && replica.status_without_digest().ready)
    }

    pub(crate) fn leader(&self) -> usize {
        self.up().into_iter().find(|node| self.leads(*node)).expect("a running replica leads")
    }

    pub(crate) fn follower(&self) -> usize {
        self.up().into_iter().find(|node| !self.leads(*node)).expect("there are two replicas")
    }

    pub(crate) fn recovery_epoch(&self, node: usize) -> u64 {
        self.view_of(node).map_or(0, |view| view.recovery_epoch)
    }

    /// Why the replica is not ready; empty if it is.
    pub(crate) fn reason(&self, node: usize) -> String {
        self.nodes[node].replica.as_ref().unwrap().status().reason
    }

    /// The first and the last index of the log on that node's disk.
    pub(crate) fn log_on_disk(&self, node: usize) -> (u64, u64) {
        (self.nodes[node].disk.first(), self.nodes[node].disk.last())
    }

    pub(crate) fn sessions(&self, node: usize) -> u64 {
        self.nodes[node].replica.as_ref().unwrap().status().sessions
    }

    pub(crate) fn calls(&self, node: usize) -> u64 {
        self.nodes[node].replica.as_ref().unwrap().status().calls
    }

    /// The latest view among running replicas, and whether all of them have it.
    pub(crate) fn view(&self) -> Option<(View, bool)> {
        let views: Vec<View> =
            self.nodes.iter().filter_map(|node| node.replica.as_ref()?.status().view).collect();
        let latest = views.iter().max_by_key(|view| (view.recovery_epoch, view.number))?.clone();
        let agreed = views.iter().all(|view| *view == latest);
        Some((latest, agreed))
    }

    /// Whether that replica runs, is not paused, and is not about to leave.
    fn is_dependable(&self, id: ReplicaId) -> bool {
        let found = self.nodes.iter().position(|node| node.id == id && node.replica.is_some());
        found.is_some_and(|at| !self.is_paused(at)) && !self.leaving.contains(&id)
    }

    /// Whether the cluster can lose this replica now without losing acknowledged calls.
    pub(crate) fn can_lose(&self, node: usize) -> bool {
        let Some((view, agreed)) = self.view() else { return false };
        let id = self.nodes[node].id;
        let voters = view.voters().count();
        if view.role(id) != Some(Role::Voter) {
            // The leader may have logged its promotion. Then it is one more dead voter, which matters
            // if another one is dead already.
            let is_up = |id| self.nodes.iter().any(|node| node.id == id && node.replica.is_some());
            let up = view.voters().filter(|voter| is_up(voter.id)).count();
            return !self.spares_learners && (up == voters || 2 * up > voters + 1);
        }
        // The leader alone may have logged the removal of a silent member. That member commits the
        // entry with it when it returns, so the third one must not have died.
        if self.no_deaths_while_cut && !self.cut.is_empty() {
            return false;
        }
        let left =
            view.voters().filter(|voter| voter.id != id && self.is_dependable(voter.id)).count();
        // The cluster can't continue without a usable copy. A durable replica returns with its own.
        let is_usable = |other| self.durable || !self.lacks_checkpoint_of_upgrade(other);
        let can_continue = |other| self.is_dependable(other) && is_usable(other);
        if !view.voters_with_objects().any(|member| member.id != id && can_continue(member.id)) {
            return false;
        }
        // The leader alone may have logged a membership change that is under way.
        let quiet = agreed
            && view.members.len() == voters
            && self
                .nodes
                .iter()
                .all(|node| node.replica.is_none() || view.member(node.id).is_some());
        quiet && (2 * left > voters || voters == 2 && left == 1 && self.same_host)
    }

    /// Whether the cluster can lose the disk of this stopped node: all others are connected, have
    /// the same view, and are a majority without it. A learner counts as a voter here, because the
    /// leader may be promoting it. A lone voter that has just promoted the node can't continue
    /// without it, since it can't prove that the node has committed nothing.
    pub(crate) fn can_lose_disk(&self, node: usize) -> bool {
        let Some((view, agreed)) = self.view() else { return false };
        let id = self.nodes[node].id;
        let mut others = view.members.iter().filter(|(member, _)| member.id != id);
        let left = view.voters().filter(|voter| voter.id != id).count();
        let voters = left + usize::from(view.member(id).is_some());
        // The leader alone may have logged the removal of a silent member. That member commits the
        // entry with it when it returns, so the third one must not have lost its disk.
        let mut running = self.nodes.iter().filter_map(|node| node.replica.as_ref());
        agreed
            && running.all(|replica| replica.applied() >= self.latest_change)
            // Witnesses have no object to continue with.
            && view.voters_with_objects().any(|member| member.id != id)
            && !self.is_up(node)
            && self.is_fully_connected()
            && others.all(|(member, role)| *role == Role::Voter && self.is_dependable(member.id))
            && 2 * left > voters
    }

    /// Whether every member of the latest view is running or can be restarted.
    pub(crate) fn is_complete(&self) -> bool {
        let Some((view, _)) = self.view() else { return false };
        let is_there = |id| {
            let node = self.nodes.iter().find(|node| node.id == id);
            node.is_some_and(|node| node.replica.is_some() || node.disk.is_of(id))
        };
        view.members.iter().all(|(member, _)| is_there(member.id))
    }

    pub(crate) fn nodes(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn dump(&self) -> String {
        let mut text = format!("seed {}, same host: {}\n", self.seed, self.same_host);
        for (at, node) in self.nodes.iter().enumerate() {
            let status = node.replica.as_ref().map(Replica::status);
            text += &format!("node {at} {} stopped {:?}: {status:#?}\n", node.id, node.stopped);
        }
        text + &self.unfinished_lock_clients()
    }

    /// Applied index, digest and node of each member that has the object.
    pub(crate) fn digests(&self) -> Vec<(u64, u64, usize)> {
        self.nodes
            .iter()
            .enumerate()
            .filter_map(|(at, node)| {
                let status = node.replica.as_ref()?.status();
                status.view.as_ref()?.role(status.replica.id)?;
                if status.replica.witness {
                    return None;
                }
                Some((status.applied, status.digest, at))
            })
            .collect()
    }

    /// Whether all members have applied the same index and their workers are idle.
    pub(crate) fn has_converged(&self) -> bool {
        let digests = self.digests();
        let most = digests.iter().map(|(applied, ..)| *applied).max();
        digests.iter().all(|(applied, digest, _)| Some(*applied) == most && *digest != 0)
            && self.up().into_iter().all(|node| self.is_idle(node))
    }

    pub(crate) fn list_of(&self, node: usize) -> Vec<i64> {
        self.nodes[node].list.lock().unwrap().clone()
    }

    /// The list on the replica that has applied the most.
    pub(crate) fn list(&self) -> Vec<i64> {
        let applied = |node: &&Node| {
            let status = node.replica.as_ref().map(Replica::status)?;
            (!status.replica.witness).then_some(status.applied)
        };
        self.nodes.iter().max_by_key(applied).unwrap().list.lock().unwrap().clone()
    }
}

impl World {
    /// The differences that the replica on that node knows of, the latest first.
    pub(crate) fn differences(&self, node: usize) -> Vec<Difference> {
        self.nodes[node].replica.as_ref().unwrap().differences()
    }

    pub(crate) fn host_faults(&self, node: usize) -> Vec<HostFault> {
        self.nodes[node].replica.as_ref().unwrap().host_report().faults
    }

    /// What the disk of that node has no space for, with all changes that its store has yet to write.
    pub(crate) fn disk_needs(&self, node: usize) -> Refusing {
        self.nodes[node].replica.as_ref().unwrap().disk_status().unwrap().needs
    }

    /// How far the last entry of that node is ahead of the right time.
    pub(crate) fn time_ahead_ms(&self, node: usize) -> i64 {
        let entry_ms = self.nodes[node].replica.as_ref().unwrap().host_report().entry_ms;
        entry_ms.cast_signed() - (EPOCH_MS + self.now / 1000).cast_signed()
    }

    /// The latest term of any replica.
    pub(crate) fn term(&self) -> u64 {
        self.nodes.iter().filter_map(|node| node.replica.as_ref()).map(Replica::term).max().unwrap()
    }

    /// How often the present process on that node was repaired.
    pub(crate) fn repairs(&self, node: usize) -> u64 {
        self.nodes[node].replica.as_ref().unwrap().repair_count()
    }
}
