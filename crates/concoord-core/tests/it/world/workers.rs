//! Simulated workers that host the list. They take time, and some calls crash them.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use concoord_core::object::{Context, Object, Reply, Step};
use concoord_core::replica::{CodeAction, Event, WorkerAction};
use concoord_protocol::call::{CallId, Outcome, Refusal};
use concoord_protocol::error::ExternalError;
use concoord_protocol::message::{HostedCall, HostedStep, MethodCall, StepProgress};
use concoord_protocol::value::{Arguments, Value};
use concoord_protocol::version::Version;
use concoord_store::{Store, Table};

use super::hosted_objects::{HostedObjects, TABLE, name_of};
use super::migrations::Versions;
use super::worker_checkpoints::CheckpointProgress;
use super::{SimEvent, World};
use crate::list::List;

/// The number of the first call that a worker receives.
const FIRST_CALL: u64 = 1;

/// The process that hosts the list, if the replica does not host it itself.
#[derive(Default)]
pub(super) struct Worker {
    pub(super) requests: VecDeque<WorkerAction>,
    pub(super) working: bool,
    /// Whether the worker is paused.
    paused: bool,
    /// The call that crashes the worker each time.
    pub(super) crashing_call: Option<u64>,
    /// Iteration order of the sets in the state. It depends on the last restored state and on all
    /// calls since.
    pub(super) iteration_order: u64,
    pub(super) versions: Versions,
    pub(super) objects: HostedObjects,
    pub(super) checkpoints: CheckpointProgress,
}

impl Worker {
    pub(super) fn new(store: Store) -> Self {
        Self { objects: HostedObjects::new(store, Table::default()), ..Self::default() }
    }
}

impl World {
    pub(super) fn ask_worker(&mut self, node: usize, action: WorkerAction) {
        let worker = &mut self.nodes[node].worker;
        match action {
            WorkerAction::Skip(number) => {
                let skipped = Outcome::Refused(Refusal::ObjectCrashed);
                if worker.crashing_call == Some(number) {
                    worker.crashing_call = None;
                }
                for request in &mut worker.requests {
                    if let WorkerAction::Apply { calls, .. } = request {
                        calls.retain(|call| call.number != number);
                    }
                }
                let incarnation = self.nodes[node].incarnation;
                let done = Event::Done(vec![StepProgress::Ended(number, skipped)], None);
                self.schedule(self.now + 1, SimEvent::Input(node, incarnation, done));
            }
            // As in the server, this does not wait: a migration may need it.
            WorkerAction::Stored(number) => self.forget_changes(node, number),
            WorkerAction::Restore(_) | WorkerAction::Open(_) => {
                worker.crashing_call = None;
                worker.versions.cancel_migration();
                // As in the server, the worker first gets the latest code, and reads stay.
                let code = worker.requests.iter().rev().find_map(|request| match request {
                    WorkerAction::Code(CodeAction::Load(code, _) | CodeAction::Commit(code)) => {
                        Some(Arc::clone(code))
                    }
                    _ => None,
                });
                worker.requests.retain(|request| matches!(request, WorkerAction::Read { .. }));
                worker.requests.push_front(action);
                if let Some(code) = code {
                    worker
                        .requests
                        .push_front(WorkerAction::Code(CodeAction::Load(code, String::new())));
                }
            }
            action => worker.requests.push_back(action),
        }
        self.wake_worker(node);
    }

    /// Makes the node's worker skip the next appends and return plausible results. Results of later
    /// appends then differ from those of other replicas.
    pub(crate) fn skip_appends(&mut self, node: usize, appends: u64) {
        self.has_diverged = true;
        self.appends_to_skip.insert(node, appends);
    }

    /// Pauses or resumes the node's worker.
    pub(crate) fn pause_worker(&mut self, node: usize, paused: bool) {
        self.nodes[node].worker.paused = paused;
        self.wake_worker(node);
    }

    /// Reports that no worker can be started, with the reason, or that one runs again.
    pub(crate) fn set_hosting(&mut self, node: usize, result: Result<(), ExternalError>) {
        self.pause_worker(node, result.is_err());
        let incarnation = self.nodes[node].incarnation;
        self.schedule(self.now, SimEvent::Input(node, incarnation, Event::WorkerAvailable(result)));
    }

    /// Lets the worker crash, and each new one crash on the first call that it repeats.
    pub(crate) fn break_worker(&mut self, node: usize) {
        self.nodes[node].worker.crashing_call = Some(FIRST_CALL);
        let incarnation = self.nodes[node].incarnation;
        self.schedule(self.now, SimEvent::Input(node, incarnation, Event::CallCrashed(FIRST_CALL)));
    }

    /// Bytes of calls that the node's worker has not run.
    pub(crate) fn backlog_bytes(&self, node: usize) -> usize {
        let calls = self.nodes[node].worker.requests.iter().flat_map(|request| match request {
            WorkerAction::Apply { calls, .. } => calls.as_slice(),
            _ => &[],
        });
        calls.filter_map(|call| call.step.call()).map(|call| call.arguments.len()).sum()
    }

    pub(super) fn wake_worker(&mut self, node: usize) {
        let worker = &mut self.nodes[node].worker;
        if !worker.working
            && !worker.paused
            && worker.crashing_call.is_none()
            && !worker.requests.is_empty()
        {
            worker.working = true;
            let incarnation = self.nodes[node].incarnation;
            let slow = if self.random.chance(3) { 200_000 } else { 1_000 };
            let when = self.now + 20 + self.random.below(slow);
            self.schedule(when, SimEvent::Work(node, incarnation));
        }
    }

    /// Runs the worker's next request.
    pub(super) fn run_worker(&mut self, node: usize) {
        let slot = &mut self.nodes[node];
        slot.worker.working = false;
        let Some(request) = slot.worker.requests.pop_front() else { return };
        let list = List(Arc::clone(&slot.list));
        let event = match request {
            WorkerAction::Apply { index, time_ms, clock_ms, version, mut calls } => {
                if calls.is_empty() {
                    return self.wake_worker(node);
                }
                let call = calls.remove(0);
                if !calls.is_empty() {
                    let rest = WorkerAction::Apply { index, time_ms, clock_ms, version, calls };
                    slot.worker.requests.push_front(rest);
                }
                self.run_step(node, call, Step { index, time_ms, version, ..Step::default() })
            }
            WorkerAction::Read { calls, .. } => {
                let outcome = |HostedCall { number, step }: &HostedCall| {
                    let outcome = manage(&mut slot.worker.objects, step).unwrap_or_else(|| {
                        let value = list.read(step.label().1, &Arguments::default()).unwrap();
                        Outcome::Returned(value.encode().unwrap())
                    });
                    StepProgress::Ended(*number, outcome)
                };
                Event::Done(calls.iter().map(outcome).collect(), None)
            }
            WorkerAction::Snapshot(id) if self.has_sets => Event::SetsFound(id),
            WorkerAction::Snapshot(id) => {
                Event::Snapshot(id, Ok(slot.worker.objects.block(&list.0.lock().unwrap())))
            }
            WorkerAction::Checkpoint(id, _) => {
                let block = slot.worker.objects.block(&list.0.lock().unwrap());
                self.reload_sets(node);
                self.record("block reloaded");
                Event::Snapshot(id, Ok(block))
            }
            WorkerAction::Restore(block) => {
                self.open_objects(node, Table::default());
                *list.0.lock().unwrap() = self.nodes[node].worker.objects.restore(&block);
                self.reload_sets(node);
                Event::Restored(Ok(()))
            }
            WorkerAction::Open(mut tables) => {
                if !self.open_objects(node, tables.remove(TABLE).unwrap_or_default()) {
                    return;
                }
                Event::Restored(Ok(()))
            }
            WorkerAction::SaveChanges(number) => self.save_changes(node, number),
            WorkerAction::Code(action) => return self.change_code(node, action),
            WorkerAction::Skip(_) | WorkerAction::Stored(_) => unreachable!("these don't wait"),
        };
        let incarnation = self.nodes[node].incarnation;
        self.schedule(self.now, SimEvent::Input(node, incarnation, event));
        self.wake_worker(node);
    }

    fn run_step(
        &mut self,
        node: usize,
        HostedCall { number, step }: HostedCall,
        at: Step,
    ) -> Event {
        let slot = &mut self.nodes[node];
        slot.worker.versions.check(&step);
        let MethodCall { method, arguments, .. } = step.call().cloned().unwrap_or_default();
        let arguments = Arguments::decode(&arguments).unwrap();
        // The end of some sessions crashes the worker as well.
        let is_end = matches!(step, HostedStep::EndSession(it) if it.0.is_multiple_of(3));
        let is_poison = matches!(arguments.positional.first(), Some(Value::Int(..0)));
        if self.crash_on_poison.contains(&node) && (is_end || is_poison) {
            slot.worker.crashing_call = Some(number);
            if is_end {
                self.record("worker crashed on a session end");
            }
            return Event::CallCrashed(number);
        }
        self.has_run_poison |= is_poison;
        let appends_to_skip = self.appends_to_skip.get_mut(&node).filter(|left| **left > 0);
        let (objects, mut list) = (&mut slot.worker.objects, List(Arc::clone(&slot.list)));
        let outcome = manage(objects, &step).unwrap_or_else(|| {
            let before = list.0.lock().unwrap().len();
            let value = append(&mut list, appends_to_skip, (&method, &arguments), at);
            let list = list.0.lock().unwrap();
            if list.len() > before {
                objects.set_exists(name_of(step.object().unwrap()), true);
                // A block has no versions.
                objects.appended(&list, if at.version < Version::V2 { 0 } else { at.index });
            }
            Outcome::Returned(value.encode().unwrap())
        });
        if method == "append" {
            self.check_append(node, at.index);
        }
        Event::Done(vec![StepProgress::Ended(number, outcome)], None)
    }

    /// Whether the node's worker has nothing to do, or can't continue.
    pub(super) fn is_idle(&self, node: usize) -> bool {
        let worker = &self.nodes[node].worker;
        !worker.working && (worker.requests.is_empty() || worker.crashing_call.is_some())
    }

    /// Gives the sets the order that they have when they are loaded.
    pub(super) fn reload_sets(&mut self, node: usize) {
        let slot = &mut self.nodes[node];
        if self.has_sets {
            slot.worker.iteration_order = order_after(0, &List(Arc::clone(&slot.list)));
        }
    }

    fn check_append(&mut self, node: usize, index: u64) {
        let slot = &mut self.nodes[node];
        let list = List(Arc::clone(&slot.list));
        slot.worker.iteration_order = order_after(slot.worker.iteration_order, &list);
        self.check_order(node, index);
        if self.sends_upgrades {
            self.check_version(node);
        }
    }

    /// Checks that sets iterate in the same order on all nodes that have run the same calls,
    /// whether or not their state was restored from a snapshot.
    fn check_order(&mut self, node: usize, index: u64) {
        let slot = &self.nodes[node];
        let view = slot.replica.as_ref().and_then(|replica| replica.status().view);
        let Some(view) = view.filter(|_| self.has_sets && !self.sends_poison && !self.has_diverged)
        else {
            return;
        };
        let (order, calls) = (slot.worker.iteration_order, slot.list.lock().unwrap().len());
        let (other, first) =
            *self.iteration_orders.entry((view.cluster, index, calls)).or_insert((node, order));
        assert!(
            first == order,
            "the sets of nodes {node} and {other} differ after entry {index}\n{}",
            self.dump()
        );
    }
}

/// Runs a step, unless it is the call of a method.
fn manage(objects: &mut HostedObjects, step: &HostedStep) -> Option<Outcome> {
    let mut result = Value::None;
    match step {
        HostedStep::Call(_) => return None,
        HostedStep::Query(call, query) => return Some(objects.answer(&call.object, query)),
        HostedStep::Create(call) => drop(objects.set_exists(name_of(&call.object), true)),
        HostedStep::Remove(object) => drop(objects.set_exists(name_of(object), false)),
        HostedStep::Delete(call) => {
            result = Value::Bool(objects.set_exists(name_of(&call.object), false));
        }
        HostedStep::RemoveClass(class) => objects.move_class(class, None),
        // Other steps, such as the end of a session, do not change a list.
        _ => {}
    }
    Some(Outcome::Returned(result.encode().unwrap()))
}

/// Appends an item, or skips it and returns the result that an append would have returned.
fn append(
    list: &mut List,
    appends_to_skip: Option<&mut u64>,
    (method, arguments): (&str, &Arguments),
    step: Step,
) -> Value {
    if method == "length" {
        return list.read(method, arguments).unwrap();
    }
    if let Some(left) = appends_to_skip {
        *left -= 1;
        return Value::Int(list.0.lock().unwrap().len() as i64);
    }
    let mut effects = Vec::new();
    let mut context = Context::new(step, CallId::default(), 0, &mut effects);
    let Reply::Value(value) = list.apply(method, arguments, &mut context).unwrap() else {
        unreachable!("a list never waits")
    };
    value
}

/// The iteration order after the last append, if it was `before`; 0 for a state that was just
/// restored.
fn order_after(before: u64, list: &List) -> u64 {
    let mut hasher = DefaultHasher::new();
    let list = list.0.lock().unwrap();
    match before {
        0 => list.hash(&mut hasher),
        _ => (before, list.last()).hash(&mut hasher),
    }
    hasher.finish() | 1
}
