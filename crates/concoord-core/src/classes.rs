//! The registry of the classes whose objects live in the replica's process.
//!
//! It says what this program can run. Which of these classes a cluster uses is part of the
//! replicated state: a built-in class from its first cluster version on, and an embedded class
//! since the cluster was founded with it, or an upgrade has added it.

use std::fmt;
use std::sync::Arc;

use concoord_protocol::interface::Interface;
use concoord_protocol::version::Version;

use crate::object::Object;

/// Classes by their dotted names. [`builtin::classes`](crate::builtin::classes) returns those that
/// every replica has.
#[derive(Clone, Debug)]
pub struct Classes(Vec<Class>);

/// A class in the registry.
#[derive(Clone)]
pub struct Class {
    /// The name in the interface. With this copy, a search reads less memory.
    name: &'static str,
    interface: &'static Interface,
    constructor: Arc<dyn Fn() -> Box<dyn Object> + Send + Sync>,
    /// The first cluster version that has this built-in class; `None` for an embedded class.
    since: Option<Version>,
}

impl Classes {
    pub(crate) const fn empty() -> Self {
        Self(Vec::new())
    }

    /// Adds an embedded class. `constructor` creates an object in its initial state, and must
    /// return the same on all replicas.
    ///
    /// # Panics
    /// If the registry has a class of that name already.
    #[must_use]
    pub fn with<T: Object + 'static>(
        self,
        constructor: impl Fn() -> T + Send + Sync + 'static,
    ) -> Self {
        self.add(None, constructor)
    }

    /// Adds a built-in class, which all clusters of that version and later ones have.
    pub(crate) fn with_built_in<T: Object + 'static>(
        self,
        since: Version,
        constructor: fn() -> T,
    ) -> Self {
        self.add(Some(since), constructor)
    }

    fn add<T: Object + 'static>(
        mut self,
        since: Option<Version>,
        constructor: impl Fn() -> T + Send + Sync + 'static,
    ) -> Self {
        let interface = constructor().interface();
        let constructor = Arc::new(move || Box::new(constructor()) as Box<dyn Object>);
        let name = interface.class.as_str();
        assert!(self.get(name).is_none(), "the class {name} is registered twice");
        let position = self.0.partition_point(|class| class.name < name);
        self.0.insert(position, Class { name, interface, constructor, since });
        self
    }

    /// Returns the class with this dotted name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Class> {
        // Each call comes here. The names begin alike, but few have the same length. So this beats
        // a search by their order.
        self.iter().find(|class| class.name == name)
    }

    /// Returns all classes, in the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = &Class> {
        self.0.iter()
    }

    /// Returns the interfaces of the built-in classes.
    pub fn built_in(&self) -> impl Iterator<Item = &'static Interface> {
        self.iter().filter(|class| class.since.is_some()).map(Class::interface)
    }

    /// Returns the interfaces of the embedded classes.
    pub fn embedded(&self) -> impl Iterator<Item = &'static Interface> {
        self.iter().filter(|class| class.since.is_none()).map(Class::interface)
    }
}

impl Class {
    /// Returns the name and the methods.
    #[must_use]
    pub const fn interface(&self) -> &'static Interface {
        self.interface
    }

    /// Creates an object in its initial state.
    #[must_use]
    pub fn create(&self) -> Box<dyn Object> {
        (self.constructor)()
    }

    /// Returns whether every cluster of this version has the class.
    #[must_use]
    pub fn is_built_in_at(&self, version: Version) -> bool {
        self.since.is_some_and(|since| since <= version)
    }
}

impl fmt::Debug for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}
