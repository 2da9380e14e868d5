//! Workers that host the counter. The calls of an entry take a fixed time together.

use std::collections::VecDeque;

use concoord_core::object::{Context, Object, Reply, Restore, Step as ObjectStep};
use concoord_core::peer::StepReport;
use concoord_core::replica::{CodeAction, Event, SavedChanges, WorkerAction};
use concoord_protocol::call::{CallId, Outcome, Refusal};
use concoord_protocol::code::UpgradeId;
use concoord_protocol::message::{HostedCall, StepProgress};
use concoord_protocol::unit::{Attempt, Culprit};
use concoord_protocol::value::{Arguments, Value};
use concoord_store::{NamedChanges, Table, Tables};

use super::cluster::{Cluster, Node, Step};
use super::golden_counter::{COUNTER, Counter};
use crate::list::version;

#[derive(Default)]
pub(super) struct Worker {
    queue: VecDeque<WorkerAction>,
    is_stalled: bool,
    /// The call that crashes each new process.
    crashing_call: Option<u64>,
    /// The counter is its only record.
    table: Table,
    /// The last entry that has changed the counter, if no checkpoint has followed.
    changed: Option<u64>,
    /// The upgrade whose migration has succeeded in the background.
    migrated: Option<UpgradeId>,
    is_migration_stalled: bool,
}

/// The key of the counter.
const KEY: &[u8] = b"o";

impl Cluster {
    pub(super) fn ask_worker(&mut self, node: usize, action: WorkerAction) {
        let worker = &mut self.node(node).worker;
        match &action {
            // The call to skip may be the call that crashes the worker, or wait in the queue.
            WorkerAction::SkipUnit(number, _) => {
                worker.crashing_call.take_if(|crashing| crashing == number);
                for request in &mut worker.queue {
                    if let WorkerAction::Apply { calls, .. } = request {
                        calls.retain(|call| call.number != *number);
                    }
                }
            }
            WorkerAction::Restore(_) | WorkerAction::Open(_) => {
                worker.crashing_call = None;
                worker.queue.retain(|request| matches!(request, WorkerAction::Read { .. }));
            }
            // The step is kept, but it crashes the next workers, too.
            WorkerAction::Limit(limits) if worker.crashing_call.is_some() && limits.decided > 0 => {
                self.print(format_args!("the worker of {node} crashes again"));
                return self.step(node, Event::WorkerStuck);
            }
            _ => {}
        }
        worker.queue.push_back(action);
        self.schedule(node, Step::Work);
    }

    /// Runs the next request of the worker.
    pub(super) fn work(&mut self, node: usize) {
        let counter = self.node(node).counter.clone();
        let worker = &mut self.node(node).worker;
        let finishes = worker.queue.front() == Some(&WorkerAction::Code(CodeAction::Finish));
        if worker.is_stalled
            || worker.crashing_call.is_some()
            || finishes && worker.is_migration_stalled
        {
            return;
        }
        let Some(mut request) = worker.queue.pop_front() else { return };
        let event = match request {
            WorkerAction::Apply { index, ref mut calls, .. } => {
                let mut done = Vec::new();
                while !calls.is_empty() {
                    let call = calls.remove(0);
                    if crashes(&call, node) {
                        worker.queue.push_front(request);
                        return self.crash_in(node, &call, done);
                    }
                    if call.step.call().is_some() {
                        worker.changed = Some(index);
                    }
                    done.push(StepProgress::Ended(call.number, run(counter.clone(), &call)));
                }
                Event::Done(done, None)
            }
            WorkerAction::Read { calls, .. } => {
                let read = |call: &HostedCall| {
                    let value = counter.read(call.step.label().1, &Arguments::default()).unwrap();
                    StepProgress::Ended(call.number, Outcome::Returned(value.encode().unwrap()))
                };
                Event::Done(calls.iter().map(read).collect(), None)
            }
            WorkerAction::Open(tables) => self.open_counter(node, tables),
            WorkerAction::SaveChanges(number, _) => self.save_changes(node, number),
            // This worker keeps no records in memory.
            WorkerAction::Stored(_) | WorkerAction::Limit(_) | WorkerAction::Compared(_) => {
                return self.work(node);
            }
            WorkerAction::Patch(_) => {
                unreachable!("no script has an object that can't be saved")
            }
            WorkerAction::Abstain(..) => unreachable!("no script has a verdict without a worker"),
            WorkerAction::Skip(_) | WorkerAction::Checkpoint(..) | WorkerAction::Restore(_) => {
                unreachable!("no script has a log of an old version")
            }
            WorkerAction::Code(action) => self.change_code(node, action),
            WorkerAction::SkipUnit(number, _) => {
                let skipped = Outcome::Refused(Refusal::ObjectCrashed);
                Event::Done(vec![StepProgress::Ended(number, skipped)], None)
            }
        };
        if !self.node(node).worker.queue.is_empty() {
            self.schedule(node, Step::Work);
        }
        self.step(node, event);
    }

    /// Reports the steps that are `done`, and that the worker can't get past `call`.
    fn crash_in(&mut self, node: usize, call: &HostedCall, done: Vec<StepProgress>) {
        self.node(node).worker.crashing_call = Some(call.number);
        let CallId { session, sequence } = call.step.label().0;
        let text = format!("the worker of {node} crashes at call {session}.{sequence}");
        self.print(format_args!("{text}, twice"));
        if !done.is_empty() {
            self.step(node, Event::Done(done, None));
        }
        let attempt = Attempt { step: call.first_token, skips: 0 };
        let report = StepReport { attempt, culprit: Some(Culprit::default()) };
        self.step(node, Event::VerdictNeeded(call.number, report));
    }

    fn open_counter(&mut self, node: usize, mut tables: Tables) -> Event {
        let Node { worker, counter, disk, .. } = self.node(node);
        (worker.table, worker.changed) = (tables.remove(&COUNTER.class).unwrap_or_default(), None);
        let record = disk.thread.store.reader().unwrap().get(&worker.table, KEY).unwrap();
        counter.restore(record.as_ref().map_or(&[0; 8], |it| &it.value)).unwrap();
        Event::Restored(Ok(()))
    }

    fn save_changes(&mut self, node: usize, number: u64) -> Event {
        let Node { worker, counter, .. } = self.node(node);
        let tables = [(COUNTER.class.clone(), worker.table.clone())].into();
        let mut changes = NamedChanges::default();
        if let Some(index) = worker.changed.take() {
            changes.of(&COUNTER.class).put(KEY, index, counter.snapshot());
            self.print(format_args!("the worker of {node} hands over the changed counter"));
        }
        Event::Changes(number, SavedChanges::Complete(tables, changes))
    }

    fn change_code(&mut self, node: usize, action: CodeAction) -> Event {
        let (text, event) = match action {
            CodeAction::Load(..) => ("loads the cluster's code", Event::Restored(Ok(()))),
            CodeAction::Prepare(migration) | CodeAction::Migrate(migration, _)
                if version(&migration.code) == node as i64 =>
            {
                ("fails to migrate", Event::Prepared(migration.id, Err("KeyError".into())))
            }
            CodeAction::Migrate(migration, _) => {
                self.node(node).worker.migrated = Some(migration.id);
                ("migrates its stored objects", Event::Migrated(migration.id, Ok(())))
            }
            CodeAction::Finish => {
                let id = self.node(node).worker.migrated.take().unwrap();
                ("migrates the objects that have changed since", Event::Prepared(id, Ok([].into())))
            }
            CodeAction::Prepare(migration) => {
                ("migrates a copy of its objects", Event::Prepared(migration.id, Ok([].into())))
            }
            CodeAction::Commit(..) => {
                ("switches to the new worker", Event::WorkerAvailable(Ok(())))
            }
            CodeAction::Convert(..) => unreachable!("no script changes the environment"),
            CodeAction::Abort => ("keeps the old worker", Event::WorkerAvailable(Ok(()))),
        };
        self.print(format_args!("{node} {text}"));
        event
    }

    pub(super) fn stall_worker(&mut self, node: usize, is_stalled: bool) {
        self.node(node).worker.is_stalled = is_stalled;
        self.schedule(node, Step::Work);
    }

    pub(super) fn stall_migration(&mut self, node: usize, is_stalled: bool) {
        self.node(node).worker.is_migration_stalled = is_stalled;
        self.schedule(node, Step::Work);
    }

    /// Changes the counter of one replica behind its back.
    pub(super) fn diverge(&mut self, node: usize) {
        self.node(node).counter.0.fetch_add(100, std::sync::atomic::Ordering::Relaxed);
    }
}

/// Whether the call crashes the worker of that node.
fn crashes(call: &HostedCall, node: usize) -> bool {
    let Some(call) = call.step.call() else { return false };
    let arguments = Arguments::decode(&call.arguments).unwrap();
    let only = arguments.keyword.iter().find(|(name, _)| name == "only");
    call.method == "crash"
        && only.is_none_or(|(_, only)| *only == Value::Int(i64::try_from(node).unwrap()))
}

fn run(mut counter: Counter, call: &HostedCall) -> Outcome {
    let mut value = Value::None;
    // Other steps, such as the end of a session, do not change a counter.
    if let Some(call) = call.step.call() {
        let mut effects = Vec::new();
        let mut context = Context::new(ObjectStep::default(), call.id, 0, &mut effects);
        let arguments = Arguments::decode(&call.arguments).unwrap();
        match counter.apply(&call.method, &arguments, &mut context).unwrap() {
            Reply::Value(returned) => value = returned,
            Reply::Encoded(_) | Reply::Parked { .. } => unreachable!("a counter returns a number"),
        }
    }
    Outcome::Returned(value.encode().unwrap())
}
