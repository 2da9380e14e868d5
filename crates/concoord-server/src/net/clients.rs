//! The connections of clients.
//!
//! The listener passes a connection to [`Clients::serve`] when its hello has arrived. The requests
//! that the client may make go to the inbox. The driver performs the actions that concern clients:
//! it queues answers during a turn, and [`Clients::flush`] writes all answers to one client with one
//! system call.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;

use concoord_auth::{Identity, Right};
use concoord_core::format::durable::Snapshot;
use concoord_core::format::upload::Part;
use concoord_core::replica::Event;
use concoord_protocol::activity::Activity;
use concoord_protocol::call::{Access, Call, ConnectionId, Lack, Outcome, Refusal};
use concoord_protocol::code::Code;
use concoord_protocol::events::{chosen_keep_ms, chosen_limit};
use concoord_protocol::history_query::Query;
use concoord_protocol::host::HostFault;
use concoord_protocol::limits::{CLIENT_BEGUN_BYTES_MAX, CLIENT_FRAME_BYTES_MAX};
use concoord_protocol::message::SnapshotMetadata;
use concoord_protocol::message::{
    AdminResponse, Answer, ClientHello, FrameError, KeyChange, Request, Status, Welcome,
    read_message,
};
use concoord_protocol::operation::Operation;
use concoord_protocol::quota::{ChosenQuotas, Quota, Refusing, Size};
use concoord_protocol::retention::Retention;
use concoord_protocol::token_report::TokenReport;
use concoord_protocol::transaction;
use concoord_protocol::value::{Arguments, Value};

use crate::access::{AuditLog, Authenticator, Authorizer, Filtered, Source};
use crate::history::HistoryReaders;
use crate::hosting::worker::Worker;
use crate::net::backup_sender;
use crate::net::connection::{Connection, FrameBudget, Outbox, ReadError, Reader};
use crate::node::config::WorkerSpec;
use crate::node::dns_publishers::DnsPublishers;
use crate::node::inbox::Inbox;
use crate::node::replica_handle::ReplicaHandle;
use crate::observe::metrics::{Metrics, OpenCalls};
use crate::storage::SharedStore;
use crate::task::Task;

/// The clients with one name may use this fraction of a replica's connections: a quarter.
const CONNECTION_QUOTA_DIVISOR: usize = 4;

/// Maximum bytes of answers that the clients with one name have not read. Beyond it, connections
/// with unread answers are closed.
const CLIENT_UNREAD_BYTES_MAX: usize = 256 << 20;

/// Maximum requests for an interface or the status between two ticks, for the clients with one name.
/// Their answers are a hundred times as large. A connection that exceeds it is closed.
const CLIENT_QUERIES_MAX: usize = 500;

/// Connections that only operators may use, so that they can always revoke a token.
const OPERATOR_CONNECTIONS: usize = 16;

/// The clients of one replica.
pub(crate) struct Clients {
    replica: ReplicaHandle,
    inbox: Inbox,
    history: Rc<HistoryReaders>,
    /// How this host starts a worker.
    worker: WorkerSpec,
    dns: Rc<DnsPublishers>,
    authenticator: Rc<Authenticator>,
    audit: Rc<AuditLog>,
    metrics: Rc<Metrics>,
    connections: RefCell<HashMap<ConnectionId, Rc<ConnectedClient>>>,
    /// The id of the newest connection.
    last_id: Cell<u64>,
    /// By client name. All operators share one entry.
    usage: RefCell<HashMap<Option<String>, Rc<Usage>>>,
    outbox: Outbox,
    /// Backups that are being sent, queries of the history, changes of the key file, and trials of code.
    tasks: RefCell<Vec<Task>>,
}

struct ConnectedClient {
    connection: Rc<Connection>,
    authorizer: Authorizer,
    source: Source,
    calls: OpenCalls,
    /// The queries of the history that the core has not confirmed yet, by their sequence numbers.
    queries: RefCell<BTreeMap<u64, Query>>,
    /// Whether the audit log has an edit of this connection already.
    has_edited: Cell<bool>,
    /// The argument of the client's open [`Request::Tables`].
    wanted_tables: Cell<Option<String>>,
}

impl ConnectedClient {
    /// Returns why it gets no common values, if so.
    fn lack(&self) -> Option<Lack> {
        if self.authorizer.identity().gets_common_values() { None } else { Some(Lack::Right) }
    }
}

/// The resources that the clients with one name use.
struct Usage {
    connections: Cell<usize>,
    /// See [`CLIENT_QUERIES_MAX`].
    queries: Cell<usize>,
    frames: FrameBudget,
}

impl Clients {
    /// Connections get the ids after `first_id`. It must be random: after a restart, the log of a
    /// durable replica may still open sessions for earlier connections.
    pub(crate) fn new(
        first_id: u64,
        (replica, inbox): (ReplicaHandle, Inbox),
        (history, worker): (HistoryReaders, WorkerSpec),
        dns: Rc<DnsPublishers>,
        authenticator: Rc<Authenticator>,
        audit: Rc<AuditLog>,
        metrics: Rc<Metrics>,
    ) -> Self {
        Self {
            replica,
            inbox,
            history: Rc::new(history),
            worker,
            dns,
            authenticator,
            audit,
            metrics,
            connections: RefCell::default(),
            last_id: Cell::new(first_id),
            usage: RefCell::default(),
            outbox: Outbox::default(),
            tasks: RefCell::default(),
        }
    }

    /// Serves a client until it disconnects. `connections_max` is the limit for all clients together.
    pub(crate) async fn serve(
        &self,
        connection: Rc<Connection>,
        mut reader: Reader,
        mut hello: ClientHello,
        (identity, source): (Identity, Source),
        connections_max: usize,
    ) {
        let usage = self.usage_of(&identity);
        hello.origin.client_name = identity.client_name().map(str::to_owned);
        let (welcome, authorizer) = self.answer_hello(&hello, &identity, source, connections_max);
        connection.send(&welcome);
        let Some(authorizer) = authorizer else { return };

        let id = ConnectionId(self.last_id.get() + 1);
        self.last_id.set(id.0);
        let client = Rc::new(ConnectedClient {
            connection: Rc::clone(&connection),
            authorizer,
            source,
            calls: OpenCalls::default(),
            queries: RefCell::default(),
            has_edited: Cell::new(false),
            wanted_tables: Cell::default(),
        });
        self.connections.borrow_mut().insert(id, Rc::clone(&client));
        usage.connections.update(|count| count + 1);
        self.inbox.post(Event::Connected(id, hello.origin));
        if let Some(lack) = client.lack() {
            self.inbox.post(Event::Limited(id, lack));
        }
        let inbox = self.inbox.clone();
        reader.report_progress(move || inbox.post(Event::Receiving(id)));
        reader.accept_large_frames(&usage.frames);
        let carried = connection.carry(&mut reader, CLIENT_FRAME_BYTES_MAX, |frame| {
            self.handle(id, &client, read_message(frame)?)
        });
        let ended = tokio::select! {
            biased;
            ended = carried => ended,
            ended = connection.report_drained(|| self.inbox.post(Event::Drained(id))) => {
                ended.map_err(ReadError::Socket)
            }
        };
        if let Err(error) = ended {
            tracing::debug!("client {} has disconnected: {error}", id.0);
        }
        usage.connections.update(|count| count - 1);
        self.connections.borrow_mut().remove(&id);
        self.inbox.post(Event::Disconnected(id));
    }

    fn usage_of(&self, identity: &Identity) -> Rc<Usage> {
        let mut usage = self.usage.borrow_mut();
        let entry = usage.entry(identity.client_name().map(str::to_owned)).or_insert_with(|| {
            Rc::new(Usage {
                connections: Cell::new(0),
                queries: Cell::new(0),
                frames: FrameBudget::new(CLIENT_BEGUN_BYTES_MAX),
            })
        });
        Rc::clone(entry)
    }

    /// Returns the answer to a hello, and an authorizer if the client is accepted.
    fn answer_hello(
        &self,
        hello: &ClientHello,
        identity: &Identity,
        source: Source,
        connections_max: usize,
    ) -> (Welcome, Option<Authorizer>) {
        // Check the limits on connections.
        let reserved = identity.client_name().map_or(0, |_| OPERATOR_CONNECTIONS);
        if self.connections.borrow().len() + reserved >= connections_max {
            let reason = "this replica has reached its maximum number of connections";
            return (Welcome::NotYet(reason.into()), None);
        }
        let quota = connections_max / CONNECTION_QUOTA_DIVISOR;
        if let Some(name) = identity.client_name()
            && self.usage_of(identity).connections.get() >= quota
        {
            let reason = format!("client {name} has used its quota of {quota} connections");
            self.audit.refusal("connection_refused", Some(identity), source, &reason);
            return (Welcome::NotYet(reason), None);
        }
        // The replica may not be ready, or may not host the class.
        let welcome = self.replica.answer_client_hello(hello);
        let Welcome::Client { cluster, .. } = &welcome else { return (welcome, None) };
        // Check the password. Skip a session of another cluster: the client sees the cluster id in
        // the welcome, and disconnects.
        let authorizer = Authorizer::new(identity.clone(), self.replica.clone());
        if let Some((_, session)) = hello.session.filter(|(theirs, _)| theirs == cluster)
            && let Err(denial) = authorizer.resume_session(session, hello.password)
        {
            // A restore draws a new secret for the passwords. A refusal could make the client give up
            // its valid session.
            if self.replica.may_follow_restore(session) {
                return (Welcome::NotYet("this replica has not come to that session".into()), None);
            }
            self.audit.refusal("connection_refused", Some(identity), source, &denial.to_string());
            return (Welcome::Refused(denial.to_string()), None);
        }
        (welcome, Some(authorizer))
    }

    /// Checks a request, and passes it on. An error closes the connection.
    #[expect(clippy::wildcard_enum_match_arm, reason = "other requests only go to the inbox")]
    fn handle(
        &self,
        id: ConnectionId,
        client: &Rc<ConnectedClient>,
        request: Request,
    ) -> Result<(), FrameError> {
        let ConnectedClient { connection, authorizer, source, calls, queries, .. } = &**client;
        let identity = authorizer.identity();
        if let Err(denial) = authorizer.check(&request) {
            let reason = denial.to_string();
            self.audit.refusal("request_refused", Some(identity), *source, &reason);
            let answer = denial.answer(&request).ok_or(FrameError::Malformed(reason))?;
            // The next turn sends all answers with one system call.
            self.outbox.push(connection, &answer);
            self.inbox.wake();
            return Ok(());
        }
        self.count_query(&request, identity, *source)?;
        match &request {
            Request::Keys(change) => {
                self.change_keys(Rc::clone(client), change.clone());
                return Ok(());
            }
            Request::TryCode(code) => {
                self.audit.request("code", identity, *source, "trial before a restore");
                self.try_code(Rc::clone(client), Code::clone(code));
                return Ok(());
            }
            Request::Retention => {
                let (archive, events_keep) = (self.metrics.archive(), self.replica.events_keep());
                connection.send(&Answer::Retention(Retention { archive, events_keep }.into()));
                return Ok(());
            }
            Request::Tokens => {
                connection.send(&Answer::Tokens(self.token_report(identity).into()));
                return Ok(());
            }
            Request::History => {
                connection.send(&Answer::History(self.history.status()));
                return Ok(());
            }
            Request::Activity => {
                connection.send(&Answer::Activity(Ok(self.activity().into())));
                return Ok(());
            }
            // Only operators get the digest: computing it delays all other clients.
            Request::Status if identity.client_name().is_some() => {
                let mut status = self.status();
                self.add_warnings(&mut status, authorizer);
                connection.send(&Answer::Status(status.into()));
                return Ok(());
            }
            Request::Admin(admin) => {
                self.audit.request("admin", identity, *source, &admin.to_string());
            }
            Request::Backup | Request::Tables(_) | Request::LastCheckpoint => {
                self.note_backup(client, &request);
            }
            Request::Call(call) if call.method == Operation::ReadHistory.method() => {
                match HistoryReaders::parse(&call.arguments) {
                    // A call that is sent twice gets one reply.
                    Ok(_) if queries.borrow().contains_key(&call.sequence) => return Ok(()),
                    Ok(query) => drop(queries.borrow_mut().insert(call.sequence, query)),
                    Err(refusal) => {
                        let outcome = Outcome::Refused(refusal);
                        connection.send(&Answer::Reply { sequence: call.sequence, outcome });
                        return Ok(());
                    }
                }
            }
            Request::Call(call) if call.method.starts_with("__concoord") => {
                self.audit_call(client, call);
            }
            Request::Call(call) => self.metrics.call_received(call, calls),
            _ => {}
        }
        self.inbox.post(Event::Request(id, authorizer.forward(request)));
        Ok(())
    }

    fn activity(&self) -> Activity {
        Activity { archive: self.metrics.archive(), ..self.metrics.worker.activity_with_largest() }
    }

    /// Returns the part of the report about tokens that this identity may see.
    fn token_report(&self, identity: &Identity) -> TokenReport {
        let mut report = self.authenticator.token_report();
        if identity.check_all(Right::Read).is_err() {
            report.ending.retain(|it| Some(&*it.client) == identity.client_name());
            report.refused.retain(|it| it.client.as_deref() == identity.client_name());
        }
        report
    }

    /// Records the request of a backup, and notes which tables the client wants.
    fn note_backup(&self, client: &ConnectedClient, request: &Request) {
        let wanted = if let Request::Tables(names) = request { Some(names.clone()) } else { None };
        let detail = match &wanted {
            Some(names) => format!("sql {names:.1000}"),
            None => "snapshot save".into(),
        };
        self.audit.request("backup", client.authorizer.identity(), client.source, &detail);
        client.wanted_tables.set(wanted);
    }

    /// Enforces [`CLIENT_QUERIES_MAX`].
    fn count_query(
        &self,
        request: &Request,
        identity: &Identity,
        source: Source,
    ) -> Result<(), FrameError> {
        if matches!(
            request,
            Request::Interface(_)
                | Request::ClassNames
                | Request::Status
                | Request::Disk
                | Request::Retention
                | Request::Quotas
                | Request::History
                | Request::Activity
                | Request::Differences
                | Request::Host
                | Request::Tokens
        ) && identity.client_name().is_some()
        {
            let queries = &self.usage_of(identity).queries;
            queries.update(|count| count + 1);
            if queries.get() > CLIENT_QUERIES_MAX {
                let reason = "too many requests for an interface or the status";
                self.audit.refusal("request_refused", Some(identity), source, reason);
                return Err(FrameError::Malformed(reason.into()));
            }
        }
        Ok(())
    }

    /// Records calls that reset or edit an object, revoke tokens, change quotas, or read or replace the code.
    fn audit_call(&self, client: &ConnectedClient, call: &Call) {
        let identity = client.authorizer.identity();
        let source = client.source;
        match self.replica.access(call) {
            Access::Reset => {
                let detail = format!("{} of {:.1100}", call.method, call.object.to_string());
                self.audit.request("reset", identity, source, &detail);
            }
            Access::Revoke => {
                let arguments = Arguments::decode(&call.arguments).unwrap_or_default();
                if let Some(Value::Str(name)) = arguments.positional.first() {
                    self.audit.request("revoke", identity, source, name);
                }
            }
            Access::Clock => self.audit.request("admin", identity, source, "clock reset"),
            Access::Quotas => {
                self.audit.request("quota", identity, source, &quota_options(call));
            }
            Access::Operate if call.method == Operation::ListFailedTimers.method() => {}
            Access::Operate => {
                let arguments = Arguments::decode(&call.arguments).unwrap_or_default();
                let mut words = vec![call.method.clone(), call.object.class.clone()];
                words.extend(arguments.positional.iter().take(2).filter_map(Value::to::<String>));
                self.audit.request(
                    "block",
                    identity,
                    source,
                    &format!("{:.1500}", words.join(" ")),
                );
            }
            Access::Code if call.method == Operation::Restore.method() => {
                self.audit.request(
                    "restore",
                    identity,
                    source,
                    &format!("{:.1100}", call.object.to_string()),
                );
            }
            Access::Code if call.method == Operation::RestoreAll.method() => {
                let arguments = Arguments::decode(&call.arguments).unwrap_or_default();
                if let Some(Part::Begin { .. }) = Part::from_arguments(&arguments) {
                    self.audit.request("restore", identity, source, "all data");
                }
            }
            // A program may edit millions of objects. The history lists each of these edits.
            Access::Edit if client.has_edited.replace(true) => {}
            Access::Edit => {
                let object = format!("{:.1100}", call.object.to_string());
                self.audit.request("edit", identity, source, &object);
            }
            Access::Code => {
                let is_download = call.method == Operation::GetCode.method();
                let detail =
                    if is_download { "download of the code" } else { "upgrade of the code" };
                self.audit.request("code", identity, source, detail);
            }
            Access::Inner => {
                for inner in transaction::calls(call).iter().flatten() {
                    self.audit_call(client, inner);
                }
            }
            Access::Public
            | Access::Read
            | Access::ReadClass
            | Access::Inspect
            | Access::Write
            | Access::List => {}
        }
    }

    /// Starts to change the key file. The operator gets the answer when the change is persisted.
    fn change_keys(&self, client: Rc<ConnectedClient>, change: KeyChange) {
        let authenticator = Rc::clone(&self.authenticator);
        let audit = Rc::clone(&self.audit);
        self.spawn(async move {
            let result = authenticator.change_keys(change).await;
            let (Ok(text) | Err(text)) = &result;
            audit.request("key_change", client.authorizer.identity(), client.source, text);
            let response = result.map_or_else(AdminResponse::Refused, AdminResponse::Done);
            client.connection.send(&Answer::Admin(response));
        });
    }

    /// Starts a worker with that code, ends it again, and tells the operator whether it has loaded.
    fn try_code(&self, client: Rc<ConnectedClient>, code: Code) {
        let spec = self.worker.clone();
        self.spawn(async move {
            let started = Worker::from_stored_code(spec, code.into(), "", Inbox::default()).await;
            let response = match started {
                Ok(_) => AdminResponse::Done("the code loads".into()),
                Err(error) => AdminResponse::Refused(error.to_string()),
            };
            client.connection.send(&Answer::Admin(response));
        });
    }

    /// Starts to answer a query of the history that the core has confirmed.
    fn read_history(&self, client: Rc<ConnectedClient>, sequence: u64, query: Query) {
        let (history, audit) = (Rc::clone(&self.history), Rc::clone(&self.audit));
        self.spawn(async move {
            let ConnectedClient { connection, authorizer, source, .. } = &*client;
            let read = history.read(query, authorizer).await;
            if let Err(Refusal::Denied(reason)) = &read {
                audit.refusal("request_refused", Some(authorizer.identity()), *source, reason);
            }
            connection
                .send(&Answer::Reply { sequence, outcome: read.unwrap_or_else(Outcome::Refused) });
        });
    }

    fn spawn(&self, future: impl Future<Output = ()> + 'static) {
        let mut tasks = self.tasks.borrow_mut();
        tasks.retain(|task| !task.is_finished());
        tasks.push(Task::spawn(future));
    }

    /// Renews the quota of queries, and enforces [`CLIENT_UNREAD_BYTES_MAX`].
    pub(crate) fn tick(&self) {
        for usage in self.usage.borrow().values() {
            usage.queries.set(0);
        }
        let connections = self.connections.borrow();
        let mut totals = HashMap::<&str, usize>::new();
        for client in connections.values() {
            if let bytes @ 1.. = client.connection.unread_bytes()
                && let Some(name) = client.authorizer.identity().client_name()
            {
                let total = totals.entry(name).or_default();
                *total += bytes;
                if *total > CLIENT_UNREAD_BYTES_MAX {
                    client.connection.close();
                }
            }
        }
    }

    pub(crate) const fn inbox(&self) -> &Inbox {
        &self.inbox
    }

    /// Queues an answer for the next [`Self::flush`]. Does nothing if the client has disconnected.
    pub(crate) fn answer(&self, id: ConnectionId, answer: Answer) {
        let connections = self.connections.borrow();
        let Some(client) = connections.get(&id) else { return };
        let mut answer = match client.authorizer.filter(answer) {
            Filtered::Answer(answer) => answer,
            Filtered::Continue(read) => return self.inbox.post(Event::Request(id, read)),
            Filtered::Dropped => return,
        };
        if let Answer::Reply { sequence, outcome } = &answer
            && let Some(query) = client.queries.borrow_mut().remove(sequence)
            && let Outcome::Returned(_) = outcome
        {
            return self.read_history(Rc::clone(client), *sequence, query);
        }
        if let Answer::Reply { sequence, .. } | Answer::Parked { sequence } = answer {
            self.metrics.call_answered(sequence, &client.calls);
        }
        if let Answer::Reply { outcome, .. } = &mut answer
            && let Some(lack) = client.lack()
        {
            outcome.refuse_common_values(lack);
        }
        // The core knows neither the sockets nor the publishers.
        if let Answer::Status(status) = &mut answer {
            self.complete(status);
            self.add_warnings(status, &client.authorizer);
        }
        if let Answer::Opened(session) = answer
            && let Some(password) = client.authorizer.open_session(session)
        {
            self.outbox.push(&client.connection, &Answer::Password(password));
        }
        self.outbox.push(&client.connection, &answer);
    }

    fn connection(&self, id: ConnectionId) -> Option<Rc<Connection>> {
        Some(Rc::clone(&self.connections.borrow().get(&id)?.connection))
    }

    /// Sends the queued answers.
    pub(crate) fn flush(&self) {
        self.outbox.flush();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.connections.borrow().is_empty()
    }

    /// Starts to send a backup to a client. Does nothing if the client has disconnected.
    pub(crate) fn send_backup(
        &self,
        id: ConnectionId,
        metadata: SnapshotMetadata,
        mut snapshot: Snapshot,
        store: SharedStore,
    ) {
        let Some(client) = self.connections.borrow().get(&id).cloned() else { return };
        let wanted_tables = client.wanted_tables.take();
        if let Some(names) = &wanted_tables {
            snapshot.content.retain_tables(|table| names.split(' ').any(|name| name == table));
        }
        let connection = Rc::clone(&client.connection);
        let metrics = Rc::clone(&self.metrics);
        self.spawn(async move {
            let is_sent = backup_sender::send_backup(connection, metadata, snapshot, store).await;
            // A query must not silence the alert about missing backups.
            if is_sent && wanted_tables.is_none() {
                metrics.record_backup();
            }
        });
    }

    /// Makes the connection post [`Event::Drained`] once it has sent all queued answers.
    pub(crate) fn drain(&self, id: ConnectionId) {
        if let Some(connection) = self.connection(id) {
            connection.request_report();
        }
    }

    /// Sends what the socket takes now, and closes the connection of a client.
    pub(crate) fn disconnect(&self, id: ConnectionId) {
        if let Some(connection) = self.connection(id) {
            connection.flush();
            connection.close();
        }
    }

    /// Returns the current status without the digest, which takes long for a large object.
    pub(crate) fn status(&self) -> Status {
        let mut status = self.replica.status_without_digest();
        self.complete(&mut status);
        status
    }

    fn add_warnings(&self, status: &mut Status, authorizer: &Authorizer) {
        let may_read_all = authorizer.check(&Request::Activity).is_ok();
        let mut faults = self.replica.host_report().faults;
        // The reason of a replica that is not ready may have another, contradicting figure for the lag.
        if !status.ready {
            faults
                .retain(|it| !matches!(it, HostFault::WorkerBehind(_) | HostFault::CatchingUp(_)));
        }
        let faults = faults.iter().map(HostFault::to_string);
        let mut warnings = Vec::from_iter(faults.filter(|fault| *fault != status.reason));
        warnings.extend(self.metrics.worker.warnings(may_read_all));
        let mut differences = self.replica.differences().into_iter();
        if let Some(mut latest) = differences.find(|it| it.replica == status.replica.address) {
            if !may_read_all {
                latest.remove_user_data();
            }
            warnings.push(format!("within the last day, {latest}"));
        }
        let reason = Some(std::mem::take(&mut status.reason)).filter(|it| !it.is_empty());
        let disk = self.replica.disk_status().filter(|disk| disk.needs != Refusing::Nothing);
        let disk =
            disk.map(|disk| format!("its disk is nearly full: {} are free", Size(disk.free)));
        status.reason =
            reason.into_iter().chain(disk).chain(warnings).collect::<Vec<_>>().join("; ");
    }

    /// Adds the fields that the core does not know: connections, DNS status and latencies.
    fn complete(&self, status: &mut Status) {
        status.connections = self.connections.borrow().len() as u64;
        status.dns_status = self.dns.status();
        status.latencies = self.metrics.latencies();
    }
}

/// Describes a call that changes quotas, as the options of `concoord quota`.
fn quota_options(call: &Call) -> String {
    let arguments = Arguments::decode(&call.arguments).unwrap_or_default();
    let chosen = ChosenQuotas::from_arguments(&arguments).unwrap_or_default();
    let named = |quota: Quota| Some(format!("{} {}", quota.option(), chosen.of(quota)?));
    let mut named: Vec<_> = Quota::ALL.into_iter().filter_map(named).collect();
    let events = chosen_limit(&arguments).unwrap_or_default();
    named.extend(events.map(|bytes| format!("--events {bytes}")));
    let keep_ms = chosen_keep_ms(&arguments).unwrap_or_default();
    named.extend(keep_ms.map(|ms| format!("--events-keep {ms}ms")));
    named.join(" ")
}
