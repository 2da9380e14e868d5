//! Shows how far the replicas are with their migration.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use concoord_protocol::activity::{ClassProgress, MigrationStatus};
use concoord_protocol::view::View;

use super::plan::Plan;
use crate::commands::top;
use crate::options::cluster::with_address;
use crate::output::grouped;

/// The time between two lines grows, up to the maximum.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The start of the workers dominates the time of the first records. So the remaining time is estimated
/// only after this share of the records, or after this time.
const ESTIMATE_FROM_PERCENT: u64 = 5;
const ESTIMATE_FROM_TIME: Duration = Duration::from_mins(1);

const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Why an upgrade rewrites the objects.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rewriting {
    /// The classes have changed.
    Migration,
    /// The hosts have another Python or other packages.
    Conversion,
}

impl Rewriting {
    pub(super) const fn of(is_conversion: bool) -> Self {
        if is_conversion { Self::Conversion } else { Self::Migration }
    }

    pub(super) const fn noun(self) -> &'static str {
        match self {
            Self::Migration => "migration",
            Self::Conversion => "conversion",
        }
    }

    /// Returns the first word of a line of progress.
    const fn verb(self) -> &'static str {
        match self {
            Self::Migration => "Migrated",
            Self::Conversion => "Converted",
        }
    }
}

/// The migration to the code with this digest.
pub(super) struct Progress<'a> {
    pub(super) boot: &'a str,
    pub(super) view: &'a View,
    pub(super) code: u64,
    pub(super) rewriting: Rewriting,
}

impl Progress<'_> {
    /// Passes the progress of the slowest member to `show`, until `upgrade` returns. After a success, the
    /// last line says that all records are done, unless no line was needed.
    pub(super) fn show_during<E>(
        &self,
        show: &(impl Fn(&str) + Sync),
        upgrade: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        thread::scope(|scope| {
            let (running, ended) = mpsc::channel::<()>();
            let watcher = scope.spawn(move || {
                let start = Instant::now();
                let mut shown_total = None;
                let interval = || (start.elapsed() / 2).clamp(INTERVAL_MIN, INTERVAL_MAX);
                while ended.recv_timeout(interval()) == Err(RecvTimeoutError::Timeout) {
                    let counts = self
                        .of_members()
                        .map(|it| (sum(&it, |it| it.done), sum(&it, |it| it.total)));
                    if let Some((done @ 1.., total)) =
                        counts.max_by_key(|(done, total)| total - done)
                    {
                        show(&line(self.rewriting, done, total, start.elapsed()));
                        shown_total = Some(total);
                    }
                }
                shown_total
            });
            upgrade()?;
            drop(running);
            if let Some(total) = watcher.join().expect("the watcher does not panic") {
                show(&format!("{} all {} records.", self.rewriting.verb(), grouped(total)));
            }
            Ok(())
        })
    }

    /// Asks one member after the other.
    pub(super) fn of_members(&self) -> impl Iterator<Item = MigrationStatus> {
        let addresses =
            self.view.members.iter().map(|(it, _)| with_address(self.boot, &it.address));
        let answers = addresses.filter_map(|address| top::ask(&address, ANSWER_TIMEOUT).ok());
        answers.map(|it| it.migration).filter(|it| it.code == self.code)
    }
}

fn sum(status: &MigrationStatus, count: fn(&ClassProgress) -> u64) -> u64 {
    status.classes.values().map(count).sum()
}

fn line(rewriting: Rewriting, done: u64, total: u64, taken: Duration) -> String {
    let count = format!("{} {} of {} records.", rewriting.verb(), grouped(done), grouped(total));
    if 100 * done < ESTIMATE_FROM_PERCENT * total && taken < ESTIMATE_FROM_TIME {
        return count;
    }
    let rest = match (taken.as_secs_f64() * (total - done) as f64 / done as f64).ceil() as u64 {
        0 => "Next come the records that calls have changed meanwhile".into(),
        seconds @ ..120 => format!("At this speed, the rest takes about {seconds} s"),
        seconds => format!("At this speed, the rest takes about {} minutes", seconds.div_ceil(60)),
    };
    format!("{count} {rest}.")
}

/// Names each class that was migrated, and why. The replicas don't examine what a renaming affects.
pub(super) fn summary(status: &MigrationStatus, plan: &Plan, rewriting: Rewriting) -> String {
    let noun = rewriting.noun();
    let lines = status.classes.iter().filter(|(_, it)| it.total > 0).map(|(class, it)| {
        let reason = match &it.reason {
            Some(reason) => format!(", since {reason}"),
            None if plan.changes.renamed.contains_key(class) => ", since it is renamed".into(),
            None if plan.renamed_values.is_empty() => String::new(),
            None => ", since they may hold values of a renamed class".into(),
        };
        format!("The records of {class} ({}) needed a {noun}{reason}.", grouped(it.total))
    });
    lines
        .reduce(|all, line| all + "\n" + &line)
        .unwrap_or_else(|| format!("No object needed a {noun}."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_left_follows_the_speed_so_far() {
        let after_10_s = |done| line(Rewriting::Migration, done, 100_000, Duration::from_secs(10));
        assert_eq!(
            after_10_s(25_000),
            "Migrated 25 000 of 100 000 records. At this speed, the rest takes about 30 s."
        );
        assert!(after_10_s(5000).ends_with("about 4 minutes."));
        assert_eq!(after_10_s(3), "Migrated 3 of 100 000 records.");
    }
}
