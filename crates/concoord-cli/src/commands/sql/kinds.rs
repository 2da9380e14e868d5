//! Counts the kinds of the values at one place of the rows, to explain a mixture.

use super::cells::Cell;
use super::numbers::{DECIMAL, FLOAT, LONG_DECIMAL, LONG_INT};

/// The kinds in the order in which they first occurred.
#[derive(Clone, Debug, Default)]
pub(super) struct Kinds(Vec<Kind>);

#[derive(Clone, Debug)]
struct Kind {
    /// Usually the name of Python's type.
    name: &'static str,
    /// The kinds of one family can share a column. `None` if no column can have this kind.
    family: Option<&'static str>,
    count: u64,
    /// The name of the first object with such a value.
    object: String,
}

impl Kinds {
    /// Counts a value of that object.
    pub(super) fn add(&mut self, cell: &Cell<'_>, object: &str) {
        let Some(name) = kind_of(cell) else { return };
        match self.0.iter_mut().find(|it| it.name == name) {
            Some(kind) => kind.count += 1,
            None => {
                self.0.push(Kind {
                    name,
                    family: family_of(cell),
                    count: 1,
                    object: object.into(),
                });
            }
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        for theirs in other.0 {
            match self.0.iter_mut().find(|it| it.name == theirs.name) {
                Some(kind) => kind.count += theirs.count,
                None => self.0.push(theirs),
            }
        }
    }

    /// Returns whether exactly one value was counted.
    pub(super) fn is_first(&self) -> bool {
        matches!(self.0.as_slice(), [Kind { count: 1, .. }])
    }

    /// Returns each kind with the name of an object that has such a value.
    pub(super) fn examples(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.0.iter().map(|it| (it.name, it.object.as_str()))
    }

    /// For a mixed place, returns whether this kind is a cause of the mixture.
    pub(super) fn is_odd(&self, name: &str) -> bool {
        let family = self.0.iter().find(|it| it.name == name).and_then(|it| it.family);
        if family.is_none() || self.0.iter().any(|it| it.family != family) {
            let families = self.0.iter().rev().filter_map(|it| it.family);
            let usual = families.max_by_key(|family| self.count(|it| it.family == Some(*family)));
            return family.is_none() || family != usual;
        }
        // All values are numbers.
        let floats = self.count(|it| it.name == FLOAT);
        let decimals = self.count(|it| [DECIMAL, LONG_DECIMAL].contains(&it.name));
        if floats == 0 || decimals == 0 {
            [LONG_INT, LONG_DECIMAL].contains(&name)
        } else if floats <= decimals {
            name == FLOAT
        } else {
            [DECIMAL, LONG_DECIMAL].contains(&name)
        }
    }

    fn count(&self, is_counted: impl Fn(&Kind) -> bool) -> u64 {
        self.0.iter().filter(|it| is_counted(it)).map(|it| it.count).sum()
    }
}

/// Returns the name of the kind of a value, unless the value is `None`.
pub(super) fn kind_of(cell: &Cell<'_>) -> Option<&'static str> {
    Some(match cell {
        Cell::Null => return None,
        Cell::Number(number) => number.kind(),
        Cell::Scalar("VARCHAR", _) => "str",
        Cell::Scalar("BLOB", _) => "bytes",
        Cell::Scalar("DATE", _) => "date",
        Cell::Scalar("TIMESTAMP", _) => "datetime",
        Cell::Scalar("TIMESTAMPTZ", _) => "datetime with a zone",
        Cell::Scalar("TIME", _) => "time",
        Cell::Scalar("TIMETZ", _) => "time with a zone",
        Cell::Scalar("INTERVAL", _) => "timedelta",
        Cell::Scalar(name, _) | Cell::Unfit(name) => name,
        Cell::List(_) => "list",
        Cell::Tuple(_) => "tuple",
        Cell::Dict(_) => "dict",
        Cell::Instance(_) => "instance",
    })
}

fn family_of(cell: &Cell<'_>) -> Option<&'static str> {
    match cell {
        Cell::Null | Cell::Unfit(_) => None,
        Cell::Number(_) => Some("number"),
        Cell::List(_) | Cell::Tuple(_) => Some("list"),
        Cell::Dict(_) | Cell::Instance(_) => Some("struct"),
        Cell::Scalar(..) => kind_of(cell),
    }
}
