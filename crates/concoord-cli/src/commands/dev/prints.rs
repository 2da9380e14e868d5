//! Shows each `print` of a method once, although all replicas run the method, and may repeat it.
//!
//! The workers end each such line with its place in the log: see
//! `concoord/_host/runtime/prints.py`.

use std::collections::{HashSet, VecDeque};

/// Makes the workers do that.
pub(super) const MARK_VARIABLE: &str = "CONCOORD_MARK_PRINTS";

const MARK: &str = " #printed at ";

/// A replica that is further behind than this repeats its lines.
const REMEMBERED_MAX: usize = 100_000;

/// The marked lines that have been shown.
#[derive(Default)]
pub(super) struct Prints {
    known: HashSet<String>,
    oldest_first: VecDeque<String>,
}

impl Prints {
    /// Returns what to show of a line of a replica's log; `None` if it is a repetition.
    pub(super) fn shown<'a>(&mut self, line: &'a str) -> Option<&'a str> {
        let Some(printed) = printed(line) else { return Some(line) };
        let Some((text, _place)) = printed.rsplit_once(MARK) else { return Some(printed) };
        if !self.known.insert(printed.into()) {
            return None;
        }
        self.oldest_first.push_back(printed.into());
        if self.oldest_first.len() > REMEMBERED_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.known.remove(&oldest);
        }
        Some(text)
    }
}

/// Returns what a worker has printed, if the line is such a record.
fn printed(line: &str) -> Option<&str> {
    let (_time, record) = line.split_once(' ')?;
    let (level, text) = record.trim_start().split_once(" worker: ")?;
    // A printed line that begins with a level is logged at that level.
    (level == "INFO" || text.contains(MARK)).then_some(text)
}
