//! An object as it was before a change, and the way back to that.
//!
//! Methods further up the stack still refer to the object and to its parts. So containers and
//! ordinary instances get their earlier contents back in place. Only pickle can copy an *opaque*
//! value, such as an array of numpy: that is replaced by its copy.

use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use pyo3::prelude::*;
use pyo3::types::{PyDict, PySlice};

use crate::driver::frames::{Frame, Mode};
use crate::driver::object::Object;
use crate::driver::objects::table::Objects;
use crate::driver::owned::Owned;
use crate::driver::parts::{Node, Parts, Wanted, is_scalar};
use crate::driver::python::{Any, Host, Rules};

pub(super) struct BeforeImage {
    object: Arc<Object>,
    instance: Option<Py<PyAny>>,
    sessions_seen: u64,
    /// A shallow copy of the state of its waits.
    waits: Option<Py<PyAny>>,
    form: Form,
    owned: Owned,
    open_items: Option<Box<(Py<PyDict>, Form)>>,
    /// The arguments of the running timer, as in [`TimerArguments`](crate::driver::object::TimerArguments).
    arguments: Option<Py<PyAny>>,
}

enum Form {
    InPlace(Parts),
    /// The same, with a pickle of the parts that are copied.
    WithCopies(Py<KeptParts>, Py<PyAny>),
    /// For an object that is opaque itself, and in version 2. Only the instance keeps its identity.
    Pickled(Py<PyAny>),
}

/// The copies by the addresses of their originals.
type Copies = HashMap<usize, Py<PyAny>>;

impl BeforeImage {
    pub(super) fn take(
        py: Python<'_>,
        objects: &Objects,
        object: &Arc<Object>,
        arguments: Option<Py<PyAny>>,
        rules: Rules,
    ) -> PyResult<Self> {
        let Objects { host, layouts, .. } = objects;
        let instance = object.instance(py).map(Bound::unbind);
        let (waits, is_enough) = object.waits(py).map(|it| it.copy_state(py)).transpose()?.unzip();
        // There may be thousands of parked calls, which rarely have a mutable part.
        let deep_waits = waits.as_ref().filter(|_| is_enough == Some(false));
        let layout = instance.as_ref().map(|it| layouts.of(host, it.bind(py))).transpose()?;
        let form = if rules.undoes_in_place && layout.is_none_or(|layout| layout.is_mutable) {
            let roots =
                instance.iter().chain(deep_waits).chain(&arguments).map(|it| it.clone_ref(py));
            Form::of(py, objects, roots)?
        } else {
            let others = (deep_waits, &arguments);
            let pickle = || object.key.class.format.pickle_for_undo(py, &instance, others);
            // As when the object is saved, its hooks must not read items.
            let has_mappings = !object.fields.lock().owned.mappings.is_empty();
            Form::Pickled(if has_mappings {
                objects.frames.run(Frame::new(&object.key, Mode::Load), |_| pickle())?
            } else {
                pickle()?
            })
        };
        let open_items = objects
            .frames
            .open_items(py, &object.key)
            .map(|open| {
                Form::of(py, objects, [open.clone_ref(py).into_any()])
                    .map(|form| Box::new((open, form)))
            })
            .transpose()?;
        let fields = object.fields.lock();
        let (sessions_seen, owned) = (fields.sessions_seen, fields.owned.clone());
        Ok(Self {
            object: Arc::clone(object),
            instance,
            sessions_seen,
            waits,
            form,
            owned,
            open_items,
            arguments,
        })
    }

    /// Undoes all changes since. An outer savepoint may do so again.
    pub(super) fn restore(&self, py: Python<'_>, objects: &Objects) -> PyResult<()> {
        let (object, host) = (&self.object, &objects.host);
        objects.replace(object, self.instance.as_ref().map(|it| it.clone_ref(py)));
        object.fields.lock().sessions_seen = self.sessions_seen;
        object.fields.lock().owned.clone_from(&self.owned);
        objects
            .frames
            .replace_open_items(&object.key, self.open_items.as_ref().map(|it| it.0.clone_ref(py)));
        if let Some((_, form)) = self.open_items.as_deref() {
            self.restore_form(py, host, form)?;
        }
        let copied_waits = self.restore_form(py, host, &self.form)?;
        object.ask(py, |waits| waits.restore(py, copied_waits.as_ref().or(self.waits.as_ref())))
    }

    /// Returns the copy of the waits, if they could not be restored in place.
    fn restore_form(
        &self,
        py: Python<'_>,
        host: &Host,
        form: &Form,
    ) -> PyResult<Option<Py<PyAny>>> {
        let (object, name) = (&self.object, &self.object.key.name);
        Ok(match form {
            Form::InPlace(parts) => refill(py, host, parts, &Copies::default()).map(|()| None)?,
            Form::WithCopies(kept, pickled) => {
                // The copies may read the other parts while they are loaded.
                refill(py, host, &kept.get().parts, &Copies::default())?;
                let loaded = host.load_opaque(py, pickled, kept.bind(py), name)?;
                let mut copies: Copies = kept.get().copied().map(address).zip(loaded).collect();
                refill(py, host, &kept.get().parts, &copies)?;
                self.waits.as_ref().and_then(|waits| copies.remove(&address(waits)))
            }
            Form::Pickled(pickled) => {
                let (waits, copied) =
                    object.key.class.format.undo(py, name, &self.instance, pickled)?;
                if let Some(arguments) = &self.arguments {
                    arguments.bind(py).set_item(PySlice::full(py), copied)?;
                }
                waits
            }
        })
    }
}

impl Form {
    fn of(
        py: Python<'_>,
        Objects { host, layouts, .. }: &Objects,
        roots: impl IntoIterator<Item = Py<PyAny>>,
    ) -> PyResult<Self> {
        let parts = layouts.take_apart(py, host, roots, Wanted::Any)?.expect("any state is wanted");
        if !parts.nodes().any(|node| node.layout.is_opaque) {
            return Ok(Self::InPlace(parts));
        }
        // A tuple can't take the copy of an item, so it is copied, too.
        let mut tuples = HashMap::<_, Vec<_>>::default();
        for node in parts.nodes().filter(|node| !node.layout.is_mutable) {
            for item in parts.of(node).iter().filter(|item| parts.node(item).is_some()) {
                tuples.entry(address(item)).or_default().push(address(&node.value));
            }
        }
        let opaque = parts.nodes().filter(|node| node.layout.is_opaque);
        let mut pending: Vec<_> = opaque.map(|node| address(&node.value)).collect();
        let mut copied = HashSet::default();
        while let Some(part) = pending.pop() {
            copied.insert(part);
            pending.extend(tuples.remove(&part).unwrap_or_default());
        }
        let kept = Bound::new(py, KeptParts { parts, copied })?;
        let pickled = host.dump_opaque(py, kept.get().copied().collect(), &kept)?;
        Ok(Self::WithCopies(kept.unbind(), pickled))
    }
}

/// Lets the pickle of the opaque values refer to the parts that stay in place.
#[pyclass(frozen, module = "concoord._concoord")]
pub(crate) struct KeptParts {
    parts: Parts,
    /// The addresses of the others.
    copied: HashSet<usize>,
}

impl KeptParts {
    fn is_copied(&self, node: &Node) -> bool {
        self.copied.contains(&address(&node.value))
    }

    fn copied(&self) -> impl Iterator<Item = &Py<PyAny>> {
        self.parts.nodes().filter(|node| self.is_copied(node)).map(|node| &node.value)
    }
}

#[pymethods]
impl KeptParts {
    fn persistent_id(&self, value: &Any<'_>) -> Option<usize> {
        let node = self.parts.node(value.as_unbound()).filter(|node| !self.is_copied(node))?;
        Some(address(&node.value))
    }

    fn persistent_load(&self, address: usize) -> Option<&Py<PyAny>> {
        self.parts.node_at(address).map(|node| &node.value)
    }
}

/// Gives each value that has changed its earlier parts. A method may be iterating over the others.
fn refill(py: Python<'_>, host: &Host, parts: &Parts, copies: &Copies) -> PyResult<()> {
    // The hash of a key may depend on other values, so those come first.
    let mutable = parts.nodes().filter(|node| node.layout.is_mutable);
    let (first, last): (Vec<_>, _) =
        mutable.partition(|node| parts.keys(node).all(|key| is_scalar(key.bind(py))));
    let mut now = Vec::new();
    for node in first.into_iter().chain(last) {
        let (value, layout) = (node.value.bind(py), &node.layout);
        let wanted = || parts.of(node).iter().map(|it| copies.get(&address(it)).unwrap_or(it));
        now.clear();
        let is_unchanged = value.get_type().is(&layout.cls)
            && layout.read(value, &mut now, usize::MAX).is_ok()
            && now.iter().map(address).eq(wanted().map(address));
        if !is_unchanged {
            host.refill(py, value, &layout.cls, wanted().collect())?;
        }
    }
    Ok(())
}

fn address(value: &Py<PyAny>) -> usize {
    value.as_ptr().addr()
}
