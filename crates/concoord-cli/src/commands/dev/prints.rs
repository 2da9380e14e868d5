//! Makes `concoord dev` show the output of each `print` in a hosted method only once. Every replica
//! runs the method, and a new worker may run it again, so the logs contain the same line several
//! times.
//!
//! The workers append a *mark* to each printed line, which says where in the replicated log the
//! line was printed. So two lines with the same text and mark are copies of one `print`. See
//! `concoord/_host/runtime/prints.py`.

use std::collections::{HashSet, VecDeque};

/// The environment variable that makes workers append [`MARK`] and a log position to each line that
/// a method prints.
pub(super) const MARK_VARIABLE: &str = "CONCOORD_MARK_PRINTS";

const MARK: &str = " #printed at ";

/// At most this many printed lines are remembered to detect duplicates. If a replica lags by more
/// lines, its duplicates are shown.
const REMEMBERED_MAX: usize = 100_000;

/// Remembers the lines of `print` calls that were already shown, so that the copies from other
/// replicas can be hidden.
#[derive(Default)]
pub(super) struct Prints {
    known: HashSet<String>,
    oldest_first: VecDeque<String>,
}

impl Prints {
    /// Takes a line of a replica's log output, and returns the text to show to the user. Returns
    /// `None` if the line comes from a `print` that was already shown.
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

/// If this line of a replica's log output holds text that the worker has printed, returns that text
/// without the time and the log level.
fn printed(line: &str) -> Option<&str> {
    let (_time, record) = line.split_once(' ')?;
    let (level, text) = record.trim_start().split_once(" worker: ")?;
    // Printed text normally has the level INFO. But text that begins with a word such as `ERROR` is
    // logged at that level, and then only the mark identifies it.
    (level == "INFO" || text.contains(MARK)).then_some(text)
}
