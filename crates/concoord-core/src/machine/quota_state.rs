//! The quotas in the state. `replica::space::quotas` describes the protocol.

use concoord_protocol::quota::{ChosenQuotas, Excess, PerQuota, Refusing};
use concoord_protocol::value::{Arguments, Exception, Value};
use serde::{Deserialize, Serialize};

/// Memory of a record of the state machine, besides its bytes. An entry of a `Map` takes this much,
/// and other records less.
pub(crate) const RECORD_BYTES: u64 = 550;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Quotas {
    /// `None` in version 1, and until the leader has measured a state from there or from a backup.
    pub(crate) limits: Option<PerQuota>,
    /// The usage that the leader has reported, as long as it exceeds a quota.
    above: Option<PerQuota>,
    /// The checkpoint of the last report.
    pub(crate) measured_at: u64,
    /// What is refused for lack of disk space. Version 3 encodes it beside the state.
    #[serde(skip)]
    pub(crate) disks: Refusing,
}

impl Quotas {
    /// Returns the limit for which the most calls are refused.
    pub(crate) fn excess(&self) -> Option<Excess> {
        let both = self.exceeded_quota().into_iter().chain(Excess::of_disks(self.disks));
        both.max_by_key(|excess| excess.refusing)
    }

    pub(crate) fn exceeded_quota(&self) -> Option<Excess> {
        Excess::of(self.above?, self.limits?)
    }

    /// Sets the quotas, unless there are any.
    pub(super) fn set_first(&mut self, limits: PerQuota) {
        self.limits.get_or_insert(limits);
    }

    /// Returns these quotas for other data, which the state has from the entry at that index on.
    pub(super) const fn unmeasured_since(self, index: u64) -> Self {
        Self { above: None, measured_at: index, ..self }
    }

    /// Records the usage at a checkpoint, unless a later one was reported.
    pub(super) fn report(&mut self, checkpoint: u64, usage: PerQuota) {
        if checkpoint >= self.measured_at {
            (self.measured_at, self.above) = (checkpoint, Some(usage));
            self.above = self.exceeded_quota().and(self.above);
        }
    }

    /// Carries out the request of an operator. A refusal for which no reason is left ends at once.
    pub(super) fn change(&mut self, arguments: &Arguments) -> Result<Value, Exception> {
        let chosen = ChosenQuotas::from_arguments(arguments).ok_or_else(|| {
            Exception::builtin("TypeError", "each quota is a size above 0, or None")
        })?;
        let limits = self
            .limits
            .ok_or_else(|| Exception::builtin("RuntimeError", "the cluster has no quotas yet"))?;
        self.limits = Some(chosen.or(limits));
        self.above = self.exceeded_quota().and(self.above);
        Ok(Value::None)
    }
}
