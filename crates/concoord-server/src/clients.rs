//! The connections of clients.
//!
//! The listener passes a connection to [`Clients::serve`] when its hello has arrived. The requests
//! go to the inbox. The driver performs the actions that concern clients: it queues answers during
//! a turn, and [`Clients::flush`] writes all answers to one client with one system call.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;

use concoord_core::call::ConnectionId;
use concoord_core::durable::Snapshot;
use concoord_core::limits::{CLIENT_FRAME_BYTES_MAX, CLIENTS_BEGUN_BYTES_MAX};
use concoord_core::protocol::{Answer, ClientHello, Status, Welcome, read_message};
use concoord_core::replica::Event;
use concoord_core::snapshot::SnapshotMetadata;

use crate::connection::{Connection, FrameBudget, Outbox, ReadError, Reader};
use crate::dns_publishers::DnsPublishers;
use crate::inbox::Inbox;
use crate::replica_handle::ReplicaHandle;
use crate::snapshot_transfer;
use crate::task::Task;

/// The clients of one replica.
pub(crate) struct Clients {
    replica: ReplicaHandle,
    inbox: Inbox,
    dns: Rc<DnsPublishers>,
    connections: RefCell<HashMap<ConnectionId, Rc<Connection>>>,
    /// The id of the newest connection.
    last_id: Cell<u64>,
    frame_budget: FrameBudget,
    outbox: Outbox,
    /// Backups that are being sent.
    backups: RefCell<Vec<Task>>,
}

impl Clients {
    /// Connections get the ids after `first_id`. It must be random: after a restart, the log of a
    /// durable replica may still open sessions for earlier connections.
    pub(crate) fn new(
        first_id: u64,
        replica: ReplicaHandle,
        inbox: Inbox,
        dns: Rc<DnsPublishers>,
    ) -> Self {
        Self {
            replica,
            inbox,
            dns,
            connections: RefCell::default(),
            last_id: Cell::new(first_id),
            frame_budget: FrameBudget::new(CLIENTS_BEGUN_BYTES_MAX),
            outbox: Outbox::default(),
            backups: RefCell::default(),
        }
    }

    /// Serves a client until it disconnects.
    pub(crate) async fn serve(
        &self,
        connection: Rc<Connection>,
        mut reader: Reader,
        hello: ClientHello,
    ) {
        let welcome = self.replica.answer_client_hello(&hello);
        connection.send(&welcome);
        if !matches!(welcome, Welcome::Client { .. }) {
            return;
        }
        let id = ConnectionId(self.last_id.get() + 1);
        self.last_id.set(id.0);
        self.connections.borrow_mut().insert(id, Rc::clone(&connection));
        self.inbox.post(Event::Connected(id, hello.origin));
        // A session must not expire while its client sends a large call.
        let inbox = self.inbox.clone();
        reader.report_progress(move || inbox.post(Event::Receiving(id)));
        // Only now: before the welcome, anybody could use up the budget.
        reader.accept_large_frames(&self.frame_budget);
        let carried = connection.carry(&mut reader, CLIENT_FRAME_BYTES_MAX, |frame| {
            self.inbox.post(Event::Request(id, read_message(frame)?));
            Ok(())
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
        self.connections.borrow_mut().remove(&id);
        self.inbox.post(Event::Disconnected(id));
    }

    /// Queues an answer for the next [`Self::flush`]. Does nothing if the client has disconnected.
    pub(crate) fn answer(&self, id: ConnectionId, mut answer: Answer) {
        let connections = self.connections.borrow();
        let Some(connection) = connections.get(&id) else { return };
        // The core knows neither the sockets nor the publishers.
        if let Answer::Status(status) = &mut answer {
            self.complete(status);
        }
        self.outbox.push(connection, &answer);
    }

    /// Sends the queued answers.
    pub(crate) fn flush(&self) {
        self.outbox.flush();
    }

    /// Starts to send a backup to a client. Does nothing if the client has disconnected.
    pub(crate) fn send_backup(
        &self,
        id: ConnectionId,
        metadata: SnapshotMetadata,
        snapshot: Snapshot,
    ) {
        let Some(connection) = self.connections.borrow().get(&id).map(Rc::clone) else { return };
        let mut backups = self.backups.borrow_mut();
        backups.retain(|backup| !backup.is_finished());
        backups.push(Task::spawn(snapshot_transfer::send_backup(connection, metadata, snapshot)));
    }

    /// Requests [`Event::Drained`] for when everything was sent to the client.
    pub(crate) fn drain(&self, id: ConnectionId) {
        if let Some(connection) = self.connections.borrow().get(&id) {
            connection.request_report();
        }
    }

    /// Sends what the socket takes now, and closes the connection of a client.
    pub(crate) fn disconnect(&self, id: ConnectionId) {
        if let Some(connection) = self.connections.borrow().get(&id) {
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

    /// Adds to the status what the replica does not know.
    fn complete(&self, status: &mut Status) {
        status.connections = self.connections.borrow().len() as u64;
        status.dns_status = self.dns.status();
    }
}
