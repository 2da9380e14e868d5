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

use concoord_protocol::interface::Interface;

use crate::object::Object;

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

/// Returns the interface of a class of this module.
fn interface_of(class: &str) -> &'static Interface {
    concoord_protocol::builtin::interface(class).expect("`built_in.pyi` declares all classes")
}

#[cfg(test)]
mod tests;
