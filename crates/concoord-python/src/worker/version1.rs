//! Runs the steps of cluster version 1, whose rules are frozen in `_host/legacy/version1.py`.

use concoord_protocol::call::{CallId, Outcome, Refusal, SessionId};
use concoord_protocol::message::{HostedCall, HostedStep, MethodCall, Query, StepProgress};
use concoord_protocol::version::Version;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;

use crate::driver::codec::{Codec, DONE, Failure, Wire};
use crate::driver::python::{Any, Host, Unstored, python_class};
use crate::driver::{called, queries};

const WIRE: Wire = Wire(Version::V1);

python_class! {
    BlockHost {
        fn follow_rules();
        fn take_objects() -> Vec<(String, String, Unstored<'py>)>;
        fn begin_entry(index: u64, time_ms: u64, clock_ms: u64, is_skipped: bool);
        fn begin_reads(time_ms: u64);
        fn begin_step(call: (u64, u64, u64, &str), object: Option<(&str, &str)>);
        fn wake_at() -> Option<u64>;
        fn take_woken() -> Vec<(u64, u64, Any<'py>)>;

        fn method(method: &str) -> Any<'py>;
        fn method_for_read(class: &str, name: &str, method: &str) -> Any<'py>;
        fn handle_signal(error: &Any<'py>) -> Option<(bool, Any<'py>)>;
        fn remove(class: &str, name: &str) -> Any<'py>;
        fn end_session(session: u64);
        fn cancel(session: u64, sequence: u64) -> bool;
        fn show_state(object: (&str, &str), start_ms: i64, path: Vec<Any<'py>>, offset: usize) -> Option<Any<'py>>;
        fn json_schemas() -> Any<'py>;

        fn snapshot() -> (PyBackedBytes, bool);
        fn export() -> PyBackedBytes;
        fn normalize() -> PyBackedBytes;
        fn restore(pipe: i32);
        fn migrate(pipe: i32, upgrade: (u64, u64, u64));
    }
}

impl BlockHost {
    pub(super) fn new(py: Python<'_>, host: &Host) -> PyResult<Self> {
        py.import("concoord._host.legacy.version1")?.call_method1("BlockHost", (host,))?.extract()
    }

    pub(super) fn apply(
        &self,
        py: Python<'_>,
        call: &HostedCall,
        to: &mut Vec<StepProgress>,
    ) -> PyResult<()> {
        let &HostedCall { number, ref step, .. } = call;
        self.add_woken(py, number, to)?;
        let ((id, method), thread) = (step.label(), step.call().map_or(0, |call| call.thread));
        let object = called(step).map(|it| (&*it.class, &*it.name));
        self.begin_step(py, (id.session.0, id.sequence, thread, method), object)?;
        let done = |result: PyResult<()>| {
            result.unwrap_or_else(|error| error.display(py));
            Some(DONE)
        };
        let outcome = match step {
            HostedStep::Call(call) | HostedStep::Create(call) => {
                self.call(py, call).unwrap_or_else(|failure| Some(WIRE.failure(py, failure)))
            }
            HostedStep::Query(call, query) => Some(self.query(py, call, query)?),
            HostedStep::Delete(it) => {
                Some(WIRE.outcome(py, self.remove(py, &it.object.class, &it.object.name)))
            }
            HostedStep::Remove(object) => {
                done(self.remove(py, &object.class, &object.name).map(drop))
            }
            HostedStep::EndSession(session) => done(self.end_session(py, session.0)),
            HostedStep::Cancel(_) => {
                done(self.cancel(py, id.session.0, id.sequence).map(|was_parked| {
                    let cancelled =
                        StepProgress::Woken(number, id, Outcome::Refused(Refusal::Cancelled));
                    to.extend(was_parked.then_some(cancelled));
                }))
            }
            HostedStep::Wake | HostedStep::Skipped | HostedStep::SkippedSweep(_) => Some(DONE),
            HostedStep::RemoveClass(_)
            | HostedStep::Fire(_)
            | HostedStep::SetBlocks(_)
            | HostedStep::WithoutCreation(..)
            | HostedStep::Transaction(..) => {
                unreachable!("version 1 has no such step")
            }
        };
        self.add_woken(py, number, to)?;
        to.push(outcome.map_or(StepProgress::Parked(number), |it| StepProgress::Ended(number, it)));
        Ok(())
    }

    pub(super) fn read(
        &self,
        py: Python<'_>,
        read: &HostedCall,
        to: &mut Vec<StepProgress>,
    ) -> PyResult<()> {
        let outcome = match (&read.step, read.step.call()) {
            (HostedStep::Query(call, query), _) => Ok(self.query(py, call, query)?),
            (_, Some(call)) => {
                let method =
                    self.method_for_read(py, &call.object.class, &call.object.name, &call.method);
                method.map_err(Failure::Raised).and_then(|method| execute(&method, call))
            }
            (_, None) => Err(Failure::Refused(Refusal::ObjectCrashed)),
        };
        to.push(StepProgress::Ended(
            read.number,
            outcome.unwrap_or_else(|it| WIRE.failure(py, it)),
        ));
        Ok(())
    }

    /// Returns the outcome of a call; `None` if it is parked.
    fn call(&self, py: Python<'_>, call: &MethodCall) -> Result<Option<Outcome>, Failure> {
        match execute(&self.method(py, &call.method)?, call) {
            Err(Failure::Raised(error)) => {
                let (is_parked, value) = self.handle_signal(py, error.value(py))?.ok_or(error)?;
                Ok((!is_parked).then(|| WIRE.outcome(py, Ok(value))))
            }
            other => other.map(Some),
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
        let shown = self.show_state(
            py,
            (&object.class, &object.name),
            *start_ms,
            queries::path(py, part)?,
            part.offset,
        );
        Ok(shown.transpose().map_or_else(|| missing.clone(), |shown| WIRE.outcome(py, shown)))
    }

    fn add_woken(&self, py: Python<'_>, number: u64, to: &mut Vec<StepProgress>) -> PyResult<()> {
        for (session, sequence, value) in self.take_woken(py)? {
            let id = CallId { session: SessionId(session), sequence };
            to.push(StepProgress::Woken(number, id, WIRE.woken(value)));
        }
        Ok(())
    }
}

fn execute(method: &Any<'_>, call: &MethodCall) -> Result<Outcome, Failure> {
    if method.is_none() {
        return Err(Failure::no_such_method(call));
    }
    let (args, kwargs) = WIRE.arguments(method.py(), call)?;
    Ok(Outcome::Returned(WIRE.result(&method.call(args, kwargs.as_ref())?)?))
}
