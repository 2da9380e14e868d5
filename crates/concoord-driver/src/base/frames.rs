//! The stack of frames. Each running unit has a *frame*, which says whose code is running, for
//! which caller, and what the code may do.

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
    /// The constructor runs. It may change its own object, but can't use other objects or emit
    /// events.
    Construct(Arc<Object>),
    /// An object is shown to a client, or a hook answers a question about the object. The code may
    /// read the items of the object's own `SortedDict`s, but no other object.
    Inspect,
    /// The code can use neither other objects nor the items of a `SortedDict`. For example, objects
    /// are loaded in this mode, because replicas load them at different moments and must get the
    /// same result.
    Isolated,
}

/// The client call on whose behalf a frame runs.
pub(crate) struct Caller {
    pub(crate) id: CallId,
    pub(crate) thread: u64,
    pub(crate) method: String,
    pub(crate) origin: EncodedOrigin,
    /// Whether the call may create objects. It may not while the cluster is above a quota.
    pub(crate) may_create: bool,
}

/// How the code in a frame was reached: from which client, and through how many inner calls.
#[derive(Clone, Default)]
pub(crate) struct Route {
    /// The client's call. It is `None` in a timer, in the hook for an ended session, and in their
    /// inner calls.
    pub(crate) caller: Option<Arc<Caller>>,
    /// Whether a method can get the `Command` object that identifies the client's call. A method
    /// needs that object to park the call.
    pub(crate) has_command: bool,
    /// How deeply this frame is nested in inner calls; 0 for a client's call or a timer.
    pub(crate) depth: usize,
    /// Whether this frame or an outer one computes a row of a client's search.
    pub(crate) is_in_row: bool,
    /// The object's name exactly as the calling method passed it to `concoord.get`. It is set only
    /// if the name is an instance of a subclass of `str`.
    pub(crate) given_name: Option<Arc<Py<PyAny>>>,
}

impl Route {
    /// Fails if the client must not get this encoded result, because its release is too old for a
    /// value in it, or its token lacks the right to read that value.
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
    /// The *open items*: the items of the object's `SortedDict`s whose values the running methods
    /// may still change in place. The dict maps the key of an item's record to the pair of its key
    /// and value. Only the outermost frame of an object uses this field.
    open_items: Slot<PyDict>,
    /// The items of `SortedDict`s that a running method has fetched, but to which no method refers
    /// any more. They were moved here from `open_items`, so that savepoints need not copy them.
    shelf: Exclusive<Shelf>,
    /// Whether the outermost running method of the object is atomic. [`Frame::begin_atomic`] takes
    /// this value, and leaves `Plain`.
    atomicity: Exclusive<Atomicity>,
    /// Whether the frame's code may have made changes that would remain if it raised an exception
    /// now.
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

    /// Returns the name of the frame's object, as a Python value.
    pub(crate) fn name<'py>(&self, py: Python<'py>) -> Any<'py> {
        match &self.route.given_name {
            Some(name) => name.bind(py).clone(),
            None => PyString::new(py, &self.key.name).into_any(),
        }
    }

    /// Returns the object that the frame's code may change; `None` if the code may only read.
    pub(crate) const fn changed(&self) -> Option<&Arc<Object>> {
        match &self.mode {
            Mode::Change(object) | Mode::Construct(object) => Some(object),
            Mode::Read | Mode::Inspect | Mode::Isolated => None,
        }
    }

    /// Returns the client's call, if the frame's code is allowed to park that call.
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

    /// Notes whether the outermost method of the frame's object, which is about to run, is atomic.
    pub(crate) fn begin_method(&self, atomicity: Atomicity) {
        self.atomicity.with(|own| *own = atomicity);
    }

    /// Call this when an atomic method begins. Returns the value that [`Frame::begin_method`] has
    /// noted if this is the outermost atomic method of the object, and [`Atomicity::Plain`] for a
    /// nested one.
    pub(crate) fn begin_atomic(&self) -> Atomicity {
        self.atomicity.with(std::mem::take)
    }
}

/// The only way to enter a frame in which code may use its object. Only the runner has an
/// `Entrance`, so no other module can run such code without the runner's checks.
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
    /// Runs `code`, which loads, pickles or drops a part of an object, in a frame of
    /// [`Mode::Isolated`]. User code that this triggers, such as `__setstate__`, then can't use the
    /// rights of a surrounding method.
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

    /// Whether `frame` is the outermost frame of its object on the stack.
    pub(crate) fn is_outermost(&self, frame: &Frame) -> bool {
        self.0.with(|stack| {
            let outermost = stack.iter().find(|other| other.key == frame.key);
            outermost.is_some_and(|outermost| std::ptr::eq(&**outermost, frame))
        })
    }

    /// Whether any frame on the stack runs a method that may change this object.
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

    /// Passes the object's [`Shelf`] of fetched but unused `SortedDict` items to `code`. Returns
    /// `None` if no method of the object is running.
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
