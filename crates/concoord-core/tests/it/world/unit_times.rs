//! How long the units of each worker take, and the crash record that a durable node keeps.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::time::Duration;

use concoord_core::journal::{CrashRecord, Evidence, EvidenceWriter};
use concoord_core::replica::Event;
use concoord_protocol::message::{FromWorker, HostedCall, ToWorker};
use concoord_protocol::value::{Arguments, Value};
use concoord_test::fake_worker;

use super::worker_process::WorkerAnswer;
use super::{Time, World};

pub(crate) const APPLY_TIMEOUT: Time = 2_000_000;

/// How often the supervisor reads the mark.
const OBSERVE_INTERVAL: Time = 25_000;

#[derive(Default)]
pub(crate) struct UnitTimes {
    /// The share of the appends that take time.
    pub(crate) percent: u64,
    /// The range of their usual times.
    pub(crate) usual: std::ops::Range<Time>,
    /// Each run takes from the usual time of its item up to this many times as long.
    pub(crate) factor: u64,
    /// Whether marks name their method, so that it gets penalties.
    pub(crate) names_method: bool,
    /// The limit of a unit, if it is not [`APPLY_TIMEOUT`].
    pub(crate) limit: Option<Time>,
    /// The share of the appends that never end.
    pub(crate) hanging_percent: u64,
    /// The item whose append never ends. If there is one, no other append takes time.
    pub(crate) hanging_item: Option<i64>,
    /// How long a new process loads objects, in its first append.
    pub(crate) loading: Time,
    /// How each read ends its process, if reads do.
    pub(crate) read_failure: Option<ReadFailure>,
    /// How long each request with reads takes in addition.
    pub(crate) reading: Time,
    /// How many reads of clients the worker of each node has run.
    pub(crate) reads: BTreeMap<usize, usize>,
    /// How much longer than usual a new process takes to start.
    pub(crate) start: Time,
    of_items: BTreeMap<i64, Time>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadFailure {
    Hang,
    Crash,
}

/// The evidence and the last externalized step.
#[derive(Clone, Default)]
pub(super) struct CrashFile(Rc<RefCell<(Evidence, u64)>>);

impl EvidenceWriter for CrashFile {
    fn write(&self, evidence: &Evidence, _sync: bool) {
        self.0.borrow_mut().0 = evidence.clone();
    }

    fn write_progress(&self, _step: u64) -> bool {
        true
    }
}

impl CrashFile {
    pub(super) fn open(&self) -> Rc<RefCell<CrashRecord>> {
        let (evidence, externalized) = self.0.borrow().clone();
        Rc::new(CrashRecord::open(Box::new(self.clone()), evidence, externalized, None).into())
    }
}

impl UnitTimes {
    pub(super) fn apply_timeout(&self) -> Duration {
        Duration::from_micros(self.limit.unwrap_or(APPLY_TIMEOUT))
    }
}

impl World {
    /// The node forgets which steps it has externalized.
    pub(crate) fn lose_crash_record(&mut self, node: usize) {
        self.nodes[node].crash_file = CrashFile::default();
    }

    /// The replica is about to perform the actions of a turn.
    pub(super) fn record_progress(&self, node: usize) {
        let node = &self.nodes[node];
        let step = node.replica.as_ref().unwrap().last_run_step();
        node.worker.record.borrow_mut().record_progress(step, Duration::ZERO);
        let externalized = &mut node.crash_file.0.borrow_mut().1;
        *externalized = step.max(*externalized);
    }

    /// Marks the next step, and lets some of its time pass. Breaks with that time, or with `None` at its
    /// time limit. Continues if the step can end now.
    pub(super) fn spend_time(&mut self, node: usize) -> ControlFlow<Option<Time>> {
        self.spend_time_in_failing_read(node)?;
        let worker = &mut self.nodes[node].worker;
        let Some(ToWorker::Apply { calls, .. }) = worker.process.requests.front() else {
            worker.journal.observe(None, Duration::ZERO);
            return ControlFlow::Continue(());
        };
        let (call, running) = (calls[0].clone(), worker.process.running.take());
        let (total, taken) = running.unwrap_or_else(|| (self.draw_time(&call), 0));
        let mut mark = fake_worker::mark(&call);
        if !self.unit_times.names_method {
            mark.unit.method.clear();
        }
        let (worker, time) = (&mut self.nodes[node].worker, OBSERVE_INTERVAL.min(total - taken));
        if let Some(attempt) = &mut mark.attempt {
            attempt.skips = worker.process.skips.get(&call.number).copied().unwrap_or(0);
        }
        if call.step.label().1 == "append" && worker.process.loaded < self.unit_times.loading {
            worker.process.loaded += OBSERVE_INTERVAL;
            worker.process.running = Some((total, taken));
            mark.is_loading = true;
            let passed = Duration::from_micros(OBSERVE_INTERVAL);
            let has_timed_out = worker.journal.observe(Some(mark), passed);
            return ControlFlow::Break(if has_timed_out { None } else { Some(OBSERVE_INTERVAL) });
        }
        if worker.journal.observe(Some(mark), Duration::from_micros(time)) {
            self.record("unit timed out");
            return ControlFlow::Break(None);
        }
        if time > 0 {
            worker.process.running = Some((total, taken + time));
            return ControlFlow::Break(Some(time));
        }
        if Duration::from_micros(total) > worker.journal.slow_step() {
            worker.process.answers.push(WorkerAnswer::Frame(FromWorker::Slow(call.number)));
            self.record("slow unit ended");
        }
        ControlFlow::Continue(())
    }

    /// The same as [`Self::spend_time`], if the next request has a read that fails.
    fn spend_time_in_failing_read(&mut self, node: usize) -> ControlFlow<Option<Time>> {
        let worker = &mut self.nodes[node].worker;
        let (Some(failure), Some(ToWorker::Read { calls, .. })) =
            (self.unit_times.read_failure, worker.process.requests.front())
        else {
            return ControlFlow::Continue(());
        };
        let Some(read) = calls.iter().find(|read| read.step.call().is_some()) else {
            return ControlFlow::Continue(());
        };
        let mark = fake_worker::mark(read);
        let id = mark.call;
        let has_timed_out =
            worker.journal.observe(Some(mark), Duration::from_micros(OBSERVE_INTERVAL));
        if has_timed_out || failure == ReadFailure::Crash {
            self.record("read ended a worker");
            self.post(node, Event::Reading(None));
            return ControlFlow::Break(None);
        }
        self.post(node, Event::Reading(Some(id)));
        ControlFlow::Break(Some(OBSERVE_INTERVAL))
    }

    fn draw_time(&mut self, call: &HostedCall) -> Time {
        let Self { unit_times, random, .. } = self;
        let UnitTimes { percent, usual, factor, hanging_percent, hanging_item, of_items, .. } =
            unit_times;
        let takes_time = *percent > 0 || hanging_item.is_some();
        if !takes_time {
            return 0;
        }
        let Some(call) = call.step.call() else { return 0 };
        let [Value::Int(item), ..] = Arguments::decode(&call.arguments).unwrap().positional[..]
        else {
            return 0;
        };
        if let Some(hanging) = *hanging_item {
            return if item == hanging { Time::MAX / 1000 } else { 0 };
        }
        let usual = *of_items.entry(item).or_insert_with(|| {
            if *hanging_percent > 0 && random.chance(*hanging_percent) {
                return Time::MAX / 1000;
            }
            u64::from(random.chance(*percent))
                * (usual.start + random.below(usual.end - usual.start))
        });
        // Mostly the extremes, which tell replicas apart.
        usual * [1, *factor, *factor, 1 + random.below(*factor)][random.below(4) as usize]
    }
}
