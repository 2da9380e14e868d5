//! The *before image* of an object: its state before a change, from which an undo restores it.
//!
//! Methods further up the stack still refer to the object and to its parts. So an undo does not
//! replace containers and ordinary instances, but puts their earlier contents back in place. Some
//! values are *opaque*: only `pickle` can copy them, as with an array of numpy. An undo replaces
//! such a value by its copy.

use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList, PySlice};

use crate::base::object::Object;
use crate::formats::extra_records::ExtraRecords;
use crate::objects::changes::{self, Switch};
use crate::objects::table::Objects;
use crate::pickling::parts::{Node, Parts, Wanted, is_scalar};
use crate::python::host::{Any, Host, Rules, StateCopy};
use crate::shadow::Savepoint;

pub(super) struct BeforeImage {
    object: Arc<Object>,
    instance: Option<Py<PyAny>>,
    sessions_seen: u64,
    /// A shallow copy of the object's parked calls, timers and locks.
    waits: Option<Py<PyAny>>,
    form: Form,
    extra_records: ExtraRecords,
    open_items: Option<Box<OpenItems>>,
    /// The [arguments](crate::base::object::TimerArguments) of the running timer.
    arguments: Option<Py<PyList>>,
}

struct OpenItems {
    pairs: Py<PyDict>,
    form: Form,
    /// The number that the next item on the object's shelf would have got when this image was
    /// taken. Items with lower numbers were on the shelf as unused, and so are not in `pairs`.
    next_shelved: usize,
    /// The images of the unused items that a method has fetched again since this image was taken.
    taken_out: Vec<Arc<ItemImage>>,
}

/// The state of an unused item of a `SortedDict`, taken just before a method got the item again.
pub(super) struct ItemImage {
    key: Py<PyBytes>,
    pair: Py<PyAny>,
    form: Form,
}

impl ItemImage {
    pub(super) fn take(
        py: Python<'_>,
        objects: &Objects,
        key: Py<PyBytes>,
        pair: Py<PyAny>,
    ) -> PyResult<Self> {
        let form = Form::of(py, objects, [pair.clone_ref(py)])?;
        Ok(Self { key, pair, form })
    }
}

enum Form {
    /// The state has no opaque value, so an undo refills all its containers and instances in place.
    InPlace(Parts),
    /// The state has opaque values, which only `pickle` can copy. An undo loads them from
    /// `pickled`, and refills the other parts in place.
    WithCopies { kept: Py<KeptParts>, pickled: Py<PyAny> },
    /// The whole object is pickled, and an undo keeps only the identity of the instance. This is
    /// used if only `pickle` can copy the instance itself, and always in cluster version 2.
    Pickled(Py<PyAny>),
    /// The shadow of the object has its state.
    Shadow(Savepoint),
}

/// The loaded copies of opaque values, each under the address of its original.
type Copies = HashMap<usize, Py<PyAny>>;

impl BeforeImage {
    pub(super) fn take(
        py: Python<'_>,
        objects: &Objects,
        object: &Arc<Object>,
        arguments: Option<Py<PyList>>,
        rules: Rules,
    ) -> PyResult<Self> {
        if Switch::is_on() && changes::can_undo(py, objects, object)? {
            let list = arguments.as_ref().map(|list| list.bind(py).clone().into_any());
            let form = Form::Shadow(changes::savepoint(py, objects, object, list)?);
            return Self::with_form(py, objects, object, None, form, arguments);
        }
        let instance = object.instance(py).map(Bound::unbind);
        let waits = object.waits(py).map(|waits| waits.copy_state(py)).transpose()?;
        // Look inside the parked calls and timers only if they contain a mutable value. An object
        // may have thousands of parked calls, and they rarely do.
        let deep_waits = match &waits {
            Some(StateCopy { state, has_mutable_parts: true }) => Some(state),
            Some(_) | None => None,
        };
        let can_be_refilled = match &instance {
            Some(instance) => objects.layouts().of(objects.host(), instance.bind(py))?.is_mutable,
            None => true,
        };
        let form = if rules.undoes_in_place && can_be_refilled {
            let roots = [instance.as_ref(), deep_waits, arguments.as_ref().map(Py::as_any)];
            Form::of(py, objects, roots.into_iter().flatten().map(|root| root.clone_ref(py)))?
        } else {
            let format = &object.key.class.format;
            let pickle =
                || format.pickle_for_undo(py, instance.as_ref(), deep_waits, arguments.as_ref());
            // Pickle in an isolated frame, so that the user's hooks for pickling can't read the
            // items of a `SortedDict`. The same holds when the object is saved.
            if object.has_mappings() {
                Form::Pickled(objects.frames().isolate(&object.key, pickle)?)
            } else {
                Form::Pickled(pickle()?)
            }
        };
        Self::with_form(py, objects, object, waits, form, arguments)
    }

    /// Takes the image of an object that can't be pickled. An undo from this image does not restore
    /// the contents of opaque values, which only `pickle` could copy.
    pub(super) fn take_without_pickle(
        py: Python<'_>,
        objects: &Objects,
        object: &Arc<Object>,
    ) -> PyResult<Self> {
        let waits = object.waits(py).map(|waits| waits.copy_state(py)).transpose()?;
        let mut roots = Vec::from_iter(waits.as_ref().map(|copy| copy.state.clone_ref(py)));
        if let Some(instance) = object.instance(py) {
            // The instance itself may count as opaque. Add its attributes explicitly, so that they
            // are restored all the same.
            roots.extend(objects.host().attributes_of(py, &instance)?);
            roots.push(instance.unbind());
        }
        let parts = objects.take_apart(py, roots, Wanted::Any)?.expect("any state is wanted");
        Self::with_form(py, objects, object, waits, Form::InPlace(parts), None)
    }

    pub(super) const fn object(&self) -> &Arc<Object> {
        &self.object
    }

    /// Whether this image leaves out the item with this number, because the item was on the shelf
    /// of unused items when the image was taken.
    pub(super) fn lacks_item(&self, number: usize) -> bool {
        self.open_items.as_ref().is_some_and(|open| number < open.next_shelved)
    }

    pub(super) fn add_item(&mut self, item: Arc<ItemImage>) {
        self.open_items.as_mut().expect("it lacks the item").taken_out.push(item);
    }

    fn with_form(
        py: Python<'_>,
        objects: &Objects,
        object: &Arc<Object>,
        waits: Option<StateCopy>,
        form: Form,
        arguments: Option<Py<PyList>>,
    ) -> PyResult<Self> {
        let mut open_items = None;
        if let Some(pairs) = objects.frames().open_items(py, &object.key) {
            let form = Form::of(py, objects, [pairs.clone().into_any().unbind()])?;
            let next_shelved = objects.frames().with_shelf(&object.key, |it| it.next_number());
            open_items = Some(Box::new(OpenItems {
                pairs: pairs.unbind(),
                form,
                next_shelved: next_shelved.unwrap_or(0),
                taken_out: Vec::new(),
            }));
        }
        Ok(Self {
            object: Arc::clone(object),
            instance: object.instance(py).map(Bound::unbind),
            sessions_seen: object.sessions_seen(),
            waits: waits.map(|copy| copy.state),
            form,
            extra_records: object.with_extra_records(|extra| extra.clone()),
            open_items,
            arguments,
        })
    }

    /// Undoes all changes of the object since this image was taken. The image stays valid, so an
    /// outer savepoint can restore it again.
    pub(super) fn restore(&self, py: Python<'_>, objects: &Objects) -> PyResult<()> {
        let object = &self.object;
        objects.replace(object, self.instance.as_ref().map(|instance| instance.clone_ref(py)));
        object.set_sessions_seen(self.sessions_seen);
        object.with_extra_records(|extra| extra.clone_from(&self.extra_records));
        let pairs = self.open_items.as_ref().map(|open| open.pairs.clone_ref(py));
        objects.frames().replace_open_items(&object.key, pairs);
        let next_shelved = self.open_items.as_ref().map_or(0, |open| open.next_shelved);
        objects.frames().with_shelf(&object.key, |shelf| shelf.take_from(next_shelved));
        if let Some(open) = &self.open_items {
            self.restore_form(py, objects.host(), &open.form)?;
            for item in &open.taken_out {
                self.restore_form(py, objects.host(), &item.form)?;
                open.pairs.bind(py).set_item(&item.key, &item.pair)?;
            }
        }
        if let Form::Shadow(savepoint) = self.form {
            return changes::undo(py, objects, object, savepoint);
        }
        let copied_waits = self.restore_form(py, objects.host(), &self.form)?;
        object.ask(py, |waits| waits.restore(py, copied_waits.as_ref().or(self.waits.as_ref())))
    }

    /// Restores the values that `form` has saved. If the object's waits (parked calls, timers and
    /// locks) could not be restored in place, returns their copy.
    fn restore_form(
        &self,
        py: Python<'_>,
        host: &Host,
        form: &Form,
    ) -> PyResult<Option<Py<PyAny>>> {
        let key = &self.object.key;
        match form {
            Form::InPlace(parts) => {
                refill(py, host, parts, &Copies::default())?;
                Ok(None)
            }
            Form::WithCopies { kept, pickled } => {
                // Restore the other parts before loading the opaque values, because their code for
                // loading may read those parts.
                refill(py, host, &kept.get().parts, &Copies::default())?;
                let loaded = host.load_opaque(py, pickled, kept.bind(py), &key.name)?;
                let mut copies: Copies = kept.get().copied().map(address).zip(loaded).collect();
                refill(py, host, &kept.get().parts, &copies)?;
                Ok(self.waits.as_ref().and_then(|waits| copies.remove(&address(waits))))
            }
            Form::Shadow(_) => unreachable!("only a whole object has a shadow"),
            Form::Pickled(pickled) => {
                let copies =
                    key.class.format.undo(py, &key.name, self.instance.as_ref(), pickled)?;
                if let Some(arguments) = &self.arguments {
                    arguments.bind(py).as_any().set_item(PySlice::full(py), copies.arguments)?;
                }
                Ok(copies.waits)
            }
        }
    }
}

impl Form {
    fn of(
        py: Python<'_>,
        objects: &Objects,
        roots: impl IntoIterator<Item = Py<PyAny>>,
    ) -> PyResult<Self> {
        let parts = objects.take_apart(py, roots, Wanted::Any)?.expect("any state is wanted");
        if !parts.nodes().any(|node| node.layout.is_opaque) {
            return Ok(Self::InPlace(parts));
        }
        // An opaque value is replaced by its copy, but a tuple that contains it can't be changed.
        // So such a tuple must be copied too.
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
        let pickled = objects.host().dump_opaque(py, kept.get().copied().collect(), &kept)?;
        Ok(Self::WithCopies { kept: kept.unbind(), pickled })
    }
}

/// Divides a state into the values that an undo copies with `pickle`, and the parts that it
/// restores in place. The pickle refers to the latter by their addresses, so that they are not
/// copied.
#[pyclass(frozen, module = "concoord._concoord")]
pub(crate) struct KeptParts {
    parts: Parts,
    /// The addresses of the values that are copied, rather than restored in place.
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

/// Puts the earlier contents back into each container and instance that has changed. Unchanged ones
/// are not touched, because a method may be iterating over them.
fn refill(py: Python<'_>, host: &Host, parts: &Parts, copies: &Copies) -> PyResult<()> {
    // Refill dicts and sets with compound keys last. The hash of such a key may depend on other
    // values, which must be restored first.
    let mutable = parts.nodes().filter(|node| node.layout.is_mutable);
    let (first, last): (Vec<_>, _) =
        mutable.partition(|node| parts.keys(node).all(|key| is_scalar(key.bind(py))));
    let mut now = Vec::new();
    for node in first.into_iter().chain(last) {
        let value = node.value.bind(py);
        let layout = &node.layout;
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
