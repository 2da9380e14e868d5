//! Takes the place of the replica for `LocalObjects`, which runs hosted classes in unit tests
//! without a cluster. `_concoord.pyi` describes the methods.

use std::sync::Arc;

use bytes::Bytes;
use concoord_convert::arguments::Arguments;
use concoord_convert::value::{Receiver, encode_arguments, encode_result};
use concoord_protocol::call::{
    CallId, EncodedOrigin, Guard, ObjectName, Origin, Outcome, Refusal, SessionId,
};
use concoord_protocol::message::{HostedCall, HostedStep, MethodCall, StepProgress};
use concoord_protocol::operation::Operation;
use concoord_protocol::value::Value;
use concoord_protocol::version::Versions;
use pyo3::exceptions::PyAttributeError;
use pyo3::prelude::*;
use pyo3::types::PyBool;

use crate::calls::functions::Running;
use crate::driver::{Driver, Entry};
use crate::objects::changes::Switch;
use crate::objects::references;
use crate::operations::queries;
use crate::python::cells::Exclusive;
use crate::python::codec::{Codec, Failure};
use crate::python::errors::exception;
use crate::python::host::{Any, Host, Rules, python_class};

/// How many due timers one step fires. A timer that sets itself again at once must let time pass.
const TIMERS_PER_STEP: u32 = 500;

/// The class and the name of an object. This is `Key` in `_host/local_objects.py`.
#[derive(FromPyObject)]
struct Key {
    class_name: String,
    name: String,
}

/// The object and the fencing token that guard a call. This is `Guard` in `_host/local_objects.py`.
#[derive(FromPyObject)]
struct LocalGuard {
    key: Key,
    token: u64,
}

/// A call without its arguments. This is `Call` in `_host/local_objects.py`.
#[derive(FromPyObject)]
struct Call {
    key: Key,
    method: String,
    guard: Option<LocalGuard>,
}

/// The data attributes of a [`LocalStep`]: the number of the step, its log time, and its caller.
#[derive(FromPyObject)]
struct Request {
    number: u64,
    clock_ms: u64,
    caller: Caller,
}

/// Who makes a call. This is `concoord.Caller` in Python.
#[derive(FromPyObject)]
struct Caller {
    name: String,
    host: String,
    program: String,
    session: u64,
}

python_class! {
    /// One step of `LocalObjects`: see `_host/local_objects.py`. Its arguments and its result are
    /// passed as Python values, so a test gets the original exception with its traceback.
    LocalStep {
        fn arguments() -> Arguments<'py>;
        fn returned(value: &Any<'py>);
        fn raised(error: &Any<'py>);
        fn fenced();
        fn warn(reason: &Any<'py>);
        fn warn_caller(warnings: &[String]);
        fn erased(class: &str, name: &str);
        fn emitted(class: &str, name: &str, value: &[u8]);
    }
}

impl Codec for LocalStep {
    fn can_park(&self) -> bool {
        false
    }

    fn arguments<'py>(&self, py: Python<'py>, _: &MethodCall) -> Result<Arguments<'py>, Failure> {
        let given = Self::arguments(self, py)?;
        let kwargs = given.kwargs.as_ref();
        if let Err(error) = encode_arguments(&given.args, kwargs, Receiver::Cluster, |_| None) {
            self.warn(py, error.value(py))?;
        }
        Ok(given)
    }

    fn result(&self, value: &Any<'_>) -> PyResult<Bytes> {
        let py = value.py();
        if let Err(error) = encode_result(value, Versions::SUPPORTED.max) {
            self.warn(py, error.value(py))?;
        }
        self.returned(py, value)?;
        // Python has the real result now. The driver only needs to know whether it is `False`,
        // which in a transaction means that a condition has failed.
        Ok(Value::from(!value.is(PyBool::new(py, false))).encode().expect("it is flat"))
    }

    fn add_warnings(&self, py: Python<'_>, _: &mut Outcome, warnings: &[String]) -> PyResult<()> {
        self.warn_caller(py, warnings)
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
pub(crate) struct LocalDriver {
    driver: Exclusive<Arc<Driver>>,
}

#[pymethods]
impl LocalDriver {
    #[new]
    fn new(py: Python<'_>, host: Host, rules: Rules) -> PyResult<Self> {
        let driver = Driver::open(py, host, Arc::default(), Arc::default())?;
        driver.set_rules(rules);
        Ok(Self { driver: Exclusive::new(Arc::new(driver)) })
    }

    fn running(&self, py: Python<'_>) -> PyResult<Running> {
        // `LocalObjects` asks before each step. A method that calls it must keep its driver.
        if Switch::get() == Switch::Forgetting && self.driver().objects().frames().count() == 0 {
            let next = Arc::new(self.driver().successor(py)?);
            self.driver.with(|driver| std::mem::replace(driver, next));
        }
        Ok(self.driver().running())
    }

    fn exists(&self, key: Key) -> PyResult<bool> {
        let driver = self.driver();
        let objects = driver.objects();
        Ok(objects.exists(&objects.classes().key(&key.into())?))
    }

    fn has_cascade(&self, key: Key) -> PyResult<bool> {
        let driver = self.driver();
        let objects = driver.objects();
        Ok(references::has_cascade(objects, &objects.classes().key(&key.into())?))
    }

    fn names(&self, class_name: &str, prefix: &str, after: Option<&str>) -> Vec<String> {
        queries::names(self.driver().objects(), class_name, prefix, after, usize::MAX)
    }

    fn wake_at(&self, py: Python<'_>) -> PyResult<Option<u64>> {
        self.driver().wake_at(py)
    }

    fn wake(&self, step: &Any<'_>) -> PyResult<bool> {
        self.apply(step, |_| HostedStep::Fire(TIMERS_PER_STEP))
    }

    fn end_session(&self, step: &Any<'_>) -> PyResult<bool> {
        self.apply(step, |request| HostedStep::EndSession(SessionId(request.caller.session)))
    }

    fn call(&self, step: &Any<'_>, call: Call) -> PyResult<bool> {
        self.apply(step, |request| request.step(call))
    }

    fn read(&self, step: &Any<'_>, call: Call) -> PyResult<bool> {
        let read = step.extract::<Request>()?.step(call);
        let outcome = self.driver().read(step.py(), &step.extract::<LocalStep>()?, &read)?;
        Ok(matches!(outcome, Outcome::Returned(_)))
    }

    fn transaction(&self, step: &Any<'_>, calls: Vec<Call>) -> PyResult<bool> {
        self.apply(step, |request| {
            let parts = calls.into_iter().map(|call| request.step(call));
            HostedStep::Transaction(MethodCall::default(), parts.collect())
        })
    }
}

impl LocalDriver {
    fn driver(&self) -> Arc<Driver> {
        self.driver.with(|driver| Arc::clone(driver))
    }

    /// Runs a step as if it were a log entry of its own. Returns whether the step has succeeded.
    fn apply(&self, local: &Any<'_>, step: impl FnOnce(&Request) -> HostedStep) -> PyResult<bool> {
        let py = local.py();
        let request: Request = local.extract()?;
        let local: LocalStep = local.extract()?;
        let number = request.number;
        let call =
            HostedCall { number, first_token: number, wants_notes: false, step: step(&request) };
        let entry = Entry { index: number, time_ms: 0, clock_ms: request.clock_ms };
        let mut progress = Vec::new();
        self.driver().begin_entry(py, entry, std::slice::from_ref(&call))?;
        self.driver().apply(py, &local, &call, &mut progress)?;
        self.driver().end_request(py)?;
        for each in &progress {
            if let StepProgress::Emitted(_, event) = each {
                local.emitted(py, &event.object.class, &event.object.name, &event.value)?;
            } else if let StepProgress::Erased(_, children) = each {
                children.iter().try_for_each(|it| local.erased(py, &it.class, &it.name))?;
            }
        }
        Ok(matches!(progress.last(), Some(StepProgress::Ended(_, Outcome::Returned(_)))))
    }
}

impl Request {
    fn step(&self, Call { key, method, guard }: Call) -> HostedStep {
        let caller = &self.caller;
        let origin = Origin {
            host: caller.host.clone(),
            program: caller.program.clone(),
            client_name: Some(caller.name.clone()),
            ..Origin::default()
        };
        let guard = guard.map(|LocalGuard { key, token }| Guard { object: key.into(), token });
        let call = MethodCall {
            id: CallId { session: SessionId(caller.session), sequence: self.number },
            object: key.into(),
            method,
            origin: EncodedOrigin::new(&origin),
            guard: guard.map(Box::new),
            ..MethodCall::default()
        };
        if matches!(Operation::of(&call.method), Some(Operation::Remove | Operation::Erase)) {
            HostedStep::Delete(call)
        } else {
            HostedStep::Call(call)
        }
    }
}

impl From<Key> for ObjectName {
    fn from(Key { class_name, name }: Key) -> Self {
        Self { class: class_name, name }
    }
}
