//! Decides the branches of a request, and finds each reason why it could fail.
//!
//! All comparisons see the state before the request, even the comparisons of nested transactions. So
//! nothing changes before this is done, and nothing has to be undone.

use concoord_protocol::value::Value;

use super::key_reads::Fields;
use super::key_requests::{Compare, EntryPart, Put, Request};
use super::key_versions::At;
use super::{KeyRange, Keyspace, KeyspaceError};

/// Maximum number of keys and of their KiB in all ranges of a transaction. All other calls wait
/// while it runs.
const WORK_MAX: usize = 2_000_000;

/// How many times the keys of a sorted range count.
const SORT_PASSES: usize = 8;

/// How many times a put counts that stores the old value again. That allows 15 MiB of them.
const COPY_WEIGHT: usize = 128;

pub(super) enum KeyPlan {
    /// A request that is no transaction.
    Single(Request),
    Branch {
        succeeded: bool,
        steps: Vec<Self>,
    },
}

impl KeyPlan {
    pub(super) fn of(space: &Keyspace, request: Request) -> Result<Self, KeyspaceError> {
        let mut planner = Planner { space, work_left: None, range_error: None };
        if let Request::Put(put) = &request {
            // etcd checks the lease first only outside of transactions.
            planner.check_lease(put)?;
        }
        let plan = planner.plan(request)?;
        planner.range_error.map_or(Ok(plan), Err)
    }

    /// Runs its requests in order, and returns the result.
    pub(super) fn run(self, run: &mut dyn FnMut(Request) -> Fields) -> Fields {
        match self {
            Self::Single(request) => run(request),
            Self::Branch { succeeded, steps } => {
                let results: Vec<Value> = steps.into_iter().map(|it| it.run(run).into()).collect();
                Fields::default().with("succeeded", succeeded).with("results", results)
            }
        }
    }
}

struct Planner<'a> {
    space: &'a Keyspace,
    /// `None` outside of a transaction.
    work_left: Option<usize>,
    /// etcd reports it only if all puts are right.
    range_error: Option<KeyspaceError>,
}

impl Planner<'_> {
    fn plan(&mut self, request: Request) -> Result<KeyPlan, KeyspaceError> {
        let versions = &self.space.versions;
        match &request {
            Request::Range(range) => {
                let at = match &range.rest {
                    Some(rest) => versions.check_kept(rest.at.revision).map(|()| Some(rest.at)),
                    None => versions.at_revision(range.revision),
                };
                self.range_error = self.range_error.or_else(|| at.err());
                let at = at.unwrap_or_default();
                self.visit(&range.keys, at, if range.needs_sorting() { SORT_PASSES } else { 1 })?;
            }
            Request::Put(put) => {
                let keeps = put.value.is_none() || put.lease.is_none();
                if keeps && versions.find(&put.key, versions.now()).is_none() {
                    return Err(KeyspaceError::KeyNotFound);
                }
                self.check_lease(put)?;
                if put.value.is_none() {
                    self.visit(&KeyRange::new(&put.key, &[]), None, COPY_WEIGHT)?;
                }
            }
            Request::Delete(delete) => self.visit(&delete.keys, None, 1)?,
            Request::Txn(_) => {}
        }
        let Request::Txn(txn) = request else { return Ok(KeyPlan::Single(request)) };
        self.work_left.get_or_insert(WORK_MAX);
        txn.compare.iter().try_for_each(|compare| self.visit(&compare.keys, None, 1))?;
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare));
        let branch = if succeeded { txn.success } else { txn.failure };
        let steps = branch.into_iter().map(|it| self.plan(it)).collect::<Result<_, _>>()?;
        Ok(KeyPlan::Branch { succeeded, steps })
    }

    fn check_lease(&self, put: &Put) -> Result<(), KeyspaceError> {
        let lease = put.lease.filter(|id| *id != 0);
        lease.map_or(Ok(()), |id| self.space.leases.check(id, put.within.as_deref()))
    }

    /// Counts the work of looking at the keys in the range `keys`, multiplied by `times`.
    fn visit(
        &mut self,
        keys: &KeyRange,
        at: Option<At>,
        times: usize,
    ) -> Result<(), KeyspaceError> {
        let (versions, Some(left)) = (&self.space.versions, &mut self.work_left) else {
            return Ok(());
        };
        let mut weights = versions.weights(keys, at.unwrap_or_else(|| versions.now()));
        let rest = weights.try_fold(*left, |left, weight| left.checked_sub(weight * times));
        *left = rest.ok_or(KeyspaceError::TooManyKeys)?;
        Ok(())
    }

    /// Whether all keys of a comparison pass it. If there is none, the numbers count as 0.
    fn holds(&self, Compare { keys, target, holds, bytes, number }: &Compare) -> bool {
        let versions = &self.space.versions;
        let mut found = versions.range(keys, versions.now()).peekable();
        if found.peek().is_none() {
            return *target != EntryPart::Value && holds(0.cmp(number));
        }
        found.all(|change| holds(target.of(change).cmp(&(bytes, *number))))
    }
}
