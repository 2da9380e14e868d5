//! Takes the place of the replica for `LocalObjects`. `_concoord.pyi` describes the methods.

use std::sync::Arc;

use bytes::Bytes;
use concoord_protocol::call::{
    CallId, EncodedOrigin, Guard, ObjectName, Origin, Outcome, Refusal, SessionId,
};
use concoord_protocol::message::{CacheLimit, HostedCall, HostedStep, MethodCall, StepProgress};
use concoord_protocol::operation::Operation;
use concoord_protocol::value::Value;
use concoord_protocol::version::Versions;
use pyo3::exceptions::PyAttributeError;
use pyo3::prelude::*;
use pyo3::types::PyBool;

use crate::driver::codec::{Codec, Failure};
use crate::driver::errors::exception;
use crate::driver::exclusive::Exclusive;
use crate::driver::functions::Running;
use crate::driver::objects::records::Records;
use crate::driver::python::{Any, Arguments, Host, Rules, python_class};
use crate::driver::{Driver, Entry, queries};
use crate::value::{Receiver, encode_arguments, encode_result};

/// The class and the name of an object.
type Key = (String, String);

/// An object, a method, and the object and the token of a guard.
type Call = (Key, String, Option<(Key, u64)>);

python_class! {
    /// `_host/local_objects.py`. Values stay in Python, so a test gets exceptions with their frames.
    LocalStep {
        fn arguments() -> Arguments<'py>;
        fn returned(value: &Any<'py>);
        fn raised(error: &Any<'py>);
        fn fenced();
        fn warn(reason: &Any<'py>);
    }
}

impl Codec for LocalStep {
    fn can_park(&self) -> bool {
        false
    }

    fn arguments<'py>(&self, py: Python<'py>, _: &MethodCall) -> Result<Arguments<'py>, Failure> {
        let (args, kwargs) = Self::arguments(self, py)?;
        if let Err(error) = encode_arguments(&args, kwargs.as_ref(), Receiver::Cluster, |_| None) {
            self.warn(py, error.value(py))?;
        }
        Ok((args, kwargs))
    }

    fn result(&self, value: &Any<'_>) -> PyResult<Bytes> {
        let py = value.py();
        if let Err(error) = encode_result(value, Versions::SUPPORTED.max) {
            self.warn(py, error.value(py))?;
        }
        self.returned(py, value)?;
        // A transaction only looks whether a condition has failed.
        Ok(Value::from(!value.is(PyBool::new(py, false))).encode().expect("it is flat"))
    }

    fn failure(&self, py: Python<'_>, failure: Failure) -> Outcome {
        let noted = match failure {
            Failure::Raised(error) => self.raised(py, &exception(py, &error)),
            Failure::Refused(Refusal::NoSuchMethod { class, method }) => {
                let error =
                    PyAttributeError::new_err(format!("{class} has no public method '{method}'"));
                self.raised(py, error.value(py))
            }
            Failure::Refused(_) => self.fenced(py),
        };
        noted.unwrap_or_else(|error| error.display(py));
        Outcome::Refused(Refusal::Cancelled)
    }
}

#[pyclass(frozen, module = "concoord._concoord")]
pub(crate) struct LocalDriver(Driver);

/// The attributes of a [`LocalStep`].
#[derive(FromPyObject)]
struct Request {
    number: u64,
    clock_ms: u64,
    /// The name, host, program and session of the client.
    caller: (String, String, String, u64),
}

/// Whether a step has succeeded, and its events.
type Applied = (bool, Vec<(Key, Vec<u8>)>);

#[pymethods]
impl LocalDriver {
    #[new]
    fn new(py: Python<'_>, host: Host, rules: Rules) -> PyResult<Self> {
        let records = Arc::new(Exclusive::new(Records::new(None, CacheLimit::default())));
        let driver = Driver::open(py, host, records, Arc::default())?;
        driver.set_rules(rules);
        Ok(Self(driver))
    }

    fn running(&self) -> Running {
        self.0.running()
    }

    fn exists(&self, key: Key) -> PyResult<bool> {
        Ok(self.0.objects().exists(&self.0.objects().classes.key(&object(key))?))
    }

    fn names(&self, class_name: &str, prefix: &str, after: Option<&str>) -> Vec<String> {
        queries::names(self.0.objects(), class_name, prefix, after, usize::MAX)
    }

    fn wake_at(&self, py: Python<'_>) -> PyResult<Option<u64>> {
        self.0.wake_at(py)
    }

    fn wake(&self, step: &Any<'_>) -> PyResult<Applied> {
        self.apply(step, |_| HostedStep::Wake)
    }

    fn end_session(&self, step: &Any<'_>) -> PyResult<Applied> {
        self.apply(step, |request| HostedStep::EndSession(SessionId(request.caller.3)))
    }

    fn call(&self, step: &Any<'_>, call: Call) -> PyResult<Applied> {
        self.apply(step, |request| request.step(call))
    }

    fn read(&self, step: &Any<'_>, call: Call) -> PyResult<Applied> {
        let read = step.extract::<Request>()?.step(call);
        let outcome = self.0.read(step.py(), &step.extract::<LocalStep>()?, &read)?;
        Ok((matches!(outcome, Outcome::Returned(_)), Vec::new()))
    }

    fn transaction(&self, step: &Any<'_>, calls: Vec<Call>) -> PyResult<Applied> {
        self.apply(step, |request| {
            let parts = calls.into_iter().map(|call| request.step(call));
            HostedStep::Transaction(MethodCall::default(), parts.collect())
        })
    }
}

impl LocalDriver {
    /// Runs a step as an entry of its own.
    fn apply(
        &self,
        local: &Any<'_>,
        step: impl FnOnce(&Request) -> HostedStep,
    ) -> PyResult<Applied> {
        let (py, request, mut progress) = (local.py(), local.extract::<Request>()?, Vec::new());
        let (number, step) = (request.number, step(&request));
        let call = HostedCall { number, first_token: number, wants_notes: false, step };
        let entry = Entry { index: number, time_ms: 0, clock_ms: request.clock_ms };
        self.0.begin_entry(py, entry, std::slice::from_ref(&call))?;
        self.0.apply(py, &local.extract::<LocalStep>()?, &call, &mut progress)?;
        self.0.end_request(py)?;
        let has_succeeded =
            matches!(progress.pop(), Some(StepProgress::Ended(_, Outcome::Returned(_))));
        let events = progress.into_iter().filter_map(|progress| {
            let StepProgress::Emitted(_, event) = progress else { return None };
            Some(((event.object.class, event.object.name), event.value.into()))
        });
        Ok((has_succeeded, events.collect()))
    }
}

impl Request {
    fn step(&self, (key, method, guard): Call) -> HostedStep {
        let (name, host, program, session) = self.caller.clone();
        let call = MethodCall {
            id: CallId { session: SessionId(session), sequence: self.number },
            object: object(key),
            method,
            origin: EncodedOrigin::new(&Origin {
                host,
                program,
                client_name: Some(name),
                ..Origin::default()
            }),
            guard: guard.map(|(key, token)| Box::new(Guard { object: object(key), token })),
            ..MethodCall::default()
        };
        if call.method == Operation::Remove.method() {
            HostedStep::Delete(call)
        } else {
            HostedStep::Call(call)
        }
    }
}

fn object((class, name): Key) -> ObjectName {
    ObjectName { class, name }
}
