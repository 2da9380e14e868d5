//! `concoord status --wait`: waits until another host may be stopped.
//!
//! A good verdict alone is not enough. A replica that has just started is ready before it has run all
//! calls, and finds a fault of its host only after some seconds. So each voter on which the verdict
//! counts must also have run all entries that were committed when the verdict became good. A voter that
//! awaits an upgrade runs no methods, so it only has to have stored these entries.

use std::thread::sleep;
use std::time::{Duration, Instant};

use concoord::Status;
use concoord_protocol::view::Role;

use crate::exit::{Exit, Failure};
use crate::member_statuses::{Answered, show_cluster};
use crate::output::note;
use crate::text::host_status::{self, Verdict};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The time between two lines that say what the command waits for.
const NOTE_INTERVAL: Duration = Duration::from_secs(5);

/// Returns whether another host may be stopped within `limit`. `timeout` applies to each request.
pub(super) fn wait(boot: &str, timeout: Duration, limit: Duration) -> Result<bool, Failure> {
    let start = Instant::now();
    let mut next_note = Duration::ZERO;
    let mut readiness = Readiness::default();
    loop {
        let mut obstacle = None;
        let asked = show_cluster(boot, timeout, |_, _, answers| {
            let statuses = answers.iter().filter_map(|(.., answer)| answer.as_ref().ok());
            let hosts = host_status::ask(boot, statuses.map(|it| &it.replica), timeout);
            obstacle = readiness.obstacle(&Verdict::new(answers, &hosts), answers);
        });
        let obstacle = match (asked, obstacle) {
            (Ok(()), None) => return Ok(true),
            (Ok(()), Some(obstacle)) => obstacle,
            (Err(Failure { exit: Exit::Unreachable | Exit::NotReady, message }), _) => {
                readiness = Readiness::default();
                message
            }
            (Err(failure), _) => return Err(failure),
        };
        if start.elapsed() >= limit {
            return Ok(false);
        }
        if start.elapsed() >= next_note {
            note(format!("Waiting: {obstacle}"));
            next_note = start.elapsed() + NOTE_INTERVAL;
        }
        sleep(POLL_INTERVAL);
    }
}

#[derive(Default)]
pub(super) struct Readiness {
    /// The highest commit index at the time when the verdict became good; `None` while it is bad.
    needed_index: Option<u64>,
}

impl Readiness {
    /// Returns why no host may be stopped yet.
    pub(super) fn obstacle(
        &mut self,
        verdict: &Verdict<'_>,
        answers: &[Answered<'_>],
    ) -> Option<String> {
        if !verdict.survives_a_failure() {
            self.needed_index = None;
            return Some(verdict.to_lines().join("\n"));
        }
        let voters = answers
            .iter()
            .filter(|(it, role, _)| *role == Role::Voter && verdict.is_healthy(&it.address));
        let mut statuses = voters.filter_map(|(.., answer)| answer.as_ref().ok());
        let committed = statuses.clone().map(|status| status.committed).max()?;
        let needed_index = *self.needed_index.get_or_insert(committed);
        let reached = |it: &Status| if it.awaits_upgrade() { it.committed } else { it.applied };
        let lagging = statuses.find(|status| reached(status) < needed_index)?;
        Some(format!("{} has not run all calls yet", lagging.replica.address))
    }
}
