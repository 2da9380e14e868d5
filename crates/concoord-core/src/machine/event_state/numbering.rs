//! A counter that gives events their positions.

use serde::{Deserialize, Serialize};

/// Maximum gaps that a counter tells apart. Beyond it, the positions between the oldest two count as lost.
const GAPS_MAX: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Numbering {
    last: u64,
    /// Each pair delimits a range of positions at which events may have been lost.
    gaps: Vec<(u64, u64)>,
}

/// A counter that has assigned no position.
pub(super) static UNUSED: Numbering = Numbering { last: 0, gaps: Vec::new() };

impl Numbering {
    /// Returns a counter that continues after `last`.
    pub(super) const fn after(last: u64) -> Self {
        Self { last, gaps: Vec::new() }
    }

    /// Returns the last position that was assigned or skipped.
    pub(super) const fn last(&self) -> u64 {
        self.last
    }

    pub(super) const fn next_position(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Continues after `start`, unless the counter has reached that position.
    pub(super) fn skip_to(&mut self, start: u64) {
        if start <= self.last {
            return;
        }
        self.gaps.push((std::mem::replace(&mut self.last, start), start));
        if self.gaps.len() > GAPS_MAX {
            let (first, _) = self.gaps.remove(0);
            self.gaps.iter_mut().take(1).for_each(|gap| gap.0 = first);
        }
    }

    /// Whether the counter has skipped this position. The position then belongs to a lost state.
    pub(super) fn has_skipped(&self, position: u64) -> bool {
        self.gaps.iter().any(|(from, to)| *from < position && position < *to)
    }
}
