//! Serves the requests of cluster version 1, which keeps all objects in memory and has no records.
//! `_host/old_versions/version1.py` implements its rules, which must never change.

use bytes::Bytes;
use concoord_protocol::call::{Outcome, Refusal};
use concoord_protocol::message::{
    FromWorker, HostedCall, HostedStep, MethodCall, Query, StepProgress, ToWorker,
};
use concoord_protocol::version::Version;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;

use crate::base::activity::Activity;
use crate::driver::{Entry, called};
use crate::operations::queries;
use crate::python::codec::{Codec, DONE, Failure, Wire};
use crate::python::host::{Adopted, Any, EndedCall, Host, Upgrade, python_class};
use crate::runner::unit::Reply;
use crate::worker::connection::{Connection, message};
use crate::worker::saving::Pickled;

const WIRE: Wire = Wire(Version::V1);

/// Returns the objects of a cluster that has no checkpoint yet, and was founded at `version`. Before
/// version 6, that is the default object, which Python has created when it loaded the first class.
pub(crate) fn first_objects<'py>(
    py: Python<'py>,
    host: &Host,
    version: Version,
) -> PyResult<Vec<Adopted<'py>>> {
    if version < Version::V6 { host.take_objects(py) } else { Ok(Vec::new()) }
}

python_class! {
    Version1Host {
        fn follow_rules();
        fn take_objects() -> Vec<Adopted<'py>>;
        fn begin_entry(index: u64, time_ms: u64, clock_ms: u64, is_skipped: bool);
        fn begin_reads(time_ms: u64);
        fn begin_step(step: StepLabel<'_>);
        fn wake_at() -> Option<u64>;
        fn take_woken() -> Vec<EndedCall>;

        fn method(method: &str) -> Any<'py>;
        fn method_for_read(class: &str, name: &str, method: &str) -> Any<'py>;
        fn handle_signal(error: &Any<'py>) -> Option<Signalled<'py>>;
        fn remove(class: &str, name: &str) -> Any<'py>;
        fn end_session(session: u64);
        fn cancel(session: u64, sequence: u64) -> bool;
        fn show_state(class: &str, name: &str, start_ms: i64, path: Vec<Any<'py>>, offset: usize) -> Option<Any<'py>>;
        fn json_schemas() -> Any<'py>;

        fn snapshot() -> Snapshot;
        fn export() -> PyBackedBytes;
        fn normalize() -> PyBackedBytes;
        fn restore(pipe: i32);
        fn migrate(pipe: i32, upgrade: Upgrade);
    }
}

#[derive(IntoPyObject)]
pub(crate) struct StepLabel<'a> {
    session: u64,
    sequence: u64,
    thread: u64,
    method: &'a str,
    /// The class and the name of the called object; `None` if the step is not a client's call.
    class_name: Option<&'a str>,
    name: Option<&'a str>,
}

/// How a method has ended that raised `BlockingReturn` or `UnblockingReturn`: its call is parked,
/// or it has a result.
#[derive(FromPyObject)]
pub(crate) struct Signalled<'py> {
    is_parked: bool,
    result: Any<'py>,
}

#[derive(FromPyObject)]
pub(crate) struct Snapshot {
    pickled: PyBackedBytes,
    has_sets: bool,
}

/// Returns the cluster version whose rules apply to a request that writes or reads all objects as
/// one pickle.
pub(crate) fn version_for(request: &ToWorker, current: Version) -> Version {
    if let ToWorker::Checkpoint(_, version) | ToWorker::Migrate { version, .. } = request {
        return *version;
    }
    if matches!(request, ToWorker::Export(_)) { Version::V2 } else { current }
}

/// Serves a request that writes or reads all objects as one pickle (a *dump*). If `host` is an
/// error, the replica gets that error as the answer.
pub(crate) fn serve_dump(
    py: Python<'_>,
    host: PyResult<Version1Host>,
    connection: &mut Connection,
    request: &ToWorker,
) -> PyResult<()> {
    #[expect(clippy::wildcard_enum_match_arm, reason = "version 1 gets no further requests")]
    match *request {
        ToWorker::Snapshot(id) => connection.fork(py, id, || {
            let Snapshot { pickled, has_sets } = host?.snapshot(py)?;
            let state = Bytes::from_owner(pickled);
            Ok(if has_sets { Pickled::StateWithSets(state) } else { Pickled::State(state) })
        }),
        ToWorker::Export(id) => {
            connection.fork(py, id, || Ok(Pickled::State(Bytes::from_owner(host?.export(py)?))))
        }
        ToWorker::Checkpoint(id, _) => {
            let state = host.and_then(|host| host.normalize(py));
            let result = state.as_ref().map(drop).map_err(|error| message(py, error).into());
            connection.send(&FromWorker::Checkpointed(id, result));
            connection.fork(py, id, || Ok(Pickled::State(Bytes::from_owner(state?))))
        }
        ToWorker::Restore => connection.restore(py, |pipe| host?.restore(py, pipe)),
        ToWorker::Migrate { id, time_ms, clock_ms, .. } => {
            let upgrade = Upgrade { id: id.0, time_ms, clock_ms };
            connection.restore(py, |pipe| host?.migrate(py, pipe, upgrade))
        }
        _ => unreachable!("the service passes on no other request"),
    }
}

impl Version1Host {
    pub(crate) fn new(py: Python<'_>, host: &Host) -> PyResult<Self> {
        let module = py.import("concoord._host.old_versions.version1")?;
        module.call_method1("Version1Host", (host,))?.extract()
    }

    pub(crate) fn clone_ref(&self, py: Python<'_>) -> Self {
        Self(self.0.clone_ref(py))
    }

    pub(crate) fn apply_all(
        &self,
        py: Python<'_>,
        connection: &mut Connection,
        activity: &Activity,
        entry: Entry,
        calls: &[HostedCall],
    ) -> PyResult<()> {
        let is_skipped = calls.first().is_some_and(|call| call.step.is_skipped());
        self.begin_entry(py, entry.index, entry.time_ms, entry.clock_ms, is_skipped)?;
        let apply = |call: &HostedCall, to: &mut Vec<_>| self.apply(py, call, to);
        connection.answer_all(py, activity, calls, apply, || self.wake_at(py))
    }

    pub(crate) fn read_all(
        &self,
        py: Python<'_>,
        connection: &mut Connection,
        activity: &Activity,
        time_ms: u64,
        calls: &[HostedCall],
    ) -> PyResult<()> {
        self.begin_reads(py, time_ms)?;
        let read = |call: &HostedCall, to: &mut Vec<_>| {
            to.push(StepProgress::Ended(call.number, self.read(py, &call.step)?));
            Ok(())
        };
        connection.answer_all(py, activity, calls, read, || self.wake_at(py))
    }

    fn apply(&self, py: Python<'_>, call: &HostedCall, to: &mut Vec<StepProgress>) -> PyResult<()> {
        let &HostedCall { number, ref step, .. } = call;
        self.add_woken(py, number, to)?;
        self.begin_step(py, label(step))?;
        let done = |result: PyResult<()>| {
            result.unwrap_or_else(|error| error.display(py));
            Reply::Ended(DONE)
        };
        let reply = match step {
            HostedStep::Call(call) | HostedStep::Create(call) => {
                self.call(py, call).unwrap_or_else(|it| Reply::Ended(WIRE.failure(py, it)))
            }
            HostedStep::Query(call, query) => Reply::Ended(self.query(py, call, query)?),
            HostedStep::Delete(MethodCall { object, .. }) => {
                Reply::Ended(WIRE.outcome(py, self.remove(py, &object.class, &object.name)))
            }
            HostedStep::Remove(object) => {
                done(self.remove(py, &object.class, &object.name).map(drop))
            }
            HostedStep::EndSession(session) => done(self.end_session(py, session.0)),
            HostedStep::Cancel(id) => {
                let was_parked = self.cancel(py, id.session.0, id.sequence);
                if matches!(was_parked, Ok(true)) {
                    to.push(StepProgress::Woken(number, *id, Outcome::Refused(Refusal::Cancelled)));
                }
                done(was_parked.map(drop))
            }
            HostedStep::Wake | HostedStep::Skipped | HostedStep::SkippedSweep(_) => done(Ok(())),
            HostedStep::RemoveClass(_)
            | HostedStep::Fire(_)
            | HostedStep::SetBlocks(_)
            | HostedStep::WithoutCreation(..)
            | HostedStep::Transaction(..) => {
                unreachable!("version 1 has no such step")
            }
        };
        self.add_woken(py, number, to)?;
        to.push(reply.into_progress(number));
        Ok(())
    }

    fn read(&self, py: Python<'_>, step: &HostedStep) -> PyResult<Outcome> {
        if let HostedStep::Query(call, query) = step {
            return self.query(py, call, query);
        }
        let Some(call) = step.call() else { return Ok(Outcome::Refused(Refusal::ObjectCrashed)) };
        let method = self.method_for_read(py, &call.object.class, &call.object.name, &call.method);
        let outcome = method.map_err(Failure::Raised).and_then(|method| execute(&method, call));
        Ok(outcome.unwrap_or_else(|failure| WIRE.failure(py, failure)))
    }

    fn call(&self, py: Python<'_>, call: &MethodCall) -> Result<Reply, Failure> {
        let error = match execute(&self.method(py, &call.method)?, call) {
            Err(Failure::Raised(error)) => error,
            other => return other.map(Reply::Ended),
        };
        match self.handle_signal(py, error.value(py))? {
            Some(Signalled { is_parked: true, .. }) => Ok(Reply::Parked),
            Some(Signalled { result, .. }) => Ok(Reply::Ended(WIRE.outcome(py, Ok(result)))),
            None => Err(Failure::Raised(error)),
        }
    }

    fn query(
        &self,
        py: Python<'_>,
        MethodCall { object, .. }: &MethodCall,
        query: &Query,
    ) -> PyResult<Outcome> {
        let Query::State(part, missing, start_ms) = query else {
            assert_eq!(*query, Query::Schemas, "the replica answers the others in version 1");
            return Ok(WIRE.outcome(py, self.json_schemas(py)));
        };
        let path = queries::path(py, part)?;
        let shown = self.show_state(py, &object.class, &object.name, *start_ms, path, part.offset);
        Ok(match shown.transpose() {
            Some(shown) => WIRE.outcome(py, shown),
            None => missing.clone(),
        })
    }

    fn add_woken(&self, py: Python<'_>, number: u64, to: &mut Vec<StepProgress>) -> PyResult<()> {
        for call in self.take_woken(py)? {
            to.push(StepProgress::Woken(number, call.id(), WIRE.woken(call.value.into_bound(py))));
        }
        Ok(())
    }
}

fn label(step: &HostedStep) -> StepLabel<'_> {
    let (id, method) = step.label();
    let object = called(step);
    StepLabel {
        session: id.session.0,
        sequence: id.sequence,
        thread: step.call().map_or(0, |call| call.thread),
        method,
        class_name: object.map(|object| &*object.class),
        name: object.map(|object| &*object.name),
    }
}

fn execute(method: &Any<'_>, call: &MethodCall) -> Result<Outcome, Failure> {
    if method.is_none() {
        return Err(Failure::no_such_method(call));
    }
    let result = WIRE.arguments(method.py(), call)?.pass_to(method)?;
    Ok(Outcome::Returned(WIRE.result(&result)?))
}
