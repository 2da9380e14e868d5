//! The inbox of the driver: the events of the replica's next turn.
//!
//! Each task that produces events has a clone of [`Inbox`]. Only the driver takes the events out.

use std::cell::RefCell;
use std::rc::Rc;

use concoord_core::replica::Event;
use tokio::sync::Notify;

/// A handle to the inbox of one driver.
#[derive(Clone, Default)]
pub(crate) struct Inbox(Rc<Shared>);

#[derive(Default)]
struct Shared {
    events: RefCell<Vec<Event>>,
    /// Notified when the driver must take a turn.
    woken: Notify,
    /// Notified when the replica gets ticks.
    ticked: Notify,
}

impl Inbox {
    /// Adds an event and wakes the driver.
    pub(crate) fn post(&self, event: Event) {
        self.0.events.borrow_mut().push(event);
        self.wake();
    }

    /// Adds that many ticks, and wakes the driver.
    pub(crate) fn post_ticks(&self, count: u32) {
        self.0.events.borrow_mut().extend((0..count).map(|_| Event::Tick));
        self.0.ticked.notify_one();
        self.wake();
    }

    /// Waits until the replica has got a tick since the last call. Periodic work that waits for this
    /// does not wake an idle folder. Only one task may use this.
    pub(crate) async fn ticked(&self) {
        self.0.ticked.notified().await;
    }

    /// Makes the driver take a turn, even without an event.
    pub(crate) fn wake(&self) {
        self.0.woken.notify_one();
    }

    /// Waits until [`Self::wake`] is called.
    pub(crate) async fn woken(&self) {
        self.0.woken.notified().await;
    }

    /// Returns the number of events.
    pub(crate) fn len(&self) -> usize {
        self.0.events.borrow().len()
    }

    /// Moves all events to `events`, which must be empty.
    pub(crate) fn take(&self, events: &mut Vec<Event>) {
        std::mem::swap(&mut *self.0.events.borrow_mut(), events);
    }
}
