//! Waits for what happens in other threads and processes.

use std::thread;
use std::time::{Duration, Instant};

/// A generous limit for everything that no fault delays.
pub const SOON: Duration = Duration::from_secs(30);

/// How often [`assert_can_take_less`] tries.
const ATTEMPTS_MAX: usize = 5;

/// Repeats an attempt, which returns a duration, until that duration is below the limit.
///
/// A busy machine delays some attempts. Code that waits for a timeout is late in all of them.
#[track_caller]
pub fn assert_can_take_less(limit: Duration, mut attempt: impl FnMut() -> Duration) {
    let durations = std::iter::repeat_with(&mut attempt).take(ATTEMPTS_MAX);
    let late: Vec<_> = durations.take_while(|took| *took >= limit).collect();
    assert!(late.len() < ATTEMPTS_MAX, "no attempt took less than {limit:?}: {late:?}");
}

/// Checks each case in a thread of its own, so that their waits for timeouts overlap.
pub fn at_once<T: Send>(cases: impl IntoIterator<Item = T>, check: impl Fn(T) + Sync) {
    let check = &check;
    thread::scope(|scope| {
        for case in cases {
            scope.spawn(move || check(case));
        }
    });
}

/// Polls until the condition holds. Panics if it does not hold within [`SOON`].
#[track_caller]
pub fn until(what: &str, holds: impl FnMut() -> bool) {
    assert!(holds_soon(holds), "{what}: not within {SOON:?}");
}

/// Polls until the condition holds. Returns `false` if it does not hold within [`SOON`].
pub fn holds_soon(mut holds: impl FnMut() -> bool) -> bool {
    let end = Instant::now() + SOON;
    while !holds() {
        if Instant::now() > end {
            return false;
        }
        thread::sleep(Duration::from_millis(5));
    }
    true
}
