//! Names what a hosted object has besides the methods of its interface: attributes, properties, operators,
//! generators, and methods that are written in C.
//!
//! The interface does not list these *facets*, and only an object knows its attributes. So the name in a
//! call says what the call may do, as in `_stored:total` or `_write:append()`. A replica checks the rights
//! and chooses the route by that name alone, and the worker refuses a facet that would do more. Replicas of
//! release 2.2 take such a name for a private method, so the log has none before version 4.

/// What a call of a facet may do. Each includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// It reads an attribute that the object stores, and runs no code.
    Stored,
    /// It runs code that only reads.
    Read,
    /// It may change the object.
    Write,
}

/// The method of a call that names a facet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Facet<'a> {
    /// What the call may do.
    pub reach: Reach,
    /// The name in Python.
    pub name: &'a str,
}

impl<'a> Facet<'a> {
    /// Returns `None` for a method of an interface, and for an operation.
    #[must_use]
    pub fn of(method: &'a str) -> Option<Self> {
        let (prefix, rest) = method.strip_prefix('_')?.split_once(':')?;
        let reach = match prefix {
            "stored" => Reach::Stored,
            "read" => Reach::Read,
            "write" => Reach::Write,
            _ => return None,
        };
        Some(Self { reach, name: rest.strip_suffix("()").unwrap_or(rest) })
    }

    /// Returns whether the call can't change its object.
    #[must_use]
    pub fn is_read_only(self) -> bool {
        self.reach != Reach::Write
    }
}

/// Returns the name that the method of a call has in Python.
#[must_use]
pub fn name_in_python(method: &str) -> &str {
    Facet::of(method).map_or(method, |facet| facet.name)
}
