//! Finds the class that a user means by a name. The log contains only dotted names, so commands and
//! the gateway resolve short ones before they call.

use std::collections::BTreeMap;

use thiserror::Error;

use crate::builtin;
use crate::code::Code;
use crate::interface::Interface;
use crate::value::Value;

/// The hosted classes that come with the Python package. A cluster has them only on request.
pub const READY_MADE: [&str; 3] = [
    "concoord.object.schedule.Schedule",
    "concoord.object.ratelimiter.RateLimiter",
    "concoord.object.jobs.Jobs",
];

/// The result of [`Operation::GetInterfaces`](crate::operation::Operation::GetInterfaces).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interfaces {
    /// The hosted classes, then the embedded ones.
    pub own: Vec<Interface>,
    /// The present name for each former name.
    pub renamed: BTreeMap<String, String>,
    /// For each short name that several classes share, the class that had it first.
    pub kept: BTreeMap<String, String>,
}

/// Which class a short name means if several have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prefer {
    /// None of them.
    Nothing,
    /// The built-in one, in upper or lower case, as in the commands that call objects.
    BuiltIn,
    /// The class that had the short name first, as in the paths of the gateway. Among the classes
    /// that the cluster was founded with, that is the first class in [`Interfaces::all`].
    First,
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
    /// If several classes have that short name, and none is preferred.
    pub fn resolve<'a>(&'a self, name: &'a str, prefer: Prefer) -> Result<&'a str, NameError> {
        if name.contains('.') || self.get(name).is_some() {
            return Ok(name);
        }
        let built_in = builtin::class_names().find(|it| short(it).eq_ignore_ascii_case(name));
        if let (Prefer::BuiltIn, Some(class)) = (prefer, built_in) {
            return Ok(class);
        }
        if let (Prefer::First, Some(class)) = (prefer, self.kept.get(name)) {
            return Ok(class);
        }
        // A class that has moved to another module counts once.
        let matching = self.all().filter_map(|Interface { class, .. }| {
            let mut names = std::iter::once(class.as_str()).chain(self.former_names(class));
            names.find(|it| short(it) == name)
        });
        match (matching.collect::<Vec<_>>().as_slice(), prefer) {
            ([], _) => Ok(READY_MADE.into_iter().find(|it| short(it) == name).unwrap_or(name)),
            ([class], _) | ([class, ..], Prefer::First) => Ok(class),
            (all, Prefer::Nothing | Prefer::BuiltIn) => Err(NameError::Ambiguous {
                name: name.into(),
                candidates: all.iter().map(|it| (*it).into()).collect(),
            }),
        }
    }

    /// Returns the class with a name that may lack its module.
    ///
    /// # Errors
    /// If the cluster has no such class, or several.
    pub fn find(&self, name: &str, prefer: Prefer) -> Result<&Interface, NameError> {
        let dotted = self.resolve(name, prefer)?;
        self.get(dotted).ok_or_else(|| {
            if READY_MADE.contains(&dotted) {
                return NameError::NotAdded(short(dotted).into());
            }
            let known = self.all().map(|it| it.class_name().into()).collect();
            NameError::Unknown { name: name.into(), known }
        })
    }

    /// Returns what [`Interfaces::kept`] must be after a change to `next`, so that each short name
    /// means the same class for as long as that has the name.
    #[must_use]
    pub fn kept_in(&self, next: &Self) -> BTreeMap<String, String> {
        let names = self.all().map(|it| &it.class).chain(self.renamed.keys());
        let kept = names.map(|name| short(name)).filter_map(|name| {
            let class = &next.get(&self.find(name, Prefer::First).ok()?.class)?.class;
            let is_taken = next.find(name, Prefer::First).is_ok_and(|it| it.class != *class);
            let mut names = std::iter::once(class.as_str()).chain(next.former_names(class));
            (is_taken && names.any(|it| short(it) == name)).then(|| (name.into(), class.clone()))
        });
        kept.collect()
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

fn short(class: &str) -> &str {
    class.rsplit('.').next().unwrap_or(class)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster() -> Interfaces {
        let own = ["a.Item", "b.Item", "a.Lock", "chat.Channel", "new.Cart"];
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
        for prefer in [Prefer::Nothing, Prefer::BuiltIn, Prefer::First] {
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
                assert_eq!(cluster.resolve(name, prefer), Ok(dotted));
            }
        }
        assert_eq!(cluster.get("chat.Room").unwrap().class, "chat.Channel");
    }

    #[test]
    fn name_of_several_classes_needs_a_preference() {
        let cluster = cluster();
        let error = cluster.resolve("Item", Prefer::BuiltIn).unwrap_err();
        assert_eq!(error.to_string(), "Item is ambiguous: write a.Item or b.Item");
        assert_eq!(cluster.resolve("Item", Prefer::First), Ok("a.Item"));
        assert_eq!(cluster.resolve("Lock", Prefer::First), Ok("a.Lock"));
        assert_eq!(cluster.resolve("Lock", Prefer::BuiltIn), Ok(builtin::LOCK));
        assert_eq!(cluster.resolve("lock", Prefer::BuiltIn), Ok(builtin::LOCK));
        assert!(cluster.resolve("Lock", Prefer::Nothing).is_err());
    }

    #[test]
    fn short_name_stays_with_its_class_when_another_one_gets_it() {
        let (before, mut after) = (cluster(), cluster());
        for class in ["late.Map", "late.Room", "late.New"] {
            after.own.insert(0, Interface { class: class.into(), ..Interface::default() });
        }
        after.kept = before.kept_in(&after);
        for (name, class) in
            [("Map", "concoord.object.map.Map"), ("Room", "chat.Channel"), ("New", "late.New")]
        {
            assert_eq!(after.find(name, Prefer::First).unwrap().class, class);
        }
        let given_up =
            Interfaces { renamed: BTreeMap::new(), kept: BTreeMap::new(), ..after.clone() };
        assert!(!after.kept_in(&given_up).contains_key("Room"));
        let unchanged = Interfaces { kept: BTreeMap::new(), ..after.clone() };
        assert_eq!(after.kept_in(&unchanged), after.kept);
        assert_eq!(Interfaces::from_value(&after.clone().into_value()), Some(after));
    }
}
