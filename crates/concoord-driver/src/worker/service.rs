//! The main loop of a worker: receives the requests of the replica, and serves them one by one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use concoord_convert::interface::PythonInterface;
use concoord_os::SharedPage;
use concoord_protocol::code::{Code, Sources};
use concoord_protocol::message::{FromWorker, HostedCall, StepProgress, ToWorker};
use concoord_protocol::platform::Platform;
use concoord_protocol::version::Version;
use concoord_protocol::worker::{SECRET_KEY, SECRET_TABLE, Salt};
use concoord_store::NamedChanges;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use super::checkpoints::Checkpoints;
use super::connection::{Connection, message};
use super::saving::{self, Pickled, Writer};
use crate::base::activity::{Activity, REPORT_INTERVAL};
use crate::batch::{Batch, BatchResult};
use crate::driver::{Driver, Entry};
use crate::objects::changes::Switch;
use crate::objects::patch;
use crate::objects::records::Records;
use crate::objects::saver::Saver;
use crate::old_versions::worker::{self as version1, Version1Host};
use crate::python::codec::Wire;
use crate::python::host::{Adopted, Host, Rules, Upgrade};
use crate::upgrade::migration;
use crate::upgrade::violations::Violations;

/// Which component currently holds the objects. That depends on the cluster version, which the
/// worker learns from the first request that needs the objects.
enum Holder {
    /// The cluster version is not known yet. Python's `Host` holds at most the object
    /// with which a cluster before version 6 starts.
    Host,
    Version1(Version1Host),
    Driver(Arc<Driver>),
}

/// What Python reports after it has imported the classes. `Loaded` in `_host/host.py` describes the
/// fields.
#[derive(FromPyObject)]
struct Loaded {
    interfaces: Vec<PythonInterface>,
    fingerprint: BTreeMap<String, String>,
    sources: BTreeMap<String, Vec<u8>>,
    warnings: Vec<String>,
    platform: BTreeMap<String, String>,
    needs_renewal: bool,
}

pub(super) struct Service<'py> {
    py: Python<'py>,
    host: Host,
    connection: Connection,
    records: Arc<Records>,
    activity: Arc<Activity>,
    last_report: Instant,
    holder: Holder,
    checkpoints: Checkpoints,
    version: Version,
    rules: Rules,
    /// By how many milliseconds operators have set the cluster's time back, as last passed to
    /// Python's `Host`.
    rewound_ms: u64,
    /// The salt that was last passed to Python's `Host`, as a part of the secret.
    salt: Option<Salt>,
    violations: Violations,
    /// The bytes that have arrived so far of a *patch*: changes that replace records of this
    /// worker.
    patch: Vec<u8>,
    /// Whether [`ToWorker::Revert`] has preceded the patch (the changes that replace records of
    /// this worker). The patch then also undoes the worker's other changes that the store does not
    /// have.
    reverts: bool,
}

impl<'py> Service<'py> {
    pub(super) fn new(py: Python<'py>, host: Host, connection: Connection) -> Self {
        Self {
            py,
            host,
            connection,
            records: Arc::default(),
            activity: Arc::default(),
            last_report: Instant::now(),
            holder: Holder::Host,
            checkpoints: Checkpoints::default(),
            version: Version::V1,
            rules: Rules::default(),
            rewound_ms: 0,
            salt: None,
            violations: Violations::default(),
            patch: Vec::new(),
            reverts: false,
        }
    }

    pub(super) fn run(mut self) -> PyResult<()> {
        loop {
            let limit = if self.activity.has_report() { Some(REPORT_INTERVAL) } else { None };
            if !self.connection.wait(self.py, limit)? {
                return Ok(());
            }
            self.finish_writers(Writer::is_closed)?;
            while let Some(request) = self.connection.next()? {
                self.activity.set_busy(matches!(request, ToWorker::Apply { .. }));
                if let ToWorker::Apply { calls, .. } | ToWorker::Read { calls, .. } = &request
                    && let Some(first) = calls.first()
                {
                    self.activity.begin_step(first);
                }
                self.serve(request)?;
                self.activity.set_idle();
                if self.connection.is_flush_due() {
                    self.send_report()?;
                    self.connection.flush(self.py)?;
                }
            }
            self.send_report()?;
        }
    }

    fn serve(&mut self, request: ToWorker) -> PyResult<()> {
        let py = self.py;
        match request {
            ToWorker::Apply { index, time_ms, rewound_ms, salt, clock_ms, version, calls } => {
                self.set_rewound(rewound_ms)?;
                self.set_salt(salt)?;
                self.apply(Entry { index, time_ms, clock_ms }, version, &calls)?;
            }
            ToWorker::Read { time_ms, rewound_ms, version, calls } => {
                self.set_rewound(rewound_ms)?;
                self.read(time_ms, version, &calls)?;
            }
            ToWorker::Observe { slow_step, slow_unit } => {
                self.connection.set_slow_step(slow_step);
                let page = SharedPage::at_end_of(&self.connection.pipe()?.into())?;
                self.activity.observe(page, slow_unit);
            }
            ToWorker::Skip(number, units) => self.activity.skip(number, units),
            ToWorker::Load { classes, sources, default_class, cache } => {
                self.records.connect(self.connection.pipe()?.into(), cache);
                let loaded = self.load(&classes, sources.as_ref(), &default_class);
                let answer = loaded.unwrap_or_else(|it| FromWorker::NotLoaded(message(py, &it)));
                self.connection.send(&answer);
            }
            ToWorker::Open => {
                self.finish_checkpoint()?;
                self.open()?;
                self.connection.send(&FromWorker::Restored(Ok(())));
            }
            ToWorker::SaveChanges(number, version) => self.save_changes(number, version)?,
            ToWorker::Stored(number) => self.records.set_stored(number),
            ToWorker::Compared(number) => self.checkpoints.set_compared(number),
            ToWorker::Patch(piece) if piece.is_empty() => self.apply_patch()?,
            ToWorker::Patch(piece) => self.patch.extend_from_slice(&piece),
            ToWorker::Revert => self.reverts = true,
            ToWorker::ExportPage(id, page) => {
                let driver = self.driver(page.version)?;
                driver.objects().host().prepare_export(py)?;
                let export = migration::export(py, driver.objects(), page);
                self.connection.fork(py, id, || export().map(Pickled::State))?;
            }
            ToWorker::MigratePage { id, time_ms, rewound_ms, salt, clock_ms, version } => {
                self.set_rewound(rewound_ms)?;
                self.set_salt(salt)?;
                let driver = self.driver(version)?;
                let upgrade = Upgrade { id: id.0, time_ms, clock_ms };
                self.connection.restore(py, |pipe| {
                    migration::migrate(py, driver.objects(), &mut self.violations, pipe, upgrade)
                })?;
            }
            ToWorker::CompareTypes(version) => {
                self.driver(version)?;
                self.connection.restore(py, |pipe| self.host.compare_types(py, pipe))?;
            }
            ToWorker::Snapshot(_)
            | ToWorker::Export(_)
            | ToWorker::Checkpoint(..)
            | ToWorker::Restore
            | ToWorker::Migrate { .. } => {
                let host = self.version1(version1::version_for(&request, self.version));
                version1::serve_dump(py, host, &mut self.connection, &request)?;
            }
        }
        Ok(())
    }

    fn set_rewound(&mut self, rewound_ms: u64) -> PyResult<()> {
        if self.rewound_ms != rewound_ms {
            self.rewound_ms = rewound_ms;
            self.host.set_rewound(self.py, rewound_ms)?;
        }
        Ok(())
    }

    fn set_salt(&mut self, salt: Option<Salt>) -> PyResult<()> {
        if self.salt != salt {
            self.salt = salt;
            self.host.set_secret(self.py, &self.secret())?;
        }
        Ok(())
    }

    fn apply(&mut self, entry: Entry, version: Version, calls: &[HostedCall]) -> PyResult<()> {
        let py = self.py;
        if self.is_version_1(version) {
            let host = self.version1(version)?;
            host.apply_all(py, &mut self.connection, &self.activity, entry, calls)?;
            return self.host.end_request(py);
        }
        let driver = self.driver(version)?;
        let objects = driver.objects();
        let start = Instant::now();
        let is_new_entry = entry.index != objects.index();
        if self.rules.saves_early && is_new_entry && Saver::is_early_save_due(objects) {
            // Send the answers of earlier calls first, so that they don't wait while objects are
            // saved.
            self.connection.flush(py)?;
            let is_skipped = calls.first().is_some_and(|call| call.step.is_skipped());
            Saver::save_early(py, objects, is_skipped)?;
        }
        let codec = &Wire(version);
        if Switch::is_on() {
            self.run_batch(&Batch { py, driver: &driver, codec }, entry, calls)?;
        } else {
            driver.begin_entry(py, entry, calls)?;
            let apply = |call: &HostedCall, to: &mut Vec<_>| driver.apply(py, codec, call, to);
            self.connection.answer_all(py, &self.activity, calls, apply, || driver.wake_at(py))?;
        }
        if Saver::take_checkpoint_due(py, objects, self.rules, start.elapsed())
            || self.checkpoints.has_grown(&self.connection)
        {
            self.connection.send(&FromWorker::CheckpointDue);
        }
        if Switch::is_on() { self.forget(&driver) } else { driver.end_request(py) }
    }

    fn run_batch(
        &mut self,
        batch: &Batch<'_, '_>,
        entry: Entry,
        calls: &[HostedCall],
    ) -> PyResult<()> {
        let run = || batch.run(entry, calls);
        let is_forgetting = Switch::get() == Switch::Forgetting;
        let BatchResult { records, progress, wake_at } =
            if is_forgetting { self.records.without_effect(run) } else { run() }?;
        if is_forgetting {
            self.records.apply(records);
        }
        self.connection.answer(self.py, progress, wake_at)
    }

    /// Replaces the driver, if the switch asks for that.
    fn forget(&mut self, driver: &Driver) -> PyResult<()> {
        if Switch::get() == Switch::Forgetting && self.checkpoints.open().is_none() {
            let next = Arc::new(driver.successor(self.py)?);
            self.host.activate(self.py, next.running())?;
            self.holder = Holder::Driver(next);
        }
        Ok(())
    }

    fn read(&mut self, time_ms: u64, version: Version, calls: &[HostedCall]) -> PyResult<()> {
        let py = self.py;
        if self.is_version_1(version) {
            let host = self.version1(version)?;
            host.read_all(py, &mut self.connection, &self.activity, time_ms, calls)?;
            return self.host.end_request(py);
        }
        let driver = self.driver(version)?;
        driver.begin_reads(py, time_ms, calls)?;
        let read = |call: &HostedCall, to: &mut Vec<_>| {
            let outcome = driver.read(py, &Wire(version), &call.step)?;
            to.push(StepProgress::Ended(call.number, outcome));
            Ok(())
        };
        self.connection.answer_all(py, &self.activity, calls, read, || driver.wake_at(py))?;
        driver.end_request(py)?;
        self.forget(&driver)
    }

    /// Sends the replica a report on the run times of recent requests, unless the last report was
    /// less than [`REPORT_INTERVAL`] ago.
    fn send_report(&mut self) -> PyResult<()> {
        if self.last_report.elapsed() < REPORT_INTERVAL || !self.activity.has_report() {
            return Ok(());
        }
        let mut failed_timers = 0;
        if let Holder::Driver(driver) = &self.holder {
            let objects = driver.objects();
            failed_timers =
                objects.wait_indexes().count_failed(self.py, &objects.classes().by_name)?;
        }
        let report = self.activity.take_report(failed_timers);
        self.connection.send(&FromWorker::Report(report.into()));
        self.last_report = Instant::now();
        Ok(())
    }

    fn load(
        &self,
        classes: &[String],
        sources: Option<&Sources>,
        default_class: &str,
    ) -> PyResult<FromWorker> {
        let sources =
            sources.map(|all| all.iter().map(|(path, text)| (&**path, &**text)).collect());
        let loaded: Loaded = self.host.load(self.py, classes, sources, default_class)?.extract()?;
        let fingerprint = self.host.with_marks(self.py, loaded.fingerprint)?;
        let interfaces = loaded.interfaces.into_iter().map(TryInto::try_into);
        let code = Code {
            fingerprint,
            interfaces: interfaces.collect::<PyResult<_>>()?,
            sources: loaded.sources.into_iter().map(|(path, text)| (path, text.into())).collect(),
        };
        Ok(FromWorker::Loaded {
            code,
            warnings: loaded.warnings,
            platform: Platform(loaded.platform),
            needs_renewal: loaded.needs_renewal,
        })
    }

    fn follow(&mut self, version: Version) -> PyResult<()> {
        if self.version != version {
            self.version = version;
            self.rules = Rules::follow(self.py, version)?;
            self.host.follow_rules(self.py, &self.secret())?;
        }
        Ok(())
    }

    /// Returns the key of the random numbers of methods: the cluster's secret, followed by the salt if
    /// there is one. The key is empty in cluster versions that have no secret.
    fn secret(&self) -> Vec<u8> {
        if !self.rules.has_secret {
            return Vec::new();
        }
        let mut found = self.records.get_stored(SECRET_TABLE, &[SECRET_KEY.into()]);
        let mut secret: Vec<u8> =
            found.pop().flatten().map(|record| record.value.into()).unwrap_or_default();
        secret.extend(self.salt.iter().flat_map(|salt| salt.0));
        secret
    }

    fn is_version_1(&self, version: Version) -> bool {
        version < Version::V2 && !matches!(self.holder, Holder::Driver(_))
    }

    /// Returns the Python object that holds the objects in cluster version 1, and makes it follow
    /// the rules of `version`. Fails if the driver already holds the objects.
    fn version1(&mut self, version: Version) -> PyResult<Version1Host> {
        let host = match &self.holder {
            Holder::Host => Version1Host::new(self.py, &self.host)?,
            Holder::Version1(host) => host.clone_ref(self.py),
            Holder::Driver(_) => {
                return Err(PyValueError::new_err(
                    "internal error: the worker got a request for cluster version 1, but it \
                     already stores its objects as records",
                ));
            }
        };
        self.holder = Holder::Version1(host.clone_ref(self.py));
        self.follow(version)?;
        host.follow_rules(self.py)?;
        Ok(host)
    }

    /// Returns the driver, set to the rules of `version`. If there is no driver yet, creates one,
    /// which takes over the objects that so far exist only in Python's memory.
    fn driver(&mut self, version: Version) -> PyResult<Arc<Driver>> {
        let driver = match &self.holder {
            Holder::Driver(driver) => Arc::clone(driver),
            Holder::Host => {
                self.open_with(version1::first_objects(self.py, &self.host, version)?)?
            }
            Holder::Version1(_) => {
                let objects = self.version1(Version::V2)?.take_objects(self.py)?;
                self.open_with(objects)?
            }
        };
        self.follow(version)?;
        driver.set_rules(self.rules);
        Ok(driver)
    }

    fn open_with(&mut self, objects: Vec<Adopted<'py>>) -> PyResult<Arc<Driver>> {
        let driver = self.open()?;
        for object in objects {
            driver.adopt(self.py, object)?;
            self.activity.restart_limit();
        }
        Ok(driver)
    }

    /// Creates a new driver that continues with the objects in the store. All objects in memory are
    /// dropped.
    fn open(&mut self) -> PyResult<Arc<Driver>> {
        let py = self.py;
        // Always open the driver under the rules of version 2, not under the version of the current
        // request. Replicas may get here with different requests, and must still do the same.
        self.follow(Version::V2)?;
        self.host.take_objects(py)?;
        self.records.reset();
        let host = Host(self.host.0.clone_ref(py));
        let driver = Driver::open(py, host, Arc::clone(&self.records), Arc::clone(&self.activity))?;
        let driver = Arc::new(driver);
        self.host.activate(py, driver.running())?;
        self.holder = Holder::Driver(Arc::clone(&driver));
        self.checkpoints.reset();
        Ok(driver)
    }

    fn save_changes(&mut self, number: u64, version: Version) -> PyResult<()> {
        let py = self.py;
        // Send the answers of earlier calls first, so that they don't wait for the checkpoint.
        self.connection.flush(py)?;
        // Wait for the previous checkpoint to end. Its outcome decides which objects this
        // checkpoint must save and load again.
        self.finish_checkpoint()?;
        // Send the result of the previous checkpoint now. Otherwise the replica would blame that
        // checkpoint if the worker crashes in this one.
        self.connection.flush(py)?;
        self.activity.begin_checkpoint(number);
        let driver = self.driver(version)?;
        self.checkpoints.begin(py, &driver, &mut self.connection, number)
    }

    fn apply_patch(&mut self) -> PyResult<()> {
        let changes = NamedChanges::decode(&std::mem::take(&mut self.patch));
        let mut changes = changes.ok_or_else(|| {
            PyValueError::new_err("internal error: the worker can't decode the records of a patch")
        })?;
        self.finish_checkpoint()?;
        // Send the result of the checkpoint now. Otherwise the replica would blame the checkpoint
        // if the worker crashes in this patch.
        self.connection.flush(self.py)?;
        if std::mem::take(&mut self.reverts) {
            changes = self.records.patch_to(changes);
        }
        let driver = self.driver(self.version)?;
        patch::apply(self.py, driver.objects(), &changes)?;
        let wake_at = driver.wake_at(self.py)?;
        self.connection.send(&FromWorker::Done { done: Vec::new(), wake_at });
        self.connection.send(&FromWorker::Patched);
        Ok(())
    }

    fn finish_checkpoint(&mut self) -> PyResult<()> {
        let open = self.checkpoints.open();
        self.finish_writers(|writer| Some(writer.id()) == open)
    }

    /// Waits for the forked processes that satisfy `is_wanted` to exit, and tells the replica how
    /// the writing of each has ended.
    fn finish_writers(&mut self, is_wanted: impl Fn(&Writer) -> bool) -> PyResult<()> {
        while let Some(writer) = self.connection.take_writer(&is_wanted) {
            let id = writer.id();
            let ended = writer.finish(self.py)?;
            if self.checkpoints.open() == Some(id)
                && let Holder::Driver(driver) = &self.holder
            {
                self.checkpoints.end(driver, &ended);
            }
            self.connection.send(&saving::answer(id, ended));
        }
        Ok(())
    }
}
