//! The declarations of the built-in classes: their interfaces, and the roles of their methods.
//! `builtin/built_in.pyi` declares them, and the core implements them.

mod declaration;
mod role;
mod stubs;

use std::sync::LazyLock;

pub use self::declaration::{Declaration, Declarations};
pub use self::role::{Growth, Owner, Role, SessionRule};
use crate::interface::Interface;

// The classes for which the Rust client has a `ResourceKind`. A new class needs no constant here.

/// The class `BoundedSemaphore`.
pub const BOUNDED_SEMAPHORE: &str = "concoord.object.boundedsemaphore.BoundedSemaphore";
/// The class `Condition`.
pub const CONDITION: &str = "concoord.object.condition.Condition";
/// The class `Election`.
pub const ELECTION: &str = "concoord.object.election.Election";
/// The class `Lock`.
pub const LOCK: &str = "concoord.object.lock.Lock";
/// The class `RLock`.
pub const RLOCK: &str = "concoord.object.rlock.RLock";
/// The class `ReadWriteLock`.
pub const READ_WRITE_LOCK: &str = "concoord.object.readwritelock.ReadWriteLock";
/// The class `Semaphore`.
pub const SEMAPHORE: &str = "concoord.object.semaphore.Semaphore";

/// Returns the declarations of the built-in classes.
#[must_use]
pub fn declarations() -> &'static Declarations {
    static DECLARATIONS: LazyLock<Declarations> =
        LazyLock::new(|| Declarations::new(include_str!("builtin/built_in.pyi")));
    &DECLARATIONS
}

impl Default for &'static Declarations {
    /// Returns the declarations of the built-in classes.
    fn default() -> Self {
        declarations()
    }
}

/// Returns the interface of a built-in class; `None` if there is no such class.
#[must_use]
pub fn interface(class: &str) -> Option<&'static Interface> {
    declarations().get(class).map(Declaration::interface)
}

/// Returns the dotted names of the built-in classes, as `concoord replica -o` takes them.
pub fn class_names() -> impl Iterator<Item = &'static str> {
    declarations().class_names()
}

#[cfg(test)]
mod tests;
