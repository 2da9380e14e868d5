//! Runs the steps that the replica asks for. The [documentation of the crate](crate) explains steps
//! and units.

use std::sync::Arc;

use concoord_protocol::call::{ObjectName, Outcome, Refusal};
use concoord_protocol::message::{HostedCall, HostedStep, MethodCall, StepProgress};
use concoord_protocol::operation::Operation;
use foldhash::HashSet;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use crate::background::cascades::Cascades;
use crate::background::maintenance::Maintenance;
use crate::background::session_ends::SessionEnds;
use crate::background::timer_calls;
use crate::background::timers::Timers;
use crate::base::activity::Activity;
use crate::base::classes::Key;
use crate::calls::client_call::ClientCall;
use crate::calls::functions::Running;
use crate::calls::transactions;
use crate::objects::changes::{self, Switch};
use crate::objects::records::Records;
use crate::objects::saver::{Saver, Unsaved};
use crate::objects::table::Objects;
use crate::objects::{freeing, index_entries, mappings, references};
use crate::old_versions::background::Version2;
use crate::operations::queries;
use crate::python::codec::{Codec, DONE, Failure};
use crate::python::host::{Adopted, Host, Rules};
use crate::runner::Runner;
use crate::runner::steps::{self, Seed, Step};
use crate::runner::unit::Reply;

/// The index of a log entry and its two times: `time_ms` is wall clock time, and `clock_ms` is log
/// time.
#[derive(Clone, Copy)]
pub(crate) struct Entry {
    pub(crate) index: u64,
    pub(crate) time_ms: u64,
    pub(crate) clock_ms: u64,
}

pub(crate) struct Driver {
    runner: Arc<Runner>,
    timers: Timers,
    session_ends: SessionEnds,
    version2: Version2,
}

impl Driver {
    /// Creates a driver that continues with the objects in `records`.
    pub(crate) fn open(
        py: Python<'_>,
        host: Host,
        records: Arc<Records>,
        activity: Arc<Activity>,
    ) -> PyResult<Self> {
        let runner = Arc::new(Runner::new(py, host, records, activity)?);
        let session_ends = SessionEnds::new(Arc::clone(&runner));
        Ok(Self {
            timers: Timers::new(Arc::clone(&runner), session_ends.clone()),
            session_ends,
            version2: Version2::new(Arc::clone(&runner)),
            runner,
        })
    }

    /// Prepares to run `calls`, which are steps of `entry`. The replica may send one entry in
    /// several requests, and this is called for each request. The due timers fire only with the
    /// first one.
    pub(crate) fn begin_entry(
        &self,
        py: Python<'_>,
        entry: Entry,
        calls: &[HostedCall],
    ) -> PyResult<()> {
        let runner = &self.runner;
        let first = calls.first();
        self.fetch(calls);
        runner.host().begin_entry(py, entry.index, entry.time_ms)?;
        runner.notes().set_wanted(first.is_some_and(|call| call.wants_notes));
        runner.context().set_times(entry.clock_ms, entry.time_ms);
        runner.context().set_first_token(first.map_or(0, |call| call.first_token));
        if entry.index == self.objects().index() {
            return Ok(());
        }
        self.objects().begin_entry(entry.index);
        freeing::free_due(self.objects(), self.clock_ms());
        let is_skipped = first.is_some_and(|call| call.step.is_skipped());
        if runner.rules().contains_failures {
            self.version2.reset();
            self.timers.begin_entry(py, is_skipped)?;
        } else {
            self.version2.begin_entry(py, &self.timers, &self.session_ends, is_skipped)?;
        }
        Cascades::new(py, runner).begin_new()
    }

    /// Runs a step, and appends to `to` what the replica must learn: the outcome, the events, and
    /// the woken calls.
    pub(crate) fn apply(
        &self,
        py: Python<'_>,
        codec: &dyn Codec,
        call: &HostedCall,
        to: &mut Vec<StepProgress>,
    ) -> PyResult<()> {
        let work = &call.step;
        let mut step = Step::begin(py, &self.runner, codec, call, to);
        self.catch_up_guards(py, work)?;
        step.add_woken()?;
        let key = called(work).and_then(|object| self.key(object));
        let mut with_unerased = Vec::new();
        if let Some(key) = &key {
            if matches!(work, HostedStep::Delete(_)) {
                timer_calls::load_for_removal(py, &self.runner, key);
            }
            self.catch_up(py, key, call_of(work))?;
            if call_of(work).method == Operation::Erase.method()
                && matches!(work, HostedStep::Delete(_))
            {
                with_unerased = references::with_unerased_removals(self.objects(), &key.class);
                self.runner.begin_cascade(key, true);
                self.runner.objects().headers().erase_below(key);
            }
        }
        step.begin_own_work()?;
        let reply = if let HostedStep::Query(..) = work {
            Reply::Ended(self.read(py, codec, work)?)
        } else if let HostedStep::Transaction(..) = work {
            self.catch_up_parts(py, work)?;
            Reply::Ended(transactions::run(py, &self.runner, codec, work)?)
        } else if work.call().is_some() {
            self.call(py, codec, work, key)
        } else {
            // An exception in one object's lock must not affect other objects, so it is only shown.
            // Use `display`, because `print` would end the process for a `SystemExit`.
            if let Err(error) = self.maintenance(py).run(codec, work, &mut step) {
                error.display(py);
            }
            Reply::Ended(DONE)
        };
        self.objects().learn_names(work.method_call());
        step.end_own_work(&reply)?;
        if !with_unerased.is_empty() {
            self.runner.host().warn_of_late_erasure(py, with_unerased)?;
        }
        let is_in_group = self.runner.savepoints().is_in_group();
        let mut cascades = Cascades::new(py, &self.runner);
        if !is_in_group {
            cascades.begin_new()?;
        }
        if matches!(work, HostedStep::Fire(_) | HostedStep::Wake) {
            cascades.resume()?;
        }
        if self.runner.rules().isolates_timers && self.objects().headers().has_overdue() {
            step.add_timers_left();
        }
        step.end(reply)?;
        if Switch::is_on() && !is_in_group {
            changes::end_step(py, self.objects())?;
        }
        Ok(())
    }

    pub(crate) fn begin_reads(
        &self,
        py: Python<'_>,
        time_ms: u64,
        calls: &[HostedCall],
    ) -> PyResult<()> {
        self.fetch(calls);
        self.runner.host().begin_reads(py, time_ms)
    }

    /// Answers a query about objects, or runs a read-only call that is not in the log.
    pub(crate) fn read(
        &self,
        py: Python<'_>,
        codec: &dyn Codec,
        step: &HostedStep,
    ) -> PyResult<Outcome> {
        let runner = &self.runner;
        steps::reseed(py, runner, &Seed::Read)?;
        let outcome = if let HostedStep::Query(call, query) = step {
            queries::answer(py, runner, codec, &call.object, query).map_err(Failure::Raised)
        } else if let Some(call) = step.call() {
            ClientCall { py, runner, codec, call }.read()
        } else {
            // The replica has marked the read as skipped, because the read has crashed earlier
            // workers or its method is blocked.
            Err(Failure::Refused(Refusal::ObjectCrashed))
        };
        let mut outcome = outcome.unwrap_or_else(|failure| codec.failure(py, failure));
        steps::add_warnings(py, runner, codec, &mut outcome)?;
        self.objects().learn_names(step.method_call());
        Ok(outcome)
    }

    pub(crate) fn end_request(&self, py: Python<'_>) -> PyResult<()> {
        self.runner.notes().set_wanted(false);
        if Switch::is_on() {
            changes::end_batch(py, self.objects())?;
        }
        self.runner.host().end_request(py)
    }

    /// Returns a driver that has only the records of this one, and the time. Tests use it to show
    /// that a driver keeps nothing else between two requests.
    pub(crate) fn successor(&self, py: Python<'_>) -> PyResult<Self> {
        let Self { runner, .. } = self;
        let host = Host(runner.host().0.clone_ref(py));
        let (records, activity) = runner.objects().surroundings();
        let next = Self::open(py, host, records, activity)?;
        next.set_rules(runner.rules());
        next.runner.context().set_times(self.clock_ms(), runner.context().time_ms());
        Ok(next)
    }

    /// Begins a checkpoint by saving the changed objects: see [`Saver::begin`].
    pub(crate) fn save(&self, py: Python<'_>, saver: &mut Saver) -> PyResult<Result<(), Unsaved>> {
        let runner = &self.runner;
        runner.objects().records().apply_patches();
        saver.begin(py, runner.objects(), runner.activity(), runner.rules(), self.clock_ms())
    }

    /// Adds an object that so far exists only in Python's memory, together with its `SortedDict`s.
    /// Only clusters before version 6 have such objects.
    pub(crate) fn adopt(&self, py: Python<'_>, adopted: Adopted<'_>) -> PyResult<()> {
        let Adopted { class_name, name, unstored } = adopted;
        let objects = self.objects();
        let key = Key::new(objects.classes().named(&class_name)?, &name);
        let object = objects.adopt(&key, &unstored.contents)?;
        mappings::adopt(objects, &object, &unstored.mappings, 1)?;
        drop(unstored);
        // Cluster version 1 did not check the keys of indexes. So an invalid key is only reported,
        // and its object is left out of the index.
        if let Err(error) = index_entries::update(py, objects, &object, |_, _| Ok(())) {
            error.display(py);
        }
        let Some(method) = &key.class.lost_hook_replacement else { return Ok(()) };
        timer_calls::call_hook(&self.runner, &key, method, PyTuple::empty(py), None)
    }

    pub(crate) fn objects(&self) -> &Objects {
        self.runner.objects()
    }

    pub(crate) fn runner(&self) -> &Runner {
        &self.runner
    }

    /// Returns the handle through which functions such as `concoord.get` reach this driver.
    pub(crate) fn running(&self) -> Running {
        Running::new(Arc::clone(&self.runner))
    }

    pub(crate) fn set_rules(&self, rules: Rules) {
        self.objects().set_rules(rules);
    }

    /// Returns the log time of the last entry.
    fn clock_ms(&self) -> u64 {
        self.runner.context().clock_ms()
    }

    /// Returns the log time at which the driver needs another entry for its background work, such
    /// as timers and the removal of the children of removed objects; `None` if it has no such work.
    pub(crate) fn wake_at(&self, py: Python<'_>) -> PyResult<Option<u64>> {
        let objects = self.objects();
        if objects.headers().find_cascade(objects.classes(), |_| true).is_some() {
            return Ok(Some(self.clock_ms() + 1));
        }
        let frees_at = objects.headers().next_free_at_ms();
        let frees_at = frees_at.map(|due| due.max(self.clock_ms() + 1));
        Ok([self.timers.wake_at(py)?, frees_at].into_iter().flatten().min())
    }

    /// Runs the call of a client. `key` identifies the called object, if that was looked up
    /// already.
    fn call(
        &self,
        py: Python<'_>,
        codec: &dyn Codec,
        work: &HostedStep,
        key: Option<Key>,
    ) -> Reply {
        let call = call_of(work);
        let client_call = ClientCall { py, runner: &self.runner, codec, call };
        match key.map_or_else(|| self.objects().classes().key(&call.object), Ok) {
            Ok(key) => client_call.run(work, &key),
            Err(error) => client_call.fail(error.into()),
        }
    }

    /// Runs the overdue timers of an object and its hooks for ended sessions, before `call` sees
    /// the object.
    fn catch_up(&self, py: Python<'_>, key: &Key, call: &MethodCall) -> PyResult<()> {
        self.runner.activity().mark_call(call);
        self.timers.fire_overdue(py, key)?;
        self.session_ends.call_lost_hook(py, key)
    }

    /// Runs the overdue timers and the hooks for ended sessions of all objects of a transaction,
    /// before the transaction begins. If they ran inside of it, they could be undone with it, or
    /// see only half of its changes.
    fn catch_up_parts(&self, py: Python<'_>, transaction: &HostedStep) -> PyResult<()> {
        let mut seen = HashSet::default();
        for part in transaction.parts() {
            if let Some(key) = called(part).and_then(|object| self.key(object))
                && seen.insert(key.clone())
            {
                self.catch_up(py, &key, call_of(part))?;
            }
        }
        Ok(())
    }

    /// Runs the overdue timers and the hooks for ended sessions of each object whose fencing token
    /// guards a call of this step. They may end a lease, and so make the token invalid.
    fn catch_up_guards(&self, py: Python<'_>, step: &HostedStep) -> PyResult<()> {
        for part in step.parts() {
            let Some(key) = guarding(part).and_then(|object| self.key(object)) else { continue };
            self.runner.activity().mark_call(call_of(part));
            self.session_ends.release_ended(py, &key)?;
            self.timers.fire_all_due(py, &key)?;
            self.session_ends.call_lost_hook(py, &key)?;
        }
        Ok(())
    }

    /// Reads ahead the records that these calls will need, in few requests to the store. These are
    /// the called objects, the objects that guard them, and the objects that the arguments probably
    /// name.
    fn fetch(&self, calls: &[HostedCall]) {
        let steps = || calls.iter().flat_map(|call| call.step.parts());
        let mut names: Vec<_> =
            steps().filter_map(called).chain(steps().filter_map(guarding)).collect();
        // Compare the names byte by byte. `==` would call `memcmp` even for an empty name, which is
        // slow on processors with AVX-512.
        names.dedup_by(|next, last| {
            next.name.bytes().eq(last.name.bytes()) && next.class == last.class
        });
        let named = self.objects().named().predict(steps().filter_map(HostedStep::method_call));
        if names.len() + named.len() > 1 {
            // The store limits the size of its answer. So ask first for the objects that are
            // certainly needed, and last for those guessed from arguments.
            let called = names.into_iter().filter_map(|name| self.key(name));
            self.objects().fetch(&Vec::from_iter(called.chain(named)));
        }
    }

    /// Returns the key of an object; `None` if its class is not hosted.
    fn key(&self, object: &ObjectName) -> Option<Key> {
        self.objects().classes().key(object).ok()
    }

    fn maintenance<'py>(&self, py: Python<'py>) -> Maintenance<'_, 'py> {
        let Self { runner, timers, session_ends, version2 } = self;
        Maintenance { py, runner, timers, session_ends, version2 }
    }
}

/// Returns the object whose method the step calls for a client; `None` for any other kind of step.
pub(crate) fn called(step: &HostedStep) -> Option<&ObjectName> {
    step.method_call().map(|call| &call.object)
}

fn guarding(step: &HostedStep) -> Option<&ObjectName> {
    step.call()?.guard.as_ref().map(|guard| &guard.object)
}

const fn call_of(step: &HostedStep) -> &MethodCall {
    step.call().expect("the step is the call of a client")
}
