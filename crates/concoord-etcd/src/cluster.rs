//! What the front end knows about its replica and its cluster. It asks ten times a second.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use concoord::tokio::Client;
use concoord::{Arguments, Bootstrap, ObjectName, Options, Status, Value};
use concoord_core::builtin::keyspace::CLASS;
use concoord_protocol::call::Origin;
use concoord_protocol::quota::{QuotaStatus, Refusing};
use concoord_protocol::view::{Member, ReplicaId};
use concoord_server::LocalReplica;
use tokio::sync::{SetOnce, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::OBJECT;
use crate::api::ResponseHeader;
use crate::budget::Pool;
use crate::fields::{Fields, Keywords};
use crate::problem::Problem;
use crate::turns::Turns;

/// How long a request may wait for the cluster, as in etcd.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

const REFRESH_INTERVAL: Duration = Duration::from_millis(100);

/// After this time without a leader, clients that demand one are sent away. An election is shorter.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(3);

/// The beginnings of the names of settings. The address of a replica or the id of a member follows.
pub(crate) const URL_SETTING: &str = "url ";
pub(crate) const ALARM_SETTING: &str = "alarm ";

pub(crate) struct Cluster {
    pub(crate) replica: LocalReplica,
    pub(crate) bootstrap: Bootstrap,
    /// Set when the replica is about to stop.
    pub(crate) stopping: Arc<SetOnce<()>>,
    /// The memory of this replica.
    memory: u64,
    pub(crate) pool: Arc<Pool>,
    local_reads: Turns,
    /// For the sessions that read. The replica sends large replies to each of them one by one.
    pub(crate) readers: Turns,
    /// For the writes that return entries. All replicas keep their replies, so these follow the quota.
    pub(crate) reading_writes: Turns,
    /// `None` until the replica has caught up, so that no setting of the past is taken as present.
    facts: watch::Sender<Option<Rc<Facts>>>,
    reads_of_facts: ReadOrder,
    /// The replica that has caught up.
    caught_up: Cell<Option<ReplicaId>>,
    not_ready: RefCell<Problem>,
    /// It outlasts the facts, for the requests that are still open.
    header: RefCell<ResponseHeader>,
    is_leaderless: watch::Sender<bool>,
}

/// Tasks read the facts at the same time, and may get their answers in any order. An earlier read must
/// not bring back a setting that a request has changed since.
#[derive(Default)]
struct ReadOrder {
    begun: Cell<u64>,
    newest_ended: Cell<u64>,
}

#[derive(Debug, PartialEq, Eq)]
enum Freshness {
    Newest,
    /// A read that began later has ended already.
    Overtaken,
}

impl ReadOrder {
    /// Returns the number of a new read.
    fn begin(&self) -> u64 {
        self.begun.set(self.begun.get() + 1);
        self.begun.get()
    }

    fn end(&self, read: u64) -> Freshness {
        if read < self.newest_ended.get() {
            return Freshness::Overtaken;
        }
        self.newest_ended.set(read);
        Freshness::Newest
    }
}

pub(crate) struct Facts {
    pub(crate) status: Status,
    pub(crate) quotas: Option<QuotaStatus>,
    pub(crate) revision: i64,
    pub(crate) compacted: i64,
    /// The limit of old versions, unless an operator has chosen it.
    pub(crate) fitted_limit: Option<u64>,
    pub(crate) settings: BTreeMap<String, String>,
}

impl Facts {
    /// Returns the settings whose names begin like this, with the rest of their names.
    pub(crate) fn settings_of(&self, kind: &str) -> impl Iterator<Item = (&str, &str)> {
        self.settings.iter().filter_map(move |(name, it)| Some((name.strip_prefix(kind)?, &**it)))
    }

    /// Returns the URL that a replica has stored.
    pub(crate) fn url_of(&self, replica: &Member) -> Option<&String> {
        self.settings.get(&format!("{URL_SETTING}{}", replica.address)).filter(|_| !replica.witness)
    }

    pub(crate) fn is_above_quota(&self) -> bool {
        self.quotas.is_some_and(|quotas| quotas.refusing > Refusing::Nothing)
    }

    pub(crate) fn has_alarm(&self) -> bool {
        self.settings_of(ALARM_SETTING).next().is_some()
    }
}

impl Cluster {
    pub(crate) fn new(
        replica: LocalReplica,
        bootstrap: Bootstrap,
        stopping: Arc<SetOnce<()>>,
    ) -> Self {
        let (memory, pool) = (concoord_os::memory_limit(), Arc::<Pool>::default());
        pool.fit(memory, 0);
        Self {
            memory,
            pool,
            local_reads: Turns::new(memory / 3),
            readers: Turns::new(memory / 3),
            reading_writes: Turns::new(0),
            replica,
            bootstrap,
            stopping,
            facts: watch::Sender::new(None),
            reads_of_facts: ReadOrder::default(),
            caught_up: Cell::new(None),
            not_ready: Problem::Unavailable("the replica is starting".into()).into(),
            header: RefCell::default(),
            is_leaderless: watch::Sender::new(false),
        }
    }

    /// Keeps the facts up to date. It never returns.
    pub(crate) async fn follow(&self) {
        let mut ready_at = Instant::now();
        loop {
            if self.facts().is_none()
                && let Err(problem) = self.catch_up().await
            {
                self.not_ready.replace(problem);
            }
            if self.refresh().await.is_ok_and(|facts| facts.status.ready) {
                ready_at = Instant::now();
            }
            let is_lost = ready_at.elapsed() > LEADERLESS_TIMEOUT;
            self.is_leaderless.send_if_modified(|it| std::mem::replace(it, is_lost) != is_lost);
            sleep(REFRESH_INTERVAL).await;
        }
    }

    /// Waits until the replica has all changes so far. Fails if it serves no calls.
    async fn catch_up(&self) -> Result<(), Problem> {
        let (status, _) = self.replica.status().await?;
        if !status.ready {
            return Err(Problem::Unavailable(status.reason));
        }
        self.connect("front end").await?.call("info", &Arguments::default()).await?;
        self.caught_up.set(Some(status.replica.id));
        Ok(())
    }

    /// Returns why there are no facts.
    pub(crate) fn not_ready(&self) -> Problem {
        self.not_ready.borrow().clone()
    }

    /// Reads the facts from the replica, once it has caught up.
    pub(crate) async fn refresh(&self) -> Result<Rc<Facts>, Problem> {
        let (status, quotas) = self.replica.status().await?;
        // A replica that discards its state gets a new id.
        if self.caught_up.get() != Some(status.replica.id) {
            // No read that is under way may bring back the facts of the discarded state.
            self.reads_of_facts.end(self.reads_of_facts.begin());
            self.facts.send_replace(None);
            return Err(self.not_ready());
        }
        if let Some(QuotaStatus { limits, usage, .. }) = quotas {
            self.pool.fit(self.memory, usage.memory);
            self.reading_writes.fit(limits.memory);
        }
        self.header.replace(ResponseHeader {
            cluster_id: status.view.as_ref().map_or(0, |view| view.cluster.0),
            member_id: status.replica.id.0,
            revision: 0,
            raft_term: status.term,
        });
        let read = self.reads_of_facts.begin();
        let mut info = Fields::from(self.read_locally("info", Keywords::default()).await?);
        let (revision, compacted) = (info.int("revision"), info.int("compacted"));
        let fitted_limit =
            (!info.flag("is_limit_chosen")).then(|| info.int("history_limit").unsigned_abs());
        let settings = info.take("settings").to().unwrap_or_default();
        let facts = Rc::new(Facts { status, quotas, revision, compacted, fitted_limit, settings });
        if self.reads_of_facts.end(read) == Freshness::Newest {
            self.facts.send_replace(Some(Rc::clone(&facts)));
        }
        Ok(facts)
    }

    pub(crate) fn facts(&self) -> Option<Rc<Facts>> {
        self.facts.borrow().clone()
    }

    /// Like [`Cluster::facts`], but waits for a replica that starts.
    pub(crate) async fn await_facts(&self) -> Result<Rc<Facts>, Problem> {
        if let Some(facts) = self.facts() {
            return Ok(facts);
        }
        drop(timeout(REQUEST_TIMEOUT, self.facts.subscribe().wait_for(Option::is_some)).await);
        self.refresh().await
    }

    pub(crate) fn is_leaderless(&self) -> bool {
        *self.is_leaderless.borrow()
    }

    /// Waits until the replica has had no leader for a while.
    pub(crate) async fn leaderless(&self) {
        drop(self.is_leaderless.subscribe().wait_for(|it| *it).await);
    }

    pub(crate) fn header(&self, revision: i64) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision, ..*self.header.borrow() })
    }

    /// Runs a read-only method on the state of this replica, which may lag.
    pub(crate) async fn read_locally(
        &self,
        method: &str,
        keywords: Keywords,
    ) -> Result<Value, Problem> {
        let _turn = self.local_reads.take().await;
        let object = ObjectName { class: CLASS.into(), name: OBJECT.into() };
        Ok(self.replica.read(object, method, &keywords.into()).await?)
    }

    /// Opens a session for the calls of an identity. The history shows its name.
    pub(crate) async fn connect(&self, name: &str) -> Result<Client, Problem> {
        let host =
            self.facts().map(|facts| facts.status.replica.address.to_string()).unwrap_or_default();
        let origin = Origin {
            host,
            program: format!("etcd {name}"),
            process: std::process::id(),
            ..Origin::default()
        };
        let options =
            Options { timeout: REQUEST_TIMEOUT, class: Some(CLASS.into()), name: OBJECT.into() };
        Ok(Client::connect_for(origin, self.bootstrap.clone(), options).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_of_facts_that_ends_after_a_later_one_is_overtaken() {
        let order = ReadOrder::default();
        let [first, second, third] = [(); 3].map(|()| order.begin());
        assert_eq!(order.end(second), Freshness::Newest);
        assert_eq!(order.end(first), Freshness::Overtaken);
        assert_eq!(order.end(third), Freshness::Newest);
    }
}
