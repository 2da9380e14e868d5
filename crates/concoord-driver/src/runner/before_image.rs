//! An object as it was before a change, and the way back to that.
//!
//! Methods further up the stack still refer to the object and to its parts. So containers and
//! ordinary instances get their earlier contents back in place. Only pickle can copy an *opaque*
//! value, such as an array of numpy: that is replaced by its copy.

use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList, PySlice};

use crate::base::object::Object;
use crate::formats::extra_records::ExtraRecords;
use crate::objects::table::Objects;
use crate::pickling::parts::{Node, Parts, Wanted, is_scalar};
use crate::python::host::{Any, Host, Rules, StateCopy};

pub(super) struct BeforeImage {
    object: Arc<Object>,
    instance: Option<Py<PyAny>>,
    sessions_seen: u64,
    /// A shallow copy of the state of its waits.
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
    /// The items with lower numbers were put away, and so are not in `pairs`.
    next_shelved: usize,
    /// Those of them that were taken out since.
    taken_out: Vec<Arc<ItemImage>>,
}

/// An open item as it was while it was put away.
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
    /// All parts are restored in place.
    InPlace(Parts),
    /// The opaque parts are loaded from the pickle, and the others are restored in place.
    WithCopies { kept: Py<KeptParts>, pickled: Py<PyAny> },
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
        arguments: Option<Py<PyList>>,
        rules: Rules,
    ) -> PyResult<Self> {
        let instance = object.instance(py).map(Bound::unbind);
        let waits = object.waits(py).map(|waits| waits.copy_state(py)).transpose()?;
        // There may be thousands of parked calls, which rarely have a mutable part.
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
            // As when the object is saved, its hooks must not read items.
            if object.has_mappings() {
                Form::Pickled(objects.frames().isolate(&object.key, pickle)?)
            } else {
                Form::Pickled(pickle()?)
            }
        };
        Self::with_form(py, objects, object, waits, form, arguments)
    }

    /// Takes the image of an object that can't be pickled. It does not look into opaque values.
    pub(super) fn take_without_pickle(
        py: Python<'_>,
        objects: &Objects,
        object: &Arc<Object>,
    ) -> PyResult<Self> {
        let waits = object.waits(py).map(|waits| waits.copy_state(py)).transpose()?;
        let mut roots = Vec::from_iter(waits.as_ref().map(|copy| copy.state.clone_ref(py)));
        if let Some(instance) = object.instance(py) {
            // The instance may be opaque itself.
            roots.extend(objects.host().attributes_of(py, &instance)?);
            roots.push(instance.unbind());
        }
        let parts = objects.take_apart(py, roots, Wanted::Any)?.expect("any state is wanted");
        Self::with_form(py, objects, object, waits, Form::InPlace(parts), None)
    }

    pub(super) fn object(&self) -> &Object {
        &self.object
    }

    /// Whether the item with this number was put away when the image was taken.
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

    /// Undoes all changes since. An outer savepoint may do so again.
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
        let copied_waits = self.restore_form(py, objects.host(), &self.form)?;
        object.ask(py, |waits| waits.restore(py, copied_waits.as_ref().or(self.waits.as_ref())))
    }

    /// Returns the copy of the waits, if they could not be restored in place.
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
                // The copies may read the other parts while they are loaded.
                refill(py, host, &kept.get().parts, &Copies::default())?;
                let loaded = host.load_opaque(py, pickled, kept.bind(py), &key.name)?;
                let mut copies: Copies = kept.get().copied().map(address).zip(loaded).collect();
                refill(py, host, &kept.get().parts, &copies)?;
                Ok(self.waits.as_ref().and_then(|waits| copies.remove(&address(waits))))
            }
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
        let pickled = objects.host().dump_opaque(py, kept.get().copied().collect(), &kept)?;
        Ok(Self::WithCopies { kept: kept.unbind(), pickled })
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
