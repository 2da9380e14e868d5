//! The *environment* of each node, which stands for its Python and its packages, and the operator's
//! command that switches a cluster to another one.

use std::sync::Arc;
use std::time::Duration;

use concoord_protocol::call::ObjectName;
use concoord_protocol::classes::UpgradeRequest;
use concoord_protocol::code::{Code, Repeats};
use concoord_protocol::operation;

use super::World;
use super::clients::Submitted;
use crate::history::{Kind, Operation, VERSIONS};
use crate::list::{LIST, code, environment, in_environment, version};

impl World {
    /// Sets the environment in which the next process of a node starts.
    pub(crate) fn set_environment(&mut self, node: usize, environment: u8) {
        self.nodes[node].environment = environment;
    }

    pub(crate) fn environment_of(&self, node: usize) -> u8 {
        self.nodes[node].environment
    }

    pub(crate) fn awaits_upgrade(&self, node: usize) -> bool {
        self.nodes[node].replica.as_ref().is_some_and(|replica| replica.awaits_upgrade())
    }

    pub(crate) fn is_ready(&self, node: usize) -> bool {
        self.nodes[node].replica.as_ref().is_some_and(|it| it.status_without_digest().ready)
    }

    /// Returns the environment that the cluster needs; `None` if no replica runs.
    pub(crate) fn cluster_environment(&self) -> Option<u8> {
        self.latest_code().map(|code| environment(&code))
    }

    fn latest_code(&self) -> Option<Arc<Code>> {
        let with_code = (0..self.nodes.len()).filter(|node| !self.witnesses.contains(node));
        let replicas = with_code.filter_map(|node| self.nodes[node].replica.as_ref());
        replicas.max_by_key(|replica| replica.applied()).map(|replica| Arc::clone(replica.code()))
    }

    /// Makes an ordinary upgrade stay in the cluster's environment.
    pub(super) fn keep_environment(&self, request: &mut UpgradeRequest) {
        let present = self.latest_code().unwrap_or_default();
        request.code = in_environment(request.code.clone(), environment(&present));
        request.changes.replaces = Some(present.digest());
    }

    /// Requests a conversion to that environment.
    pub(crate) fn convert(&mut self, environment: u8, repeats: Repeats) -> Submitted {
        let present = self.latest_code().unwrap_or_default();
        let mut new_version = version(&present);
        if repeats == Repeats::Nothing {
            new_version = VERSIONS + self.history.len() as i64;
            let kind = Kind::Upgrade(new_version);
            self.history.push(Operation { kind, invoked: self.now, returned: None });
        }
        let code = in_environment(code(&LIST, new_version), environment);
        let mut request = UpgradeRequest::of(code, Duration::from_secs(3));
        request.changes.replaces = Some(present.digest());
        request.options.conversion = Some(repeats);
        let method = operation::Operation::Upgrade.method();

        let client = self.client();
        self.submit(client, ObjectName::default(), method, request.to_arguments())
    }
}
