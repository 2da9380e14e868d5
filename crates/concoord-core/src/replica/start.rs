//! How a replica gets its first state, unless it joins: from its disk, or by creating a cluster.

use concoord_protocol::quota::PerQuota;
use concoord_protocol::view::{Cause, ClusterId, Member, View};

use super::Replica;
use crate::error::FatalError;
use crate::format::durable::{Content, Recovered, Snapshot};
use crate::machine::Hosting;
use crate::raft::{Consensus, GENESIS, Random, Recovery, Replayed};
use crate::replica::base::Phase;
use crate::replica::events::{Action, CodeAction, Config};

impl Replica {
    /// Creates a durable replica after a restart, from the data that it has persisted.
    ///
    /// # Errors
    /// If the data is not valid.
    pub fn recover(
        config: Config,
        hosting: Hosting,
        recovered: Recovered,
    ) -> Result<Self, FatalError> {
        let mut this = Self::new(config, hosting);
        this.snapshots.recovered(&recovered.records, recovered.snapshot.size());
        let (recovery, snapshot) = Recovery::new(recovered)?;
        this.restore(&snapshot)?;
        this.base.applied_index = snapshot.index;
        // Apply the log up to the commit index that was persisted.
        for step in recovery.replayed() {
            match step {
                Replayed::Committed(committed) => this.apply(committed)?,
                Replayed::Solo(view) => {
                    if view.recovery_epoch > this.base.view().recovery_epoch {
                        this.base.machine.replace_view(view);
                        let index = this.base.applied_index;
                        let parts = &mut this.base.capturing(&mut this.actions);
                        this.snapshots.went_solo(index, parts);
                    }
                }
            }
        }
        let base = &mut this.base;
        let view = &base.machine.state().view;
        if view.voters().next().is_none() {
            return Err(FatalError::NoVoter);
        }
        let seed = Random(base.config().seed).next();
        base.consensus = Consensus::recover(recovery, view, base.id(), base.timing(), seed);
        if base.is_witness() {
            base.consensus.become_witness();
        }
        this.snapshots.replayed(&mut base.capturing(&mut this.actions));
        // Clients and peers of the time before the restart don't need these actions any more.
        this.actions.keep_for_worker();
        base.set_phase(Phase::Joined);
        this.peers.restarted(base.config());
        this.view_changed();
        this.check_overruled_skip();
        Ok(this)
    }

    /// Gives the cluster that this new replica is going to start the id of an earlier cluster.
    #[must_use]
    pub fn with_cluster_id(mut self, cluster: ClusterId) -> Self {
        let view = View { cluster, ..self.base.view().clone() };
        self.base.machine.replace_view(view);
        self
    }

    /// Starts a cluster whose only member is this replica. That of a founder is provisional.
    pub(super) fn bootstrap(&mut self) {
        if self.base.is_witness() {
            self.stop(Err(FatalError::WitnessWithoutCluster));
            return;
        }
        // Index and term after which the log starts.
        let mut start = (GENESIS, GENESIS);
        let backup = self.base.take_backup();
        // Start from a backup: keep its objects and sessions, but not its members.
        if let Some(backup) = &backup {
            let own = self.base.view().clone();
            if let Err(error) = self.restore(backup) {
                self.stop(Err(error.into()));
                return;
            }
            if self.base.machine.pending_upgrade().is_some() {
                self.actions.push(CodeAction::Abort.into());
            }
            self.base.machine.continue_backup(own, self.base.clock.wall_ms());
            start = (backup.index, backup.term);
            self.upgrades.snapshot_installed(self.base.facts(), &mut self.actions);
        }
        let base = &mut self.base;
        let founders = Some(base.config().founders.clone()).filter(|it| !it.is_empty());
        let founders =
            founders.map(|founders| (founders, self.peers.founding_version(base.facts())));
        // Alone, it would raise the version in a moment. The first entry needs that already, to skip
        // the revisions that the backup lacks.
        let raises = backup.is_some() && base.machine.state().has_store();
        let founders =
            founders.or_else(|| raises.then(|| (Vec::new(), base.config().member.versions.max)));
        base.machine.found(base.config().session_secret, base.fork(Cause::Started, 0), founders);
        if backup.is_none() {
            base.machine.set_first_quotas(base.config().quotas.above(PerQuota::default()));
        }
        let Member { id, durable, .. } = base.config().member;
        let seed = Random(base.config().seed).next();
        base.consensus = Consensus::bootstrap(id, base.timing(), seed, durable, start);
        base.applied_index = start.0;
        // No entry contains this state, so replicas that join need it as a snapshot.
        let with_tables = backup.as_ref().filter(|it| matches!(it.content, Content::Tables(_)));
        let state = with_tables
            .map_or_else(|| base.machine.capture().encode(), |backup| base.machine.rebase(backup));
        let content = backup.map(|backup| backup.content).unwrap_or_default();
        let first = Snapshot { index: start.0, term: start.1, state, content };
        self.snapshots.installed(&first, &mut base.capturing(&mut self.actions));
        if let Some(persist) = base.consensus.persist_initial_snapshot(first) {
            self.persist(persist);
        }
        self.base.set_phase(Phase::Joined);
        if !self.base.view().is_provisional() {
            self.actions.push(Action::NewCluster(self.base.view().cluster));
        }
        self.view_changed();
    }
}
