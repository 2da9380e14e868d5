//! Keeps the [archive](concoord_archive) up to date while this replica leads.
//!
//! Once in each interval a *round* begins. It waits until the store has a checkpoint with all entries that
//! were applied by then, and passes that to a thread. No call waits for any of this.
//!
//! A follower *stands by*: it notes what its store writes, so that it can continue the leader's chain, and
//! checks that it could write there.

mod problem;
mod uploader;

use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use concoord_core::replica::{Event, Replica};
use concoord_protocol::retention::ArchiveStatus;

use self::uploader::{Report, Upload, Uploader};
use crate::access::ReplicaKeys;
use crate::node::config::ArchiveSpec;
use crate::retention_clock::RetentionClock;
use crate::storage::SharedStore;

/// The pause after a failed round, unless the interval is shorter.
const RETRY: Duration = Duration::from_secs(10);

pub(crate) struct Archiver {
    spec: ArchiveSpec,
    keys: Rc<ReplicaKeys>,
    uploader: Uploader,
    clock: RetentionClock,
    round: Round,
    /// Whether this replica is the last leader that it knows of.
    is_on_duty: bool,
    leads: bool,
    /// The index that the archive is known to have, and since when a later entry is applied.
    archived: u64,
    lags_since: Option<Instant>,
    /// When a follower next stands by.
    stand_by_at: Instant,
}

#[derive(Clone, Copy)]
enum Round {
    Begins(Instant),
    NeedsCheckpoint { began: Instant, index: u64 },
    Uploads { began: Instant, index: u64 },
}

impl Archiver {
    pub(crate) fn start(
        spec: ArchiveSpec,
        store: SharedStore,
        keys: Rc<ReplicaKeys>,
    ) -> io::Result<Self> {
        let (uploader, round) =
            (Uploader::start(spec.clone(), store)?, Round::Begins(Instant::now()));
        Ok(Self {
            clock: RetentionClock::new(spec.keep),
            spec,
            keys,
            uploader,
            round,
            is_on_duty: false,
            leads: false,
            archived: 0,
            lags_since: None,
            stand_by_at: Instant::now(),
        })
    }

    /// Advances the round. Returns the request for the checkpoint that it waits for.
    pub(crate) fn tick(&mut self, replica: &Replica) -> Option<Event> {
        let now = Instant::now();
        self.leads = replica.leads();
        let agreed_ms = replica.agreed_ms();
        let prune_ms = agreed_ms.map(|agreed_ms| self.clock.read(agreed_ms, now));
        while let Some(report) = self.uploader.take_report() {
            self.handle(report, replica.applied());
        }
        if let Some(term) = replica.leader_term()
            && replica.leads() != self.is_on_duty
        {
            (self.is_on_duty, self.lags_since) = (replica.leads(), None);
            if self.is_on_duty {
                self.uploader.take_over(term);
            }
            self.stand_by_at = now;
            // An upload continues, or a cluster with many elections would never finish one.
            if !matches!(self.round, Round::Uploads { .. }) {
                self.round = Round::Begins(now);
            }
        }
        if !self.is_on_duty {
            if now >= self.stand_by_at {
                self.uploader.stand_by(replica.cluster());
                self.stand_by_at = now + self.spec.interval;
            }
            return None;
        }
        if replica.applied() > self.archived {
            self.lags_since.get_or_insert(now);
        }
        match self.round {
            Round::Begins(at) if at <= now && replica.has_leader() => {
                self.round = Round::NeedsCheckpoint { began: now, index: replica.applied() };
            }
            Round::NeedsCheckpoint { began, index } => {
                let Some(index) = replica.index_to_archive().filter(|stored| *stored >= index)
                else {
                    return Some(Event::CheckpointWanted(index));
                };
                let key = self.keys.ring().primary().clone();
                self.uploader.upload(Upload { key, now_ms: agreed_ms?, prune_ms: prune_ms? });
                self.round = Round::Uploads { began, index };
            }
            Round::Begins(_) | Round::Uploads { .. } => {}
        }
        None
    }

    fn handle(&mut self, report: Report, applied: u64) {
        let interval = self.spec.interval;
        match (report, self.round) {
            (Report::Archived(index), Round::Uploads { began, .. }) => {
                (self.archived, self.lags_since) = (index, (applied > index).then_some(began));
                self.round = Round::Begins(began + interval);
            }
            (Report::Paused, Round::Uploads { began, index }) => {
                self.round = Round::NeedsCheckpoint { began, index: index + 1 };
            }
            (Report::Failed, _) => self.round = Round::Begins(Instant::now() + RETRY.min(interval)),
            (Report::Archived(_) | Report::Paused, _) => unreachable!("only an upload ends so"),
        }
    }

    pub(crate) fn status(&self) -> ArchiveStatus {
        ArchiveStatus {
            url: self.spec.location.to_string(),
            interval: self.spec.interval,
            lag: self.leads.then(|| self.lags_since.map(|it| it.elapsed()).unwrap_or_default()),
            problem: self.uploader.problem(),
        }
    }
}
