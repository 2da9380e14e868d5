//! Runs the calls of a transaction on the objects of this process, and undoes them if one fails.
//!
//! The calls change their objects at once, and an undo log records how to take that back. All else
//! waits for the commit: timers, what sessions hold, the replies to parked calls, and the changes for
//! watchers. The watchers then get all changes as if one step had made them.

use std::collections::BTreeMap;
use std::convert::Infallible;

use concoord_protocol::call::{Call, CallId, ObjectName, Outcome, Refusal};
use concoord_protocol::interface::INIT;
use concoord_protocol::operation::Operation;
use concoord_protocol::transaction;

use super::{Objects, Ran};
use crate::machine::applying::{Applying, RESULT_LIMIT, outcome_of};
use crate::machine::catalog::FoundClass;
use crate::machine::directory::ObjectId;
use crate::machine::quota_rules;
use crate::machine::state::State;
use crate::object::{Object, ObjectEffect, TransactionPhase, Undo};

/// The objects that a transaction may have changed. An object that is removed and created again has
/// another id then.
type UndoLog = BTreeMap<ObjectId, Touched>;

struct Touched {
    /// Whether the directory had the name. A watch gives a name to an object that does not exist.
    was_named: bool,
    was_configured: bool,
    before: Before,
    effects: Vec<ObjectEffect>,
    /// The name and the instance, if a call has removed the object.
    removed: Option<(ObjectName, Option<Box<dyn Object>>)>,
}

/// The object before the transaction.
enum Before {
    Absent,
    Snapshot(Vec<u8>),
    /// The object keeps what it needs to undo the calls.
    InObject,
}

impl Objects {
    /// Whether the objects of a class can be part of a transaction.
    pub(in crate::machine) fn can_undo(&self, class: &str) -> bool {
        self.fresh(class).is_some_and(|object| object.undo() != Undo::Impossible)
    }

    /// Runs the calls of the transaction with that id, all or none. Their classes can undo them.
    pub(in crate::machine) fn run_together(
        &mut self,
        at: &mut Applying<'_>,
        id: CallId,
        calls: &[(FoundClass<'_>, Call)],
    ) {
        let (mut log, mut recorded) = (UndoLog::new(), Vec::new());
        let Ok(outcome) = transaction::run(calls, |(class, call)| {
            let outcome = self.run_logged(at, &mut log, class.name(), call);
            let outcome = outcome.unwrap_or_else(|refusal| Some(Outcome::Refused(refusal)));
            if at.is_recording() && !class.interface.is_read_only(&call.method) {
                recorded.push((class.name(), call, outcome.clone()));
            }
            Ok::<_, Infallible>((call.method.as_str(), outcome))
        });
        let is_committed = matches!(outcome, Outcome::Returned(_));
        at.record_transaction(id, &outcome, &recorded);
        at.finish(id, outcome);
        if is_committed {
            log.into_iter().for_each(|(object, touched)| self.commit(at, object, touched));
        } else {
            // Later ids first: the name of a removed object must be free before it returns.
            log.into_iter().rev().for_each(|(object, it)| self.roll_back(at.state, object, it));
        }
    }

    /// Runs one call. Returns `None` if it would wait.
    fn run_logged(
        &mut self,
        at: &mut Applying<'_>,
        log: &mut UndoLog,
        class: &str,
        call: &Call,
    ) -> Result<Option<Outcome>, Refusal> {
        let known = at.state.directory.find(class, &call.object.name);
        // After a single call, an object in its initial state would be gone by now.
        let is_gone = |id: &ObjectId| log.contains_key(id) && self.is_unneeded(at.state, *id);
        let existing = self.get(known.filter(|id| !is_gone(id) && !self.is_hidden(at.state, *id)));
        let method = match (Operation::of(&call.method), existing) {
            (Some(Operation::Create), Some(object)) => {
                return Ok(Some(self.answer_creation(object, call)));
            }
            // The plan has found the object, if an earlier call has removed or emptied it.
            (Some(Operation::Create), None) => match quota_rules::refusal(at.state) {
                Some(refusal) => return Ok(Some(refusal)),
                None => INIT,
            },
            (Some(_), _) => {
                let existed = existing.and(known).is_some_and(|id| self.is_listed(at.state, id));
                if let Some(object) = known {
                    let name = ObjectName { class: class.into(), name: call.object.name.clone() };
                    let touched = self.touch(at.state, log, object, true);
                    touched.removed = Some((name, self.drop_instance(object)));
                    at.state.directory.remove(object);
                }
                return Ok(Some(outcome_of(Ok(existed))));
            }
            (None, _) => &call.method,
        };
        if self.classes.get(class).is_some_and(|class| class.interface().is_read_only(method)) {
            return Ok(Some(self.read(at.state, class, call, RESULT_LIMIT)));
        }
        let object = at.state.directory.find_or_add(class, &call.object.name)?;
        let touched = self.touch(at.state, log, object, known.is_some());
        let (ran, effects) = self.execute(at, (class, object), call, method);
        touched.effects.extend(effects);
        Ok(match ran {
            Ran::Ended(outcome) => Some(outcome),
            Ran::Parked(_) => None,
        })
    }

    /// Adds an object to the log before its first change.
    fn touch<'a>(
        &mut self,
        state: &State,
        log: &'a mut UndoLog,
        object: ObjectId,
        was_named: bool,
    ) -> &'a mut Touched {
        log.entry(object).or_insert_with(|| {
            let before = match self.instances.get_mut(&object) {
                None => Before::Absent,
                Some(instance) if instance.undo() == Undo::ByItself => {
                    instance.transaction(TransactionPhase::Begin);
                    Before::InObject
                }
                Some(instance) => Before::Snapshot(instance.snapshot()),
            };
            let was_configured = state.directory.configured.contains_key(&object);
            Touched { was_named, was_configured, before, effects: Vec::new(), removed: None }
        })
    }

    fn commit(&mut self, at: &mut Applying<'_>, object: ObjectId, touched: Touched) {
        if let (Before::InObject, Some(it)) = (&touched.before, self.instances.get_mut(&object)) {
            it.transaction(TransactionPhase::Commit);
        }
        self.apply_effects(at, object, touched.effects);
        if let Some((name, _)) = touched.removed {
            self.remove(at, object, &name);
        }
    }

    fn roll_back(&mut self, state: &mut State, object: ObjectId, touched: Touched) {
        let mut instance = self.drop_instance(object);
        if let Some((name, removed)) = touched.removed {
            state.directory.insert(object, name);
            instance = removed;
        }
        state.directory.configure(object, touched.was_configured);
        if !touched.was_named {
            state.directory.remove(object);
        }
        let Some(mut instance) = instance else { return };
        match touched.before {
            Before::Absent => return,
            Before::Snapshot(bytes) => instance.restore(&bytes).expect("it is its own snapshot"),
            Before::InObject => instance.transaction(TransactionPhase::RollBack),
        }
        self.items += instance.items();
        self.instances.insert(object, instance);
    }
}
