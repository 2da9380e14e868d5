//! The clocks of a replica.
//!
//! 1. **Local time** is monotonic. All timeouts of the replica itself use it.
//! 2. **Wall clock time** is milliseconds since 1970. Objects see it as the time of an entry. It
//!    is what the clocks of the voters agree on (`agreed_time`).
//! 3. **Log time** drives the timers and timeouts of objects. A leader advances it by the local time
//!    that passes, so a host's clock that is set meanwhile has no effect. Each entry carries it to the
//!    other replicas. A new leader adds the time in which nobody has led (`catch_up`).

use std::time::Duration;

use super::agreed_time::{AgreedTime, Clocks, Reading, TOLERANCE_MS, offset_ms};

/// While a timer is set, the log time in the state is at most this many milliseconds old. Reads see that
/// time, and so does a new leader that can't measure an outage.
const STALE_MAX_MS: u64 = 10_000;

/// How long the log may take to fire a timer before the leader proposes the entry again.
const WAKE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Clock {
    now: Duration,
    /// The time by the clock of this host.
    own_ms: u64,
    agreed: AgreedTime,
    /// How far a test has moved the time of the whole cluster.
    test_offset_ms: i64,
    ticks: u64,
    /// When the first turn was.
    started: Option<Duration>,
    run_time: Duration,
    leading: Leading,
    /// The log time for which an entry was last proposed, and when that was.
    woken: Option<(u64, Duration)>,
}

/// The clock of a leader.
#[derive(Default)]
struct Leading {
    /// A log time, and the local time that it corresponds to.
    start_ms: u64,
    since: Duration,
}

impl Leading {
    fn log_time(&self, now: Duration) -> u64 {
        self.start_ms.saturating_add(millis(now - self.since))
    }
}

impl Clock {
    /// Sets local and wall clock time. Returns whether the process was paused since the last turn,
    /// for longer than `pause`: then no timeout of the replica that has passed meanwhile counts.
    pub(crate) fn advance(&mut self, now: Duration, wall_ms: u64, pause: Duration) -> bool {
        let passed = now.saturating_sub(self.now);
        let was_paused = passed > pause;
        self.now += passed;
        self.own_ms = wall_ms;
        if !was_paused && self.started.is_some() {
            self.run_time += passed;
        }
        self.started.get_or_insert(now);
        was_paused
    }

    /// Derives the agreed time from the known clocks of the voters. `voters` is the number of all
    /// voters.
    pub(super) fn agree(
        &mut self,
        of_voters: impl Iterator<Item = Reading>,
        voters: usize,
        entry_ms: u64,
    ) {
        let entry_ms = entry_ms.saturating_add_signed(-self.test_offset_ms);
        self.agreed.update(Clocks {
            own_ms: self.own_offset_ms(),
            of_voters,
            voters,
            last_entry_ms: offset_ms(entry_ms, self.started.unwrap_or_default()),
        });
    }

    pub(super) fn own_offset_ms(&self) -> i64 {
        offset_ms(self.own_ms, self.now)
    }

    pub(crate) const fn set_test_offset(&mut self, offset_ms: i64) {
        self.test_offset_ms = offset_ms;
    }

    pub(crate) const fn tick(&mut self) {
        self.ticks += 1;
    }

    /// Returns the local time of the last turn. Events are handled with this time.
    pub(crate) const fn now(&self) -> Duration {
        self.now
    }

    /// Returns the time by the clock of this host.
    pub(crate) const fn own_ms(&self) -> u64 {
        self.own_ms
    }

    /// Returns how far that is ahead of the agreed time. Returns 0 if the two agree, if the delay of a
    /// link explains the difference, or if there is no agreed time.
    pub(crate) fn own_ahead_ms(&self) -> i64 {
        let Some(agreed_ms) = self.agreed_host_ms() else { return 0 };
        let ahead_ms = self.own_ms.wrapping_sub(agreed_ms).cast_signed();
        let is_explained =
            u64::try_from(ahead_ms).is_ok_and(|ms| ms <= TOLERANCE_MS + self.delay_max_ms());
        if is_explained { 0 } else { ahead_ms }
    }

    /// Returns by how many milliseconds the delays of links may have put the agreed time behind.
    pub(crate) const fn delay_max_ms(&self) -> u64 {
        self.agreed.delay_max_ms()
    }

    /// Returns the agreed time without the offset of a test.
    pub(crate) fn agreed_host_ms(&self) -> Option<u64> {
        self.agreed.at(self.now)
    }

    /// Returns the agreed time; `None` until this replica has heard the clocks of a majority.
    pub(crate) fn agreed_ms(&self) -> Option<u64> {
        Some(self.agreed_host_ms()?.saturating_add_signed(self.test_offset_ms))
    }

    /// Returns the latest time that it may be, if the agreed time is too early.
    pub(crate) fn latest_ms(&self) -> Option<u64> {
        Some(self.agreed_ms()?.saturating_add(self.agreed.behind_max_ms()))
    }

    /// Returns the best guess of the time. Objects must see only [`Clock::agreed_ms`].
    pub(crate) fn wall_ms(&self) -> u64 {
        self.agreed_host_ms().unwrap_or(self.own_ms).saturating_add_signed(self.test_offset_ms)
    }

    pub(crate) const fn ticks(&self) -> u64 {
        self.ticks
    }

    /// Whether the tick count is a multiple of `ticks`.
    pub(crate) const fn is_every(&self, ticks: u64) -> bool {
        self.ticks.is_multiple_of(ticks)
    }

    /// When the replica started; `None` before its first turn.
    pub(crate) const fn started(&self) -> Option<Duration> {
        self.started
    }

    /// The time since the start, without pauses.
    pub(crate) const fn run_time(&self) -> Duration {
        self.run_time
    }

    /// The time since the start, with pauses, milliseconds.
    pub(crate) fn uptime_ms(&self) -> u64 {
        self.started.map_or(0, |started| millis(self.now - started))
    }

    /// Lets the log time of a new leader begin at `log_ms`.
    pub(crate) const fn start_log_time(&mut self, log_ms: u64) {
        self.leading = Leading { start_ms: log_ms, since: self.now };
    }

    /// Returns the log time of this leader.
    pub(crate) fn log_ms(&self) -> u64 {
        self.leading.log_time(self.now)
    }

    /// Moves the log time of a leader forward at once.
    pub(crate) fn advance_log_time(&mut self, time: Duration) {
        self.leading.start_ms = self.leading.start_ms.saturating_add(millis(time));
    }

    /// Returns the local time at which this leader's log time reaches `log_ms`; `None` if it has.
    pub(crate) fn local_time_of(&self, log_ms: u64) -> Option<Duration> {
        let remaining_ms = log_ms.saturating_sub(self.leading.log_time(self.now));
        (remaining_ms > 0).then(|| self.now.saturating_add(Duration::from_millis(remaining_ms)))
    }

    /// Whether this leader must propose an entry that brings log time to the objects. `timer` is when
    /// the next timer fires, `applied_ms` and `entry_ms` are the log times of the last applied entry
    /// and of an entry that is proposed now.
    pub(crate) fn must_wake(&mut self, timer: Option<u64>, applied_ms: u64, entry_ms: u64) -> bool {
        // While a timer is set, also propose an entry every `STALE_MAX_MS`.
        let latest_ms = applied_ms.saturating_add(STALE_MAX_MS);
        let Some(timer) = timer.map(|at| at.min(latest_ms)).filter(|at| *at <= entry_ms) else {
            return false;
        };
        let is_proposed =
            self.woken.is_some_and(|(at, since)| at == timer && since + WAKE_TIMEOUT > self.now);
        if !is_proposed {
            self.woken = Some((timer, self.now));
        }
        !is_proposed
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAUSE: Duration = Duration::from_secs(1);

    fn clock_at(ms: u64) -> Clock {
        let mut clock = Clock::default();
        clock.advance(Duration::from_millis(ms), 5_000, PAUSE);
        clock
    }

    #[test]
    fn log_time_follows_local_time_and_not_the_wall_clock() {
        let mut clock = clock_at(100);
        clock.start_log_time(40);
        clock.advance(Duration::from_millis(300), 900_000, PAUSE);
        assert_eq!(clock.log_ms(), 240);
        assert!(clock.advance(Duration::from_secs(9), 5_000, PAUSE), "the process was paused");
        assert_eq!(clock.log_ms(), 8_940);
    }

    #[test]
    fn skipped_time_brings_timers_closer() {
        let mut clock = clock_at(100);
        clock.start_log_time(40);
        assert_eq!(clock.local_time_of(1_040), Some(Duration::from_millis(1_100)));
        clock.advance_log_time(Duration::from_millis(990));
        assert_eq!(clock.log_ms(), 1_030);
        assert_eq!(clock.local_time_of(1_040), Some(Duration::from_millis(110)));
        assert_eq!(clock.local_time_of(1_030), None, "this timer is due");
    }

    #[test]
    fn local_time_never_decreases() {
        let mut clock = clock_at(100);
        assert!(!clock.advance(Duration::from_millis(50), 4_000, PAUSE));
        assert_eq!((clock.now(), clock.wall_ms()), (Duration::from_millis(100), 4_000));
    }

    #[test]
    fn a_timer_is_brought_by_one_entry_until_that_is_late() {
        let mut clock = clock_at(0);
        assert!(!clock.must_wake(None, 0, 900));
        assert!(!clock.must_wake(Some(1_000), 0, 900));
        assert!(clock.must_wake(Some(1_000), 0, 1_000));
        assert!(!clock.must_wake(Some(1_000), 0, 1_001), "an entry is under way");
        clock.advance(WAKE_TIMEOUT, 0, PAUSE);
        assert!(clock.must_wake(Some(1_000), 0, 1_002), "that entry was lost");
        // Log time is replicated also long before the timer fires.
        assert!(clock.must_wake(Some(90_000), 0, STALE_MAX_MS));
    }

    #[test]
    fn entry_that_only_brings_log_time_does_not_delay_the_timer() {
        let (mut clock, timer_ms) = (clock_at(0), STALE_MAX_MS + 150);
        assert!(clock.must_wake(Some(timer_ms), 0, STALE_MAX_MS));
        assert!(clock.must_wake(Some(timer_ms), STALE_MAX_MS, timer_ms));
    }

    #[test]
    fn greatest_log_time_does_not_overflow() {
        assert!(clock_at(0).must_wake(Some(1), u64::MAX, u64::MAX));
    }
}
