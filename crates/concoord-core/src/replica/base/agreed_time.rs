//! The wall clock time on which the voters agree.
//!
//! # Problem
//!
//! The time of the log never goes back. So one entry from a clock that is a month ahead would fire all
//! timers of that month, and then stop the time until it has passed.
//!
//! # Steps
//!
//! 1. Each clock is an *offset*: its wall clock time minus the local, monotonic time of this replica.
//!    A right clock keeps its offset.
//! 2. With the clocks of a majority of the voters, the median counts. Of two in the middle, the one counts
//!    that is nearer to the last result. After a start, the time of the last entry stands in for that.
//! 3. With fewer clocks, the last result stays. After a start, there is none. A replica that has become
//!    the only voter keeps ignoring its overruled clock, until that jumps or the replica restarts.
//! 4. If this replica's own clock is near the result, it is used instead: it has no delay.
//!
//! # Invariant
//!
//! While most clocks are right, the agreed time is never ahead by more than [`TOLERANCE_MS`]. It may be
//! behind, if one of two clocks is behind by less than an outage has lasted. That only delays timers.

use std::time::Duration;

/// Clocks agree if they differ by at most this.
const TOLERANCE_MS: u64 = 500;

#[derive(Default)]
pub(super) struct AgreedTime {
    offset_ms: Option<i64>,
    /// The own clock when the clocks of a majority last counted, if they gave another time.
    overruled_ms: Option<i64>,
    /// The clocks of the last update. It keeps its memory.
    sorted: Vec<i64>,
}

/// The offsets from which the time follows.
pub(super) struct Clocks<I> {
    pub(super) own_ms: i64,
    /// Those of the voters that are heard. They include this replica, if it is one.
    pub(super) of_voters_ms: I,
    pub(super) voters: usize,
    /// That of a clock which showed the time of the last entry when this replica started.
    pub(super) last_entry_ms: i64,
}

impl AgreedTime {
    pub(super) fn update(&mut self, clocks: Clocks<impl Iterator<Item = i64>>) {
        self.sorted.clear();
        self.sorted.extend(clocks.of_voters_ms);
        self.sorted.sort_unstable();
        let mut result = self.offset_ms;
        let is_near_own = |offset_ms: i64| offset_ms.abs_diff(clocks.own_ms) <= TOLERANCE_MS;
        let has_only_wrong_clock =
            self.sorted == [clocks.own_ms] && self.overruled_ms.is_some_and(is_near_own);
        if 2 * self.sorted.len() > clocks.voters && !has_only_wrong_clock {
            let expected = self.offset_ms.unwrap_or(clocks.last_entry_ms);
            let outer = (self.sorted.len() - 1) / 2;
            let middle = self.sorted.iter().skip(outer).take(self.sorted.len() - 2 * outer);
            result = middle.copied().min_by_key(|offset| offset.abs_diff(expected));
            self.overruled_ms = (!result.is_some_and(is_near_own)).then_some(clocks.own_ms);
        }
        self.offset_ms = result.map(|it| if is_near_own(it) { clocks.own_ms } else { it });
    }

    /// Returns the agreed time at that local time, milliseconds since 1970.
    pub(super) fn at(&self, now: Duration) -> Option<u64> {
        Some((now.as_millis() as u64).saturating_add_signed(self.offset_ms?))
    }
}

/// Returns the offset of a clock that shows `wall_ms` at that local time.
pub(super) fn offset_ms(wall_ms: u64, at: Duration) -> i64 {
    i64::try_from(wall_ms).unwrap_or(i64::MAX) - at.as_millis() as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    const RIGHT: i64 = 1_700_000_000_000;
    const HOUR: i64 = 3_600_000;

    /// Returns how far the result is ahead. The last entry is an hour old, and there are three voters.
    fn agree(time: &mut AgreedTime, own: i64, others: &[i64]) -> Option<i64> {
        let of_voters_ms = others.iter().chain([&own]).map(|ahead| RIGHT + ahead);
        let last_entry_ms = RIGHT - HOUR;
        time.update(Clocks { own_ms: RIGHT + own, of_voters_ms, voters: 3, last_entry_ms });
        Some(time.at(Duration::ZERO)?.cast_signed() - RIGHT)
    }

    #[test]
    fn last_voter_takes_a_clock_that_nobody_has_overruled() {
        let mut time = AgreedTime::default();
        agree(&mut time, 0, &[0, 0]);
        assert_eq!(agree(&mut time, HOUR, &[]), Some(0));
        let own_ms = RIGHT + HOUR;
        let of_voters_ms = [own_ms].into_iter();
        time.update(Clocks { own_ms, of_voters_ms, voters: 1, last_entry_ms: RIGHT });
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
    fn overruled_clock_stays_so_when_it_is_the_only_one() {
        let time = &mut AgreedTime::default();
        assert_eq!(agree(time, HOUR, &[0, 0]), Some(0));
        for (own, expected) in [(HOUR, 0), (HOUR, 0), (0, 0), (HOUR, HOUR)] {
            let own_ms = RIGHT + own;
            time.update(Clocks {
                own_ms,
                of_voters_ms: [own_ms].into_iter(),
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
