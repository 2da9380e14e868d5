//! Serves the requests of the replica.

use std::collections::BTreeMap;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use concoord_os::SharedPage;
use concoord_protocol::call::ObjectName;
use concoord_protocol::code::{Code, Sources};
use concoord_protocol::fingerprint::Fingerprint;
use concoord_protocol::message::{
    CacheLimit, FromWorker, HostedCall, SnapshotId, StepProgress, ToWorker, Written,
};
use concoord_protocol::version::Version;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use super::connection::Connection;
use super::growth::Growth;
use super::saving::{self, Writer, unpicklable};
use super::version1::BlockHost;
use crate::driver::codec::Wire;
use crate::driver::exclusive::Exclusive;
use crate::driver::migration::Duplicates;
use crate::driver::objects::records::Records;
use crate::driver::objects::saver::{Saver, Unsaved};
use crate::driver::python::{Host, Rules};
use crate::driver::units::{REPORT_INTERVAL, Units};
use crate::driver::{Driver, Entry, migration};
use crate::interface::{self, InterfaceTuple};

/// The owner of the objects. The first request that needs them tells the cluster version.
enum Holder {
    /// The host has at most the default object, which it has created with its class.
    Host,
    Version1(Arc<BlockHost>),
    Driver(Arc<Driver>),
}

pub(super) struct Service<'py> {
    py: Python<'py>,
    host: Host,
    connection: Connection,
    records: Arc<Exclusive<Records>>,
    units: Arc<Exclusive<Units>>,
    last_report: Instant,
    holder: Holder,
    saver: Saver,
    version: Version,
    rules: Rules,
    writers: Vec<Writer>,
    /// The checkpoint whose changes one of these writes.
    open_checkpoint: Option<SnapshotId>,
    growth: Growth,
    duplicates: Duplicates,
}

impl<'py> Service<'py> {
    pub(super) fn new(py: Python<'py>, host: Host, connection: Connection) -> Self {
        let records = Arc::new(Exclusive::new(Records::new(None, CacheLimit::default())));
        let (holder, version) = (Holder::Host, Version::V1);
        let (saver, rules, writers, open_checkpoint, growth) = Default::default();
        Self {
            py,
            host,
            connection,
            records,
            units: Arc::default(),
            last_report: Instant::now(),
            holder,
            saver,
            version,
            rules,
            writers,
            open_checkpoint,
            growth,
            duplicates: Duplicates::default(),
        }
    }

    pub(super) fn run(mut self) -> PyResult<()> {
        loop {
            let limit = self.units.lock().has_report().then_some(REPORT_INTERVAL);
            if !self.connection.wait(self.py, &mut self.writers, limit)? {
                return Ok(());
            }
            self.finish_writers(|writer| writer.is_closed)?;
            while let Some(request) = self.connection.next()? {
                self.units.lock().set_busy();
                if let ToWorker::Apply { calls, .. } | ToWorker::Read { calls, .. } = &request
                    && let Some(first) = calls.first()
                {
                    self.units.lock().begin_step(first);
                }
                self.serve(request)?;
                self.units.lock().set_idle();
                if self.connection.is_flush_due() {
                    self.send_report()?;
                    self.connection.flush(self.py)?;
                }
            }
            self.send_report()?;
        }
    }

    /// Tells the replica what the last requests have taken, if it is time for that.
    fn send_report(&mut self) -> PyResult<()> {
        if self.last_report.elapsed() >= REPORT_INTERVAL && self.units.lock().has_report() {
            let mut failed_timers = 0;
            if let Holder::Driver(driver) = &self.holder {
                let objects = driver.objects();
                failed_timers =
                    objects.wait_indexes.count_failed(self.py, &objects.classes.by_name)?;
            }
            let report = self.units.lock().take_report(failed_timers);
            self.connection.send(&FromWorker::Report(report.into()));
            self.last_report = Instant::now();
        }
        Ok(())
    }

    fn serve(&mut self, request: ToWorker) -> PyResult<()> {
        let py = self.py;
        match request {
            ToWorker::Observe { slow_step, slow_unit } => {
                self.connection.slow_step = slow_step;
                let page = SharedPage::at_end_of(&self.connection.pipe()?.into())?;
                self.units.lock().observe(page, slow_unit);
            }
            ToWorker::Skip(number, units) => self.units.lock().skip(number, units),
            ToWorker::Load { classes, sources, default_class, cache } => {
                *self.records.lock() = Records::new(Some(self.connection.pipe()?.into()), cache);
                let loaded = self.load(&classes, sources.as_ref(), &default_class);
                self.connection
                    .send(&loaded.unwrap_or_else(|it| FromWorker::NotLoaded(message(py, &it))));
            }
            ToWorker::Apply { index, time_ms, clock_ms, version, calls } => {
                self.apply(Entry { index, time_ms, clock_ms }, version, &calls)?;
            }
            ToWorker::Read { time_ms, version, calls } => self.read(time_ms, version, &calls)?,
            ToWorker::Open => {
                self.finish_checkpoint()?;
                self.open()?;
                self.connection.send(&FromWorker::Restored(Ok(())));
            }
            ToWorker::SaveChanges(number, version) => self.save_changes(number, version)?,
            ToWorker::Stored(number) => self.records.lock().overlay.stored(number),
            ToWorker::ExportPage(id, page) => {
                let driver = self.driver(page.version)?;
                let export = migration::export(py, driver.objects(), page);
                self.fork(id, || Ok((export()?, false)))?;
            }
            ToWorker::MigratePage { id, time_ms, clock_ms, version } => {
                let (driver, upgrade) = (self.driver(version)?, (id.0, time_ms, clock_ms));
                let mut duplicates = std::mem::take(&mut self.duplicates);
                self.restore(|pipe| {
                    migration::migrate(py, driver.objects(), &mut duplicates, pipe, upgrade)
                })?;
                self.duplicates = duplicates;
            }
            ToWorker::CompareTypes(version) => {
                let driver = self.driver(version)?;
                self.restore(|pipe| driver.objects().host.compare_types(py, pipe))?;
            }
            ToWorker::Snapshot(id) => {
                let host = self.block_host(self.version);
                self.fork(id, || host?.snapshot(py).map(|it| (Bytes::from_owner(it.0), it.1)))?;
            }
            ToWorker::Export(id) => {
                let host = self.block_host(Version::V2);
                self.fork(id, || Ok((Bytes::from_owner(host?.export(py)?), false)))?;
            }
            ToWorker::Checkpoint(id, version) => {
                let block = self.block_host(version).and_then(|host| host.normalize(py));
                let result = block.as_ref().map(drop).map_err(|error| message(py, error).into());
                self.connection.send(&FromWorker::Checkpointed(id, result));
                self.fork(id, || Ok((Bytes::from_owner(block?), false)))?;
            }
            ToWorker::Restore => {
                let host = self.block_host(self.version);
                self.restore(|pipe| host?.restore(py, pipe))?;
            }
            ToWorker::Migrate { id, time_ms, clock_ms, version } => {
                let host = self.block_host(version);
                self.restore(|pipe| host?.migrate(py, pipe, (id.0, time_ms, clock_ms)))?;
            }
        }
        Ok(())
    }

    fn load(
        &self,
        classes: &[String],
        sources: Option<&Sources>,
        default_class: &str,
    ) -> PyResult<FromWorker> {
        type Loaded =
            (Vec<InterfaceTuple>, BTreeMap<String, String>, BTreeMap<String, Vec<u8>>, Vec<String>);
        let sources =
            sources.map(|all| all.iter().map(|(path, text)| (&**path, &**text)).collect());
        let (interfaces, mut parts, sources, warnings): Loaded =
            self.host.load(self.py, classes, sources, default_class)?.extract()?;
        for (class, methods) in self.host.unrecorded(self.py)? {
            parts.extend([Fingerprint::unrecorded_entry(&class, methods.as_ref())]);
        }
        let code = Code {
            fingerprint: Fingerprint::new(parts)
                .ok_or_else(|| PyValueError::new_err("the list of imported files is too long"))?,
            interfaces: interfaces
                .into_iter()
                .map(interface::from_python)
                .collect::<PyResult<_>>()?,
            sources: sources.into_iter().map(|(path, text)| (path, text.into())).collect(),
        };
        Ok(FromWorker::Loaded(code, warnings))
    }

    fn follow(&mut self, version: Version) -> PyResult<()> {
        if std::mem::replace(&mut self.version, version) != version {
            self.rules = Rules::follow(self.py, version)?;
        }
        Ok(())
    }

    fn is_version_1(&self, version: Version) -> bool {
        version < Version::V2 && !matches!(self.holder, Holder::Driver(_))
    }

    fn block_host(&mut self, version: Version) -> PyResult<Arc<BlockHost>> {
        let host = match &self.holder {
            Holder::Host => Arc::new(BlockHost::new(self.py, &self.host)?),
            Holder::Version1(host) => Arc::clone(host),
            Holder::Driver(_) => {
                return Err(PyValueError::new_err("the objects are records by now"));
            }
        };
        self.holder = Holder::Version1(Arc::clone(&host));
        self.follow(version)?;
        host.follow_rules(self.py).map(|()| host)
    }

    /// Returns the driver. A new one takes over the objects that have no records yet.
    fn driver(&mut self, version: Version) -> PyResult<Arc<Driver>> {
        let (objects, driver) = match &self.holder {
            Holder::Driver(driver) => (Vec::new(), Arc::clone(driver)),
            Holder::Host => (self.host.take_objects(self.py)?, self.open()?),
            Holder::Version1(_) => {
                (self.block_host(Version::V2)?.take_objects(self.py)?, self.open()?)
            }
        };
        for (class, name, contents) in objects {
            driver.adopt(self.py, &ObjectName { class, name }, contents)?;
            self.units.lock().restart_limit();
        }
        self.follow(version)?;
        driver.set_rules(self.rules);
        Ok(driver)
    }

    /// Drops all objects, and continues with those in the store.
    fn open(&mut self) -> PyResult<Arc<Driver>> {
        // Replicas may get here with different requests, so the rules must not be those of the request.
        self.follow(Version::V2)?;
        self.host.take_objects(self.py)?;
        let host = Host(self.host.0.clone_ref(self.py));
        let driver = Arc::new(Driver::open(
            self.py,
            host,
            Arc::clone(&self.records),
            Arc::clone(&self.units),
        )?);
        self.host.activate(self.py, driver.running())?;
        (self.saver, self.holder) = (Saver::default(), Holder::Driver(Arc::clone(&driver)));
        self.growth.reset();
        Ok(driver)
    }

    fn apply(&mut self, entry: Entry, version: Version, calls: &[HostedCall]) -> PyResult<()> {
        let (py, is_skipped) = (self.py, calls.first().is_some_and(|call| call.step.is_skipped()));
        if self.is_version_1(version) {
            let host = self.block_host(version)?;
            host.begin_entry(py, entry.index, entry.time_ms, entry.clock_ms, is_skipped)?;
            self.connection.answer_all(
                py,
                &self.units,
                calls,
                |it, to| host.apply(py, it, to),
                || host.wake_at(py),
            )?;
            return self.host.end_request(py);
        }
        let (driver, start) = (self.driver(version)?, Instant::now());
        if self.rules.saves_early
            && entry.index != driver.objects().index()
            && Saver::is_early_save_due(driver.objects())
        {
            // Earlier calls must not wait for this.
            self.connection.flush(py)?;
            Saver::save_early(py, driver.objects(), is_skipped)?;
        }
        driver.begin_entry(py, entry, calls)?;
        self.connection.answer_all(
            py,
            &self.units,
            calls,
            |it, to| driver.apply(py, &Wire(version), it, to),
            || driver.wake_at(py),
        )?;
        if Saver::take_checkpoint_due(py, driver.objects(), self.rules, start.elapsed())
            || self.growth.has_grown(self.connection.last_flush)
        {
            self.connection.send(&FromWorker::CheckpointDue);
        }
        driver.end_request(py)
    }

    fn read(&mut self, time_ms: u64, version: Version, calls: &[HostedCall]) -> PyResult<()> {
        let py = self.py;
        if self.is_version_1(version) {
            let host = self.block_host(version)?;
            host.begin_reads(py, time_ms)?;
            self.connection.answer_all(
                py,
                &self.units,
                calls,
                |it, to| host.read(py, it, to),
                || host.wake_at(py),
            )?;
            return self.host.end_request(py);
        }
        let driver = self.driver(version)?;
        driver.begin_reads(py, time_ms, calls)?;
        let read = |call: &HostedCall, to: &mut Vec<_>| {
            driver
                .read(py, &Wire(version), &call.step)
                .map(|it| to.push(StepProgress::Ended(call.number, it)))
        };
        self.connection.answer_all(py, &self.units, calls, read, || driver.wake_at(py))?;
        driver.end_request(py)
    }

    /// Reads a state from the pipe of the current request.
    fn restore(&mut self, read: impl FnOnce(i32) -> PyResult<()>) -> PyResult<()> {
        let result = read(self.connection.pipe()?.as_raw_fd());
        self.connection
            .send(&FromWorker::Restored(result.map_err(|it| message(self.py, &it).into())));
        Ok(())
    }

    /// Starts a process that writes a state to the pipe of the current request.
    fn fork(
        &mut self,
        id: SnapshotId,
        pickle: impl FnOnce() -> PyResult<(Bytes, bool)>,
    ) -> PyResult<()> {
        let (py, pipe) = (self.py, self.connection.pipe()?);
        match Writer::fork(py, id, pipe, || pickle().map_err(|error| unpicklable(py, &error))) {
            Ok(writer) => self.writers.push(writer),
            Err(error) => self.report(id, Err(message(py, &error))),
        }
        Ok(())
    }

    fn save_changes(&mut self, number: u64, version: Version) -> PyResult<()> {
        let (py, id) = (self.py, SnapshotId::Core(number));
        // The calls before must not wait for this.
        self.connection.flush(py)?;
        // Which objects this checkpoint loads again depends on how the last one has ended.
        self.finish_checkpoint()?;
        // Otherwise a crash at this checkpoint would be blamed on that one.
        self.connection.flush(py)?;
        self.units.lock().begin_checkpoint(number);
        let (driver, pipe) = (self.driver(version)?, self.connection.pipe()?);
        let was_freeing = driver.objects().headers.lock().frees_at_ms().is_some();
        let begun = self.saver.begin(py, driver.objects(), self.rules, driver.clock_ms())?;
        // Saving may have dropped a mapping, and an idle cluster would not ask for the next entry.
        if !was_freeing && driver.objects().headers.lock().frees_at_ms().is_some() {
            self.connection
                .send(&FromWorker::Done { done: Vec::new(), wake_at: driver.wake_at(py)? });
        }
        let has_large = matches!(begun, Ok(true));
        let pickle = || match begun.and_then(|_| self.saver.changes(py, driver.objects())) {
            Ok(changes) => Ok((changes, false)),
            Err(Unsaved::NoLongerLarge) => Ok((Bytes::new(), true)),
            Err(Unsaved::Failed(reason)) => Err(reason),
        };
        let ended = if has_large {
            let error = Writer::fork(py, id, pipe, pickle).map(|it| self.writers.push(it)).err();
            error.map(|it| Err(format!("no process can write large objects: {}", message(py, &it))))
        } else {
            Some(saving::write(pipe, pickle()))
        };
        self.records.lock().overlay.hand_over(number);
        self.open_checkpoint = Some(id);
        self.growth.reset();
        self.connection.send(&FromWorker::Checkpointed(id, Ok(())));
        if let Some(written) = ended {
            self.report(id, written);
        }
        Ok(())
    }

    fn finish_checkpoint(&mut self) -> PyResult<()> {
        let open = self.open_checkpoint;
        self.finish_writers(|writer| Some(writer.id) == open)
    }

    /// Waits for the end of these writers.
    fn finish_writers(&mut self, is_wanted: impl Fn(&Writer) -> bool) -> PyResult<()> {
        while let Some(at) = self.writers.iter().position(&is_wanted) {
            let writer = self.writers.remove(at);
            self.report(writer.id, writer.finish(self.py)?);
        }
        Ok(())
    }

    fn report(&mut self, id: SnapshotId, written: Result<Written, String>) {
        if self.open_checkpoint.take_if(|open| *open == id).is_some()
            && let Holder::Driver(driver) = &self.holder
        {
            let unsaved = match &written {
                Ok(written) => written.has_sets.then_some(Unsaved::NoLongerLarge),
                Err(reason) => Some(Unsaved::Failed(reason.clone())),
            };
            self.saver.end(driver.objects(), unsaved.as_ref());
        }
        self.connection.send(&FromWorker::Snapshot(id, written.map_err(Into::into)));
    }
}

fn message(py: Python<'_>, error: &PyErr) -> String {
    let message = error.value(py).to_string();
    if message.is_empty() { error.to_string() } else { message }
}
