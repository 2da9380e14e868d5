//! Encodes an access to an attribute of a hosted object as the method name of a call.
//!
//! The interface of a class lists its ordinary methods. A *facet* is anything else that a client
//! can use on an object: a stored attribute, a property, an operator, a generator, or a method that
//! is written in C.
//!
//! A replica can't look up a facet, because only the object in the worker knows its attributes. So
//! the client states in the method name what the call may do, as in `_stored:total` or
//! `_write:append()`. From that prefix alone, the replica checks the client's rights and decides
//! whether the call goes through the log. The worker refuses the call if the facet would do more
//! than the prefix allows.
//!
//! Replicas of release 2.2 take such a name for a private method. So the log contains no such call
//! before cluster version 4.

/// The method name that reads all public stored attributes of an object, as `concoord.fields` does.
/// Workers know it from cluster version 5 on.
pub const ALL_STORED: &str = "_stored:*";

/// What an access to an attribute of a hosted object is allowed to do. Each variant also allows
/// everything that the earlier variants allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The call only reads an attribute that the object stores, and runs no code of the class.
    Stored,
    /// The call may run code that does not change the object.
    Read,
    /// The call may run code that changes the object.
    Write,
}

/// A parsed method name such as `_stored:total`. Such a name stands for an attribute, a property or
/// an operator of a hosted object, which the interface of the class does not list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Facet<'a> {
    /// What the call is allowed to do, according to the prefix of the method name.
    pub reach: Reach,
    /// The name of the attribute in Python, such as `total`.
    pub name: &'a str,
}

impl<'a> Facet<'a> {
    /// Parses a method name such as `_stored:total`. Returns `None` if the name has no such prefix,
    /// as for an ordinary method or an operation.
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

/// Returns the Python name of what a call accesses: `total` for `_stored:total`. The name of an
/// ordinary method is returned unchanged.
#[must_use]
pub fn name_in_python(method: &str) -> &str {
    Facet::of(method).map_or(method, |facet| facet.name)
}
