//! The classes of a cluster, by all their names, and the rules for changing them.
//!
//! The catalog is replicated. So all replicas agree on which classes and methods exist at each
//! entry, also if their programs have [registered](crate::classes) more.
//!
//! A call may use a former name. The machine resolves it once, and continues with the present one.
//! A replica may lag behind an upgrade, so it never refuses an unknown class without the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use concoord_protocol::call::Refusal;
use concoord_protocol::classes::{ClassChanges, ClassKind, Interfaces, has_short_name};
use concoord_protocol::code::{Code, UpgradeError};
use concoord_protocol::interface::{Interface, Method};
use concoord_protocol::version::Version;
use serde::{Deserialize, Serialize};

use crate::classes::{Class, Classes};
use crate::error::MissingClass;

/// Maximum classes that a message names.
const NAMED_MAX: usize = 10;

/// The classes of a cluster, except for the built-in ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Catalog {
    /// The class of calls that name none; empty if it was removed.
    pub(crate) default_class: String,
    /// The hosted classes.
    pub(crate) code: Arc<Code>,
    pub(crate) embedded: Vec<Interface>,
    /// The present name for each former name.
    pub(crate) renamed: BTreeMap<String, String>,
    /// See [`Interfaces::kept`].
    pub(crate) kept: BTreeMap<String, String>,
    /// The default class that was removed. It is the default again if it returns, since clients
    /// that connected before its removal don't name it in their calls.
    pub(crate) removed_default: String,
}

/// A class of the cluster.
#[derive(Clone, Copy)]
pub(crate) struct FoundClass<'a> {
    pub(crate) kind: ClassKind,
    pub(crate) interface: &'a Interface,
}

impl<'a> FoundClass<'a> {
    /// Returns the present name.
    pub(crate) fn name(self) -> &'a str {
        &self.interface.class
    }

    pub(crate) fn is_hosted(self) -> bool {
        self.kind == ClassKind::Hosted
    }
}

impl Catalog {
    /// Returns the present name of a class. The empty name means the default class.
    pub(super) fn resolve<'a>(&'a self, name: &'a str) -> &'a str {
        if name.is_empty() {
            return &self.default_class;
        }
        self.renamed.get(name).map_or(name, String::as_str)
    }

    /// Returns the class with that name, in a cluster of that version.
    pub(super) fn find(
        &self,
        name: &str,
        classes: &Classes,
        version: Version,
    ) -> Option<FoundClass<'_>> {
        let name = self.resolve(name);
        self.own_classes().find(|class| class.name() == name).or_else(|| {
            let class = classes.get(name).filter(|class| class.is_built_in_at(version))?;
            Some(FoundClass { kind: ClassKind::BuiltIn, interface: class.interface() })
        })
    }

    /// Returns the hosted classes, then the embedded ones.
    pub(crate) fn own_classes(&self) -> impl Iterator<Item = FoundClass<'_>> {
        let of = |kind| move |interface| FoundClass { kind, interface };
        let hosted = self.code.interfaces.iter().map(of(ClassKind::Hosted));
        hosted.chain(self.embedded.iter().map(of(ClassKind::Embedded)))
    }

    /// Returns the former names of the class with that present name.
    pub(super) fn former_names<'a>(&'a self, class: &'a str) -> impl Iterator<Item = &'a str> {
        self.renamed.iter().filter(move |(_, new)| *new == class).map(|(old, _)| old.as_str())
    }

    /// Returns the present name of a class, then its former ones.
    pub(crate) fn names<'a>(&'a self, class: &'a str) -> impl Iterator<Item = &'a str> {
        let class = self.resolve(class);
        std::iter::once(class).chain(self.former_names(class))
    }

    /// Whether the last part of a dotted name means that class.
    pub(crate) fn has_short_name(&self, name: &str) -> bool {
        has_short_name(name, self.own_classes().map(FoundClass::name), &self.renamed)
    }

    /// Returns what clients need to find a class by any of its names.
    pub(crate) fn interfaces(&self) -> Interfaces {
        let own = self.own_classes().map(|class| class.interface.clone()).collect();
        Interfaces { own, renamed: self.renamed.clone(), kept: self.kept.clone() }
    }

    /// Whether the cluster needs workers. They outlive the last hosted class, to end its parked
    /// calls. A second upgrade, to empty code, stops them.
    pub(crate) fn has_worker(&self) -> bool {
        !self.code.is_empty()
    }

    /// Whether requests that were routed and authorized under `old` are still right. They are not if
    /// - the default class has changed,
    /// - a former name has gone, or
    /// - a read-only method has gone, writes now, or belongs to a renamed class. The worker may still
    ///   have a read of it.
    pub(crate) fn keeps_requests_of(&self, old: &Self) -> bool {
        // Clients learn the default class in the welcome.
        self.default_class == old.default_class
            && old.renamed.keys().all(|name| self.renamed.contains_key(name))
            && old.own_classes().all(|old| {
                let new = self.own_classes().find(|new| new.name() == old.name());
                let mut read_only = old.interface.methods.iter().filter(|method| method.read_only);
                read_only
                    .all(|method| new.is_some_and(|new| new.interface.is_read_only(&method.name)))
            })
    }

    /// Tells a client that the cluster lacks a class, and what to do.
    pub(crate) fn refuse_unknown(&self, name: &str, classes: &Classes) -> Refusal {
        let name: String = name.chars().take(100).collect();
        let short = name.rsplit('.').next().unwrap_or_default();
        let mut all: Vec<&Interface> = classes.built_in().collect();
        all.extend(self.own_classes().map(|class| class.interface));
        let similar = all.iter().filter(|it| it.class_name() == short).map(|it| it.class.as_str());
        let advice = match (name.as_str(), &*similar.collect::<Vec<_>>().join(" or ")) {
            ("", _) => format!(
                "has no default class since {removed} was removed: name another class, or add it \
                 with `concoord upgrade {removed}`",
                removed = self.removed_default
            ),
            (_, "") => format!("has no class {name}: add it with `concoord upgrade {name}`"),
            (_, similar) if name == short => format!("has no class {name}: use {similar}"),
            (_, similar) => format!(
                "has no class {name}: use {similar}, or add it with `concoord upgrade {name}`"
            ),
        };
        let mut own = self.own_classes().map(FoundClass::name);
        let named = own.by_ref().take(NAMED_MAX).collect::<Vec<_>>().join(", ");
        Refusal::NoSuchObject(match (named.as_str(), own.count()) {
            ("", _) => format!("the cluster {advice}. It has only the built-in classes"),
            (_, 0) => format!("the cluster {advice}. It has {named} and the built-in classes"),
            (_, more) => format!("the cluster {advice}. It has {named} and {more} more"),
        })
    }

    /// Returns the catalog after an upgrade.
    ///
    /// # Errors
    /// If a class would be lost by accident, or a name would have two meanings.
    pub(super) fn changed(
        &self,
        code: &Arc<Code>,
        changes: &ClassChanges,
        is_built_in: impl Fn(&str) -> bool,
    ) -> Result<Self, UpgradeError> {
        let mut next = Self { code: Arc::clone(code), ..self.clone() };
        for name in &changes.removed {
            let is_class = self.own_classes().any(|class| class.name() == name);
            if is_class && code.has(name) || changes.renamed.contains_key(name) {
                return Err(UpgradeError::InvalidRequest);
            }
            if !is_class && !self.renamed.contains_key(name) {
                return Err(UpgradeError::NotRemovable(name.clone()));
            }
            next.embedded.retain(|interface| interface.class != *name);
            next.renamed.retain(|old, new| old != name && new != name);
            if next.default_class == *name {
                next.removed_default = std::mem::take(&mut next.default_class);
            }
        }
        let mut new_names = BTreeSet::new();
        for (old, new) in &changes.renamed {
            if !self.code.has(old) {
                return Err(UpgradeError::NotRenamable(old.clone()));
            }
            if !code.has(new) {
                return Err(UpgradeError::InvalidRequest);
            }
            if self.own_classes().any(|class| class.name() == new) || !new_names.insert(new) {
                return Err(UpgradeError::NameInUse(new.clone()));
            }
            let references = next.renamed.values_mut().chain([&mut next.default_class]);
            references.filter(|name| *name == old).for_each(|name| name.clone_from(new));
            next.renamed.insert(old.clone(), new.clone());
        }
        // A class may get one of its former names back.
        next.renamed.retain(|old, new| old != new);
        for interface in &changes.embedded {
            next.embedded.retain(|other| other.class != interface.class);
            next.embedded.push(interface.clone());
        }
        // Another operator may have added a class since this request was made.
        let is_lost =
            |name: &&String| !code.has(next.resolve(name)) && !changes.removed.contains(*name);
        if let Some(lost) = self.code.interfaces.iter().map(|it| &it.class).find(is_lost) {
            return Err(UpgradeError::ClassLost(lost.clone()));
        }
        // A worker must end the parked calls of the last class.
        if code.is_empty() && !self.code.interfaces.is_empty() {
            return Err(UpgradeError::InvalidRequest);
        }
        self.check_names_in(&next, &is_built_in)?;
        if next.own_classes().any(|class| class.name() == next.removed_default) {
            next.default_class = std::mem::take(&mut next.removed_default);
        }
        Ok(next)
    }

    fn check_names_in(
        &self,
        next: &Self,
        is_built_in: impl Fn(&str) -> bool,
    ) -> Result<(), UpgradeError> {
        let mut names = BTreeSet::new();
        for name in next.own_classes().map(FoundClass::name) {
            // Calls that are on their way were authorized for the class that had the name. So it
            // can't be given up and taken in one upgrade.
            let class = next.renamed.get(name).or_else(|| self.renamed.get(name));
            if let Some(class) = class.filter(|class| next.resolve(class) != name) {
                return Err(UpgradeError::FormerName { name: name.into(), class: class.clone() });
            }
            if name.is_empty() || is_built_in(name) || !names.insert(name) {
                return Err(UpgradeError::NameInUse(name.into()));
            }
        }
        Ok(())
    }
}

/// Checks that a program can run these embedded classes. It may have more classes and methods.
///
/// # Errors
/// If it lacks a class, or a method, or its method takes other arguments.
pub(crate) fn check_registered(
    embedded: &[Interface],
    classes: &Classes,
) -> Result<(), MissingClass> {
    for needed in embedded {
        let class = || needed.class.clone();
        let own = classes.get(&needed.class).map(Class::interface);
        let own = own.ok_or_else(|| MissingClass::Class(class()))?;
        let fits =
            |method: &Method| own.method(&method.name).is_some_and(|it| binds_alike(it, method));
        if let Some(method) = needed.methods.iter().find(|method| !fits(method)) {
            return Err(MissingClass::Method(class(), method.name.clone()));
        }
    }
    Ok(())
}

/// Whether two methods differ only in their documentation and annotations.
fn binds_alike(one: &Method, other: &Method) -> bool {
    one.read_only == other.read_only
        && one.parameters.len() == other.parameters.len()
        && std::iter::zip(&one.parameters, &other.parameters)
            .all(|(one, other)| (&one.name, &one.default) == (&other.name, &other.default))
}
