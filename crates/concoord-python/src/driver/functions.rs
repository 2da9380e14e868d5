//! All that Python calls in the driver while a method runs. `_concoord.pyi` describes the methods.

use std::sync::Arc;

use concoord_protocol::call::{EncodedOrigin, Origin};
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyString, PyTuple};

use super::errors::runtime_error;
use super::frames::{Frame, Mode};
use super::inner_calls::{self, Target};
use super::items::{self, StoredItems};
use super::methods;
use super::objects::keys;
use super::python::{Any, ObjectWaits};
use super::record_range::RecordRange;
use super::runner::Runner;
use super::runner::outbox::Outbox;
use crate::value::encode;

#[pyclass(frozen, module = "concoord._concoord")]
pub(crate) struct Running(pub(super) Arc<Runner>);

impl Running {
    /// Returns the running frame, if it may change its object.
    fn changing(&self, function: &str) -> PyResult<Arc<Frame>> {
        match self.0.frames.top().filter(|frame| frame.changed().is_some()) {
            Some(frame) => Ok(frame),
            None => runtime_error(format!(
                "{function} can only be called in methods that may change a replicated object"
            )),
        }
    }
}

#[pymethods]
impl Running {
    #[getter]
    fn name<'py>(&self, py: Python<'py>) -> Any<'py> {
        let frame = self.0.frames.top();
        frame.map_or_else(|| PyString::new(py, "").into_any(), |frame| methods::name(py, &frame))
    }

    #[getter]
    fn class_name(&self) -> String {
        self.0.frames.top().map(|frame| frame.key.class.name.clone()).unwrap_or_default()
    }

    #[getter]
    fn clock_ms(&self) -> u64 {
        self.0.context.lock().clock_ms
    }

    #[getter]
    fn waits(&self, py: Python<'_>) -> PyResult<Option<ObjectWaits>> {
        let frame = self.0.frames.top();
        frame.as_ref().and_then(|it| it.changed()).map(|it| self.0.waits(py, it)).transpose()
    }

    fn timer_number(&self, last: u64) -> PyResult<u64> {
        if !self.0.rules().has_unique_timer_numbers {
            return Ok(last + 1);
        }
        Ok(self.0.objects.unique_number(&self.changing("call_later")?.key.class, last))
    }

    fn check_method(&self, method: &Any<'_>, must_exist: bool) -> PyResult<()> {
        let (py, frame) = (method.py(), self.0.frames.top());
        let Some(Frame { key, mode: Mode::Change(object), .. }) = frame.as_deref() else {
            return Ok(());
        };
        key.class.python.check_method(py, object.instance(py), &key.name, method, must_exist)
    }

    fn run_atomic<'py>(
        &self,
        method: &Any<'py>,
        function: &Any<'py>,
        args: &Bound<'py, PyTuple>,
        kwargs: &Bound<'py, PyDict>,
    ) -> PyResult<Any<'py>> {
        inner_calls::run_atomic(&self.0, method, || function.call(args, Some(kwargs)))
    }

    fn check_get<'py>(&self, cls: &Any<'py>, name: &Any<'py>) -> PyResult<()> {
        Target::new(&self.0, cls, name).map(drop)
    }

    fn call<'py>(
        &self,
        cls: &Any<'py>,
        name: &Any<'py>,
        method: &str,
        args: Bound<'py, PyTuple>,
        kwargs: Bound<'py, PyDict>,
    ) -> PyResult<Any<'py>> {
        Target::new(&self.0, cls, name)?.call(method, (args, Some(kwargs)))
    }

    fn exists<'py>(&self, cls: &Any<'py>, name: &Any<'py>) -> PyResult<bool> {
        Ok(self.0.objects.exists(&Target::new(&self.0, cls, name)?.key))
    }

    fn remove<'py>(&self, cls: &Any<'py>, name: &Any<'py>) -> PyResult<bool> {
        Target::new(&self.0, cls, name)?.remove()
    }

    fn create<'py>(
        &self,
        cls: &Any<'py>,
        name: &Any<'py>,
        args: Bound<'py, PyTuple>,
        kwargs: Bound<'py, PyDict>,
    ) -> PyResult<bool> {
        Target::new(&self.0, cls, name)?.create((args, Some(kwargs)))
    }

    fn create_mapping(&self) -> Option<u64> {
        items::create(&self.0)
    }

    fn items(&self, py: Python<'_>, number: u64) -> PyResult<StoredItems> {
        StoredItems::of(py, &self.0, number)
    }

    fn index_entries(&self, cls: &Any<'_>, index: &str) -> PyResult<RecordRange> {
        let is_plain = self.0.frames.top().is_some_and(|it| it.changed().is_some())
            && !self.0.savepoints.lock().is_in_atomic_method();
        if is_plain {
            return runtime_error(
                "concoord.find and concoord.count need an atomic or read-only method",
            );
        }
        let key = Target::new(&self.0, cls, &PyString::new(cls.py(), ""))?.key;
        Ok(RecordRange::new(&self.0, &key, keys::index_entry(index, b"", "").into()))
    }

    fn read_ahead(&self, cls: &Any<'_>, names: Vec<String>) {
        let objects = &self.0.objects;
        if let Some(class) = objects.classes.with_type(cls) {
            objects
                .records
                .lock()
                .fill_cache(class, names.into_iter().map(|it| keys::object(&it)).collect());
        }
    }

    fn remove_self(&self) -> PyResult<()> {
        self.changing("remove_self").map(|frame| self.0.remove_later(&frame.key))
    }

    fn hosted_class(&self, name: &str) -> Option<&Py<PyAny>> {
        self.0.objects.classes.named(name).ok().map(|class| &class.cls)
    }

    fn emit(&self, value: &Any<'_>) -> PyResult<()> {
        let frame = self.changing("emit")?;
        if matches!(frame.mode, Mode::Construct(_)) {
            return runtime_error(
                "a constructor also runs without a call of a client: use concoord.emit in a method",
            );
        }
        let is_limited = self.0.rules().limits_encoding;
        let encoded = if is_limited { Outbox::encode(value)? } else { encode(value)? };
        self.0.outbox.lock().add(&frame.key, encoded.as_bytes())
    }

    /// A token is the number of its step, which also grows when an older state is restored. A step may
    /// issue several, so each class remembers its last one. An undo does not take it back.
    fn fencing_token(&self) -> PyResult<u64> {
        let (frame, mut headers) = (self.changing("fencing_token")?, self.0.objects.headers.lock());
        let header = headers.of(&frame.key.class);
        header.last_token = (header.last_token + 1).max(self.0.context.lock().first_token);
        Ok(header.last_token)
    }

    fn caller(&self) -> Option<(String, String, String, u64)> {
        let caller = self.0.frames.top()?.caller.clone()?;
        let Origin { client_name, host, program, .. } =
            EncodedOrigin::decode(caller.origin.as_bytes())?;
        Some((client_name.unwrap_or_default(), host, program, caller.id.session.0))
    }
}
