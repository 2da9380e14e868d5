//! Connections to and from other replicas.
//!
//! Each replica connects to each other one. Such a stream carries messages in one direction only,
//! apart from the [platform](super::platforms) of its receiver.
//! Consensus requires that the messages of a peer arrive in order. So there is only one stream from
//! each peer: a new one closes the one before, before it delivers anything. Snapshots have
//! connections of their own. Within a stream, [urgent messages](super::peer_stream) overtake the others.
//!
//! A stream ends when the key that has authenticated it is removed, and a follower that loses its
//! leader's stream starts an election. So a replica *renews* its streams as soon as it has a new primary
//! key: it opens a new stream while the old one still works, and neither end reports a loss.
//!
//! The driver owns [`Peers`], which sends messages and connects to the contacts. The listener
//! passes connections from peers to [`IncomingPeers`]. The replica decides whom to connect to and
//! whom to accept. It learns through the inbox what happens to the connections.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use concoord_core::format::durable::Snapshot;
use concoord_core::peer::PeerMessage;
use concoord_core::replica::{Contact, Event};
use concoord_protocol::address::Address;
use concoord_protocol::limits::{FRAME_BYTES_MAX, HELLO_BYTES_MAX, PEERS_BEGUN_BYTES_MAX};
use concoord_protocol::message::{PeerHello, Purpose, Welcome, read_message};
use concoord_protocol::view::{Member, ReplicaId};
use tokio::sync::watch;

use crate::fail_point::{maybe_abort, maybe_fail};
use crate::net::connection::{Connection, FrameBudget, ReadError, Reader};
use crate::net::dialer::{DialError, Dialer, REDIAL};
use crate::net::peer_stream::{PeerStream, Pieces};
use crate::net::platforms::Platforms;
use crate::net::snapshot_receiver::SnapshotReceiver;
use crate::net::snapshot_transfer;
use crate::node::inbox::Inbox;
use crate::node::replica_handle::ReplicaHandle;
use crate::storage::SharedStore;
use crate::task::Task;

/// Pause before a retry if a name does not resolve, or the peer advertises another address.
const RESOLVE_PAUSE: Duration = Duration::from_secs(1);

/// Connections to and from the peers of one replica.
pub(crate) struct Peers {
    outgoing: Rc<OutgoingPeers>,
    incoming: Rc<IncomingPeers>,
    /// One task for each address and purpose.
    contacts: BTreeMap<(Address, Purpose), Task>,
    /// Snapshots that are being sent.
    transfers: BTreeMap<ReplicaId, Task>,
}

impl Peers {
    pub(crate) fn new(
        dialer: Dialer,
        replica: ReplicaHandle,
        inbox: Inbox,
        store: SharedStore,
    ) -> Self {
        let platforms = Rc::new(Platforms::new(store.platform.clone()));
        let outgoing = OutgoingPeers {
            platforms: Rc::clone(&platforms),
            dialer,
            inbox: inbox.clone(),
            store: store.clone(),
            streams: RefCell::default(),
        };
        let incoming = IncomingPeers {
            platforms,
            replica,
            snapshots: SnapshotReceiver::new(inbox.clone(), store),
            inbox,
            frame_budget: FrameBudget::new(PEERS_BEGUN_BYTES_MAX),
            streams: RefCell::default(),
        };
        Self {
            outgoing: Rc::new(outgoing),
            incoming: Rc::new(incoming),
            contacts: BTreeMap::new(),
            transfers: BTreeMap::new(),
        }
    }

    /// Returns the part that serves connections from peers.
    pub(crate) fn incoming(&self) -> Rc<IncomingPeers> {
        Rc::clone(&self.incoming)
    }

    /// Keeps a connection to each of these contacts, and closes all others. The expected id of a
    /// contact is ignored: the replica that answers sends its id.
    pub(crate) fn follow(&mut self, contacts: &[Contact]) {
        let wanted = |address: &Address, purpose| {
            contacts.iter().any(|contact| contact.address == *address && contact.purpose == purpose)
        };
        self.contacts.retain(|(address, purpose), _| wanted(address, *purpose));
        self.outgoing.streams.borrow_mut().retain(|_, (address, stream)| {
            let stays = wanted(address, Purpose::Stream);
            if !stays {
                // The last message may tell the peer why it is removed.
                stream.flush();
                stream.connection.close();
            }
            stays
        });
        for Contact { address, purpose, .. } in contacts {
            self.contacts.entry((address.clone(), *purpose)).or_insert_with(|| {
                Task::spawn(Rc::clone(&self.outgoing).keep_connected(address.clone(), *purpose))
            });
        }
    }

    /// Queues a message for the next [`Self::flush`]. It is lost if there is no stream to the peer.
    /// A snapshot is sent at once, on a connection of its own.
    pub(crate) fn send(&mut self, to: ReplicaId, mut message: PeerMessage) {
        if let PeerMessage::Consensus(envelope) = &mut message
            && let Some(snapshot) = envelope.take_snapshot()
        {
            return self.send_snapshot(to, message, snapshot);
        }
        if let Some((_, stream)) = self.outgoing.streams.borrow().get(&to) {
            match maybe_fail("peers::send") {
                Ok(()) => stream.push(&message),
                // Later messages must not arrive without this one.
                Err(_) => stream.connection.close(),
            }
        }
    }

    fn send_snapshot(&mut self, to: ReplicaId, message: PeerMessage, snapshot: Snapshot) {
        let Some((address, _)) = self.outgoing.streams.borrow().get(&to).cloned() else {
            // The leader sends nothing else to this peer until it learns the result.
            return self.outgoing.inbox.post(Event::SnapshotSent(to, false));
        };
        let transfer = Rc::clone(&self.outgoing).send_snapshot(to, address, message, snapshot);
        self.transfers.retain(|_, task| !task.is_finished());
        self.transfers.insert(to, Task::spawn(transfer));
    }

    /// Sends the queued messages. One system call writes all messages to one peer.
    pub(crate) fn flush(&self) {
        for (_, stream) in self.outgoing.streams.borrow().values() {
            stream.flush();
        }
    }

    /// Closes the stream from that peer, after sending the messages that are queued for it.
    pub(crate) fn hang_up(&self, id: ReplicaId) {
        if let Some((_, stream)) = self.outgoing.streams.borrow().get(&id) {
            stream.flush();
        }
        if let Some(connection) = self.incoming.streams.borrow_mut().remove(&id) {
            connection.close();
        }
    }
}

/// Removes a closed connection from the map, unless another one has replaced it. Returns whether it
/// was removed.
fn remove<C>(
    connections: &RefCell<BTreeMap<ReplicaId, C>>,
    id: ReplicaId,
    is_it: impl FnOnce(&C) -> bool,
) -> bool {
    let mut connections = connections.borrow_mut();
    let is_current = connections.get(&id).is_some_and(is_it);
    if is_current {
        connections.remove(&id);
    }
    is_current
}

/// The streams to peers. The tasks of the contacts open them.
struct OutgoingPeers {
    store: SharedStore,
    platforms: Rc<Platforms>,
    dialer: Dialer,
    inbox: Inbox,
    /// By the id that the peer sent in its welcome.
    streams: RefCell<BTreeMap<ReplicaId, (Address, Rc<PeerStream>)>>,
}

/// A connection that a peer has accepted.
struct Greeted {
    connection: Rc<Connection>,
    reader: Reader,
    member: Member,
}

/// At which of its addresses a peer has answered.
enum Reached {
    Advertised,
    Alias,
}

impl OutgoingPeers {
    /// Keeps a connection to that address. Connects again when it breaks.
    ///
    /// Opens a stream only to the address that the peer advertises. At any other address (an
    /// alias), it only greets the peer, for two reasons. A second stream would replace the first
    /// one. And a name may resolve to an outdated IP address, so it must be resolved again.
    async fn keep_connected(self: Rc<Self>, address: Address, wanted: Purpose) {
        let mut purpose = wanted;
        let mut last_error = String::new();
        loop {
            let ended = self.connect(address.clone(), purpose).await;
            let is_alias = matches!(ended, Ok(Reached::Alias));
            let pause = if is_alias || matches!(ended, Err(DialError::Name(_))) {
                RESOLVE_PAUSE
            } else if wanted == Purpose::Greet {
                // A replica of another cluster may answer greetings for ever, so they are less
                // frequent. A new first replica waits 300 ms for one.
                2 * REDIAL
            } else {
                REDIAL
            };
            purpose = if is_alias { Purpose::Greet } else { wanted };
            match ended {
                Ok(_) => last_error.clear(),
                Err(error) => self.report_failure(&address, &error, &mut last_error),
            }
            tokio::time::sleep(pause).await;
        }
    }

    fn report_failure(&self, address: &Address, error: &DialError, last_error: &mut String) {
        if let Some(refused) = error.is_refusal() {
            self.inbox.post(Event::Unreached(address.clone(), refused));
        }
        let text = error.to_string();
        if matches!(error, DialError::NoCommonKey) {
            // An operator may wait for this replica to join.
            self.inbox.post(Event::Welcomed(address.clone(), Welcome::Denied(text.clone())));
        }
        // Log each error once, not at every attempt.
        if text != *last_error && matches!(error, DialError::NoCommonKey | DialError::Name(_)) {
            tracing::warn!("no connection to {address}: {text}");
        } else if text != *last_error {
            tracing::debug!("no connection to {address}: {text}");
        }
        *last_error = text;
    }

    /// Connects to a replica, reports its welcome, and serves the stream until it breaks.
    async fn connect(&self, address: Address, purpose: Purpose) -> Result<Reached, DialError> {
        let mut rotation = self.dialer.keys.next_rotation();
        let mut greeted = self.greet(&address, purpose).await?;
        if greeted.member.address != address {
            return Ok(Reached::Alias);
        }
        if purpose != Purpose::Stream {
            // The replica has what it wanted: the welcome.
            return Ok(Reached::Advertised);
        }
        let id = greeted.member.id;
        let (stream, ended) = loop {
            let stream = Rc::new(PeerStream::new(Rc::clone(&greeted.connection)));
            let entry = (address.clone(), Rc::clone(&stream));
            if let Some((_, replaced)) = self.streams.borrow_mut().insert(id, entry) {
                replaced.connection.close();
            }
            self.inbox.post(Event::PeerReached(id));
            tokio::select! {
                ended = self.serve(&stream, &mut greeted) => break (stream, ended.map_err(DialError::from)),
                () = rotation => {}
            }
            // Renew the stream. The peer closes the old one when it accepts the new one.
            rotation = self.dialer.keys.next_rotation();
            match self.greet(&address, purpose).await {
                Ok(new) if new.member.id == id && new.member.address == address => greeted = new,
                failed => break (stream, failed.map(drop)),
            }
        };
        stream.connection.close();
        if remove(&self.streams, id, |(_, current)| Rc::ptr_eq(current, &stream)) {
            self.inbox.post(Event::PeerLost(id));
        }
        ended?;
        Ok(Reached::Advertised)
    }

    /// Connects to a replica, and reports its welcome.
    async fn greet(&self, address: &Address, purpose: Purpose) -> Result<Greeted, DialError> {
        let (connection, reader, welcome) = self.dialer.dial(address, purpose).await?;
        self.inbox.post(Event::Welcomed(address.clone(), welcome.clone()));
        let Welcome::Peer { member, .. } = welcome else {
            return Err(DialError::Welcome(Box::new(welcome)));
        };
        Ok(Greeted { connection, reader, member })
    }

    /// Serves a stream until it breaks.
    async fn serve(&self, stream: &PeerStream, greeted: &mut Greeted) -> Result<(), ReadError> {
        let Greeted { connection, reader, member } = greeted;
        let platform = watch::Sender::default();
        let carrying = connection.carry(reader, HELLO_BYTES_MAX, |frame| {
            platform.send_replace(read_message(frame)?);
            Ok(())
        });
        tokio::select! {
            ended = carrying => ended,
            error = stream.send_rest() => Err(error.into()),
            never = self.platforms.compare(&member.address, &platform) => match never {},
            error = self.dialer.wait_until_unreachable(connection) => Err(error.into()),
        }
    }

    /// Sends a snapshot and reports the result.
    async fn send_snapshot(
        self: Rc<Self>,
        to: ReplicaId,
        address: Address,
        message: PeerMessage,
        snapshot: Snapshot,
    ) {
        let sent = snapshot_transfer::send(
            &self.dialer,
            (to, &address),
            message,
            snapshot,
            self.store.clone(),
        )
        .await;
        self.inbox.post(Event::SnapshotSent(to, sent));
    }
}

/// The streams and the snapshots from peers. The tasks of the listener serve them.
pub(crate) struct IncomingPeers {
    replica: ReplicaHandle,
    inbox: Inbox,
    frame_budget: FrameBudget,
    streams: RefCell<BTreeMap<ReplicaId, Rc<Connection>>>,
    snapshots: SnapshotReceiver,
    platforms: Rc<Platforms>,
}

impl IncomingPeers {
    /// Serves a connection from a peer, according to its purpose.
    pub(crate) async fn serve(
        &self,
        connection: Rc<Connection>,
        mut reader: Reader,
        hello: PeerHello,
    ) {
        let welcome = self.replica.answer_peer_hello(&hello);
        // Send even a refusal: it tells the peer what to do, such as to join again.
        connection.send(&welcome);
        if !matches!(welcome, Welcome::Peer { .. }) {
            return tracing::debug!("the answer to {} is {welcome:?}", hello.member.address);
        }
        // Only now: before the welcome, anybody could use up the budget.
        reader.accept_large_frames(&self.frame_budget);
        let id = hello.member.id;
        let ended = match hello.purpose {
            Purpose::Greet => Ok(()),
            Purpose::Stream => tokio::select! {
                ended = self.receive(&connection, &mut reader, id) => ended,
                never = self.platforms.tell(&connection) => match never {},
            },
            Purpose::Snapshot => self.snapshots.receive(&connection, &mut reader, id).await,
        };
        if let Err(error) = ended {
            tracing::debug!("a connection from replica {id} ended: {error}");
        }
    }

    /// Delivers the messages of a peer until its stream breaks or is replaced.
    async fn receive(
        &self,
        connection: &Rc<Connection>,
        reader: &mut Reader,
        id: ReplicaId,
    ) -> Result<(), ReadError> {
        if let Some(before) = self.streams.borrow_mut().insert(id, Rc::clone(connection)) {
            // Messages must arrive in order, so the old stream must deliver nothing from now on.
            before.close();
        }
        let mut pieces = Pieces::default();
        let ended = connection
            .carry(reader, FRAME_BYTES_MAX, |frame| {
                maybe_abort("peers::hear");
                pieces.receive(frame, |message| self.inbox.post(Event::Message(id, message)))
            })
            .await;
        if remove(&self.streams, id, |current| Rc::ptr_eq(current, connection)) {
            self.inbox.post(Event::PeerLost(id));
        }
        ended
    }
}
