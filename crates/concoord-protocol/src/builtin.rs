//! The names and interfaces of the built-in classes. `builtin/built_in.pyi` declares them, and the
//! core implements them.

mod stubs;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use self::stubs::read_classes;
use crate::interface::Interface;

/// The class `BoundedSemaphore`.
pub const BOUNDED_SEMAPHORE: &str = "concoord.object.boundedsemaphore.BoundedSemaphore";
/// The class `Condition`.
pub const CONDITION: &str = "concoord.object.condition.Condition";
/// The class `DelayQueue`.
pub const DELAY_QUEUE: &str = "concoord.object.delayqueue.DelayQueue";
/// The class `Election`.
pub const ELECTION: &str = "concoord.object.election.Election";
/// The class `Lock`.
pub const LOCK: &str = "concoord.object.lock.Lock";
/// The class `LockingQueue`.
pub const LOCKING_QUEUE: &str = "concoord.object.lockingqueue.LockingQueue";
/// The class `Map`.
pub const MAP: &str = "concoord.object.map.Map";
/// The class `Membership`.
pub const MEMBERSHIP: &str = "concoord.object.membership.Membership";
/// The class `PriorityQueue`.
pub const PRIORITY_QUEUE: &str = "concoord.object.priorityqueue.PriorityQueue";
/// The class `Queue`.
pub const QUEUE: &str = "concoord.object.queue.Queue";
/// The class `RLock`.
pub const RLOCK: &str = "concoord.object.rlock.RLock";
/// The class `ReadWriteLock`.
pub const READ_WRITE_LOCK: &str = "concoord.object.readwritelock.ReadWriteLock";
/// The class `Semaphore`.
pub const SEMAPHORE: &str = "concoord.object.semaphore.Semaphore";

/// The interfaces of the built-in classes, by their dotted names.
static INTERFACES: LazyLock<BTreeMap<String, Interface>> =
    LazyLock::new(|| read_classes(include_str!("builtin/built_in.pyi")));

/// Returns the interface of a built-in class; `None` if there is no such class.
#[must_use]
pub fn interface(class: &str) -> Option<&'static Interface> {
    INTERFACES.get(class)
}

/// Returns the dotted names of the built-in classes, as `concoord replica -o` takes them.
pub fn class_names() -> impl Iterator<Item = &'static str> {
    INTERFACES.keys().map(String::as_str)
}
