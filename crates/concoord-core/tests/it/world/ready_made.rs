//! A model of the ready-made classes: one stored file, whose text names the release that has written it.

use std::sync::Arc;

use bytes::Bytes;
use concoord_core::replica::{Event, WorkerAction};
use concoord_protocol::code::{Code, READY_MADE_FOLDER};
use concoord_protocol::fingerprint::Fingerprint;

use super::World;

fn file() -> String {
    format!("{READY_MADE_FOLDER}jobs.py")
}

impl World {
    /// Returns that code with the ready-made classes of the node's release.
    pub(super) fn with_ready_made(&self, node: usize, code: &Code) -> Code {
        let release = self.nodes[node].versions.max.to_string();
        let parts = code.fingerprint.parts().map(|(name, version)| (name.into(), version.into()));
        let parts = parts.chain([(file(), release.clone())]);
        let mut code = code.clone();
        code.fingerprint = Fingerprint::new(parts.collect()).unwrap();
        code.sources.insert(file(), release.into());
        code
    }

    /// Whether that code has the ready-made classes of another release than the node's.
    pub(crate) fn needs_renewal(&self, node: usize, code: &Code) -> bool {
        let release = Bytes::from(self.nodes[node].versions.max.to_string());
        code.sources.get(&file()).is_some_and(|stored| *stored != release)
    }

    /// Tells the replica whether the code that its worker has loaded needs a renewal.
    pub(super) fn check_ready_made(&mut self, node: usize, code: Arc<Code>) {
        let is_needed = self.needs_renewal(node, &code);
        let renewed = is_needed.then(|| Arc::new(self.with_ready_made(node, &code)));
        self.post(node, Event::ReadyMadeChecked { code, renewed });
    }

    /// Checks that no new call of a client runs with outdated classes, unless their renewal has failed.
    pub(super) fn check_renewed(&self, node: usize, action: &WorkerAction) {
        let (WorkerAction::Apply { version, calls, .. }
        | WorkerAction::Read { version, calls, .. }) = action
        else {
            return;
        };
        let slot = &self.nodes[node];
        let is_new_call =
            *version == slot.versions.max && calls.iter().any(|it| it.step.call().is_some());
        let is_outdated = self.needs_renewal(node, &slot.worker.versions.code);
        assert!(
            !is_new_call || !is_outdated || self.counts().contains_key("renewal failed"),
            "node {node} runs a call before the renewal\n{}",
            self.dump()
        );
    }

    /// Whether all running replicas have the ready-made classes of their release.
    pub(crate) fn is_renewed(&self) -> bool {
        self.up().into_iter().all(|node| {
            !self.needs_renewal(node, self.nodes[node].replica.as_ref().unwrap().code())
        })
    }
}
