//! An election: one candidate leads at a time, and the others wait.

use std::sync::LazyLock;

use concoord_protocol::call::{CallId, Caller, SessionId};
use concoord_protocol::interface::{INIT, Interface};
use concoord_protocol::value::{Exception, Value};
use serde::{Deserialize, Serialize};

use super::interface_of;
use super::stored_value::StoredValue;
use super::wait_queue::{WaitQueue, Waiter};
use super::wait_timeout::WaitTimeout;
use crate::object::BoundCall;
use crate::object::{Context, Object, Output, Reply};

/// The name of the class.
pub const CLASS: &str = concoord_protocol::builtin::ELECTION;

/// An election. A candidate leads until it resigns or its session ends. Then the candidate leads
/// that has waited longest.
///
/// Each candidate has a value that describes it to others. The epoch of a leader is a fencing
/// token, so each epoch is greater than all earlier ones. The memory of the election grows with the
/// candidates and their values. Watchers receive `("lead", value, epoch)` and `("resign", epoch)`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Election {
    leader: Option<Leader>,
    /// The waiting candidates with their values. There are none while there is no leader.
    candidates: WaitQueue<StoredValue>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Leader {
    caller: Caller,
    epoch: u64,
    value: StoredValue,
}

static INTERFACE: LazyLock<&Interface> = LazyLock::new(|| interface_of(CLASS));

impl Election {
    fn campaign(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        let value = StoredValue::of_argument(call, 0)?;
        let timeout = WaitTimeout::of_wait(call, 1)?;
        match &mut self.leader {
            None => {
                let epoch = self.lead(context.caller, value, context);
                Ok(Reply::Value(epoch.into()))
            }
            // The caller leads already: only its value changes.
            Some(leader) if leader.caller == context.caller => {
                leader.proclaim(value, context);
                Ok(Reply::Value(leader.epoch.into()))
            }
            Some(_) => Ok(timeout.wait(context, || self.candidates.join(value, context))),
        }
    }

    fn lead(&mut self, caller: Caller, value: StoredValue, context: &mut Context<'_>) -> u64 {
        let leader = Leader { caller, epoch: context.token(), value };
        context.hold(caller.session);
        leader.notify(context);
        self.leader.insert(leader).epoch
    }

    /// Returns the leader.
    ///
    /// # Errors
    /// `RuntimeError` if the session of the caller does not lead.
    fn own_leadership(&mut self, context: &Context<'_>) -> Result<&mut Leader, Exception> {
        match &mut self.leader {
            Some(leader) if leader.caller.session == context.caller.session => Ok(leader),
            _ => Err(Exception::builtin("RuntimeError", "the caller does not lead")),
        }
    }

    /// Removes the leader. Returns its session.
    fn remove_leader(&mut self, context: &mut Context<'_>) -> Option<SessionId> {
        let leader = self.leader.take()?;
        context.notify(Value::Tuple(vec!["resign".into(), leader.epoch.into()]));
        Some(leader.caller.session)
    }

    fn pass_on(&mut self, context: &mut Context<'_>) {
        if let Some(waiter) = self.candidates.pop() {
            let epoch = self.lead(waiter.caller(), waiter.request, context);
            context.answer(waiter.call, Ok(epoch.into()));
        }
    }
}

impl Leader {
    fn proclaim(&mut self, value: StoredValue, context: &mut Context<'_>) {
        if self.value != value {
            self.value = value;
            self.notify(context);
        }
    }

    fn notify(&self, context: &mut Context<'_>) {
        context.notify(Output::tuple(["lead".into(), self.value.output(), self.epoch.into()]));
    }
}

impl Object for Election {
    fn interface(&self) -> &'static Interface {
        &INTERFACE
    }

    fn sends_changes(&self) -> bool {
        true
    }

    fn call(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        match call.method() {
            "campaign" => return self.campaign(call, context),
            "proclaim" => {
                let value = StoredValue::of_argument(call, 0)?;
                self.own_leadership(context)?.proclaim(value, context);
            }
            "resign" => {
                self.own_leadership(context)?;
                if let Some(session) = self.remove_leader(context) {
                    context.free(session);
                }
                self.pass_on(context);
            }
            INIT => {
                if let Some(session) = self.remove_leader(context) {
                    context.free(session);
                }
                for Waiter { call, .. } in self.candidates.take() {
                    context.answer(call, Ok(false.into()));
                }
            }
            _ => return Err(call.not_implemented()),
        }
        Ok(Reply::Value(Value::None))
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        let leader = self.leader.as_ref();
        Ok(match call.method() {
            "leader" => leader.map_or(Output::Value(Value::None), |leader| leader.value.output()),
            "epoch" => leader.map_or(Value::None, |leader| leader.epoch.into()).into(),
            "candidates" => {
                let values = self.candidates.iter().map(|waiter| waiter.request.output());
                Output::list(values, call.result_limit)?
            }
            "__str__" | "__repr__" => {
                let epoch = leader.map_or_else(|| "None".into(), |leader| leader.epoch.to_string());
                let waiting = self.candidates.len();
                Value::Str(format!("<DElection epoch={epoch} candidates={waiting}>")).into()
            }
            _ => return Err(call.not_implemented()),
        })
    }

    fn cancelled(&mut self, parked: CallId, _: &mut Context<'_>) {
        self.candidates.remove(parked);
    }

    fn lost(&mut self, session: SessionId, context: &mut Context<'_>) {
        if self.leader.as_ref().is_some_and(|leader| leader.caller.session == session) {
            self.remove_leader(context);
            self.pass_on(context);
        }
    }

    fn guards(&self, token: u64) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.epoch == token)
    }

    fn describe(&self) -> Vec<(&'static str, Value)> {
        let mut description = vec![("candidates", Value::from(self.candidates.len()))];
        if let Some(leader) = &self.leader {
            description.push(("leader", leader.value.value()));
            description.push(("session", leader.caller.session.0.into()));
            description.push(("epoch", leader.epoch.into()));
        }
        description
    }

    fn is_initial(&self) -> bool {
        self.leader.is_none() && self.candidates.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builtin::tests::harness::{ObjectHarness, caller};

    fn leader(harness: &mut ObjectHarness<Election>) -> Value {
        harness.returns(caller(9), "leader", vec![])
    }

    #[test]
    fn candidates_lead_one_after_another() {
        let mut harness = ObjectHarness::new(Election::default());
        assert_eq!(leader(&mut harness), Value::None);
        assert_eq!(harness.returns(caller(1), "campaign", vec!["a".into()]), Value::Int(2));
        let second = harness.waits(caller(2), "campaign", vec!["b".into()]);
        let third = harness.waits(caller(3), "campaign", vec!["c".into()]);
        let waiting = harness.returns(caller(9), "candidates", vec![]);
        assert_eq!(waiting, Value::List(vec!["b".into(), "c".into()]));
        harness.returns(caller(1), "resign", vec![]);
        assert_eq!(leader(&mut harness), "b".into());
        harness.end_session(2);
        assert_eq!(leader(&mut harness), "c".into());
        let epochs = [second, third].map(|call| match harness.result_of(call) {
            Some(Ok(Value::Int(epoch))) => *epoch,
            other => panic!("{other:?}"),
        });
        assert!(2 < epochs[0] && epochs[0] < epochs[1]);
        assert!(
            harness.object.guards(epochs[1] as u64) && !harness.object.guards(epochs[0] as u64)
        );
        let lead = |who: &str, epoch| Value::Tuple(vec!["lead".into(), who.into(), epoch]);
        let resign = |epoch| Value::Tuple(vec!["resign".into(), epoch]);
        let [second, third] = epochs.map(Value::Int);
        let notifications = [
            lead("a", Value::Int(2)),
            resign(Value::Int(2)),
            lead("b", second.clone()),
            resign(second),
            lead("c", third),
        ];
        assert_eq!(harness.notified, notifications);
    }

    #[test]
    fn leader_keeps_epoch_when_it_changes_value() {
        let mut harness = ObjectHarness::new(Election::default());
        let epoch = harness.returns(caller(1), "campaign", vec!["a".into()]);
        assert_eq!(harness.returns(caller(1), "campaign", vec!["b".into()]), epoch);
        assert_eq!((leader(&mut harness), harness.hold_count(1)), ("b".into(), 1));
        harness.returns(caller(1), "proclaim", vec!["c".into()]);
        assert_eq!(leader(&mut harness), "c".into());
        for (method, arguments) in [("resign", vec![]), ("proclaim", vec!["d".into()])] {
            let words = ("RuntimeError".into(), "the caller does not lead".into());
            assert_eq!(harness.raises(caller(2), method, arguments), words);
        }
    }

    #[test]
    fn candidate_does_not_lead_after_timeout() {
        let mut harness = ObjectHarness::new(Election::default());
        harness.returns(caller(1), "campaign", vec![]);
        let arguments = vec!["b".into(), Value::Int(1)];
        let call = harness.waits(caller(2), "campaign", arguments);
        let at_once = vec!["c".into(), Value::Int(0)];
        assert_eq!(harness.returns(caller(3), "campaign", at_once), Value::Bool(false));
        harness.advance(1_000);
        assert_eq!(harness.result_of(call), Some(&Ok(Value::Bool(false))));
        harness.returns(caller(1), "__concoordinit__", vec![]);
        assert_eq!(harness.returns(caller(9), "epoch", vec![]), Value::None);
        assert_eq!((harness.hold_count(1), harness.hold_count(2)), (0, 0));
    }
}
