//! Finds the class that a user means by a name. The log contains only dotted names, so commands and
//! the gateway resolve short ones before they call.
//!
//! A short name such as `Event` means the user's class. It means a class of ConCoord only if no class
//! of the user has that name, and it means nothing if two classes of the user have it.
//! [`has_short_name`] is that rule, for commands, routes and the rights of tokens.

use std::collections::BTreeMap;

use thiserror::Error;

use crate::builtin;
use crate::code::Code;
use crate::interface::{INIT, Interface};
use crate::operation::Operation;
use crate::value::Value;

/// The hosted classes that come with the Python package. A cluster has them only on request.
pub const READY_MADE: [&str; 3] = [
    "concoord.object.schedule.Schedule",
    "concoord.object.ratelimiter.RateLimiter",
    "concoord.object.jobs.Jobs",
];

/// The result of [`Operation::GetInterfaces`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interfaces {
    /// The hosted classes, then the embedded ones.
    pub own: Vec<Interface>,
    /// The present name for each former name.
    pub renamed: BTreeMap<String, String>,
    /// For each short name that several classes share, the class that had it first. Only upgrades
    /// before cluster version 6 fill this. It is a part of their stored results, and decides nothing.
    pub kept: BTreeMap<String, String>,
}

/// What the user wants to do with a class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    /// Read or change its objects.
    Use,
    /// Delete or overwrite whole objects or their timers. A mistake could not be undone, so a short
    /// name must fit only one class.
    Destroy,
}

impl Intent {
    /// Returns the intent of a call of this method.
    #[must_use]
    pub fn of(method: &str) -> Self {
        use Operation::{DeleteTimers, Erase, Remove, Restore};
        let destroys =
            matches!(Operation::of(method), Some(Remove | Erase | Restore | DeleteTimers));
        if destroys || method == INIT { Self::Destroy } else { Self::Use }
    }
}

/// Why a name stands for no class of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "the text of each variant describes it")]
pub enum NameError {
    #[error("{name} is ambiguous: write {}", candidates.join(" or "))]
    Ambiguous { name: String, candidates: Vec<String> },
    #[error("the cluster has no class {0}: add it with `concoord upgrade {0}`")]
    NotAdded(String),
    #[error("no class {name:?}; there are {}", known.join(", "))]
    Unknown { name: String, known: Vec<String> },
}

impl Interfaces {
    /// Returns all classes, the built-in ones last.
    pub fn all(&self) -> impl Iterator<Item = &Interface> {
        let built_in = builtin::class_names().filter_map(builtin::interface);
        self.own.iter().chain(built_in.map(|interface| -> &Interface { interface }))
    }

    /// Returns the class with this dotted name, present or former.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Interface> {
        let name = self.renamed.get(name).map_or(name, String::as_str);
        self.all().find(|interface| interface.class == name)
    }

    /// Returns the former names of a class.
    pub fn former_names<'a>(&'a self, class: &'a str) -> impl Iterator<Item = &'a str> {
        self.renamed.iter().filter(move |(_, new)| *new == class).map(|(old, _)| old.as_str())
    }

    /// Returns the dotted name for a name that may lack its module. It is a present or former name
    /// of a class of the cluster, or else that of a ready-made class, or else `name` itself.
    ///
    /// # Errors
    /// If the short name is ambiguous.
    pub fn resolve<'a>(&'a self, name: &'a str, intent: Intent) -> Result<&'a str, NameError> {
        if name.contains('.') || self.get(name).is_some() {
            return Ok(name);
        }
        // A class that has moved to another module counts once.
        let fitting = Vec::from_iter(self.all().filter_map(|Interface { class, .. }| {
            let mut names = std::iter::once(class.as_str()).chain(self.former_names(class));
            names.find(|it| short(it) == name)
        }));
        if fitting.is_empty() {
            return Ok(READY_MADE.into_iter().find(|it| short(it) == name).unwrap_or(name));
        }
        let may_choose = intent == Intent::Use || fitting.len() == 1;
        let meant = fitting.iter().copied().find(|it| may_choose && self.has_short_name(it));
        meant.ok_or_else(|| NameError::Ambiguous {
            name: name.into(),
            candidates: fitting.iter().map(|it| (*it).into()).collect(),
        })
    }

    /// Returns the class with a name that may lack its module.
    ///
    /// # Errors
    /// If the cluster has no such class, or the short name is ambiguous.
    pub fn find(&self, name: &str, intent: Intent) -> Result<&Interface, NameError> {
        let dotted = self.resolve(name, intent)?;
        self.get(dotted).ok_or_else(|| {
            if READY_MADE.contains(&dotted) {
                return NameError::NotAdded(self.shortest_name(dotted, Intent::Use).into());
            }
            let known = self.all().map(|it| self.shortest_name(&it.class, Intent::Use).into());
            NameError::Unknown { name: name.into(), known: known.collect() }
        })
    }

    /// Returns the name to show for a dotted one: its short form if that leads back to the class.
    #[must_use]
    pub fn shortest_name<'a>(&self, class: &'a str, intent: Intent) -> &'a str {
        if self.resolve(short(class), intent) == Ok(class) { short(class) } else { class }
    }

    /// Applies [`has_short_name`] to these classes.
    #[must_use]
    pub fn has_short_name(&self, name: &str) -> bool {
        has_short_name(name, self.own.iter().map(|it| it.class.as_str()), &self.renamed)
    }

    /// Encodes this as a [`Code`] with only interfaces. The other names follow it, if there are any.
    /// Old logs have such results, so the encoding is a stored format.
    #[must_use]
    pub fn into_value(self) -> Value {
        let code = Code { interfaces: self.own, ..Code::default() };
        if self.renamed.is_empty() && self.kept.is_empty() {
            code.to_value()
        } else {
            super::to_value(&(code, self.renamed, self.kept))
        }
    }

    /// Decodes the result of [`Interfaces::into_value`]; `None` for any other value.
    #[must_use]
    pub fn from_value(value: &Value) -> Option<Self> {
        let Value::Bytes(bytes) = value else { return None };
        let (code, rest) = postcard::take_from_bytes::<Code>(bytes).ok()?;
        let (renamed, kept) =
            if rest.is_empty() { Default::default() } else { postcard::from_bytes(rest).ok()? };
        Some(Self { own: code.interfaces, renamed, kept })
    }
}

/// Returns whether the last part of a dotted name means that class.
///
/// No other class of the user may have the same last part, in its present name or in a former one.
/// `own` and `renamed` are as in [`Interfaces`].
#[must_use]
pub fn has_short_name<'a>(
    name: &str,
    own: impl Iterator<Item = &'a str>,
    renamed: &'a BTreeMap<String, String>,
) -> bool {
    let class = renamed.get(name).map_or(name, String::as_str);
    let short_name = short(name);
    let former = renamed.iter().map(|(former, present)| (former.as_str(), present.as_str()));
    !own.map(|present| (present, present)).chain(former).any(|(other_name, other)| {
        short(other_name) == short_name && other != class && !is_of_concoord(other)
    })
}

/// Returns whether a class comes with ConCoord, as a built-in or a hosted one.
#[must_use]
pub fn is_of_concoord(class: &str) -> bool {
    class.starts_with("concoord.object.")
}

fn short(class: &str) -> &str {
    class.rsplit('.').next().unwrap_or(class)
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOBS: &str = "concoord.object.jobs.Jobs";

    fn cluster() -> Interfaces {
        let own = ["a.Item", "b.Item", "a.Lock", "chat.Channel", "new.Cart", JOBS, "a.Jobs"];
        let renamed = [("chat.Room", "chat.Channel"), ("old.Cart", "new.Cart")];
        Interfaces {
            own: own.map(|class| Interface { class: class.into(), ..Interface::default() }).into(),
            renamed: renamed.map(|(old, new)| (old.into(), new.into())).into(),
            kept: BTreeMap::new(),
        }
    }

    #[test]
    fn short_name_means_the_only_class_that_has_or_had_it() {
        let cluster = cluster();
        for intent in [Intent::Use, Intent::Destroy] {
            for (name, dotted) in [
                ("Channel", "chat.Channel"),
                ("Room", "chat.Room"),
                ("Cart", "new.Cart"),
                ("RLock", builtin::RLOCK),
                ("Schedule", "concoord.object.schedule.Schedule"),
                ("b.Item", "b.Item"),
                ("Unknown", "Unknown"),
                ("", ""),
            ] {
                assert_eq!(cluster.resolve(name, intent), Ok(dotted));
            }
        }
        assert_eq!(cluster.get("chat.Room").unwrap().class, "chat.Channel");
    }

    #[test]
    fn class_of_the_user_comes_first_unless_objects_are_destroyed() {
        let cluster = cluster();
        for (name, own, other) in [("Lock", "a.Lock", builtin::LOCK), ("Jobs", "a.Jobs", JOBS)] {
            assert_eq!(cluster.resolve(name, Intent::Use), Ok(own));
            let error = cluster.resolve(name, Intent::Destroy).unwrap_err().to_string();
            assert!(error.contains(own) && error.contains(other), "{error}");
        }
    }

    #[test]
    fn short_name_of_two_classes_of_the_user_is_refused() {
        let mut cluster = cluster();
        let error = cluster.resolve("Item", Intent::Use).unwrap_err();
        assert_eq!(error.to_string(), "Item is ambiguous: write a.Item or b.Item");
        cluster.own.push(Interface { class: "inn.Room".into(), ..Interface::default() });
        assert!(cluster.resolve("Room", Intent::Use).is_err());
        assert!(!cluster.has_short_name("inn.Room") && !cluster.has_short_name("chat.Room"));
        assert!(cluster.has_short_name("chat.Channel"));
    }

    #[test]
    fn shown_name_leads_back_to_its_class() {
        let cluster = cluster();
        for intent in [Intent::Use, Intent::Destroy] {
            for interface in cluster.all() {
                let shown = cluster.shortest_name(&interface.class, intent);
                assert_eq!(cluster.find(shown, intent), Ok(interface));
            }
        }
        assert_eq!(cluster.shortest_name("a.Lock", Intent::Use), "Lock");
        assert_eq!(cluster.shortest_name("new.Cart", Intent::Destroy), "Cart");
    }

    #[test]
    fn encoding_keeps_all_names() {
        let cluster = Interfaces { kept: [("Item".into(), "b.Item".into())].into(), ..cluster() };
        assert_eq!(Interfaces::from_value(&cluster.clone().into_value()), Some(cluster));
    }
}
