//! Declarations of classes, and how to look them up.
//!
//! Clients look up the role of each call, and many make only one call. So a class is read from the
//! stubs at its first use, and a lookup allocates nothing after that.

use std::fmt;
use std::sync::OnceLock;

use super::stubs::Stubs;
use super::{Growth, Role, SessionRule};
use crate::interface::Interface;

/// The public classes of a stub file.
pub struct Declarations {
    stubs: Stubs,
    /// In the order of their dotted names.
    classes: Vec<(String, OnceLock<Declaration>)>,
}

/// The interface of a class, and the roles of its methods.
#[derive(Debug, Default)]
pub struct Declaration {
    pub(super) interface: Interface,
    pub(super) roles: Vec<(&'static str, Role)>,
    pub(super) session_rules: Vec<(&'static str, SessionRule)>,
    pub(super) growths: Vec<(&'static str, Growth)>,
    /// The method, the position and the name of each parameter that is a duration.
    pub(super) durations: Vec<(&'static str, usize, String)>,
}

impl Declarations {
    /// Finds the classes in stubs that have the form of `built_in.pyi`.
    #[must_use]
    pub fn new(stubs: &'static str) -> Self {
        let stubs = Stubs::new(stubs);
        let mut classes: Vec<_> = stubs.class_names().map(|it| (it, OnceLock::new())).collect();
        classes.sort_by(|(one, _), (other, _)| one.cmp(other));
        Self { stubs, classes }
    }

    /// Returns the class with this dotted name.
    ///
    /// # Panics
    /// If its declaration does not have the form that the tools of this repository give it.
    #[must_use]
    pub fn get(&self, class: &str) -> Option<&Declaration> {
        // The names begin alike, but few have the same length. So this beats a binary search.
        let (_, declaration) = self.classes.iter().find(|(name, _)| name == class)?;
        Some(declaration.get_or_init(|| self.stubs.read(class)))
    }

    /// Returns the role of a method; `None` if it has none, or is not declared.
    #[must_use]
    pub fn role(&self, class: &str, method: &str) -> Option<Role> {
        self.get(class)?.role(method)
    }

    /// Returns the dotted names of the classes, in order.
    pub fn class_names(&self) -> impl Iterator<Item = &str> {
        self.classes.iter().map(|(name, _)| name.as_str())
    }
}

impl fmt::Debug for Declarations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.class_names()).finish()
    }
}

impl Declaration {
    /// Returns the name and the methods.
    #[must_use]
    pub const fn interface(&self) -> &Interface {
        &self.interface
    }

    /// Returns the methods that have a role, with their roles.
    #[must_use]
    pub fn roles(&self) -> &[(&'static str, Role)] {
        &self.roles
    }

    /// Returns the role of a method; `None` if it has none.
    #[must_use]
    pub fn role(&self, method: &str) -> Option<Role> {
        self.roles.iter().find(|(name, _)| *name == method).map(|(_, role)| *role)
    }

    /// Returns the methods with which Python's `with` acquires and releases; `None` if objects of
    /// this class can't be held.
    #[must_use]
    pub fn with_methods(&self) -> Option<(&'static str, &'static str)> {
        self.roles.iter().find_map(|&(acquire, role)| {
            let Role::Acquires { release, shared: false, .. } = role else { return None };
            Some((acquire, release))
        })
    }

    /// Returns the method that returns the holder's token after a call that reacquires.
    #[must_use]
    pub fn token_method(&self) -> Option<&'static str> {
        self.roles.iter().find_map(|&(_, role)| {
            if let Role::Reacquires { token, .. } = role { Some(token) } else { None }
        })
    }

    /// Returns the position and the name of each parameter of a method that is a duration.
    pub fn durations(&self, method: &str) -> impl Iterator<Item = (usize, &str)> {
        let declared = self.durations.iter().filter(move |(name, ..)| *name == method);
        declared.map(|(_, position, parameter)| (*position, parameter.as_str()))
    }

    /// Returns which calls of a method add data.
    #[must_use]
    pub fn growth(&self, method: &str) -> Growth {
        let declared = self.growths.iter().find(|(name, _)| *name == method);
        declared.map_or(Growth::Never, |(_, growth)| *growth)
    }

    /// Returns which calls of a method need a session of their own.
    #[must_use]
    pub fn session_rule(&self, method: &str) -> SessionRule {
        if let Some(Role::Acquires { .. } | Role::Leases { .. }) = self.role(method) {
            return SessionRule::Always;
        }
        let declared = self.session_rules.iter().find(|(name, _)| *name == method);
        declared.map_or(SessionRule::Never, |(_, rule)| *rule)
    }
}
