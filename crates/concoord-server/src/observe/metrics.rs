//! The metrics of a replica. `docs/reference/metrics.md` lists them.
//!
//! The core reads no clock, so the server measures all durations: from an action of the core to the
//! event that completes it, and from a call to its reply.

mod histogram;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::rc::{Rc, Weak};
use std::time::Instant;

use concoord_core::replica::{Action, Event, WorkerAction};
use concoord_http::Exposition;
use concoord_protocol::activity::{Activity, RunTime};
use concoord_protocol::call::Call;
use concoord_protocol::difference::{Difference, DifferenceKind};
use concoord_protocol::history_query::HistoryUsage;
use concoord_protocol::host::{HostFault, HostReport};
use concoord_protocol::limits::CONNECTION_CALLS_MAX;
use concoord_protocol::message::Status;
use concoord_protocol::quota::{DiskStatus, Quota, QuotaStatus};
use concoord_protocol::retention::ArchiveStatus;
use concoord_protocol::token_report::TokenReport;
use concoord_protocol::view::RemovalReason;
use rustix::time::{ClockId, clock_gettime};

use self::histogram::{BOUNDS_US, Histogram, Stopwatch};
use super::worker_view::WorkerView;
use crate::archiver::Archiver;
use crate::date::{is_recent, wall_ms};
use crate::history::History;
use crate::hosting::monitor::Monitor;
use crate::node::replica_handle::ReplicaHandle;

/// Maximum number of methods with a histogram of their own. All further ones share one.
const METHODS_MAX: usize = 100;

/// The class and the method in the labels of that shared histogram.
const OTHER: &str = "other";

pub(crate) struct Metrics {
    replica: ReplicaHandle,
    pub(crate) worker: WorkerView,
    history: Option<Rc<History>>,
    archiver: Weak<RefCell<Archiver>>,
    /// The latencies of calls, by class and method.
    calls: RefCell<BTreeMap<String, BTreeMap<String, Rc<Histogram>>>>,
    turns: RefCell<TurnMetrics>,
    last_backup_ms: Cell<u64>,
}

#[derive(Default)]
struct TurnMetrics {
    duration: Histogram,
    worker: Stopwatch,
    disk: Stopwatch,
    leader_changes: u64,
    /// The last term that had a leader.
    leader_term: u64,
}

/// The unanswered calls of one connection: sequence number, time of arrival, and histogram.
#[derive(Default)]
pub(crate) struct OpenCalls(RefCell<VecDeque<(u64, Instant, Rc<Histogram>)>>);

impl Metrics {
    pub(crate) fn new(
        replica: ReplicaHandle,
        history: Option<Rc<History>>,
        archiver: Option<&Rc<RefCell<Archiver>>>,
        monitor: Rc<Monitor>,
    ) -> Self {
        let worker = WorkerView { replica: replica.clone(), monitor };
        let (calls, turns, last_backup_ms) = Default::default();
        let archiver = archiver.map(Rc::downgrade).unwrap_or_default();
        Self { replica, worker, history, archiver, calls, turns, last_backup_ms }
    }

    pub(crate) fn archive(&self) -> Option<ArchiveStatus> {
        Some(self.archiver.upgrade()?.borrow().status())
    }

    pub(crate) fn record_backup(&self) {
        self.last_backup_ms.set(wall_ms());
    }

    pub(crate) fn call_received(&self, call: &Call, open: &OpenCalls) {
        let Some(histogram) = self.histogram_of(call) else { return };
        let mut open = open.0.borrow_mut();
        // A call that is sent twice gets only one reply, which leaves an entry behind. So drop the
        // oldest entry when the list is full.
        if open.len() == CONNECTION_CALLS_MAX {
            open.pop_front();
        }
        open.push_back((call.sequence, Instant::now(), histogram));
    }

    /// Records the latency of a call that has ended or is parked.
    pub(crate) fn call_answered(&self, sequence: u64, open: &OpenCalls) {
        let mut open = open.0.borrow_mut();
        let at = open.iter().position(|(open, ..)| *open == sequence);
        if let Some((_, received, histogram)) = at.and_then(|at| open.remove(at)) {
            histogram.record(received.elapsed());
        }
    }

    /// Returns the histogram of the called method. Returns `None` for an unknown method, so that
    /// clients can't invent labels.
    fn histogram_of(&self, call: &Call) -> Option<Rc<Histogram>> {
        self.replica.with_interface(&call.object.class, |interface| {
            let mut calls = self.calls.borrow_mut();
            if let Some(known) = calls.get(&interface.class).and_then(|it| it.get(&call.method)) {
                return Some(Rc::clone(known));
            }
            interface.method(&call.method)?;
            let is_full = calls.values().map(BTreeMap::len).sum::<usize>() >= METHODS_MAX;
            let (class, method) =
                if is_full { (OTHER, OTHER) } else { (&*interface.class, &*call.method) };
            Some(Rc::clone(
                calls.entry(class.into()).or_default().entry(method.into()).or_default(),
            ))
        })
    }

    /// Returns [`Status::latencies`]. It omits special methods such as `__str__`, which the console
    /// calls by itself.
    pub(crate) fn latencies(&self) -> Vec<(u64, u64)> {
        let mut sums = BOUNDS_US.map(|bound| (bound, 0));
        for (method, histogram) in self.calls.borrow().values().flatten() {
            if !method.starts_with("__") {
                for ((_, sum), count) in sums.iter_mut().zip(histogram.counts()) {
                    *sum += count;
                }
            }
        }
        sums.into()
    }

    /// Stops the stopwatches of the disk writes and worker calls that these events complete.
    pub(crate) fn record_events(&self, events: &[Event], now: Instant) {
        let mut turns = self.turns.borrow_mut();
        for event in events {
            if let Event::Persisted(number) = event {
                turns.disk.stop_up_to(*number, now);
            } else if let Event::Done(steps, _) = event
                && let Some(last) = steps.last()
            {
                turns.worker.stop_up_to(last.number(), now);
            }
        }
    }

    /// Records a turn that has just ended. `leader_term` is the term, if it has a leader.
    pub(crate) fn record_turn(&self, start: Instant, actions: &[Action], leader_term: Option<u64>) {
        let now = Instant::now();
        let mut turns = self.turns.borrow_mut();
        turns.duration.record(now - start);
        for action in actions {
            if let Action::Persist(persist) = action {
                turns.disk.start(persist.number, now);
            }
        }
        if let Some(term) = leader_term.filter(|term| *term != turns.leader_term) {
            turns.leader_term = term;
            turns.leader_changes += 1;
        }
    }

    /// Starts a stopwatch if the worker gets the steps of an entry now.
    pub(crate) fn record_worker_request(&self, action: &WorkerAction) {
        if let WorkerAction::Apply { calls, .. } = action
            && let Some(last) = calls.last()
        {
            self.turns.borrow_mut().worker.start(last.number, Instant::now());
        }
    }

    /// Returns all metrics in the text format of Prometheus.
    pub(crate) fn to_text(&self, status: &Status, tokens: &TokenReport) -> String {
        let mut to = Exposition::default();
        add_status(status, &mut to);
        add_tokens(tokens, &mut to);
        add_host(&self.replica.host_report(), &mut to);
        add_differences(status, &self.replica.differences(), &mut to);
        let help = "How often this replica has taken the state of the leader.";
        to.counter("concoord_repairs_total", help, self.replica.repair_count());
        if let Some(quotas) = self.replica.quota_status() {
            add_quotas(&quotas, &mut to);
        }
        add_storage(self.replica.disk_status(), self.last_backup_ms.get(), &mut to);
        if let Some(archive) = self.archive() {
            add_archive(&archive, &mut to);
        }
        if let Some(history) = &self.history {
            add_history(&history.usage(), &mut to);
        }
        let turns = self.turns.borrow();
        let help = "Terms in which this replica has seen a leader.";
        to.counter("concoord_leader_changes_total", help, turns.leader_changes);

        let help = "1 if this replica's last attempt to save the hosted objects has failed.";
        to.gauge("concoord_snapshot_failing", help, u8::from(self.replica.is_snapshot_failing()));

        let help = "Readers of events that wait for an answer of this replica.";
        to.gauge("concoord_event_readers", help, self.replica.reader_count());

        let metric = to.gauges("concoord_queue_length", "Commands, entries or calls in a queue.");
        for (queue, length) in self.replica.queue_lengths() {
            metric.sample(&[("queue", queue)], length);
        }

        let name = "concoord_call_duration_seconds";
        let metric =
            to.histograms(name, "Time from the arrival of a call until it ends or is parked.");
        for (class, methods) in &*self.calls.borrow() {
            for (method, histogram) in methods {
                histogram.add_to(metric, &[("class", class), ("method", method)]);
            }
        }
        for (name, help, histogram) in [
            (
                "concoord_turn_duration_seconds",
                "Time to process a batch of events, including the calls of built-in objects.",
                &turns.duration,
            ),
            (
                "concoord_apply_duration_seconds",
                "Time until the worker has run the calls of an entry.",
                turns.worker.histogram(),
            ),
            (
                "concoord_disk_write_duration_seconds",
                "Time until a write to the log is persisted.",
                turns.disk.histogram(),
            ),
        ] {
            histogram.add_to(to.histograms(name, help), &[]);
        }
        add_activity(&self.worker.activity(), &mut to);
        add_process(&mut to);
        to.into_text()
    }
}

fn add_host(host: &HostReport, to: &mut Exposition) {
    let metric =
        to.gauges("concoord_host_fault", "1 if this replica's host has a fault with that cause.");
    for cause in HostFault::NAMES {
        let has_it = host.faults.iter().any(|fault| fault.name() == cause);
        metric.sample(&[("cause", cause)], u8::from(has_it));
    }
    let help = "How far the worker is behind the fastest one of a voter.";
    to.gauge("concoord_worker_behind_seconds", help, host.worker_behind.as_secs_f64());
    let help = "How far the clock is ahead of the majority; 0 within half a second.";
    to.gauge("concoord_clock_ahead_seconds", help, host.clock_ahead_ms as f64 / 1000.0);
}

/// The metrics need no token, so they don't name the clients.
fn add_tokens(tokens: &TokenReport, to: &mut Exposition) {
    let help = "Client names that use a token which ends within two weeks.";
    to.gauge("concoord_ending_tokens", help, tokens.ending.len());
    let help = "Clients whose token was refused within the last ten minutes.";
    to.gauge("concoord_refused_clients", help, tokens.refused.len());
}

fn add_differences(status: &Status, differences: &[Difference], to: &mut Exposition) {
    let help = "Kinds of differences between copies that were found within the last day.";
    to.gauge("concoord_differences", help, differences.len());
    let Some(view) = &status.view else { return };
    let removed = view.removed.iter().filter(|it| it.reason == RemovalReason::Diverged);
    let removed = removed.filter(|it| is_recent(it.at_ms)).count();
    let diverged = differences.iter().filter(|it| it.kind != DifferenceKind::SkipDuringSilence);
    let repaired: BTreeSet<_> = diverged.map(|difference| &difference.replica).collect();
    let help =
        "Replicas that were repaired or removed within the last day because they had diverged.";
    to.gauge("concoord_diverged_removals", help, removed + repaired.len());
}

fn add_status(status: &Status, to: &mut Exposition) {
    let replica = status.replica.id.to_string();
    let labels =
        [("version", env!("CARGO_PKG_VERSION")), ("class", &status.class), ("replica", &replica)];
    let metric = to.gauges("concoord_info", "The replica and what it runs.");
    metric.sample(&labels, 1);
    if let Some(view) = &status.view {
        to.gauge("concoord_members", "Members of the view.", view.members.len());
        to.gauge("concoord_voters", "Members that count in quorums.", view.voters().count());
        to.gauge("concoord_view_number", "Changes of the membership so far.", view.number);
        let failed = view
            .removed_unreplaced()
            .filter(|it| is_recent(it.at_ms))
            // Operators removed the others, or stopped them.
            .filter(|it| !matches!(it.reason, RemovalReason::Left | RemovalReason::Dismissed))
            .count();
        let help = "Members that failed, were removed within the last day, and are not back.";
        to.gauge("concoord_failed_members", help, failed);
    }
    let leads = status.leader == Some(status.replica.id);
    to.gauge("concoord_leader", "1 if this replica leads.", u8::from(leads));
    to.gauge(
        "concoord_ready",
        "1 if this replica serves calls, or does its part as a witness or while it awaits an upgrade.",
        u8::from(status.ready),
    );
    let help = "1 if this replica runs no methods, because its Python or packages don't fit.";
    to.gauge("concoord_awaits_upgrade", help, u8::from(status.awaits_upgrade()));
    let diverged = u8::from(!status.divergence.is_empty());
    to.gauge("concoord_diverged", "1 if this replica has diverged.", diverged);
    let help = "The last entry up to which all replicas returned the same results.";
    to.gauge("concoord_verified_index", help, status.verified_index);
    let witness = u8::from(status.replica.witness);
    to.gauge("concoord_witness", "1 if this replica is a witness.", witness);
    to.gauge("concoord_term", "The current term.", status.term);
    to.gauge("concoord_committed_index", "The last entry that is committed.", status.committed);
    to.gauge("concoord_applied_index", "The last entry that is applied.", status.applied);
    to.gauge("concoord_sessions", "Open sessions of the cluster.", status.sessions);
    to.gauge("concoord_connections", "Connections of clients to this replica.", status.connections);
    to.counter(
        "concoord_calls_total",
        "Calls that the cluster has applied since it was created.",
        status.calls,
    );
}

fn add_activity(activity: &Activity, to: &mut Exposition) {
    let help = "Time for which the worker had work.";
    to.counter("concoord_worker_busy_seconds_total", help, activity.busy.as_secs_f64());
    let help = "The age of the call, timer or hook that the worker is running.";
    let age = activity.running.as_ref().map_or(0.0, |it| it.age.as_secs_f64());
    to.gauge("concoord_running_unit_seconds", help, age);
    let help = "Workers that have hung or crashed in a call, timer or hook.";
    to.counter("concoord_interrupted_units_total", help, activity.interrupted);
    let help = "Calls that this replica has refused for overload.";
    to.counter("concoord_overload_refusals_total", help, activity.refused);
    let help = "Blocks of methods, by operators or after repeated failures.";
    to.gauge("concoord_blocked_methods", help, activity.restrictions.all_blocks().len());
    let help = "Objects that have failed timers.";
    to.gauge("concoord_objects_with_failed_timers", help, activity.failed_timers);
    let metric =
        to.gauges("concoord_class_bytes", "The records of a hosted class at the last checkpoint.");
    for (class, bytes) in &activity.class_bytes {
        metric.sample(&[("class", class)], *bytes);
    }
    let mut by_method = |name, help, value: fn(&RunTime) -> f64| {
        let metric = to.counters(name, help);
        for (it, time) in &activity.methods {
            metric.sample(&[("class", &it.class), ("method", &it.method)], value(time));
        }
    };
    let help = "Execution time of a hosted method, without the time that its calls have waited.";
    by_method("concoord_method_seconds_total", help, |time| time.total.as_secs_f64());
    let help = "How often a hosted method has run as a call, timer or hook.";
    by_method("concoord_method_runs_total", help, |time| time.count as f64);
}

fn add_storage(disk: Option<DiskStatus>, last_backup_ms: u64, to: &mut Exposition) {
    let help = "When this process has last sent a whole backup, or 0.";
    to.gauge("concoord_last_backup_timestamp_seconds", help, last_backup_ms / 1000);
    let Some(disk) = disk else { return };
    to.gauge("concoord_disk_size_bytes", "The size of the disk with the data folder.", disk.size);
    to.gauge("concoord_disk_free_bytes", "Its free space, with the replica's reserve.", disk.free);
    to.gauge("concoord_disk_room_bytes", "By how much the store may still grow.", disk.room);
}

fn add_archive(archive: &ArchiveStatus, to: &mut Exposition) {
    let help = "The time between two points of the archive.";
    to.gauge("concoord_archive_interval_seconds", help, archive.interval.as_secs_f64());
    let help = "1 if this replica's last attempt to use the archive has failed.";
    to.gauge("concoord_archive_failing", help, u8::from(archive.problem.is_some()));
    if let Some(lag) = archive.lag {
        let help = "At the leader: the age of the oldest change that is not archived.";
        to.gauge("concoord_archive_lag_seconds", help, lag.as_secs_f64());
    }
}

fn add_history(usage: &HistoryUsage, to: &mut Exposition) {
    to.gauge("concoord_history_limit_bytes", "The limit of the history.", usage.limit);
    to.gauge("concoord_history_bytes", "What the history and its index take.", usage.bytes);
    let help = "From this time on, the history has all records.";
    let name = "concoord_history_complete_since_timestamp_seconds";
    to.gauge(name, help, usage.complete_since_ms / 1000);
    let help = "How often a full, slow or failing disk has lost records of the history.";
    to.counter("concoord_history_failures_total", help, usage.failures);
}

fn add_quotas(status: &QuotaStatus, to: &mut Exposition) {
    for (name, help, bytes) in [
        ("concoord_quota_bytes", "The quotas of the cluster.", status.limits),
        ("concoord_quota_used_bytes", "The usage at the last checkpoint.", status.usage),
    ] {
        let metric = to.gauges(name, help);
        for quota in Quota::ALL {
            metric.sample(&[("quota", quota.name())], bytes.of(quota));
        }
    }
    let help = "1 if calls that add data are refused; 2 if all writes to hosted objects are, too.";
    to.gauge("concoord_quota_refusing", help, status.refusing as u8);
    to.gauge("concoord_store_records", "Records at the last checkpoint.", status.records);
}

fn add_process(to: &mut Exposition) {
    let cpu = clock_gettime(ClockId::ProcessCPUTime);
    let cpu_seconds = cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9;
    to.counter("process_cpu_seconds_total", "Processor time, user and system.", cpu_seconds);
    if let Some(bytes) = concoord_os::resident_bytes() {
        to.gauge("process_resident_memory_bytes", "Resident memory.", bytes);
    }
    if let Ok(files) = fs::read_dir(concoord_os::OPEN_FILES_FOLDER) {
        to.gauge("process_open_fds", "Open file descriptors.", files.count());
    }
}
