//! The stack of frames: whose code is running, for whom, and what it may do.

use std::sync::Arc;

use concoord_protocol::call::{CallId, EncodedOrigin};
use pyo3::prelude::*;
use pyo3::types::PyDict;

use super::classes::Key;
use super::exclusive::Exclusive;
use super::object::Object;
use super::python::Atomicity;

#[derive(Clone)]
pub(crate) enum Mode {
    /// A read-only method runs. It may read other objects.
    Read,
    Change(Arc<Object>),
    /// The constructor runs. It can't use other objects, or emit.
    Construct(Arc<Object>),
    /// An object is shown, or a hook answers a question on it. It may read only its own items.
    Inspect,
    /// An object is loaded, at a moment that may differ between replicas. So its code
    /// gets nothing from the driver.
    Load,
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

#[derive(Clone)]
pub(crate) struct Frame {
    pub(crate) key: Key,
    /// The name as a method has passed it, if that is of a subclass of `str`.
    pub(crate) given_name: Option<Arc<Py<PyAny>>>,
    pub(crate) mode: Mode,
    /// `None` in a timer or in the hook for a session, and in their inner calls.
    pub(crate) caller: Option<Arc<Caller>>,
    /// Whether methods get the `Command` of the caller. Without it, they can't make the caller wait.
    pub(crate) has_command: bool,
    /// How many inner calls lead to this frame.
    pub(crate) depth: usize,
}

impl Frame {
    /// Returns a frame without a caller.
    pub(crate) fn new(key: &Key, mode: Mode) -> Self {
        Self {
            key: key.clone(),
            given_name: None,
            mode,
            caller: None,
            has_command: false,
            depth: 0,
        }
    }

    pub(crate) fn changing(object: &Arc<Object>) -> Self {
        Self::new(&object.key, Mode::Change(Arc::clone(object)))
    }

    /// Returns the object that its code may change.
    pub(crate) const fn changed(&self) -> Option<&Arc<Object>> {
        match &self.mode {
            Mode::Change(object) | Mode::Construct(object) => Some(object),
            Mode::Read | Mode::Inspect | Mode::Load => None,
        }
    }

    /// Returns the call that its code may park.
    pub(crate) fn command(&self) -> Option<&Caller> {
        self.caller.as_deref().filter(|_| self.has_command && self.changed().is_some())
    }
}

/// What only the outermost frame of each object has.
#[derive(Default)]
struct Outermost {
    /// The pairs of key and value that methods refer to, by the keys of their records.
    open_items: Option<Py<PyDict>>,
    /// Whether the method of the frame is atomic. [`Frames::begin_atomic`] resets it.
    atomicity: Atomicity,
}

#[derive(Default)]
pub(crate) struct Frames(Exclusive<Vec<(Arc<Frame>, Outermost)>>);

impl Frames {
    /// Enters a frame, runs code of a user in it, and leaves it.
    pub(crate) fn run<T>(&self, frame: Frame, code: impl FnOnce(&Frame) -> T) -> T {
        let frame = Arc::new(frame);
        let mut stack = self.0.lock();
        if let Some((outer, _)) = stack.last().filter(|(outer, _)| frame.depth > outer.depth) {
            let is_allowed = matches!(
                (&outer.mode, &frame.mode),
                (Mode::Change(_), Mode::Change(_) | Mode::Read) | (Mode::Read, Mode::Read)
            );
            assert!(is_allowed, "only methods make inner calls, and reads only call reads");
        }
        stack.push((Arc::clone(&frame), Outermost::default()));
        drop(stack);
        let result = code(&frame);
        let left = self.0.lock().pop();
        assert!(left.is_some_and(|it| Arc::ptr_eq(&it.0, &frame)), "inner frames end first");
        result
    }

    pub(crate) fn top(&self) -> Option<Arc<Frame>> {
        self.0.lock().last().map(|(frame, _)| Arc::clone(frame))
    }

    /// Returns whether the top frame is the outermost one of its object.
    pub(crate) fn begin_method(&self, atomicity: Atomicity) -> bool {
        let mut stack = self.0.lock();
        let ((frame, own), outer) = stack.split_last_mut().expect("a frame was entered");
        let is_outermost = outer.iter().all(|(other, _)| other.key != frame.key);
        if is_outermost {
            own.atomicity = atomicity;
        }
        is_outermost
    }

    /// Begins an atomic method. Returns [`Atomicity::Plain`] unless it is the outermost one of its object.
    pub(crate) fn begin_atomic(&self) -> Atomicity {
        self.0
            .lock()
            .last_mut()
            .map(|(_, own)| std::mem::take(&mut own.atomicity))
            .unwrap_or_default()
    }

    fn with_outermost<T>(&self, key: &Key, with: impl FnOnce(&mut Outermost) -> T) -> Option<T> {
        self.0.lock().iter_mut().find(|(frame, _)| frame.key == *key).map(|(_, own)| with(own))
    }

    pub(crate) fn open_items(&self, py: Python<'_>, key: &Key) -> Option<Py<PyDict>> {
        self.with_outermost(key, |it| it.open_items.as_ref().map(|open| open.clone_ref(py)))?
    }

    pub(crate) fn replace_open_items(
        &self,
        key: &Key,
        new: Option<Py<PyDict>>,
    ) -> Option<Py<PyDict>> {
        self.with_outermost(key, |it| std::mem::replace(&mut it.open_items, new))?
    }

    /// Whether a method that may change this object has not ended.
    pub(crate) fn is_changing(&self, key: &Key) -> bool {
        self.0.lock().iter().any(|(frame, _)| frame.changed().is_some() && frame.key == *key)
    }
}
