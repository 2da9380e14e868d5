//! Takes the state of an object apart, without running any code of its classes.
//!
//! The result lists each container and each instance in the state, together with the values that it
//! contains now. That list is enough to undo a later change in place, and to list the types in the
//! state. It also tells whether the state is *data-only*: whether its pickle loads without running
//! code of a user.

use std::ops::Range;
use std::sync::Arc;

use foldhash::HashMap;
use foldhash::fast::RandomState;
use indexmap::IndexMap;
use pyo3::exceptions::PyAttributeError;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBool, PyBytes, PyDict, PyFloat, PyInt, PyList, PyString, PyTuple, PyType};

use crate::python::cells::Exclusive;
use crate::python::host::{Any, Host};

/// For the limits on the number of values in a state, this many characters of a text (or bytes)
/// count as one value.
pub(crate) const CHARACTERS_PER_VALUE: usize = 64;

const SAMPLE_VALUES: usize = 4096;

/// A state does not count as data-only if a dict key or set element in it is nested deeper than
/// this.
pub(super) const KEY_DEPTH_MAX: usize = 4;

/// How the values of one class are built, and how their parts are read. `Layout` in
/// `_host/state/layouts.py` describes the fields.
#[derive(FromPyObject)]
pub(crate) struct Layout {
    pub(crate) cls: Py<PyAny>,
    pub(crate) name: String,
    pub(crate) is_opaque: bool,
    pub(crate) is_mutable: bool,
    is_data_only: bool,
    pub(crate) stays_in_object: bool,
    pub(crate) attributes: Vec<(String, Py<PyAny>)>,
    read_items: Option<Py<PyAny>>,
    key_step: Option<usize>,
    pub(crate) unset: Py<PyAny>,
    pub(super) plain: Option<PlainClass>,
    pub(super) global_name: Option<GlobalName>,
}

/// How the driver can pickle the instances of a class itself. `_host/state/plain.py` describes this
/// type, and also [`GlobalName`] and [`PlainForm`].
#[derive(FromPyObject)]
pub(super) struct PlainClass {
    pub(super) form: PlainForm,
    pub(super) new: Py<PyAny>,
    pub(super) has_setstate: bool,
    pub(super) field_count: usize,
    pub(super) copy_model: Option<Py<PyAny>>,
}

#[derive(FromPyObject)]
pub(super) struct GlobalName {
    pub(super) module: Py<PyString>,
    pub(super) name: Py<PyString>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PlainForm {
    Attributes,
    NamedTuple,
    State,
    Call,
}

impl FromPyObject<'_, '_> for PlainForm {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        Ok(match value.extract::<u8>()? {
            0 => Self::Attributes,
            1 => Self::NamedTuple,
            2 => Self::State,
            _ => Self::Call,
        })
    }
}

impl Layout {
    /// Appends to `to` the attributes of `value`, and then at most `max` of its items.
    pub(crate) fn read(
        &self,
        value: &Any<'_>,
        to: &mut Vec<Py<PyAny>>,
        max: usize,
    ) -> PyResult<()> {
        let py = value.py();
        if self.is_opaque {
            return Ok(());
        }
        for (_, get) in &self.attributes {
            to.push(match get.call1(py, (value,)) {
                Err(error) if error.is_instance_of::<PyAttributeError>(py) => {
                    self.unset.clone_ref(py)
                }
                attribute => attribute?,
            });
        }
        if let Some(read) = &self.read_items {
            for item in read.bind(py).call1((value,))?.try_iter()?.take(max) {
                to.push(item?.unbind());
            }
        } else if let Ok(dict) = value.cast::<PyDict>() {
            to.extend(dict.iter().take(max).flat_map(|(key, item)| [key.unbind(), item.unbind()]));
        } else if let Ok(list) = value.cast::<PyList>() {
            to.extend(list.iter().take(max).map(Bound::unbind));
        } else if let Ok(tuple) = value.cast::<PyTuple>() {
            to.extend(tuple.iter().take(max).map(Bound::unbind));
        }
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    Any,
    /// Only a state that is data-only (it loads without code of a user), and has at most
    /// `values_max` values.
    DataOnly {
        values_max: usize,
    },
    /// Any state, but only about its first [`SAMPLE_VALUES`] values.
    Sample,
}

#[derive(Default)]
pub(crate) struct Layouts(Exclusive<HashMap<LayoutId, Arc<Layout>>>);

/// The key in the cache of layouts. Both variants hold the address of a Python class.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum LayoutId {
    /// The layout of the class itself, where a state contains the class as a value.
    Class(usize),
    InstanceOf(usize),
}

impl Layouts {
    pub(crate) fn of(&self, host: &Host, value: &Any<'_>) -> PyResult<Arc<Layout>> {
        let id = if value.is_instance_of::<PyType>() {
            LayoutId::Class(value.as_ptr().addr())
        } else {
            LayoutId::InstanceOf(value.get_type_ptr().addr())
        };
        self.find(id, || host.layout(value.py(), value))
    }

    pub(super) fn of_instances(
        &self,
        host: &Host,
        class: &Bound<'_, PyType>,
    ) -> PyResult<Arc<Layout>> {
        let id = LayoutId::InstanceOf(class.as_ptr().addr());
        self.find(id, || host.layout_of_instances(class.py(), class))
    }

    fn find<'py>(
        &self,
        id: LayoutId,
        ask: impl FnOnce() -> PyResult<Any<'py>>,
    ) -> PyResult<Arc<Layout>> {
        if let Some(layout) = self.0.with(|layouts| layouts.get(&id).cloned()) {
            return Ok(layout);
        }
        let layout = Arc::new(ask()?.extract::<Layout>()?);
        self.0.with(|layouts| layouts.insert(id, Arc::clone(&layout)));
        Ok(layout)
    }

    /// Lists the containers and instances that can be reached from `roots`. Returns `None` as soon
    /// as they prove not to be what `wanted` asks for.
    pub(crate) fn take_apart(
        &self,
        py: Python<'_>,
        host: &Host,
        roots: impl IntoIterator<Item = Py<PyAny>>,
        wanted: Wanted,
    ) -> PyResult<Option<Parts>> {
        let must_be_data_only = matches!(wanted, Wanted::DataOnly { .. });
        let values_max = match wanted {
            Wanted::Any => usize::MAX,
            Wanted::DataOnly { values_max } => values_max,
            Wanted::Sample => SAMPLE_VALUES,
        };
        let mut nodes = IndexMap::with_capacity_and_hasher(8, RandomState::default());
        let mut all = Vec::with_capacity(32);
        all.extend(roots);
        let mut next = 0;
        let mut characters = 0;
        while let Some(value) = all.get(next).map(|it: &Py<PyAny>| it.bind(py)) {
            next += 1;
            if is_text(value) {
                characters += value.len()?;
            } else if !is_scalar(value) && !nodes.contains_key(&value.as_ptr().addr()) {
                let value = value.clone();
                let start = all.len();
                let layout = self.of(host, &value)?;
                if must_be_data_only && !layout.is_data_only {
                    return Ok(None);
                }
                layout.read(&value, &mut all, values_max)?;
                let node = Node { value: value.unbind(), layout, parts: start..all.len() };
                nodes.insert(node.value.as_ptr().addr(), node);
            }
            if must_be_data_only && all.len() + characters / CHARACTERS_PER_VALUE > values_max {
                return Ok(None);
            } else if all.len() > values_max {
                break;
            }
        }
        let parts = Parts { nodes, all };
        if must_be_data_only && !parts.has_data_only_keys() {
            return Ok(None);
        }
        Ok(Some(parts))
    }
}

/// A container or an instance in a state: any value that is not a [scalar](is_scalar).
pub(crate) struct Node {
    pub(crate) value: Py<PyAny>,
    pub(crate) layout: Arc<Layout>,
    parts: Range<usize>,
}

/// The containers and instances of a state, each with the values that it contained when the state
/// was taken apart.
pub(crate) struct Parts {
    /// The containers and instances by their addresses, in the order in which they were found.
    nodes: IndexMap<usize, Node, RandomState>,
    all: Vec<Py<PyAny>>,
}

impl Parts {
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values()
    }

    pub(crate) fn node_at(&self, address: usize) -> Option<&Node> {
        self.nodes.get(&address)
    }

    pub(crate) fn node(&self, value: &Py<PyAny>) -> Option<&Node> {
        self.node_at(value.as_ptr().addr())
    }

    /// Returns the values that a node contained: first its attributes, and then its items.
    pub(crate) fn of(&self, node: &Node) -> &[Py<PyAny>] {
        self.all.get(node.parts.clone()).expect("the node is one of these")
    }

    /// Returns the values in a node that Python hashes: the keys of a dict, or the elements of a
    /// set.
    pub(crate) fn keys(&self, node: &Node) -> impl Iterator<Item = &Py<PyAny>> {
        let items = self.of(node).iter().skip(node.layout.attributes.len());
        node.layout.key_step.map(|step| items.step_by(step)).into_iter().flatten()
    }

    /// Returns the total length of the long `str` and `bytes` values in the state. The state's
    /// pickle has at least this size.
    pub(crate) fn text_bytes(&self, py: Python<'_>) -> usize {
        // Count each text once, by its address, because a pickle also stores a shared text only
        // once.
        let mut long = HashMap::default();
        for text in self.all.iter().map(|it| it.bind(py)).filter(|it| is_text(it)) {
            let length = text.len().unwrap_or(0);
            if length > CHARACTERS_PER_VALUE {
                long.insert(text.as_ptr().addr(), length);
            }
        }
        long.values().sum()
    }

    /// Uses reference counts to check that no other code can change this state, which must have a
    /// single root. Returns true if exactly `to_root` outside references lead to the root, and none
    /// leads to another part that is mutable or contains a mutable part.
    #[expect(deprecated, reason = "the replacement of `get_refcnt` needs unsafe code")]
    pub(crate) fn has_only_references(&self, py: Python<'_>, to_root: usize) -> bool {
        // Count the references that are known. Each `Node` holds one reference to its value. Each
        // occurrence of the value in a container adds two: one from the container, and one from
        // `all`.
        let mut known = vec![1; self.nodes.len()];
        for part in self.all.iter().skip(1) {
            let position = self.nodes.get_index_of(&part.as_ptr().addr());
            if let Some(count) = position.and_then(|it| known.get_mut(it)) {
                *count += 2;
            }
        }
        if let Some(count) = known.first_mut() {
            *count += 1 + to_root;
        }
        self.nodes().zip(known).all(|(node, known)| {
            usize::try_from(node.value.get_refcnt(py)) == Ok(known) || self.is_constant(node)
        })
    }

    /// Whether any mutable container or instance in this state is the target of a weak reference.
    pub(crate) fn have_weak_references(&self, py: Python<'_>) -> PyResult<bool> {
        static COUNT: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        let count = COUNT.import(py, "weakref", "getweakrefcount")?;
        for node in self.nodes().filter(|node| node.layout.is_mutable) {
            if count.call1((&node.value,))?.is_truthy()? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn is_constant(&self, node: &Node) -> bool {
        let is_leaf = |part: &Node| !part.layout.is_mutable && part.parts.is_empty();
        !node.layout.is_mutable && self.of(node).iter().all(|it| self.node(it).is_none_or(is_leaf))
    }

    fn has_data_only_keys(&self) -> bool {
        self.nodes().flat_map(|node| self.keys(node)).all(|key| self.is_data_only_key(key, 0))
    }

    /// Whether a dict key or set element can be loaded without code of a user. Unpickling hashes
    /// each key. The hash of a mutable instance may run its class's code, or may fail if the
    /// instance is part of a cycle.
    fn is_data_only_key(&self, key: &Py<PyAny>, depth: usize) -> bool {
        self.node(key).is_none_or(|node| {
            !node.layout.is_mutable
                && depth < KEY_DEPTH_MAX
                && self.of(node).iter().all(|part| self.is_data_only_key(part, depth + 1))
        })
    }
}

pub(crate) fn is_scalar(value: &Any<'_>) -> bool {
    is_text(value)
        || value.is_none()
        || value.is_exact_instance_of::<PyInt>()
        || value.is_exact_instance_of::<PyFloat>()
        || value.is_exact_instance_of::<PyBool>()
}

pub(crate) fn is_text(value: &Any<'_>) -> bool {
    value.is_exact_instance_of::<PyString>() || value.is_exact_instance_of::<PyBytes>()
}
