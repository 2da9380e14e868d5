//! Limits the calls whose replies may be large. A budget can count a reply only once it has arrived.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// One call with a possibly large reply may run (has a "turn") per this many bytes of the memory
/// budget. A reply has at most about 2 MiB, but exists in several copies.
const TURN_BYTES: u64 = 32 << 20;

const TURNS_MIN: u64 = 4;
const TURNS_MAX: u64 = 4096;

pub(crate) type Turn = OwnedSemaphorePermit;

/// A turn that several calls may have together.
pub(crate) type SharedTurn = RefCell<Weak<Turn>>;

pub(crate) struct Turns {
    permits: Arc<Semaphore>,
    permits_per_turn: Cell<u32>,
}

impl Turns {
    pub(crate) fn new(bytes: u64) -> Self {
        let turns =
            Self { permits: Semaphore::new(TURNS_MAX as usize).into(), permits_per_turn: 0.into() };
        turns.fit(bytes);
        turns
    }

    pub(crate) fn fit(&self, bytes: u64) {
        self.permits_per_turn.set(TURNS_MAX.div_ceil(TURNS_MIN.max(bytes / TURN_BYTES)) as u32);
    }

    pub(crate) async fn take(&self) -> Turn {
        let permits = Arc::clone(&self.permits).acquire_many_owned(self.permits_per_turn.get());
        permits.await.expect("it is never closed")
    }

    /// Joins that turn, unless it has ended or others may be waiting.
    pub(crate) async fn share(&self, shared: &SharedTurn) -> Rc<Turn> {
        if let Some(turn) =
            shared.borrow().upgrade().filter(|_| self.permits.available_permits() > 0)
        {
            return turn;
        }
        let own = self.take().await;
        let turn = shared.borrow().upgrade().unwrap_or_else(|| own.into());
        shared.replace(Rc::downgrade(&turn));
        turn
    }
}
