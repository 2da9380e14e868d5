//! The *renewal* of the ready-made classes, such as `Jobs`: the upgrade that gives them the source of this
//! release.
//!
//! # Problem
//!
//! A cluster stores the source of these classes, since its log must be replayed by the code that wrote it.
//! But clients know only the classes of their own release. Stored source is outdated after the move to a new
//! release, and after the restore of an old backup.
//!
//! The same upgrade rebuilds the [indexes of earlier releases](Code::may_have_old_indexes), which lack some
//! objects. A cluster with such indexes needs it even without ready-made classes. So does code of
//! those releases that imports a package, since the renewal describes the classes of that package.
//!
//! # Steps
//!
//! 1. Each worker compares the stored files with its release's files. If they differ, the server makes the
//!    renewed code, and passes it to the replica ([`Event::ReadyMadeChecked`]).
//! 2. The leader proposes that code as [`Command::Renew`], once the cluster has the version of the leader's
//!    release. Until the command is applied, the leader logs no hosted call and confirms no read.
//! 3. The command begins an upgrade (`upgrades`) whose pause begins at once. So no client's call runs with
//!    the outdated source. The leader commits as soon as it has prepared together with a majority.
//!
//! # Failures
//!
//! - The leader dies: the next leader proposes the command, or finds the upgrade pending.
//! - The upgrade is aborted: calls continue with the stored source, since the classes of the user must not
//!   depend on the renewal. The leader tries again after a pause, which doubles each time. The pause is
//!   also several times as long as the attempt, since calls wait during each attempt.
//! - The renewed code does not load: calls continue, too, and the server tries to load it again.
//!
//! [`Event::ReadyMadeChecked`]: crate::replica::Event::ReadyMadeChecked

use std::sync::Arc;
use std::time::Duration;

use concoord_protocol::code::{Code, Direction};

use crate::format::entry::Command;
use crate::machine::Machine;

const RETRY_PAUSE_MIN: Duration = Duration::from_secs(2);
const RETRY_PAUSE_MAX: Duration = Duration::from_hours(1);
/// The pause after an attempt is at least this many times as long as the attempt.
const RETRY_PAUSE_FACTOR: u32 = 5;

#[derive(Default)]
pub(crate) struct Renewal {
    /// The code that a worker has checked last.
    checked: Arc<Code>,
    /// The renewed form of `checked`; `None` if that needs no renewal.
    renewed: Option<Arc<Code>>,
    /// The cluster's code for which `progress` holds; `None` if that must be found again.
    code: Option<Arc<Code>>,
    progress: Progress,
    /// The local time since which a renewal is pending.
    pending_since: Option<Duration>,
    /// The local time before which this replica proposes no further renewal.
    retry_at: Duration,
    retry_pause: Duration,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Progress {
    #[default]
    NotNeeded,
    /// No worker has checked the code yet.
    Unchecked,
    Due,
    /// A renewal is pending, or has failed.
    Begun,
}

impl Renewal {
    /// Records what a worker has found out about some code.
    pub(crate) fn record_check(&mut self, code: Arc<Code>, renewed: Option<Arc<Code>>) {
        if code != self.checked || renewed != self.renewed {
            *self = Self { checked: code, renewed, ..Self::default() };
        }
    }

    /// Follows the changes of the cluster's code, and of the pending upgrade.
    pub(crate) fn follow(&mut self, machine: &Machine, now: Duration) {
        let code = machine.code();
        if self.code.as_ref().is_none_or(|known| !Arc::ptr_eq(known, code)) {
            self.progress = self.progress_of(code);
            self.code = Some(Arc::clone(code));
            // Calls may wait for the first attempt, so the failures of earlier code must not delay it.
            self.retry_at = Duration::ZERO;
            self.retry_pause = Duration::ZERO;
        }
        let pending = machine.pending_upgrade().map(|it| it.options.direction);
        if self.progress != Progress::NotNeeded && pending == Some(Direction::Renewal) {
            self.progress = Progress::Begun;
            let attempt = now.saturating_sub(*self.pending_since.get_or_insert(now));
            let pause = self.retry_pause.max(RETRY_PAUSE_FACTOR * attempt);
            self.retry_at = now + pause.max(RETRY_PAUSE_MIN);
        } else {
            self.pending_since = None;
        }
    }

    fn progress_of(&self, code: &Arc<Code>) -> Progress {
        let of_this_release = self.renewed.as_ref().unwrap_or(&self.checked);
        let is_current = code.ready_made_files().eq(of_this_release.ready_made_files());
        let has_old_files = !is_current && code.ready_made_files().next().is_some();
        if *code == self.checked {
            if self.renewed.is_some() { Progress::Due } else { Progress::NotNeeded }
        } else if has_old_files || code.may_have_old_indexes() {
            Progress::Unchecked
        } else {
            Progress::NotNeeded
        }
    }

    /// Whether the ready-made classes may be outdated, and no renewal has begun.
    pub(super) const fn is_awaited(&self) -> bool {
        matches!(self.progress, Progress::Unchecked | Progress::Due)
    }

    /// Returns the command that begins a renewal, if one is due now.
    pub(super) fn next_command(&mut self, now: Duration) -> Option<Command> {
        if !matches!(self.progress, Progress::Due | Progress::Begun) || now < self.retry_at {
            return None;
        }
        let renewed = self.renewed.as_ref()?;
        self.retry_pause = (2 * self.retry_pause).clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
        self.retry_at = now + self.retry_pause;
        Some(Command::Renew { replaces: self.checked.digest(), code: Arc::clone(renewed) })
    }
}
