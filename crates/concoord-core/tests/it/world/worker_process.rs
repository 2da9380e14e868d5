//! The process of a worker, which runs the requests of the journal on the list.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use concoord_core::object::{Context, Object, Reply, Step};
use concoord_core::reconcile::PartialCheckpoint;
use concoord_core::replica::SavedChanges;
use concoord_protocol::call::{CallId, Outcome, Refusal, SessionId};
use concoord_protocol::message::{
    Emitted, FromWorker, HostedCall, HostedStep, MethodCall, SnapshotId, StepProgress, ToWorker,
};
use concoord_protocol::value::{Arguments, Value};
use concoord_protocol::version::Version;
use concoord_store::{NamedChanges, Table, Versioned};

use super::World;
use super::event_clients::EventClients;
use super::hosted_objects::{HostedObjects, NOISE, TABLE, name_of};
use super::recorded::notes_of;
use crate::list::List;

#[derive(Default)]
pub(super) struct WorkerProcess {
    pub(super) requests: VecDeque<ToWorker>,
    /// The dumps of the requests to restore one.
    pub(super) dumps: VecDeque<Bytes>,
    /// The answers that it has not sent yet.
    pub(super) answers: Vec<WorkerAnswer>,
    /// What forked processes are writing while calls continue.
    forked: VecDeque<WorkerAnswer>,
    /// The time that its next step takes, and how much of that has passed.
    pub(super) running: Option<(u64, u64)>,
    /// For how long it has loaded its objects.
    pub(super) loaded: u64,
    /// The skipped units of the steps that it has got, by their numbers.
    pub(super) skips: BTreeMap<u64, u32>,
    pub(super) objects: HostedObjects,
    /// The checkpoint whose changes are needed even if it fails.
    compared: Option<u64>,
    /// The pieces of a patch.
    patch: Vec<u8>,
    /// Whether that patch undoes all other changes.
    reverts: bool,
    /// Iteration order of the sets in the state. It depends on the last loaded state and on all
    /// calls since.
    iteration_order: u64,
}

/// What a second object does at each append. No client depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Noise {
    /// It stores the same on all replicas.
    Equal,
    /// It stores a random number, and no answer shows that.
    Stored,
    /// It stores a random number, and ends a call with it.
    Answered,
    /// It stores the same on all replicas, and leaves due timers unfired.
    TimersLeft,
}

/// What comes through the socket, or through a pipe.
pub(super) enum WorkerAnswer {
    Frame(FromWorker),
    Dump(SnapshotId, Bytes),
    Changes(u64, SavedChanges),
}

impl WorkerProcess {
    pub(super) fn new(objects: HostedObjects) -> Self {
        Self { objects, ..Self::default() }
    }

    pub(super) fn table(&mut self) -> Table {
        self.objects.records.source().table.clone()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.requests.is_empty() && self.answers.is_empty() && self.forked.is_empty()
    }

    pub(super) fn is_saving(&self) -> bool {
        self.is_at_checkpoint() || !self.forked.is_empty()
    }

    fn is_at_checkpoint(&self) -> bool {
        matches!(self.requests.front(), Some(ToWorker::SaveChanges(..) | ToWorker::Checkpoint(..)))
    }
}

impl World {
    /// Replaces the process by one without objects, which can read that table.
    pub(super) fn start_process(&mut self, node: usize, table: Table) {
        let objects = HostedObjects::new(self.store(node), table);
        self.nodes[node].worker.process = WorkerProcess::new(objects);
        // Otherwise the list belongs to the replica itself.
        if self.hosted {
            self.nodes[node].list.lock().unwrap().clear();
        }
    }

    /// Ends a forked process, or runs the next request or step. Breaks if the process crashes.
    pub(super) fn run_process(&mut self, node: usize) -> ControlFlow<()> {
        let process = &mut self.nodes[node].worker.process;
        let is_awaited = process.requests.is_empty() || process.is_at_checkpoint();
        if !process.forked.is_empty() && (is_awaited || self.random.chance(50)) {
            process.answers.extend(process.forked.pop_front());
        } else if let Some(request) = process.requests.pop_front() {
            let answer = self.serve(node, request)?;
            self.nodes[node].worker.process.answers.extend(answer.map(WorkerAnswer::Frame));
        }
        ControlFlow::Continue(())
    }

    fn serve(&mut self, node: usize, mut request: ToWorker) -> ControlFlow<(), Option<FromWorker>> {
        let list = List(Arc::clone(&self.nodes[node].list));
        let process = &mut self.nodes[node].worker.process;
        ControlFlow::Continue(match request {
            ToWorker::Apply { index, time_ms, version, ref mut calls, .. } => {
                let call = calls.remove(0);
                if !calls.is_empty() {
                    process.requests.push_front(request);
                }
                // The event may arrive although its step then crashes the worker.
                if let Some(emitted) = emitted(&call.step, &self.events) {
                    let done = vec![StepProgress::Emitted(call.number, Box::new(emitted))];
                    let frame = FromWorker::Done { done, wake_at: None };
                    process.answers.push(WorkerAnswer::Frame(frame));
                    if self.random.chance(30) {
                        self.read_answers(node);
                    }
                }
                let at = Step { index, time_ms, version, ..Step::default() };
                let ended = StepProgress::Ended(call.number, self.run_step(node, &call.step, at)?);
                let noise = self.make_noise(node, &call, index);
                let done = notes_of(&call).into_iter().chain(noise).chain([ended]).collect();
                Some(FromWorker::Done { done, wake_at: None })
            }
            ToWorker::Read { calls, .. } => Some(read_all(&mut process.objects, &list, &calls)),
            ToWorker::Snapshot(id) | ToWorker::Checkpoint(id, _) => {
                let dump = process.objects.dump(&list.0.lock().unwrap());
                process.forked.push_back(WorkerAnswer::Dump(id, dump));
                matches!(request, ToWorker::Checkpoint(..)).then(|| {
                    self.reload_sets(node);
                    self.record("dump reloaded");
                    FromWorker::Checkpointed(id, Ok(()))
                })
            }
            ToWorker::Restore => {
                let dump = process.dumps.pop_front().unwrap();
                self.restore_dump(node, &dump);
                Some(FromWorker::Restored(Ok(())))
            }
            ToWorker::Open => self.open_objects(node).then_some(FromWorker::Restored(Ok(()))),
            ToWorker::SaveChanges(number, _) => {
                self.read_answers(node);
                if self.crash_at_checkpoints.contains(&node) {
                    return ControlFlow::Break(());
                }
                self.save_changes(node, number);
                Some(FromWorker::Checkpointed(SnapshotId::Core(number), Ok(())))
            }
            ToWorker::Stored(number) => {
                self.forget_changes(node, number);
                None
            }
            ToWorker::Compared(number) => {
                process.compared = Some(number);
                self.record("worker compared");
                None
            }
            ToWorker::Patch(piece) => {
                let is_last = piece.is_empty();
                self.patch_objects(node, piece);
                is_last.then_some(FromWorker::Patched)
            }
            ToWorker::Revert => {
                process.reverts = true;
                None
            }
            other => unreachable!("the simulation has no request {other:?}"),
        })
    }

    fn make_noise(&mut self, node: usize, call: &HostedCall, index: u64) -> Option<StepProgress> {
        let noise = *self.noise.get(&node).filter(|_| call.step.label().1 == "append")?;
        let is_random = matches!(noise, Noise::Stored | Noise::Answered);
        let number = if is_random { self.random.number() } else { call.first_token };
        self.has_diverged |= noise != Noise::Equal;
        self.nodes[node].worker.process.objects.set_noise(number, index);
        if noise == Noise::TimersLeft {
            return Some(StepProgress::TimersLeft(call.number));
        }
        let answer = if noise == Noise::Answered { number } else { 0 };
        let outcome = Outcome::Returned(Value::Int(answer.cast_signed()).encode().unwrap());
        let nobody = CallId { session: SessionId(u64::MAX), sequence: call.first_token };
        Some(StepProgress::Woken(call.number, nobody, outcome))
    }

    fn run_step(&mut self, node: usize, step: &HostedStep, at: Step) -> ControlFlow<(), Outcome> {
        let slot = &mut self.nodes[node];
        slot.worker.versions.check(step);
        let MethodCall { method, arguments, .. } = step.call().cloned().unwrap_or_default();
        let arguments = Arguments::decode(&arguments).unwrap();
        // The end of some sessions crashes the worker as well.
        let is_end = matches!(step, HostedStep::EndSession(it) if it.0.is_multiple_of(3));
        let is_poison = matches!(arguments.positional.first(), Some(Value::Int(..0)));
        if slot.worker.is_broken || self.crash_on_poison.contains(&node) && (is_end || is_poison) {
            if is_end {
                self.record("worker crashed on a session end");
            }
            return ControlFlow::Break(());
        }
        self.has_run_poison |= is_poison;
        let appends_to_skip = self.appends_to_skip.get_mut(&node).filter(|left| **left > 0);
        let (objects, mut list) = (&mut slot.worker.process.objects, List(Arc::clone(&slot.list)));
        let outcome = manage(objects, step).unwrap_or_else(|| {
            let before = list.0.lock().unwrap().len();
            let value = append(&mut list, appends_to_skip, (&method, &arguments), at);
            let list = list.0.lock().unwrap();
            if list.len() > before {
                objects.set_exists(name_of(step.object().unwrap()), true);
                // A dump has no versions.
                objects.appended(&list, if at.version < Version::V2 { 0 } else { at.index });
            }
            Outcome::Returned(value.encode().unwrap())
        });
        if method == "append" {
            self.check_append(node, at.index);
        }
        ControlFlow::Continue(outcome)
    }

    /// Replaces the objects with the objects of a dump.
    pub(super) fn restore_dump(&mut self, node: usize, dump: &[u8]) {
        let slot = &mut self.nodes[node];
        let objects = &mut slot.worker.process.objects;
        objects.records.reset();
        objects.names.clear();
        *slot.list.lock().unwrap() = objects.restore(dump);
        self.reload_sets(node);
    }

    /// Loads the objects in the table. Returns whether they can be read.
    fn open_objects(&mut self, node: usize) -> bool {
        let slot = &mut self.nodes[node];
        match slot.worker.process.objects.read() {
            Ok((list, names)) => {
                (*slot.list.lock().unwrap(), slot.worker.process.objects.names) = (list, names);
                self.reload_sets(node);
                true
            }
            Err(error) => {
                self.pause_worker(node, true);
                self.report_store_error(node, error);
                false
            }
        }
    }

    /// Hands over the changed records, or keeps them for the next checkpoint.
    fn save_changes(&mut self, node: usize, number: u64) {
        self.reload_sets(node);
        let WorkerProcess { objects, compared, .. } = &mut self.nodes[node].worker.process;
        let (saved, what) = if self.has_unsaved_object && *compared == Some(number) {
            let changes = objects.records.changes().clone();
            let partial = PartialCheckpoint { tables: objects.tables(), changes };
            (SavedChanges::Partial("it can't be pickled".into(), partial), "checkpoint partial")
        } else if self.has_unsaved_object {
            (SavedChanges::Failed("it can't be pickled".into()), "checkpoint failed")
        } else if !self.random.chance(self.failed_checkpoints_percent) {
            let changes = objects.records.changes().clone();
            objects.records.hand_over(number);
            (SavedChanges::Complete(objects.tables(), changes), "changes saved")
        } else if self.random.chance(50) {
            (SavedChanges::Incomplete, "checkpoint incomplete")
        } else {
            (SavedChanges::Failed("no process can write large objects".into()), "checkpoint failed")
        };
        self.nodes[node].worker.process.forked.push_back(WorkerAnswer::Changes(number, saved));
        self.record(what);
    }

    fn patch_objects(&mut self, node: usize, piece: Bytes) {
        let process = &mut self.nodes[node].worker.process;
        if !piece.is_empty() {
            return process.patch.extend(piece);
        }
        let mut patch = NamedChanges::decode(&std::mem::take(&mut process.patch)).unwrap();
        let reverts = std::mem::take(&mut process.reverts);
        if reverts {
            match process.objects.records.patch_to(patch) {
                Ok(needed) => patch = needed,
                Err(error) => return self.report_store_error(node, error.downcast().unwrap()),
            }
        }
        for (table, changes) in &patch.0 {
            for (key, record) in changes.iter() {
                assert_eq!(key, NOISE, "only that differs at the same checkpoint");
                process.objects.records.set(table, key.clone(), record.cloned());
            }
        }
        self.record(if reverts { "worker reverted" } else { "worker patched" });
    }

    /// Returns the record of the noisy object, as the worker of a node has it now.
    pub(crate) fn noise_in_worker(&mut self, node: usize) -> Option<Versioned> {
        let records = &mut self.nodes[node].worker.process.objects.records;
        records.get(TABLE, &[NOISE.into()]).unwrap().remove(0)
    }

    /// Forgets the records that the store has. Now and then checks that the objects could leave the
    /// memory, too.
    fn forget_changes(&mut self, node: usize, number: u64) {
        let slot = &mut self.nodes[node];
        let objects = &mut slot.worker.process.objects;
        objects.records.stored(number);
        if !self.random.chance(20) {
            return;
        }
        match objects.read() {
            Ok((list, names)) => assert!(
                list == *slot.list.lock().unwrap() && names == objects.names,
                "the records of node {node} are not its objects"
            ),
            Err(error) => self.report_store_error(node, error),
        }
    }

    /// Gives the sets the order that they have when they are loaded.
    fn reload_sets(&mut self, node: usize) {
        let slot = &mut self.nodes[node];
        if self.has_sets {
            slot.worker.process.iteration_order = order_after(0, &List(Arc::clone(&slot.list)));
        }
    }

    fn check_append(&mut self, node: usize, index: u64) {
        let slot = &mut self.nodes[node];
        let list = List(Arc::clone(&slot.list));
        slot.worker.process.iteration_order =
            order_after(slot.worker.process.iteration_order, &list);
        self.check_order(node, index);
        if self.sends_upgrades {
            self.check_version(node);
        }
    }

    /// Checks that sets iterate in the same order on all nodes that have run the same calls,
    /// whether or not their state was restored from a snapshot.
    fn check_order(&mut self, node: usize, index: u64) {
        let slot = &self.nodes[node];
        let is_checked = self.has_sets
            && !self.sends_poison
            && self.unit_times.factor == 0
            && !self.has_diverged
            && index > slot.worker.repeats_until;
        let replica = slot.replica.as_ref().filter(|_| is_checked);
        let Some(view) = replica.and_then(|replica| replica.status().view) else { return };
        let (order, calls) = (slot.worker.process.iteration_order, slot.list.lock().unwrap().len());
        let (other, first) =
            *self.iteration_orders.entry((view.cluster, index, calls)).or_insert((node, order));
        assert!(
            first == order,
            "the sets of nodes {node} and {other} differ after entry {index}\n{}",
            self.dump()
        );
    }
}

fn read_all(objects: &mut HostedObjects, list: &List, calls: &[HostedCall]) -> FromWorker {
    let outcome = |HostedCall { number, step, .. }: &HostedCall| {
        let outcome = manage(objects, step).unwrap_or_else(|| {
            let value = list.read(step.label().1, &Arguments::default()).unwrap();
            Outcome::Returned(value.encode().unwrap())
        });
        StepProgress::Ended(*number, outcome)
    };
    FromWorker::Done { done: calls.iter().map(outcome).collect(), wake_at: None }
}

/// Returns the event of a step that appends an item.
fn emitted(step: &HostedStep, events: &EventClients) -> Option<Emitted> {
    let call = step.call().filter(|call| events.list_emits && call.method == "append")?;
    let item = Arguments::decode(&call.arguments).unwrap().positional.remove(0);
    let value = events.padded(item).encode().unwrap();
    Some(Emitted { object: call.object.clone(), value, place: 0 })
}

/// Runs a step, unless it is the call of a method.
fn manage(objects: &mut HostedObjects, step: &HostedStep) -> Option<Outcome> {
    let mut result = Value::None;
    match step {
        HostedStep::Call(_) => return None,
        HostedStep::Skipped => return Some(Outcome::Refused(Refusal::ObjectCrashed)),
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
