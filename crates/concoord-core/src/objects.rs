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

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::object::{Interface, Object, read_classes};

pub mod atomicreference;
pub mod barrier;
pub mod condition;
pub mod countdownlatch;
pub mod counter;
pub mod delayqueue;
pub mod doublebarrier;
pub mod election;
pub mod event;
pub mod group_membership;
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
mod repr;
pub mod semaphore;
mod stored_value;
mod table;
mod wait_queue;
mod wait_timeout;

/// Creates a built-in object of this class; `None` if there is no such class.
#[must_use]
pub fn built_in(class: &str) -> Option<Box<dyn Object>> {
    Some(match class {
        atomicreference::CLASS => Box::new(atomicreference::AtomicReference::default()),
        barrier::CLASS => Box::new(barrier::Barrier::default()),
        condition::CLASS => Box::new(condition::Condition::default()),
        countdownlatch::CLASS => Box::new(countdownlatch::CountDownLatch::default()),
        counter::ATOMIC_LONG => Box::new(counter::Counter::atomic_long()),
        counter::CLASS => Box::new(counter::Counter::default()),
        delayqueue::CLASS => Box::new(delayqueue::DelayQueue::default()),
        doublebarrier::CLASS => Box::new(doublebarrier::DoubleBarrier::default()),
        election::CLASS => Box::new(election::Election::default()),
        event::CLASS => Box::new(event::EventObject::default()),
        lock::CLASS => Box::new(lock::Lock::default()),
        lock::REENTRANT => Box::new(lock::Lock::reentrant()),
        lockingqueue::CLASS => Box::new(lockingqueue::LockingQueue::default()),
        log::CLASS => Box::new(log::LogObject::default()),
        map::CLASS => Box::new(map::Map::default()),
        group_membership::CLASS => Box::new(group_membership::MembershipObject::default()),
        priorityqueue::CLASS => Box::new(priorityqueue::PriorityQueue::default()),
        queue::CLASS => Box::new(queue::Queue::<queue::Fifo>::default()),
        readwritelock::CLASS => Box::new(readwritelock::ReadWriteLock::default()),
        semaphore::BOUNDED => Box::new(semaphore::Semaphore::bounded()),
        semaphore::CLASS => Box::new(semaphore::Semaphore::default()),
        _ => return None,
    })
}

/// The interfaces of the built-in classes, by their dotted names.
static INTERFACES: LazyLock<BTreeMap<String, Interface>> =
    LazyLock::new(|| read_classes(include_str!("objects/built_in.pyi")));

/// Returns the interface of a built-in class; `None` if there is no such class.
#[must_use]
pub fn interface(class: &str) -> Option<&'static Interface> {
    INTERFACES.get(class)
}

/// Returns the interface of a class of this module.
fn interface_of(class: &str) -> &'static Interface {
    interface(class).expect("`built_in.pyi` declares all classes")
}

/// Returns the dotted names of the built-in classes, as `concoord replica -o` takes them.
pub fn class_names() -> impl Iterator<Item = &'static str> {
    INTERFACES.keys().map(String::as_str)
}

#[cfg(test)]
mod tests;
