//! Decides which classes an upgrade adds, renames and removes. What the cluster has done already is
//! left out, so a command can be repeated.

use std::collections::{BTreeMap, BTreeSet};

use concoord::Interface;
use concoord_protocol::builtin;
use concoord_protocol::classes::{ClassChanges, ClassList, Intent, Interfaces, is_of_concoord};
use concoord_protocol::code::{Code, UpgradeError};

use crate::commands::replica::check_spelling;
use crate::exit::{Exit, Failure};
use crate::output::note;

/// The hosted classes of the Python package that have no short name until a cluster has them.
const PACKAGED: [&str; 6] =
    ["Bank", "BinaryTree", "JobManager", "MeshMembership", "NameserverCoord", "Stack"];

/// The classes that the command names.
pub(super) struct Wanted<'a> {
    pub(super) classes: &'a [String],
    pub(super) rename: &'a [(String, String)],
    pub(super) remove: &'a [String],
    pub(super) delete_objects: bool,
}

/// What a cluster has before the upgrade.
pub(super) struct Cluster {
    pub(super) code: Code,
    pub(super) names: Interfaces,
    pub(super) list: ClassList,
}

#[derive(Default)]
pub(super) struct Plan {
    /// The hosted classes after the upgrade, in their order.
    pub(super) hosted: Vec<String>,
    /// The hosted classes that the user has named on the command line.
    pub(super) named: Vec<String>,
    /// The new classes, hosted and embedded.
    pub(super) added: Vec<String>,
    pub(super) changes: ClassChanges,
    /// The new name for each of these classes of values or exceptions.
    pub(super) renamed_values: BTreeMap<String, String>,
    /// The former names of such classes that are given up.
    pub(super) given_up: BTreeSet<String>,
}

impl Cluster {
    /// Returns the number of objects of the class with this present name.
    pub(super) fn objects(&self, class: &str) -> u64 {
        self.list.classes.iter().find(|it| it.name == class).map_or(0, |it| it.objects)
    }
}

impl Plan {
    pub(super) fn new(options: &Wanted<'_>, cluster: &Cluster) -> Result<Self, Failure> {
        // The user may also give the short name of an embedded class that the replicas have
        // registered, but that the cluster does not have yet.
        let mut names = cluster.names.clone();
        let offered = cluster.list.registered.iter();
        names.own.extend(offered.filter(|it| cluster.names.get(&it.class).is_none()).cloned());

        let mut plan = Self { hosted: cluster.code.classes(), ..Self::default() };
        for name in options.remove {
            plan.remove(names.resolve(name, Intent::Destroy)?, options.delete_objects, cluster)?;
        }
        let mut old_names = Vec::new();
        for (old, new) in options.rename {
            let old = names.resolve(old, Intent::Use)?;
            old_names.push(old);
            // A short new name stays in the module of the old one.
            match old.rsplit_once('.').filter(|_| !new.contains('.')) {
                Some((module, _)) => plan.rename(old, &format!("{module}.{new}"), cluster)?,
                None => plan.rename(old, new, cluster)?,
            }
        }
        for name in options.classes {
            let name = names.resolve(name, Intent::Use)?;
            if !old_names.contains(&name) {
                plan.add_or_update(name, cluster)?;
            }
        }
        Ok(plan)
    }

    /// Describes each short name that changes its meaning, since tokens and HTTP clients may use it.
    pub(super) fn changed_short_names(&self, cluster: &Cluster) -> Vec<String> {
        let ClassChanges { renamed, removed, .. } = &self.changes;
        let new = || self.added.iter().chain(renamed.values());
        let mut texts = Vec::new();
        for class in new().filter(|it| !is_of_concoord(it)) {
            let short = short_name(class);
            if let Ok(Interface { class: other, .. }) = cluster.names.find(short, Intent::Use)
                && renamed.get(other) != Some(class)
                && !removed.contains(other)
            {
                texts.push(format!(
                    "with {class}, the short name {short} no longer means {other}. Tokens, HTTP \
                     paths and commands for {other} need that full name."
                ));
            }
        }
        let mut left = cluster.names.clone();
        left.own.retain(|it| !removed.contains(&it.class));
        left.renamed.retain(|old, class| !removed.contains(old) && !removed.contains(class));
        for class in removed {
            let short = short_name(class);
            if let Ok(Interface { class: other, .. }) = left.find(short, Intent::Use)
                && !cluster.names.find(short, Intent::Use).is_ok_and(|it| it.class == *other)
                && !new().any(|it| short_name(it) == short && !is_of_concoord(it))
            {
                texts.push(format!(
                    "without {class}, the short name {short} means {other}. Tokens, HTTP paths and \
                     commands with {short} then reach that class."
                ));
            }
        }
        texts
    }

    pub(super) fn changes_classes(&self) -> bool {
        !self.added.is_empty() || self.changes != ClassChanges::default()
    }

    /// Also removes a hosted class that has no objects.
    pub(super) fn remove_empty(&mut self, class: &str) {
        self.hosted.retain(|it| it != class);
        self.named.retain(|it| it != class);
        self.changes.removed.insert(class.into());
    }

    fn remove(&mut self, name: &str, deletes: bool, cluster: &Cluster) -> Result<(), Failure> {
        if builtin::interface(name).is_some() {
            return Err(refused(format!("{name} is built in, so it can't be removed")));
        }
        if cluster.code.renamed_values().contains_key(name) {
            self.given_up.insert(name.into());
            return Ok(());
        }
        if cluster.names.get(name).is_none() {
            note(format!("There is no class {name} to remove."));
            return Ok(());
        }
        if let (Some(class), true) = (cluster.names.renamed.get(name), deletes) {
            return Err(refused(format!(
                "{name} is a former name, and has no objects of its own: omit --delete-objects, or \
                 remove {class}"
            )));
        }
        if let (count @ 1.., false) = (cluster.objects(name), deletes) {
            return Err(refused(UpgradeError::HasObjects(name.into(), count)));
        }
        self.hosted.retain(|class| class != name);
        self.changes.removed.insert(name.into());
        self.changes.deletes_objects = deletes;
        Ok(())
    }

    fn rename(&mut self, old: &str, new: &str, cluster: &Cluster) -> Result<(), Failure> {
        let present = |name| cluster.names.get(name).map(|it| it.class.clone());
        let Some(class) = present(old) else {
            return self.rename_values(old, new);
        };
        if old == new || class != old && present(new).as_ref() == Some(&class) {
            return self.add_or_update(&class, cluster);
        }
        if class != old {
            return Err(refused(format!("{old} is a former name of {class}: rename that")));
        }
        if self.changes.removed.contains(old) || self.changes.renamed.contains_key(old) {
            return Err(Failure::usage(format!("{old} can be renamed or removed only once")));
        }
        if self.hosted.iter().any(|it| it == new) || present(new).is_some_and(|it| it == new) {
            return Err(refused(UpgradeError::NameInUse(new.into())));
        }
        // A class may get one of its former names back.
        if present(new) != Some(class) {
            Self::check_not_former(new, cluster)?;
        }
        let place = self.hosted.iter_mut().find(|class| *class == old);
        *place.ok_or_else(|| refused(UpgradeError::NotRenamable(old.into())))? = new.into();
        self.changes.renamed.insert(old.into(), new.into());
        self.named.push(new.into());
        Ok(())
    }

    /// Only the new code can tell whether this is a class of values or exceptions.
    fn rename_values(&mut self, old: &str, new: &str) -> Result<(), Failure> {
        if !old.contains('.') || self.hosted.is_empty() {
            return Err(refused(UpgradeError::NotRenamable(old.into())));
        }
        if self.renamed_values.insert(old.into(), new.into()).is_some() {
            return Err(Failure::usage(format!("{old} can be renamed or removed only once")));
        }
        Ok(())
    }

    fn add_or_update(&mut self, name: &str, cluster: &Cluster) -> Result<(), Failure> {
        let is_class = cluster.names.own.iter().any(|it| it.class == name);
        if is_class && self.changes.removed.contains(name) {
            return Err(Failure::usage(format!("{name} can't be both kept and removed")));
        }
        if self.hosted.iter().any(|class| class == name) {
            self.named.push(name.into());
        } else if builtin::interface(name).is_some() {
            note(format!("{name} is built in: every cluster has it."));
        } else if let Some(embedded) = cluster.list.registered.iter().find(|it| it.class == name) {
            if !self.changes.embedded.contains(embedded) {
                self.changes.embedded.push(embedded.clone());
                self.added.extend((!is_class).then(|| name.into()));
            }
        } else if !is_class {
            if let Some(class) = cluster.names.renamed.get(name) {
                let error = UpgradeError::FormerName { name: name.into(), class: class.clone() };
                return Err(refused(format!(
                    "{error}. If {class} has got this name back, add `--rename {class}={name}` instead"
                )));
            }
            check_spelling(name).map_err(|failure| refused(failure.message))?;
            // The worker explains a name that is a path, or has a colon.
            if !name.contains(['.', ':', '/']) {
                let mut text =
                    format!("the cluster has no class {name}: to add it, write module.{name}");
                if PACKAGED.contains(&name) {
                    text += &format!(", such as concoord.object.{}.{name}", name.to_lowercase());
                }
                return Err(refused(text));
            }
            for list in [&mut self.hosted, &mut self.named, &mut self.added] {
                list.push(name.into());
            }
        }
        Ok(())
    }

    /// Refuses a name that stands for another class.
    fn check_not_former(name: &str, cluster: &Cluster) -> Result<(), Failure> {
        match cluster.names.renamed.get(name) {
            Some(class) => {
                Err(refused(UpgradeError::FormerName { name: name.into(), class: class.clone() }))
            }
            None => Ok(()),
        }
    }
}

fn short_name(class: &str) -> &str {
    class.rsplit('.').next().unwrap_or(class)
}

fn refused(reason: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Refused, reason)
}
