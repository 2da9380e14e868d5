//! The wall clock time on which the voters agree.
//!
//! # Problem
//!
//! The time in the log never goes back. So one entry from a clock that is a month ahead would fire all
//! timers of that month, and the log's time would then stand still for a month.
//!
//! # Steps
//!
//! 1. Each clock is represented by an *offset*: its wall clock time minus the local, monotonic time of
//!    this replica. The offset of a correct clock stays constant.
//! 2. If the clocks of a majority of the voters are known, the result is their median. If two clocks
//!    are in the middle, the clock nearer to the previous result is chosen. After a start, there is no
//!    previous result, and the time of the last log entry is used for this choice.
//! 3. If fewer clocks are known, the previous result stays; after a start, there is no agreed time yet.
//!    A replica whose clock the majority has overruled keeps ignoring that clock even as the only
//!    voter, until the clock jumps or the replica restarts.
//! 4. If this replica's own clock is near the result, the own clock is used, because no network delay
//!    distorts it.
//!
//! # Invariant
//!
//! While most clocks are right, the agreed time is never ahead by more than [`TOLERANCE_MS`]. The
//! agreed time may be behind after an outage: if only two clocks are known, and one is behind by less
//! than the duration of the outage, that clock is chosen. This only delays timers.
//!
//! A delayed health report makes the sender's clock seem behind, and so may put the agreed time behind,
//! too. That is no fault of any clock. So a clock or a log entry counts as ahead of the agreed time only
//! by the amount that no delay [explains](AgreedTime::delay_max_ms).

use std::time::Duration;

/// Two clocks agree if they differ by at most this many milliseconds.
pub(super) const TOLERANCE_MS: u64 = 500;

#[derive(Default)]
pub(super) struct AgreedTime {
    offset_ms: Option<i64>,
    delay_max_ms: u64,
    /// Set from a start until the clocks in the middle first agree: by how much the later of these two
    /// clocks is ahead of the result. That clock may be the right one.
    doubt_ms: Option<u64>,
    /// The offset of this replica's wall clock from its monotonic time, if the last majority of
    /// clocks disagreed with it.
    overruled_ms: Option<i64>,
    /// The offsets of the clocks from the local monotonic time at the last update, sorted. This is
    /// a field only to reuse the allocation.
    sorted: Vec<i64>,
}

/// What this replica knows of one wall clock.
#[derive(Clone, Copy)]
pub(super) struct Reading {
    /// The time by that clock minus the local, monotonic time of this replica.
    pub(super) offset_ms: i64,
    /// The delay of the network may have made `offset_ms` too low by this much, but never too high.
    pub(super) delay_max_ms: u64,
}

/// The clocks from which the agreed time is computed, each as an offset from the local, monotonic time.
pub(super) struct Clocks<I> {
    pub(super) own_ms: i64,
    /// The clocks of the voters with a recent health report, and of this replica if it is a voter.
    pub(super) of_voters: I,
    pub(super) voters: usize,
    /// The offset from the local monotonic time of an imaginary clock that showed the time of the
    /// last log entry when this replica started.
    pub(super) last_entry_ms: i64,
}

impl AgreedTime {
    pub(super) fn update(&mut self, clocks: Clocks<impl Iterator<Item = Reading>>) {
        self.sorted.clear();
        let mut delay_max_ms = 0;
        for reading in clocks.of_voters {
            self.sorted.push(reading.offset_ms);
            delay_max_ms = delay_max_ms.max(reading.delay_max_ms);
        }
        self.sorted.sort_unstable();
        let mut result = self.offset_ms;
        let is_near_own = |offset_ms: i64| offset_ms.abs_diff(clocks.own_ms) <= TOLERANCE_MS;
        let has_only_wrong_clock =
            self.sorted == [clocks.own_ms] && self.overruled_ms.is_some_and(is_near_own);
        if 2 * self.sorted.len() > clocks.voters && !has_only_wrong_clock {
            let expected = self.offset_ms.unwrap_or(clocks.last_entry_ms);
            let outer = (self.sorted.len() - 1) / 2;
            let middle = self.sorted.iter().skip(outer).take(self.sorted.len() - 2 * outer);
            result = middle.clone().copied().min_by_key(|offset| offset.abs_diff(expected));
            let is_guess = self.offset_ms.is_none() || self.doubt_ms.is_some();
            let bounds = middle.clone().min().zip(middle.max());
            self.doubt_ms = bounds
                .filter(|(earlier, later)| is_guess && later.abs_diff(**earlier) > TOLERANCE_MS)
                .and_then(|(_, later)| Some(later.abs_diff(result?)));
            self.overruled_ms = (!result.is_some_and(is_near_own)).then_some(clocks.own_ms);
            self.delay_max_ms = if self.overruled_ms.is_some() { delay_max_ms } else { 0 };
        }
        self.offset_ms = result.map(|it| if is_near_own(it) { clocks.own_ms } else { it });
    }

    /// Returns by how many milliseconds the delays of health reports may have put the agreed time behind.
    pub(super) const fn delay_max_ms(&self) -> u64 {
        self.delay_max_ms
    }

    /// Returns by how many milliseconds the agreed time may be behind, for any reason.
    pub(super) fn behind_max_ms(&self) -> u64 {
        self.delay_max_ms.saturating_add(self.doubt_ms.unwrap_or(0))
    }

    /// Returns the time on which the voters' clocks agree at the local time `now`, in milliseconds
    /// since 1970.
    pub(super) fn at(&self, now: Duration) -> Option<u64> {
        Some((now.as_millis() as u64).saturating_add_signed(self.offset_ms?))
    }
}

/// Returns the offset of a clock that shows `wall_ms` at the local, monotonic time `at`.
pub(super) fn offset_ms(wall_ms: u64, at: Duration) -> i64 {
    i64::try_from(wall_ms).unwrap_or(i64::MAX) - at.as_millis() as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    const RIGHT: i64 = 1_700_000_000_000;
    const HOUR: i64 = 3_600_000;

    fn exact(offset_ms: i64) -> Reading {
        Reading { offset_ms, delay_max_ms: 0 }
    }

    /// Returns how many milliseconds the agreed time is ahead, if the clocks are ahead by `own` and
    /// `others`. The last entry is an hour old, and there are three voters.
    fn agree(time: &mut AgreedTime, own: i64, others: &[i64]) -> Option<i64> {
        let of_voters = others.iter().chain([&own]).map(|ahead| exact(RIGHT + ahead));
        let last_entry_ms = RIGHT - HOUR;
        time.update(Clocks { own_ms: RIGHT + own, of_voters, voters: 3, last_entry_ms });
        Some(time.at(Duration::ZERO)?.cast_signed() - RIGHT)
    }

    #[test]
    fn last_voter_takes_a_clock_that_nobody_has_overruled() {
        let mut time = AgreedTime::default();
        agree(&mut time, 0, &[0, 0]);
        assert_eq!(agree(&mut time, HOUR, &[]), Some(0));
        let own_ms = RIGHT + HOUR;
        let of_voters = [exact(own_ms)].into_iter();
        time.update(Clocks { own_ms, of_voters, voters: 1, last_entry_ms: RIGHT });
        assert_eq!(time.at(Duration::ZERO), Some(own_ms.cast_unsigned()));
    }

    #[test]
    fn majority_overrules_one_clock() {
        for wrong in [1000, -1000, 9000 * HOUR, -9000 * HOUR] {
            assert_eq!(agree(&mut AgreedTime::default(), wrong, &[0, 0]), Some(0));
            assert_eq!(agree(&mut AgreedTime::default(), 0, &[wrong, -20]), Some(0));
        }
    }

    #[test]
    fn of_two_clocks_the_one_counts_that_has_not_jumped() {
        let time = &mut AgreedTime::default();
        assert_eq!(agree(time, 0, &[0, 0]), Some(0));
        for wrong in [1000, -1000, -HOUR, 9000 * HOUR] {
            assert_eq!(agree(time, wrong, &[0]), Some(0));
            assert_eq!(agree(time, 0, &[wrong]), Some(0));
            assert_eq!(agree(time, wrong, &[]), Some(0));
        }
    }

    #[test]
    fn after_an_outage_the_clock_counts_that_is_nearer_to_the_last_entry() {
        assert_eq!(agree(&mut AgreedTime::default(), HOUR, &[]), None);
        for wrong in [1000, 9000 * HOUR, -9000 * HOUR] {
            assert_eq!(agree(&mut AgreedTime::default(), wrong, &[0]), Some(0));
        }
    }

    #[test]
    fn choice_between_two_clocks_is_in_doubt_until_a_third_clock_is_known() {
        let time = &mut AgreedTime::default();
        for _ in 0..2 {
            assert_eq!(agree(time, -HOUR / 2, &[0]), Some(-HOUR / 2));
            assert_eq!(time.behind_max_ms(), HOUR.unsigned_abs() / 2);
        }
        assert_eq!(agree(time, -HOUR / 2, &[0, 0]), Some(0));
        assert_eq!(agree(time, 0, &[HOUR]), Some(0));
        assert_eq!(time.behind_max_ms(), 0);
    }

    #[test]
    fn overruled_clock_stays_so_when_it_is_the_only_one() {
        let time = &mut AgreedTime::default();
        assert_eq!(agree(time, HOUR, &[0, 0]), Some(0));
        for (own, expected) in [(HOUR, 0), (HOUR, 0), (0, 0), (HOUR, HOUR)] {
            let own_ms = RIGHT + own;
            time.update(Clocks {
                own_ms,
                of_voters: [exact(own_ms)].into_iter(),
                voters: 1,
                last_entry_ms: 0,
            });
            assert_eq!(time.at(Duration::ZERO), Some((RIGHT + expected).cast_unsigned()));
        }
    }

    #[test]
    fn time_follows_clocks_that_all_jump() {
        let time = &mut AgreedTime::default();
        assert_eq!(agree(time, 0, &[0, 0]), Some(0));
        assert_eq!(agree(time, HOUR, &[HOUR]), Some(HOUR));
    }
}
