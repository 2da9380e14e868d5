//! The worker of each node: the real journal, and a model of the server's supervisor around it.
//!
//! In most runs a worker also crashes at random. No two such crashes hit the same request, since
//! the journal would take it for the culprit.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use concoord_core::journal::{
    CrashRecord, Journal, LastPartial, NextMessage, PartialChanges, PartialWriter,
};
use concoord_core::replica::{Event, WorkerAction};
use concoord_protocol::activity::WorkerReport;
use concoord_protocol::error::ExternalError;
use concoord_protocol::message::{ToWorker, read_message, take_frame};
use concoord_store::{Store, Table};

use super::hosted_objects::HostedObjects;
use super::migrations::Versions;
use super::unit_times::UnitTimes;
use super::worker_process::{WorkerAnswer, WorkerProcess};
use super::{SimEvent, Time, World};

/// The socket to a process buffers at most this many requests.
const SOCKET_REQUESTS: usize = 8;

/// A process reports its steps once they have taken this time.
const REPORT_TIME: Time = 50_000;

/// Hosts the list, if the replica does not do so itself.
#[derive(Default)]
pub(super) struct Worker {
    pub(super) record: Rc<RefCell<CrashRecord>>,
    last_partial: Rc<RefCell<LastPartial>>,
    pub(super) journal: Journal,
    pub(super) process: WorkerProcess,
    pub(super) versions: Versions,
    /// The Python and the packages of the replica's process.
    pub(super) environment: u8,
    /// A conversion repeats the steps up to this entry without their checkpoints, so sets have another
    /// order than in the first run of these steps.
    pub(super) repeats_until: u64,
    /// Whether the commit of a conversion has ended the worker with the old code.
    pub(super) is_halted: bool,
    /// Requests that wait for the switch to other code.
    pub(super) waiting: VecDeque<WorkerAction>,
    /// The size of each step whose result the replica lacks, by its number.
    pub(super) backlog: BTreeMap<u64, usize>,
    /// Whether the replica waits to learn that the code is loaded.
    pub(super) is_loading: bool,
    /// Whether each process crashes at its first step.
    pub(super) is_broken: bool,
    /// The crashes since a process last had nothing to do.
    crashes: u32,
    /// The step at which a process last crashed by chance.
    crashed_step: Option<u64>,
    starts_at: Time,
    /// The time of steps that the replica has no report of.
    step_time: Time,
    timed_steps: Vec<TimedStep>,
    is_scheduled: bool,
    is_paused: bool,
}

struct TimedStep {
    started_at: Time,
    taken: Time,
}

#[derive(Debug)]
pub(crate) struct RecentSteps {
    count: u64,
    pub(crate) time: Time,
}

impl RecentSteps {
    pub(crate) fn mean_time(&self) -> Option<Time> {
        self.time.checked_div(self.count)
    }
}

/// The file with the last partial checkpoint.
#[derive(Clone, Default)]
pub(super) struct PartialFile(Rc<RefCell<Option<Arc<PartialChanges>>>>);

impl PartialWriter for PartialFile {
    fn write(&self, changes: Option<Arc<PartialChanges>>) {
        self.0.replace(changes);
    }
}

impl Worker {
    pub(super) fn new(
        store: Store,
        record: Rc<RefCell<CrashRecord>>,
        partial_file: &PartialFile,
        times: &UnitTimes,
    ) -> Self {
        let process = WorkerProcess::new(HostedObjects::new(store, Table::default()));
        let kept = partial_file.0.borrow().clone();
        let last_partial = Rc::new(LastPartial::open(Box::new(partial_file.clone()), kept).into());
        let mut this = Self { record, last_partial, process, ..Self::default() };
        this.journal = this.new_journal(times);
        this
    }

    pub(super) fn new_journal(&self, times: &UnitTimes) -> Journal {
        let mut journal = Journal::new(times.apply_timeout(), Duration::MAX);
        journal.set_crash_record(Rc::clone(&self.record));
        journal.set_last_partial(Rc::clone(&self.last_partial));
        journal
    }

    /// Whether a process runs, because the code loads in this environment.
    pub(super) fn has_process(&self) -> bool {
        self.versions.environment == self.environment && !self.is_halted
    }

    /// Whether the process has run all requests of the journal.
    pub(super) fn has_caught_up(&self) -> bool {
        let waits = self.journal.has_failed() || self.journal.checkpoints().is_unstored();
        self.process.is_idle() && !waits
    }

    fn next_step(&self) -> Option<u64> {
        let ToWorker::Apply { calls, .. } = self.process.requests.front()? else { return None };
        Some(calls[0].number)
    }

    /// Whether the process has done all that it can, and the replica has the result of its next step.
    fn repeats_step(&self) -> bool {
        self.process.answers.is_empty()
            && self.next_step().is_some_and(|step| !self.backlog.contains_key(&step))
    }
}

/// What tests do.
impl World {
    /// Makes the node's worker skip the next appends and return plausible results. Results of later
    /// appends then differ from the results of other replicas.
    pub(crate) fn skip_appends(&mut self, node: usize, appends: u64) {
        self.has_diverged = true;
        self.appends_to_skip.insert(node, appends);
    }

    /// Pauses or resumes the node's worker.
    pub(crate) fn pause_worker(&mut self, node: usize, paused: bool) {
        self.nodes[node].worker.is_paused = paused;
        self.wake_worker(node);
    }

    /// Reports that no worker can be started, with the reason, or that one runs again.
    pub(crate) fn set_hosting(&mut self, node: usize, result: Result<(), ExternalError>) {
        self.pause_worker(node, result.is_err());
        self.post(node, Event::WorkerAvailable(result));
    }

    /// Lets the worker crash once.
    pub(crate) fn restart_worker(&mut self, node: usize) {
        self.replace_process(node);
        self.feed_worker(node);
    }

    /// Lets the worker crash, and each new one crash on the first call that it repeats.
    pub(crate) fn break_worker(&mut self, node: usize) {
        self.nodes[node].worker.is_broken = true;
        self.replace_process(node);
        self.feed_worker(node);
    }

    /// Bytes of calls that the node's worker has not run.
    pub(crate) fn backlog_bytes(&self, node: usize) -> usize {
        self.nodes[node].worker.backlog.values().sum()
    }

    /// Whether the node's worker has nothing to do, or can't continue.
    pub(super) fn is_idle(&self, node: usize) -> bool {
        let worker = &self.nodes[node].worker;
        worker.has_caught_up() && worker.waiting.is_empty() || worker.journal.has_failed()
    }
}

/// The supervisor.
impl World {
    pub(super) fn ask_worker(&mut self, node: usize, action: WorkerAction) {
        if let WorkerAction::Apply { calls, .. } = &action {
            for call in calls {
                let bytes = call.step.call().map_or(0, |call| call.arguments.len());
                self.nodes[node].worker.backlog.insert(call.number, bytes);
            }
        }
        self.enqueue_for_worker(node, action);
        self.feed_worker(node);
    }

    /// Passes on all requests that need not wait.
    pub(super) fn feed_worker(&mut self, node: usize) {
        self.pass_waiting(node);
        let worker = &mut self.nodes[node].worker;
        if !worker.has_process() {
            if worker.is_halted {
                worker.is_loading = false;
                worker.process.requests.clear();
                worker.process.answers.clear();
            }
            return self.wake_worker(node);
        }
        if self.nodes[node].worker.journal.is_invalid() {
            self.replace_process(node);
        }
        let Worker { journal, process, .. } = &mut self.nodes[node].worker;
        let mut frame = BytesMut::new();
        while process.requests.len() < SOCKET_REQUESTS {
            let next = journal.send(&mut frame);
            while let Some(written) = take_frame(&mut frame, usize::MAX).unwrap() {
                match read_message(&written).unwrap() {
                    ToWorker::Skip(number, units) => {
                        process.skips.insert(number, units.len() as u32);
                    }
                    request => process.requests.push_back(request),
                }
            }
            match next {
                NextMessage::Nothing => break,
                NextMessage::Frame => {}
                NextMessage::SaveState(request, _) => process.requests.push_back(request),
                NextMessage::RestoreState(dump) => {
                    process.dumps.push_back(dump);
                    process.requests.push_back(ToWorker::Restore);
                }
            }
        }
        if let Some(event) = journal.report_quarantined() {
            self.post(node, event);
        }
        self.wake_worker(node);
    }

    fn wake_worker(&mut self, node: usize) {
        let (incarnation, worker) = (self.nodes[node].incarnation, &mut self.nodes[node].worker);
        if worker.has_caught_up() {
            worker.crashes = 0;
        }
        let has_work =
            worker.is_loading || !worker.process.is_idle() && !worker.journal.is_holding();
        if has_work && !worker.is_paused && !std::mem::replace(&mut worker.is_scheduled, true) {
            let slow = worker.crashes == 0 && self.random.chance(3) && !self.is_steady;
            let time = 20 + self.random.below(if slow { 200_000 } else { 1_000 });
            // The rare pauses stay as they are.
            let slowness = if slow { 1 } else { self.slowness.get(&node).copied().unwrap_or(1) };
            let reads = matches!(worker.process.requests.front(), Some(ToWorker::Read { .. }));
            let taken = time * slowness + if reads { self.unit_times.reading } else { 0 };
            if worker.next_step().is_some() {
                worker.step_time += taken;
                worker.timed_steps.push(TimedStep { started_at: self.now, taken });
            }
            self.schedule(self.now + taken, SimEvent::Work(node, incarnation));
        }
    }

    /// Returns the steps that a worker has begun within the last `period`.
    pub(crate) fn recent_steps(&self, node: usize, period: Time) -> RecentSteps {
        let steps = self.nodes[node].worker.timed_steps.iter();
        let recent = steps.filter(|step| step.started_at + period >= self.now);
        let count = recent.clone().count() as u64;
        RecentSteps { count, time: recent.map(|step| step.taken).sum() }
    }

    /// Lets the process make progress, or crash.
    pub(super) fn run_worker(&mut self, node: usize) {
        let (incarnation, worker) = (self.nodes[node].incarnation, &mut self.nodes[node].worker);
        if self.now < worker.starts_at {
            let start = worker.starts_at;
            return self.schedule(start, SimEvent::Work(node, incarnation));
        }
        worker.is_scheduled = false;
        if worker.is_paused {
            return;
        }
        self.report_step_time(node);
        let worker = &mut self.nodes[node].worker;
        if !worker.has_process() {
            if std::mem::take(&mut worker.is_loading) {
                self.post(node, Event::NotLoaded("another environment".into()));
            }
            return;
        }
        if std::mem::take(&mut worker.is_loading) && !worker.journal.is_restoring() {
            self.post(node, Event::Restored(Ok(())));
        }
        let versions = &mut self.nodes[node].worker.versions;
        if self.has_ready_made && std::mem::take(&mut versions.is_unchecked) {
            let code = Arc::clone(&versions.code);
            self.check_ready_made(node, code);
        }
        let spent = self.spend_time(node);
        if let ControlFlow::Break(Some(time)) = spent {
            self.nodes[node].worker.is_scheduled = true;
            self.read_answers(node);
            return self.schedule(self.now + time, SimEvent::Work(node, incarnation));
        }
        if let Some(ToWorker::Read { calls, .. }) = self.nodes[node].worker.process.requests.front()
        {
            let of_clients = calls.iter().filter(|read| read.step.call().is_some());
            *self.unit_times.reads.entry(node).or_default() += of_clients.count();
        }
        if spent.is_break() || self.crashes_by_chance(node) || self.run_process(node).is_break() {
            self.replace_process(node);
        }
        // A process collects its answers for a while.
        if self.nodes[node].worker.process.requests.is_empty() || self.random.chance(50) {
            self.read_answers(node);
        }
        self.feed_worker(node);
    }

    fn report_step_time(&mut self, node: usize) {
        let step_time = &mut self.nodes[node].worker.step_time;
        if *step_time >= REPORT_TIME {
            let stepping = Duration::from_micros(std::mem::take(step_time));
            let report = WorkerReport { stepping, ..WorkerReport::default() };
            self.post(node, Event::WorkerReport(report.into()));
        }
    }

    /// No two such crashes hit the same request, since the journal would rightly take that for the culprit.
    fn crashes_by_chance(&mut self, node: usize) -> bool {
        let worker = &mut self.nodes[node].worker;
        let (percent, what) = match worker.crashes {
            0 if worker.process.is_saving() => (5, "worker crashed during a checkpoint"),
            0 => (1, "worker crashed"),
            1 if worker.repeats_step() => (10, "worker crashed while it repeated steps"),
            _ => return false,
        };
        let step = worker.next_step();
        let is_repeated = step.is_some() && step == worker.crashed_step;
        let crashes = self.workers_crash && self.random.chance(percent) && !is_repeated;
        if crashes {
            worker.crashed_step = step;
            self.record(what);
        }
        crashes
    }

    pub(super) fn read_answers(&mut self, node: usize) {
        for answer in std::mem::take(&mut self.nodes[node].worker.process.answers) {
            let Worker { journal, process, .. } = &mut self.nodes[node].worker;
            if journal.is_holding() {
                process.answers.push(answer);
                continue;
            }
            let event = match answer {
                WorkerAnswer::Frame(answer) => journal.receive(answer).unwrap(),
                WorkerAnswer::Dump(id, dump) => {
                    journal.receive_state(id, Ok(dump));
                    None
                }
                WorkerAnswer::Changes(number, saved) => journal.receive_changes(number, saved),
            };
            let changed = journal.take_changed_answer();
            self.deliver_from_journal(node, changed);
            self.deliver_from_journal(node, event);
        }
    }

    fn replace_process(&mut self, node: usize) {
        self.trace(node, || "the worker ends".into());
        let worker = &mut self.nodes[node].worker;
        let (table, event) = (worker.process.table(), worker.journal.worker_ended());
        worker.crashes += 1;
        worker.starts_at = self.now + self.unit_times.start + self.random.below(20_000);
        self.start_process(node, table);
        self.deliver_from_journal(node, event);
    }

    pub(super) fn deliver_from_journal(&mut self, node: usize, event: Option<Event>) {
        let Some(event) = event else { return };
        if let Event::Done(done, _) = &event {
            for done in done {
                self.nodes[node].worker.backlog.remove(&done.number());
            }
        }
        self.post(node, event);
    }

    pub(super) fn post(&mut self, node: usize, event: Event) {
        self.schedule(self.now, SimEvent::Input(node, self.nodes[node].incarnation, event));
    }
}
