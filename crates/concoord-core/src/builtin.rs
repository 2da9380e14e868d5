//! The built-in objects.
//!
//! Each class is a module here. Most follow a class of Python's standard library, including its
//! exceptions. Parts that several classes use:
//!
//! | module | content |
//! | --- | --- |
//! | `mutex`, `permits` | holders of locks and permits, with fencing tokens |
//! | `wait_queue`, `wait_timeout` | parked calls, and how long they wait |
//! | `stored_value`, `order`, `repr` | values: stored, as keys, compared and printed as in Python |
//! | `table`, `page` | dictionaries whose entries may belong to sessions, read page by page |
//! | `tracker`, `sequence` | the items of containers that the next checkpoint has to write |

use std::sync::LazyLock;

use concoord_protocol::interface::Interface;
use concoord_protocol::version::Version;

pub use self::repr::repr;
use crate::classes::{Class, Classes};
use crate::object::Object;

pub mod atomicreference;
pub mod barrier;
pub mod condition;
pub mod countdownlatch;
pub mod counter;
pub mod delayqueue;
pub mod doublebarrier;
pub mod election;
mod equal_keys;
pub mod event;
mod exact_numbers;
pub mod group_membership;
mod key_forms;
pub mod keyspace;
pub mod lock;
pub mod lockingqueue;
pub mod log;
pub mod map;
mod mutex;
mod order;
mod page;
mod permits;
pub mod priorityqueue;
pub mod queue;
pub mod readwritelock;
pub(crate) mod repr;
pub mod semaphore;
mod sequence;
mod stored_value;
mod table;
mod tracker;
mod wait_queue;
mod wait_timeout;

/// Returns the built-in classes.
#[must_use]
pub fn classes() -> Classes {
    Classes::empty()
        .with_built_in(Version::V1, atomicreference::AtomicReference::default)
        .with_built_in(Version::V1, barrier::Barrier::default)
        .with_built_in(Version::V1, condition::Condition::default)
        .with_built_in(Version::V1, countdownlatch::CountDownLatch::default)
        .with_built_in(Version::V1, counter::Counter::atomic_long)
        .with_built_in(Version::V1, counter::Counter::default)
        .with_built_in(Version::V1, delayqueue::DelayQueue::default)
        .with_built_in(Version::V1, doublebarrier::DoubleBarrier::default)
        .with_built_in(Version::V1, election::Election::default)
        .with_built_in(Version::V1, event::EventObject::default)
        .with_built_in(Version::V2, keyspace::Keyspace::default)
        .with_built_in(Version::V1, lock::Lock::default)
        .with_built_in(Version::V1, lock::Lock::reentrant)
        .with_built_in(Version::V1, lockingqueue::LockingQueue::default)
        .with_built_in(Version::V1, log::LogObject::default)
        .with_built_in(Version::V1, map::Map::default)
        .with_built_in(Version::V1, group_membership::MembershipObject::default)
        .with_built_in(Version::V1, priorityqueue::PriorityQueue::default)
        .with_built_in(Version::V1, queue::Queue::<queue::Fifo>::default)
        .with_built_in(Version::V1, readwritelock::ReadWriteLock::default)
        .with_built_in(Version::V1, semaphore::Semaphore::bounded)
        .with_built_in(Version::V1, semaphore::Semaphore::default)
}

/// Creates a built-in object of this class; `None` if there is no such class.
#[must_use]
pub fn built_in(class: &str) -> Option<Box<dyn Object>> {
    static CLASSES: LazyLock<Classes> = LazyLock::new(classes);
    CLASSES.get(class).map(Class::create)
}

/// Returns the interface of a class of this module.
fn interface_of(class: &str) -> &'static Interface {
    concoord_protocol::builtin::interface(class).expect("`built_in.pyi` declares all classes")
}

#[cfg(test)]
mod tests;
