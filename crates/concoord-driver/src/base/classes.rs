//! The hosted classes with their methods and indexes, and [`Key`], which identifies an object.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use concoord_protocol::call::ObjectName;
use concoord_protocol::facet::Facet;
use foldhash::HashMap;
use pyo3::exceptions::PyKeyError;
use pyo3::prelude::*;

use crate::python::errors::{exit_if_out_of_memory, quoted};
use crate::python::host::{Any, Atomicity, Host, HostedClass, KeyReader, RecordFormat};

pub(crate) const LOST_HOOK: &str = "__concoord_lost__";
pub(crate) const CANCELLED_HOOK: &str = "__concoord_cancelled__";
pub(crate) const REMOVING_HOOK: &str = "__concoord_removing__";
pub(crate) const HOLDERS_HOOK: &str = "__concoord_holders__";

/// A method of a hosted class. `Method` in `_host/code/classes.py` describes the fields.
#[derive(FromPyObject)]
pub(crate) struct Method {
    pub(crate) name: String,
    pub(crate) attribute: Py<PyAny>,
    pub(crate) bind: Py<PyAny>,
    pub(crate) is_read_only: bool,
    pub(crate) atomicity: Atomicity,
    pub(crate) is_internal: bool,
    pub(crate) wants_command: bool,
    pub(crate) refusal: Option<String>,
}

impl Method {
    /// Whether a call of this method can't change its object: the method is read-only, or all its
    /// calls are refused.
    pub(crate) const fn changes_nothing(&self) -> bool {
        self.is_read_only || self.refusal.is_some()
    }
}

/// An index that a class declares.
pub(crate) struct Index {
    pub(crate) name: String,
    pub(crate) is_unique: bool,
    /// Whether a key with `None` can be a duplicate in a unique index.
    pub(crate) is_none_unique: bool,
    pub(crate) attribute_count: usize,
    pub(crate) reference: Option<Reference>,
    pub(crate) python: KeyReader,
}

/// Declares that the first attribute of an index holds the name of another object, the *parent*.
/// The indexed object is then a *child* of that parent.
#[derive(FromPyObject)]
pub(crate) struct Reference {
    pub(crate) parent_class: String,
    /// If true, removing a parent also removes its children. If false, a parent can't be removed
    /// while it has children.
    pub(crate) cascades: bool,
}

impl Index {
    fn new(reader: Any<'_>) -> PyResult<Self> {
        Ok(Self {
            name: reader.getattr("name")?.extract()?,
            is_unique: reader.getattr("is_unique")?.extract()?,
            is_none_unique: reader.getattr("is_none_unique")?.extract()?,
            attribute_count: reader.getattr("attribute_count")?.extract()?,
            reference: reader.getattr("reference")?.extract()?,
            python: KeyReader(reader.unbind()),
        })
    }
}

/// A hosted class: the Python object [`HostedClass`], and copies of its attributes that the driver
/// needs.
pub(crate) struct Class {
    /// The position of this class in [`Classes::as_loaded`].
    pub(crate) number: usize,
    pub(crate) name: String,
    pub(crate) cls: Py<PyAny>,
    methods: HashMap<String, Arc<Method>>,
    pub(crate) indexes: Vec<Index>,
    pub(crate) is_explicit: bool,
    /// Whether the class itself, or one of its bases, has the decorator `concoord.atomic`.
    pub(crate) is_atomic: bool,
    /// The highest number among the numbered migrations of this class; 0 if it has none.
    pub(crate) last_migration: u64,
    pub(crate) has_lost_hook: bool,
    pub(crate) lost_hook_replacement: Option<String>,
    pub(crate) format: RecordFormat,
    pub(crate) python: HostedClass,
}

impl Class {
    fn new(number: usize, hosted: Any<'_>) -> PyResult<Arc<Self>> {
        let methods: HashMap<String, Method> = hosted.getattr("methods")?.extract()?;
        Ok(Arc::new(Self {
            number,
            name: hosted.getattr("name")?.extract()?,
            cls: hosted.getattr("cls")?.extract()?,
            methods: methods.into_iter().map(|(name, it)| (name, Arc::new(it))).collect(),
            indexes: hosted
                .getattr("key_readers")?
                .try_iter()?
                .map(|it| Index::new(it?))
                .collect::<PyResult<_>>()?,
            is_explicit: hosted.getattr("is_explicit")?.extract()?,
            is_atomic: hosted.getattr("is_atomic")?.extract()?,
            last_migration: hosted.getattr("last_migration")?.extract()?,
            has_lost_hook: hosted.getattr("has_lost_hook")?.extract()?,
            lost_hook_replacement: hosted.getattr("lost_hook_replacement")?.extract()?,
            format: hosted.getattr("format")?.extract()?,
            python: HostedClass(hosted.unbind()),
        }))
    }

    pub(crate) fn index(&self, name: &str) -> PyResult<&Index> {
        let found = self.indexes.iter().find(|index| index.name == name);
        found.ok_or_else(|| PyKeyError::new_err(name.to_owned()))
    }

    pub(crate) fn has(&self, py: Python<'_>, hook: &str) -> bool {
        self.cls.bind(py).hasattr(hook).unwrap_or(false)
    }

    /// Returns the method with this name. The name may also denote a [`Facet`]: an attribute, a
    /// property, an operator or the like, which the class's interface does not list. The result is
    /// then a method that accesses it.
    pub(crate) fn method(&self, py: Python<'_>, name: &str) -> Option<Arc<Method>> {
        if Facet::of(name).is_none() {
            return self.methods.get(name).cloned();
        }
        // This lookup runs no code of the user's class, so it can fail only for lack of memory or
        // stack.
        let facet = self.python.facet(py, name);
        let facet = facet.inspect_err(|error| exit_if_out_of_memory(py, error)).ok()??;
        facet.extract().ok().map(Arc::new)
    }

    pub(crate) fn public_method(&self, py: Python<'_>, name: &str) -> Option<Arc<Method>> {
        self.method(py, name).filter(|method| !method.is_internal)
    }

    pub(crate) fn has_public_read(&self, py: Python<'_>, name: &str) -> bool {
        self.public_method(py, name).is_some_and(|method| method.is_read_only)
    }
}

/// Identifies an object by its class and its name.
#[derive(Clone)]
pub(crate) struct Key {
    pub(crate) class: Arc<Class>,
    pub(crate) name: Arc<str>,
}

impl Key {
    pub(crate) fn new(class: &Arc<Class>, name: &str) -> Self {
        Self { class: Arc::clone(class), name: name.into() }
    }

    pub(crate) fn object_name(&self) -> ObjectName {
        ObjectName { class: self.class.name.clone(), name: self.name.to_string() }
    }

    pub(crate) fn described(&self, py: Python<'_>) -> String {
        format!("the object {:.200} of {}", quoted(py, &self.name), self.class.name)
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.class.number == other.class.number && self.name == other.name
    }
}

impl Eq for Key {}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.class.number, &self.name).hash(state);
    }
}

#[derive(Clone)]
pub(crate) struct Classes {
    pub(crate) as_loaded: Vec<Arc<Class>>,
    pub(crate) by_name: Vec<Arc<Class>>,
    /// Whether any method of any class has the parameter `_concoord_command`. A method needs that
    /// to identify a call. So without it, no parked call could ever be woken.
    pub(crate) can_wake: bool,
}

impl Classes {
    pub(crate) fn of(py: Python<'_>, host: &Host) -> PyResult<Self> {
        let classes = host.classes(py)?.into_iter().enumerate().map(|(at, it)| Class::new(at, it));
        let as_loaded: Vec<_> = classes.collect::<PyResult<_>>()?;
        let mut by_name = as_loaded.clone();
        by_name.sort_by(|one, other| one.name.cmp(&other.name));
        let can_wake = by_name.iter().flat_map(|it| it.methods.values()).any(|it| it.wants_command);
        Ok(Self { as_loaded, by_name, can_wake })
    }

    /// Returns the class with this name, or a `KeyError`. The class can be missing if an upgrade
    /// has removed it while a read was under way.
    pub(crate) fn named(&self, name: &str) -> PyResult<&Arc<Class>> {
        let at = self.by_name.binary_search_by(|class| class.name.as_str().cmp(name)).ok();
        at.and_then(|at| self.by_name.get(at)).ok_or_else(|| PyKeyError::new_err(name.to_owned()))
    }

    pub(crate) fn with_type(&self, cls: &Any<'_>) -> Option<&Arc<Class>> {
        self.as_loaded.iter().rfind(|class| class.cls.is(cls))
    }

    pub(crate) fn key(&self, object: &ObjectName) -> PyResult<Key> {
        Ok(Key::new(self.named(&object.class)?, &object.name))
    }
}
