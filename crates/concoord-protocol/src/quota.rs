//! Quotas: how much a cluster may hold, and what it refuses beyond that.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::events::EventUsage;
use crate::value::{Arguments, Exception, Value};

/// The module and the name of the exception that a refused call raises. It is no
/// [`Refusal`](crate::call::Refusal), since clients of release 2.0 could not decode a new one.
const ERROR: (&str, &str) = ("concoord.exception", "QuotaError");

/// One of the two quotas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quota {
    /// For the bytes of all records in the store.
    Stored,
    /// For the estimated memory of the data that a replica can't evict.
    Memory,
}

/// A value for each quota, by default a number of bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PerQuota<T = u64> {
    /// For [`Quota::Stored`].
    pub stored: T,
    /// For [`Quota::Memory`].
    pub memory: T,
}

/// The sizes that an operator has named.
pub type ChosenQuotas = PerQuota<Option<u64>>;

/// Which calls a cluster refuses. Each variant includes the one before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Refusing {
    /// It is within both quotas, and its disks have room.
    #[default]
    Nothing,
    /// Above a quota: built-in methods that add data, and the creation of other objects.
    Additions,
    /// Above 1.25 times a quota: also all methods of hosted and embedded objects that may write.
    Writes,
}

/// A limit that a cluster exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Excess {
    /// What the cluster refuses because of it.
    pub refusing: Refusing,
    cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Quota { quota: Quota, used: u64, limit: u64 },
    Disks,
}

/// The disk of one replica, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskStatus {
    /// The size of the file system.
    pub size: u64,
    /// Its free space, with the replica's reserve.
    pub free: u64,
    /// By how much the store may grow until this disk needs a refusal. While checkpoints fail, it also
    /// shrinks with the log, which causes no refusal.
    pub room: u64,
    /// The records that a migration has the space to copy; `None` if all of them fit.
    pub copyable: Option<u64>,
    /// What the cluster would have to refuse to keep this disk from filling.
    pub needs: Refusing,
}

/// The quotas of a cluster, and its usage at the last checkpoint of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaStatus {
    /// The quotas.
    pub limits: PerQuota,
    /// The usage.
    pub usage: PerQuota,
    /// The number of records in the store.
    pub records: u64,
    /// What the cluster refuses now.
    pub refusing: Refusing,
    /// The events that the replica keeps now. The usage includes them.
    pub events: EventUsage,
}

/// Displays a number of bytes, as in `1.5 GiB`.
#[derive(Clone, Copy, Debug)]
pub struct Size(pub u64);

impl Quota {
    /// Both quotas.
    pub const ALL: [Self; 2] = [Self::Stored, Self::Memory];

    /// Returns the name in JSON and in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Stored => "stored",
            Self::Memory => "memory",
        }
    }

    /// Returns the option that sets it.
    #[must_use]
    pub const fn option(self) -> &'static str {
        match self {
            Self::Stored => "--quota",
            Self::Memory => "--memory-quota",
        }
    }
}

impl<T: Copy> PerQuota<T> {
    /// Computes the value for each quota.
    pub fn from_fn(value: impl Fn(Quota) -> T) -> Self {
        Self { stored: value(Quota::Stored), memory: value(Quota::Memory) }
    }

    /// Returns the value for a quota.
    pub const fn of(&self, quota: Quota) -> T {
        match quota {
            Quota::Stored => self.stored,
            Quota::Memory => self.memory,
        }
    }
}

impl ChosenQuotas {
    /// Takes the sizes that were not named from `others`.
    #[must_use]
    pub fn or(self, others: PerQuota) -> PerQuota {
        PerQuota::from_fn(|quota| self.of(quota).unwrap_or_else(|| others.of(quota)))
    }

    /// Returns the arguments of [`Operation::SetQuotas`](crate::operation::Operation::SetQuotas).
    #[must_use]
    pub fn to_arguments(self) -> Arguments {
        let sizes = Quota::ALL.map(|quota| self.of(quota).map_or(Value::None, Value::from));
        Arguments { positional: sizes.into(), keyword: Vec::new() }
    }

    /// Reads these arguments; `None` if they are invalid.
    #[must_use]
    pub fn from_arguments(arguments: &Arguments) -> Option<Self> {
        let size = |value: &Value| {
            if *value == Value::None {
                return Some(None);
            }
            let Value::Int(bytes @ 1..) = value else { return None };
            Some(Some(bytes.unsigned_abs()))
        };
        let [stored, memory] = arguments.positional.as_slice() else { return None };
        Some(Self { stored: size(stored)?, memory: size(memory)? })
    }
}

impl Refusing {
    /// Returns the name in JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Nothing => "nothing",
            Self::Additions => "additions",
            Self::Writes => "writes",
        }
    }
}

impl Excess {
    /// Returns the quota for which a cluster with that usage refuses the most; `None` within both.
    #[must_use]
    pub fn of(usage: PerQuota, limits: PerQuota) -> Option<Self> {
        let exceeded = Quota::ALL.into_iter().filter_map(|quota| {
            let (used, limit) = (usage.of(quota), limits.of(quota));
            let above = used.checked_sub(limit).filter(|above| *above > 0)?;
            let refusing = if above > limit / 4 { Refusing::Writes } else { Refusing::Additions };
            Some(Self { refusing, cause: Cause::Quota { quota, used, limit } })
        });
        exceeded.max_by_key(|excess| excess.refusing)
    }

    /// Returns that of a cluster that refuses these calls because its disks are nearly full.
    #[must_use]
    pub fn of_disks(refusing: Refusing) -> Option<Self> {
        (refusing != Refusing::Nothing).then_some(Self { refusing, cause: Cause::Disks })
    }

    /// Returns the exception for a call that is refused.
    #[must_use]
    pub fn to_exception(self) -> Exception {
        Exception::of(ERROR.0, ERROR.1, self.to_string())
    }
}

impl fmt::Display for Excess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Cause::Quota { quota, used, limit } = self.cause else {
            return f.write_str(
                "the disks of the cluster are nearly full: delete data, or free space on those \
                 that `concoord status` names",
            );
        };
        let (used, limit, option) = (Size(used), Size(limit), quota.option());
        match quota {
            Quota::Stored => write!(f, "the cluster stores {used}, and its quota is {limit}"),
            Quota::Memory => {
                write!(f, "the data takes {used} of memory, and the memory quota is {limit}")
            }
        }?;
        write!(f, ": delete data, or raise the quota with `concoord quota {option} SIZE`")
    }
}

/// Whether an exception says that a quota has refused the call.
#[must_use]
pub fn is_quota_error(exception: &Exception) -> bool {
    (&*exception.module, &*exception.name) == ERROR && !exception.is_partly_run()
}

impl fmt::Display for Size {
    /// Replicas compare exceptions that contain this text, so it uses no floating point.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"].into_iter().zip(1..=6);
        let units = units.map(|(unit, power)| (unit, 1 << (10 * power)));
        let bytes = u128::from(self.0);
        let Some((unit, size)) = units.take_while(|(_, size)| *size <= bytes).last() else {
            return write!(f, "{bytes} B");
        };
        let tenths = (bytes * 20 / size).div_ceil(2);
        write!(f, "{}.{} {unit}", tenths / 10, tenths % 10)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_that_refuses_the_most_is_named() {
        let limits = PerQuota { stored: 1000, memory: 100 };
        let excess = |stored, memory| {
            let Excess { refusing, cause } = Excess::of(PerQuota { stored, memory }, limits)?;
            if let Cause::Quota { quota, .. } = cause { Some((quota, refusing)) } else { None }
        };
        assert_eq!(excess(1000, 100), None);
        assert_eq!(excess(1001, 100), Some((Quota::Stored, Refusing::Additions)));
        assert_eq!(excess(0, 125), Some((Quota::Memory, Refusing::Additions)));
        assert_eq!(excess(1251, 125), Some((Quota::Stored, Refusing::Writes)));
        assert_eq!(excess(1250, u64::MAX), Some((Quota::Memory, Refusing::Writes)));
    }

    #[test]
    fn sizes_are_rounded_to_a_tenth() {
        let texts = [0, 1023, 1024, 1_572_000, 3 << 30, u64::MAX].map(|it| Size(it).to_string());
        assert_eq!(texts, ["0 B", "1023 B", "1.0 KiB", "1.5 MiB", "3.0 GiB", "16.0 EiB"]);
    }
}
