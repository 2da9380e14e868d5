//! The service Watch: the requests and responses of one stream.

use std::collections::BTreeMap;
use std::time::Duration;

use concoord_core::builtin::keyspace::{ENTRY_BYTES_MAX, KeyRange};
use prost::Message;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use crate::api::{DELETE, Event, WatchCreateRequest, WatchRequest, WatchResponse};
use crate::budget::Charge;
use crate::problem::Problem;
use crate::store::Store;
use crate::transport::{Replies, Requests};
use crate::watching::{Delivery, Watchers};

/// How often a watcher with `progress_notify` and without changes gets the revision.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The id in responses that concern no watcher, or all.
const NO_ID: i64 = -1;

pub(crate) async fn watch(
    store: &Store,
    mut requests: Requests,
    replies: &Replies,
) -> Result<(), Problem> {
    let (watchers, options) = (store.watchers(), BTreeMap::new());
    let mut stream =
        Stream { store, replies, watchers, options, next_id: 0, wanted_progress: None };
    let mut ticks = interval_at(Instant::now() + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // The watchers continue after the client has sent its last request.
    let mut has_requests = true;
    loop {
        let known = stream.watchers.feed_revision();
        tokio::select! {
            request = requests.next(), if has_requests => match request? {
                Some(request) => stream.handle(request).await?,
                None => has_requests = false,
            },
            due = stream.watchers.due() => {
                due?;
                stream.deliver().await?;
            }
            _ = ticks.tick() => stream.notify_progress().await?,
            () = stream.watchers.passed(known), if stream.wanted_progress.is_some() => {}
        }
        stream.answer_progress().await?;
    }
}

struct Stream<'a> {
    store: &'a Store,
    replies: &'a Replies,
    watchers: Watchers,
    /// The options of each watcher, by the watcher's id. A watcher that a compaction has ended
    /// stays here until the client cancels it.
    options: BTreeMap<i64, Options>,
    next_id: i64,
    /// While a progress request is open: the revision at which it came.
    wanted_progress: Option<i64>,
}

struct Options {
    wants_puts: bool,
    wants_deletions: bool,
    wants_fragments: bool,
    wants_progress: bool,
    /// The least revision that may be reported as its progress.
    least_progress: i64,
    /// Whether it has got no change since the last tick.
    is_quiet: bool,
    _charge: Charge,
}

impl Stream<'_> {
    async fn handle(&mut self, request: WatchRequest) -> Result<(), Problem> {
        if let Some(create) = request.create_request {
            return self.create(create).await;
        }
        let present = self.store.cluster.refresh().await?.revision;
        if let Some(cancel) = request.cancel_request {
            self.watchers.remove(cancel.watch_id);
            if self.options.remove(&cancel.watch_id).is_some() {
                let response = self.response(cancel.watch_id, present);
                self.replies.send(WatchResponse { canceled: true, ..response }).await?;
            }
        } else if request.progress_request.is_some() && !self.options.is_empty() {
            // An earlier request is answered first, or frequent ones could delay that forever.
            self.wanted_progress.get_or_insert(present);
        }
        Ok(())
    }

    async fn create(&mut self, mut request: WatchCreateRequest) -> Result<(), Problem> {
        let facts = self.store.cluster.refresh().await?;
        if request.key.is_empty() {
            request.key.push(0);
        }
        if let Err(problem) = self.store.caller.read.check(&request.key, &request.range_end) {
            self.store.audit(&problem, "Watch/Watch").await;
        }
        let id = match self.add(&request, facts.revision) {
            Ok(id) => id,
            Err(cancel_reason) => {
                let response = self.response(NO_ID, facts.revision);
                let refusal =
                    WatchResponse { created: true, canceled: true, cancel_reason, ..response };
                self.replies.send(refusal).await?;
                return Ok(());
            }
        };
        self.replies
            .send(WatchResponse { created: true, ..self.response(id, facts.revision) })
            .await?;
        if request.start_revision != 0 && request.start_revision < facts.compacted {
            self.watchers.remove(id);
            self.send_compacted(id, facts.compacted).await?;
        }
        Ok(())
    }

    /// Adds a watcher. Returns its id, or the reason for the client.
    fn add(&mut self, request: &WatchCreateRequest, present: i64) -> Result<i64, String> {
        let reason = |it: Problem| format!("rpc error: code = {:?} desc = {it}", it.code());
        let (key, end) = (&*request.key, &*request.range_end);
        self.store.caller.read.check(key, end).map_err(reason)?;
        if KeyRange::new(key, end).is_empty() {
            return Err("mvcc: watcher range is empty".into());
        }
        let mut id = request.watch_id;
        if id == 0 {
            id = (self.next_id..).find(|id| !self.options.contains_key(id)).unwrap_or(NO_ID);
            self.next_id = id + 1;
        } else if self.options.contains_key(&id) {
            return Err("mvcc: duplicate watch ID provided on the WatchStream".into());
        }
        let options = Options {
            wants_puts: !request.filters.contains(&0),
            wants_deletions: !request.filters.contains(&DELETE),
            wants_fragments: request.fragment,
            wants_progress: request.progress_notify,
            least_progress: present.max(request.start_revision),
            is_quiet: true,
            _charge: self.store.caller.budget.reserve(size_of::<Options>()).map_err(reason)?,
        };
        self.watchers.add(id, request, present).map_err(reason)?;
        self.options.insert(id, options);
        Ok(id)
    }

    /// Serves each watcher that is due now once.
    async fn deliver(&mut self) -> Result<(), Problem> {
        for _ in 0..self.watchers.due_count() {
            match self.watchers.take().await? {
                Some((id, Delivery::Events(events, revision))) => {
                    self.send_events(id, events, revision).await?;
                }
                Some((id, Delivery::Compacted(revision))) => {
                    self.send_compacted(id, revision).await?;
                }
                None => {}
            }
        }
        Ok(())
    }

    async fn send_events(
        &mut self,
        id: i64,
        mut events: Vec<Event>,
        revision: i64,
    ) -> Result<(), Problem> {
        let mut response = self.response(id, revision);
        let Some(options) = self.options.get_mut(&id) else { return Ok(()) };
        events.retain(
            |it| if it.kind == DELETE { options.wants_deletions } else { options.wants_puts },
        );
        if events.is_empty() {
            // Sending would let other clients take their turn.
            tokio::task::coop::consume_budget().await;
            return Ok(());
        }
        options.is_quiet = false;
        // The events wait here while the client reads nothing.
        let charge = self.store.answers.count(events.iter().map(Event::memory).sum());
        let mut bytes = 0;
        for event in events {
            let size = event.encoded_len();
            if options.wants_fragments && bytes > 0 && bytes + size > ENTRY_BYTES_MAX {
                let events = std::mem::take(&mut response.events);
                self.replies
                    .send(WatchResponse { fragment: true, events, ..response.clone() })
                    .await?;
                bytes = 0;
            }
            bytes += size;
            response.events.push(event);
        }
        drop(charge);
        self.replies.send(response).await
    }

    async fn send_compacted(&self, id: i64, compact_revision: i64) -> Result<(), Problem> {
        let response = WatchResponse { canceled: true, compact_revision, ..self.response(id, 0) };
        self.replies.send(response).await
    }

    async fn notify_progress(&mut self) -> Result<(), Problem> {
        let wanted = self.options.iter_mut().filter(|(_, options)| options.wants_progress);
        let quiet = wanted.filter_map(|(id, options)| {
            std::mem::replace(&mut options.is_quiet, true).then_some((*id, options.least_progress))
        });
        for (id, least) in quiet.collect::<Vec<_>>() {
            if let Some(revision) = self.watchers.progress_of(id).filter(|it| *it >= least) {
                self.replies.send(self.response(id, revision)).await?;
            }
        }
        Ok(())
    }

    async fn answer_progress(&mut self) -> Result<(), Problem> {
        if let Some((present, revision)) = self.wanted_progress.zip(self.watchers.progress())
            && revision >= present
            && self.options.values().all(|options| revision >= options.least_progress)
        {
            self.wanted_progress = None;
            self.replies.send(self.response(NO_ID, revision)).await?;
        }
        Ok(())
    }

    fn response(&self, watch_id: i64, revision: i64) -> WatchResponse {
        WatchResponse { header: self.store.header(revision), watch_id, ..WatchResponse::default() }
    }
}
