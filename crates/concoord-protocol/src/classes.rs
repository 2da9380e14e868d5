//! The classes of a cluster, and requests to change them.

mod names;

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use self::names::{Intent, Interfaces, NameError, READY_MADE, has_short_name, is_of_concoord};
pub use crate::code::ClassChanges;
use crate::code::{Code, UpgradeOptions, from_value, to_value};
use crate::interface::Interface;
use crate::value::{Arguments, Value};

/// Where the code of a class comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClassKind {
    /// Every replica has it.
    BuiltIn,
    /// The Rust program that contains the replica has registered it.
    Embedded,
    /// It is a Python class, whose source the cluster stores.
    Hosted,
}

/// The result of [`Operation::ListClasses`](crate::operation::Operation::ListClasses).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassList {
    /// The classes of the cluster: hosted, embedded, then built-in ones.
    pub classes: Vec<ClassSummary>,
    /// The class of calls that name none; empty if it was removed.
    pub default_class: String,
    /// The embedded classes in the program of the answering replica that the cluster lacks, or has
    /// with another interface. [`ClassChanges::embedded`] takes them.
    pub registered: Vec<Interface>,
}

/// A class of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassSummary {
    /// The dotted name.
    pub name: String,
    /// Where its code comes from.
    pub kind: ClassKind,
    /// The number of its objects.
    pub objects: u64,
    /// The names that it had before. They are still valid.
    pub former_names: Vec<String>,
}

impl ClassList {
    /// Encodes the list as a result.
    #[must_use]
    pub fn to_value(&self) -> Value {
        to_value(self)
    }

    /// Decodes the result of [`ClassList::to_value`]; `None` for any other value.
    #[must_use]
    pub fn from_value(value: &Value) -> Option<Self> {
        from_value(value)
    }
}

/// The arguments of [`Operation::Upgrade`](crate::operation::Operation::Upgrade).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UpgradeRequest {
    /// All hosted classes after the upgrade. Empty code stops the workers, which is possible only
    /// after an earlier upgrade has removed the last hosted class.
    pub code: Code,
    /// The upgrade is aborted if it takes longer.
    pub timeout: Duration,
    /// The changes of the classes. They need version 2.
    pub changes: ClassChanges,
    /// How it runs.
    pub options: UpgradeOptions,
}

impl UpgradeRequest {
    /// Creates a request that only replaces the code.
    #[must_use]
    pub fn of(code: Code, timeout: Duration) -> Self {
        Self { code, timeout, ..Self::default() }
    }

    /// Encodes the request. Without changes, a cluster of version 1 understands it.
    #[must_use]
    pub fn to_arguments(&self) -> Arguments {
        let timeout_ms = i64::try_from(self.timeout.as_millis()).unwrap_or(i64::MAX);
        let mut positional = vec![self.code.to_value(), Value::Int(timeout_ms)];
        if let Some(repeats) = &self.options.conversion {
            positional.extend([
                to_value(&self.changes),
                to_value(&self.options),
                to_value(repeats),
            ]);
        } else if self.options != UpgradeOptions::default() {
            positional.extend([to_value(&self.changes), to_value(&self.options)]);
        } else if self.changes != ClassChanges::default() {
            positional.push(to_value(&self.changes));
        }
        Arguments { positional, keyword: Vec::new() }
    }

    /// Decodes the result of [`UpgradeRequest::to_arguments`]; `None` for other arguments.
    #[must_use]
    pub fn from_arguments(arguments: &Arguments) -> Option<Self> {
        let [code, Value::Int(timeout_ms @ 0..), rest @ ..] = arguments.positional.as_slice()
        else {
            return None;
        };
        let (changes, options) = match rest {
            [] => Default::default(),
            [changes] => (unless_default(changes)?, UpgradeOptions::default()),
            [changes, options] => (from_value(changes)?, unless_default(options)?),
            [changes, options, repeats] => {
                let conversion = Some(from_value(repeats)?);
                (from_value(changes)?, UpgradeOptions { conversion, ..from_value(options)? })
            }
            _ => return None,
        };
        let timeout = Duration::from_millis(timeout_ms.unsigned_abs());
        Some(Self { code: Code::from_value(code)?, timeout, changes, options })
    }
}

/// A release that lacks an argument refuses it, even if it has no effect.
fn unless_default<T: DeserializeOwned + Default + PartialEq>(value: &Value) -> Option<T> {
    from_value(value).filter(|it| *it != T::default())
}
