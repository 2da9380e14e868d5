//! Everything that Python can call in the driver while a method runs. `_concoord.pyi` describes the
//! methods.

use std::sync::Arc;

use concoord_convert::arguments::Arguments;
use concoord_convert::value::encode;
use concoord_protocol::call::EncodedOrigin;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyString, PyTuple};

use super::atomic;
use super::inner_calls::Target;
use crate::base::classes::Key;
use crate::base::frames::{Frame, Mode};
use crate::collections::class_objects::ClassObjects;
use crate::collections::items::{self, StoredItems};
use crate::collections::record_range::RecordRange;
use crate::objects::keys;
use crate::python::errors::runtime_error;
use crate::python::host::{Any, ObjectWaits};
use crate::runner::Runner;
use crate::runner::outbox::Outbox;

#[pyclass(frozen, module = "concoord._concoord")]
pub(crate) struct Running {
    runner: Arc<Runner>,
}

/// The fields of `concoord.Caller`.
#[derive(IntoPyObject)]
struct CallerFields {
    name: String,
    host: String,
    program: String,
    session: u64,
}

impl Running {
    pub(crate) const fn new(runner: Arc<Runner>) -> Self {
        Self { runner }
    }

    fn frame(&self) -> Option<Arc<Frame>> {
        self.runner.frames().top()
    }

    /// Returns the running frame. Fails if that frame may not change its object. `function` is the
    /// name for the error message.
    fn changing(&self, function: &str) -> PyResult<Arc<Frame>> {
        match self.frame().filter(|frame| frame.changed().is_some()) {
            Some(frame) => Ok(frame),
            None => runtime_error(format!(
                "{function} can only be called in methods that may change a replicated object"
            )),
        }
    }

    /// Returns the key of an arbitrary object of the class that a search reads. Fails if the
    /// running code may not search.
    fn searched(&self, cls: &Any<'_>) -> PyResult<Key> {
        let may_change = self.frame().is_some_and(|frame| frame.changed().is_some());
        if may_change && !self.runner.savepoints().is_in_atomic_method() {
            return runtime_error(
                "concoord.find and concoord.count need an atomic or read-only method",
            );
        }
        let any_name = PyString::new(cls.py(), "");
        Ok(Target::new(&self.runner, cls, &any_name)?.key().clone())
    }
}

#[pymethods]
impl Running {
    #[getter]
    fn name<'py>(&self, py: Python<'py>) -> Any<'py> {
        match self.frame() {
            Some(frame) => frame.name(py),
            None => PyString::new(py, "").into_any(),
        }
    }

    #[getter]
    fn class_name(&self) -> String {
        self.frame().map(|frame| frame.key.class.name.clone()).unwrap_or_default()
    }

    #[getter]
    fn clock_ms(&self) -> u64 {
        self.runner.context().clock_ms()
    }

    #[getter]
    fn waits(&self, py: Python<'_>) -> PyResult<Option<ObjectWaits>> {
        let Some(frame) = self.frame() else { return Ok(None) };
        frame.changed().map(|object| self.runner.waits(py, object)).transpose()
    }

    fn timer_number(&self, last: u64) -> PyResult<u64> {
        if !self.runner.rules().has_unique_timer_numbers {
            return Ok(last + 1);
        }
        let frame = self.changing("call_later")?;
        Ok(self.runner.objects().unique_number(&frame.key.class, last))
    }

    fn check_method(&self, method: &Any<'_>, must_exist: bool) -> PyResult<()> {
        let py = method.py();
        let frame = self.frame();
        let Some(Frame { key, mode: Mode::Change(object), .. }) = frame.as_deref() else {
            return Ok(());
        };
        key.class.python.check_method(py, object.instance(py), &key.name, method, must_exist)
    }

    fn run_atomic<'py>(
        &self,
        method: &Any<'py>,
        keep_on: &Bound<'py, PyTuple>,
        function: &Any<'py>,
        args: &Bound<'py, PyTuple>,
        kwargs: &Bound<'py, PyDict>,
    ) -> PyResult<Any<'py>> {
        atomic::run(&self.runner, method, keep_on, || function.call(args, Some(kwargs)))
    }

    fn check_get<'py>(&self, cls: &Any<'py>, name: &Any<'py>) -> PyResult<()> {
        Target::new(&self.runner, cls, name).map(drop)
    }

    fn call<'py>(
        &self,
        cls: &Any<'py>,
        name: &Any<'py>,
        method: &str,
        args: Bound<'py, PyTuple>,
        kwargs: Bound<'py, PyDict>,
    ) -> PyResult<Any<'py>> {
        Target::new(&self.runner, cls, name)?.call(method, Arguments { args, kwargs: Some(kwargs) })
    }

    fn call_for_row<'py>(
        &self,
        cls: &Any<'py>,
        name: &Any<'py>,
        method: &str,
        args: Bound<'py, PyTuple>,
    ) -> PyResult<Any<'py>> {
        Target::new(&self.runner, cls, name)?.call_for_row(method, Arguments { args, kwargs: None })
    }

    fn exists<'py>(&self, cls: &Any<'py>, name: &Any<'py>) -> PyResult<bool> {
        Ok(self.runner.objects().exists(Target::new(&self.runner, cls, name)?.key()))
    }

    fn remove<'py>(&self, cls: &Any<'py>, name: &Any<'py>) -> PyResult<bool> {
        Target::new(&self.runner, cls, name)?.remove()
    }

    fn enter<'py>(&self, cls: &Any<'py>, name: &Any<'py>, function: &Any<'py>) -> PyResult<()> {
        Target::new(&self.runner, cls, name)?.enter(function)
    }

    fn create<'py>(
        &self,
        cls: &Any<'py>,
        name: &Any<'py>,
        args: Bound<'py, PyTuple>,
        kwargs: Bound<'py, PyDict>,
    ) -> PyResult<bool> {
        Target::new(&self.runner, cls, name)?.create(Arguments { args, kwargs: Some(kwargs) })
    }

    fn create_mapping(&self) -> Option<u64> {
        items::create(&self.runner)
    }

    fn items(&self, py: Python<'_>, number: u64) -> PyResult<StoredItems> {
        StoredItems::of(py, &self.runner, number)
    }

    fn index_entries(&self, cls: &Any<'_>, index: &str) -> PyResult<RecordRange> {
        let prefix = keys::index_entry(index, b"", "").into();
        Ok(RecordRange::new(&self.runner, &self.searched(cls)?, prefix))
    }

    fn class_objects(&self, cls: &Any<'_>) -> PyResult<ClassObjects> {
        Ok(ClassObjects::new(&self.runner, &self.searched(cls)?.class))
    }

    fn read_ahead(&self, cls: &Any<'_>, names: Vec<String>) {
        let objects = self.runner.objects();
        if let Some(class) = objects.classes().with_type(cls) {
            let record_keys = names.into_iter().map(|name| keys::object(&name));
            objects.records().fill_cache(class, record_keys.collect());
        }
    }

    fn remove_self(&self, py: Python<'_>) -> PyResult<()> {
        let frame = self.changing("remove_self")?;
        self.runner.remove_later(py, &frame.key)
    }

    fn erase_self(&self, py: Python<'_>) -> PyResult<()> {
        let frame = self.changing("erase_self")?;
        self.runner.new_cascades().add_erased(&frame.key);
        self.runner.remove_later(py, &frame.key)
    }

    fn hosted_class(&self, name: &str) -> Option<&Py<PyAny>> {
        self.runner.objects().classes().named(name).ok().map(|class| &class.cls)
    }

    fn emit(&self, value: &Any<'_>) -> PyResult<()> {
        let frame = self.changing("emit")?;
        if matches!(frame.mode, Mode::Construct(_)) {
            return runtime_error(
                "a constructor also runs without a call of a client: use concoord.emit in a method",
            );
        }
        let is_limited = self.runner.rules().limits_encoding;
        let encoded = if is_limited { Outbox::encode(value)? } else { encode(value)? };
        self.runner.outbox().add(&frame.key, encoded.as_bytes())
    }

    /// Issues a fencing token. A token is normally the number of its step, which keeps growing even
    /// if an older state is restored. One step may issue several tokens, so each class also
    /// remembers its last token, and the next one is greater. An undo does not reset that.
    fn fencing_token(&self) -> PyResult<u64> {
        let frame = self.changing("fencing_token")?;
        let least = self.runner.context().first_token();
        Ok(self.runner.objects().headers().next_token(&frame.key.class, least))
    }

    fn caller(&self) -> Option<CallerFields> {
        let caller = self.frame()?.route.caller.clone()?;
        let origin = EncodedOrigin::decode(caller.origin.as_bytes())?;
        Some(CallerFields {
            name: origin.client_name.unwrap_or_default(),
            host: origin.host,
            program: origin.program,
            session: caller.id.session.0,
        })
    }
}
