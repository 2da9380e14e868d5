//! The stack of frames: whose code is running, for whom, and what it may do.

use std::sync::Arc;

use concoord_protocol::call::{CallId, EncodedOrigin};
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyString};

use super::classes::Key;
use super::object::Object;
use super::shelf::Shelf;
use crate::python::cells::{Exclusive, Slot};
use crate::python::host::{Any, Atomicity};

/// What the code in a frame may do.
#[derive(Clone)]
pub(crate) enum Mode {
    /// A read-only method runs. It may read other objects.
    Read,
    Change(Arc<Object>),
    /// The constructor runs. It can't use other objects, or emit.
    Construct(Arc<Object>),
    /// An object is shown, or a hook answers a question on it. It may read only its own items.
    Inspect,
    /// The code gets nothing from the driver. An object is loaded so, for example, since replicas do
    /// that at different moments.
    Isolated,
}

/// The call of a client.
pub(crate) struct Caller {
    pub(crate) id: CallId,
    pub(crate) thread: u64,
    pub(crate) method: String,
    pub(crate) origin: EncodedOrigin,
    /// False while a quota refuses new objects.
    pub(crate) may_create: bool,
}

/// How the code in a frame was reached.
#[derive(Clone, Default)]
pub(crate) struct Route {
    /// `None` in a timer or in the hook for a session, and in their inner calls.
    pub(crate) caller: Option<Arc<Caller>>,
    /// Whether methods get the `Command` of the caller. Without it, they can't park the call.
    pub(crate) has_command: bool,
    /// How many inner calls lead to the frame.
    pub(crate) depth: usize,
    /// The name as a method has passed it to `concoord.get`, if that is of a subclass of `str`.
    pub(crate) given_name: Option<Arc<Py<PyAny>>>,
}

impl Route {
    /// Fails if the caller's release or token can't get this encoded result.
    pub(crate) fn check_may_get(&self, result: &[u8]) -> PyResult<()> {
        let lack = self.caller.as_ref().and_then(|caller| caller.origin.lack());
        let refusal = lack.and_then(|lack| lack.refusal(result));
        refusal.map_or(Ok(()), |text| Err(PyTypeError::new_err(text)))
    }
}

pub(crate) struct Frame {
    pub(crate) key: Key,
    pub(crate) mode: Mode,
    pub(crate) route: Route,
    /// The pairs of key and value that methods refer to, by the keys of their records. Only the
    /// outermost frame of an object has any.
    open_items: Slot<PyDict>,
    /// The open items that are not in that dict for now.
    shelf: Exclusive<Shelf>,
    /// Whether the outermost method of the object is atomic, until [`Frame::begin_atomic`].
    atomicity: Exclusive<Atomicity>,
    /// Whether its code may have made changes that an exception does not undo.
    keeps_changes: Exclusive<bool>,
}

impl Frame {
    pub(crate) fn new(key: &Key, mode: Mode, route: Route) -> Self {
        Self {
            key: key.clone(),
            mode,
            route,
            open_items: Slot::empty(),
            shelf: Exclusive::default(),
            atomicity: Exclusive::default(),
            keeps_changes: Exclusive::default(),
        }
    }

    /// Returns the name of its object.
    pub(crate) fn name<'py>(&self, py: Python<'py>) -> Any<'py> {
        match &self.route.given_name {
            Some(name) => name.bind(py).clone(),
            None => PyString::new(py, &self.key.name).into_any(),
        }
    }

    /// Returns the object that its code may change.
    pub(crate) const fn changed(&self) -> Option<&Arc<Object>> {
        match &self.mode {
            Mode::Change(object) | Mode::Construct(object) => Some(object),
            Mode::Read | Mode::Inspect | Mode::Isolated => None,
        }
    }

    /// Returns the call that its code may park.
    pub(crate) fn command(&self) -> Option<&Caller> {
        if !self.route.has_command || self.changed().is_none() {
            return None;
        }
        self.route.caller.as_deref()
    }

    pub(crate) fn keeps_changes(&self) -> bool {
        self.changed().is_some() && self.keeps_changes.with(|keeps| *keeps)
    }

    pub(crate) fn set_keeps_changes(&self, keeps: bool) {
        self.keeps_changes.with(|own| *own = keeps);
    }

    /// Begins the outermost method of its object.
    pub(crate) fn begin_method(&self, atomicity: Atomicity) {
        self.atomicity.with(|own| *own = atomicity);
    }

    /// Begins an atomic method. Returns [`Atomicity::Plain`] unless it is the outermost one of its
    /// object.
    pub(crate) fn begin_atomic(&self) -> Atomicity {
        self.atomicity.with(std::mem::take)
    }
}

/// The right to enter a frame in which code may use its object. The runner has the only one.
#[derive(Default)]
pub(crate) struct Entrance(Arc<Frames>);

impl Entrance {
    pub(crate) const fn frames(&self) -> &Arc<Frames> {
        &self.0
    }

    /// Enters a frame, runs code of a user in it, and leaves it.
    pub(crate) fn enter<T>(&self, frame: Frame, code: impl FnOnce(&Frame) -> T) -> T {
        self.0.enter(frame, code)
    }
}

#[derive(Default)]
pub(crate) struct Frames(Exclusive<Vec<Arc<Frame>>>);

impl Frames {
    /// Loads, pickles or drops a part of an object. The hooks that this runs get nothing from the
    /// driver, whichever frame is around them.
    pub(crate) fn isolate<T>(&self, key: &Key, code: impl FnOnce() -> T) -> T {
        self.enter(Frame::new(key, Mode::Isolated, Route::default()), |_| code())
    }

    fn enter<T>(&self, frame: Frame, code: impl FnOnce(&Frame) -> T) -> T {
        let frame = Arc::new(frame);
        self.0.with(|stack| {
            if let Some(outer) = stack.last() {
                assert_may_enter(outer, &frame);
            }
            stack.push(Arc::clone(&frame));
        });
        let result = code(&frame);
        let left = self.0.with(Vec::pop);
        assert!(left.is_some_and(|left| Arc::ptr_eq(&left, &frame)), "inner frames end first");
        result
    }

    pub(crate) fn count(&self) -> usize {
        self.0.with(|stack| stack.len())
    }

    pub(crate) fn top(&self) -> Option<Arc<Frame>> {
        self.0.with(|stack| stack.last().cloned())
    }

    /// Whether no frame around this one is of the same object.
    pub(crate) fn is_outermost(&self, frame: &Frame) -> bool {
        self.0.with(|stack| {
            let outermost = stack.iter().find(|other| other.key == frame.key);
            outermost.is_some_and(|outermost| std::ptr::eq(&**outermost, frame))
        })
    }

    /// Whether a method that may change this object has not ended.
    pub(crate) fn is_changing(&self, key: &Key) -> bool {
        self.0.with(|stack| stack.iter().any(|it| it.changed().is_some() && it.key == *key))
    }

    pub(crate) fn open_items<'py>(&self, py: Python<'py>, key: &Key) -> Option<Bound<'py, PyDict>> {
        self.outermost(key)?.open_items.get(py)
    }

    pub(crate) fn replace_open_items(
        &self,
        key: &Key,
        new: Option<Py<PyDict>>,
    ) -> Option<Py<PyDict>> {
        self.outermost(key)?.open_items.replace(new)
    }

    /// Returns `None` if no method of the object is running.
    pub(crate) fn with_shelf<T>(
        &self,
        key: &Key,
        code: impl FnOnce(&mut Shelf) -> T + Send,
    ) -> Option<T> {
        Some(self.outermost(key)?.shelf.with(code))
    }

    fn outermost(&self, key: &Key) -> Option<Arc<Frame>> {
        self.0.with(|stack| stack.iter().find(|frame| frame.key == *key).cloned())
    }
}

fn assert_may_enter(outer: &Frame, inner: &Frame) {
    let is_inner_call = inner.route.depth > outer.route.depth;
    let may_call = match outer.mode {
        Mode::Change(_) => matches!(inner.mode, Mode::Change(_) | Mode::Read),
        Mode::Read => matches!(inner.mode, Mode::Read),
        Mode::Construct(_) | Mode::Inspect | Mode::Isolated => false,
    };
    assert!(!is_inner_call || may_call, "only methods make inner calls, and reads only call reads");
}
