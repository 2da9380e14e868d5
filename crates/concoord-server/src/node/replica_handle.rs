//! What tasks ask the replica between two turns: greetings, its status, and facts for access control.
//!
//! They need the answer at once. Everything else reaches the replica as an event in the
//! [`Inbox`]. Only the driver gives the replica turns.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use concoord_auth::NamedClass;
use concoord_core::replica::Replica;
use concoord_protocol::activity::Activity;
use concoord_protocol::call::{Access, Call, Origin, Outcome, SessionId};
use concoord_protocol::classes::Interfaces;
use concoord_protocol::difference::Difference;
use concoord_protocol::history::Position;
use concoord_protocol::host::HostReport;
use concoord_protocol::interface::Interface;
use concoord_protocol::message::{ClientHello, PeerHello, Purpose, Status, Welcome};
use concoord_protocol::quota::{DiskStatus, QuotaStatus};
use concoord_protocol::view::{ClusterId, Member};
use jiff::Timestamp;

use crate::date::timestamp;
use crate::node::inbox::Inbox;
use crate::storage::{BackupEraser, Unerasable};

/// A handle to the replica of one driver. See the methods of [`Replica`] with the same names.
#[derive(Clone)]
pub(crate) struct ReplicaHandle {
    replica: Rc<RefCell<Replica>>,
    inbox: Inbox,
    /// `None` without a data folder.
    backups: Option<Arc<BackupEraser>>,
}

impl ReplicaHandle {
    pub(crate) const fn new(
        replica: Rc<RefCell<Replica>>,
        inbox: Inbox,
        backups: Option<Arc<BackupEraser>>,
    ) -> Self {
        Self { replica, inbox, backups }
    }

    /// Fails if a backup in the data folder would keep an erased object.
    pub(crate) fn check_erasure(&self) -> Result<(), Unerasable> {
        self.backups.as_deref().map_or(Ok(()), BackupEraser::check)
    }

    pub(crate) fn hello(&self, purpose: Purpose) -> PeerHello {
        self.replica.borrow().hello(purpose)
    }

    pub(crate) fn answer_peer_hello(&self, hello: &PeerHello) -> Welcome {
        // The next turn returns the actions that the greeting causes.
        self.inbox.wake();
        self.replica.borrow_mut().answer_peer_hello(hello)
    }

    pub(crate) fn begin_fence(&self) -> Option<Member> {
        self.replica.borrow_mut().begin_fence()
    }

    pub(crate) fn answer_client_hello(&self, hello: &ClientHello) -> Welcome {
        self.replica.borrow().answer_client_hello(hello)
    }

    pub(crate) fn access(&self, call: &Call) -> Access {
        self.replica.borrow().access(call)
    }

    pub(crate) fn read_locally(&self, call: &Call) -> Option<Outcome> {
        self.replica.borrow().read_locally(call)
    }

    /// Calls `read` with the interface of a class, if the cluster has that class.
    pub(crate) fn with_interface<T>(
        &self,
        class: &str,
        read: impl FnOnce(&Interface) -> Option<T>,
    ) -> Option<T> {
        self.replica.borrow().interface_of(class).and_then(read)
    }

    /// Calls `read` with the present name of a class, followed by its former ones.
    pub(crate) fn with_names<T>(
        &self,
        class: &str,
        read: impl FnOnce(&mut dyn Iterator<Item = NamedClass<'_>>) -> T,
    ) -> T {
        let replica = self.replica.borrow();
        let named = |dotted| NamedClass { dotted, has_short_name: replica.has_short_name(dotted) };
        read(&mut replica.names_of(class).map(named))
    }

    pub(crate) fn has_short_name(&self, name: &str) -> bool {
        self.replica.borrow().has_short_name(name)
    }

    pub(crate) fn interfaces(&self) -> Interfaces {
        self.replica.borrow().interfaces()
    }

    /// Returns the position that follows the records of all applied entries.
    pub(crate) fn history_end(&self) -> Position {
        let replica = self.replica.borrow();
        replica.history_after(replica.applied())
    }

    pub(crate) fn history_settled(&self) -> Position {
        self.replica.borrow().history_settled()
    }

    pub(crate) fn history_held_since_ms(&self) -> Option<u64> {
        self.replica.borrow().history_held_since_ms()
    }

    pub(crate) fn queue_lengths(&self) -> [(&'static str, u64); 6] {
        self.replica.borrow().queue_lengths()
    }

    pub(crate) fn activity(&self) -> Activity {
        self.replica.borrow().activity()
    }

    pub(crate) fn events_keep(&self) -> Option<Duration> {
        self.replica.borrow().events_keep()
    }

    pub(crate) fn is_overloaded(&self) -> bool {
        self.replica.borrow().is_overloaded()
    }

    pub(crate) fn origin_of(&self, session: SessionId) -> Option<Origin> {
        self.replica.borrow().origin_of(session).cloned()
    }

    pub(crate) fn reader_count(&self) -> usize {
        self.replica.borrow().reader_count()
    }

    pub(crate) fn quota_status(&self) -> Option<QuotaStatus> {
        self.replica.borrow().quota_status()
    }

    pub(crate) fn disk_status(&self) -> Option<DiskStatus> {
        self.replica.borrow().disk_status()
    }

    pub(crate) fn differences(&self) -> Vec<Difference> {
        self.replica.borrow().differences()
    }

    pub(crate) fn host_report(&self) -> HostReport {
        self.replica.borrow().host_report()
    }

    /// Returns the time on which the clocks of the voters agree, or else that of this host.
    pub(crate) fn now(&self) -> Timestamp {
        self.replica.borrow().agreed_ms().map_or_else(Timestamp::now, timestamp)
    }

    pub(crate) fn repair_count(&self) -> u64 {
        self.replica.borrow().repair_count()
    }

    pub(crate) fn is_snapshot_failing(&self) -> bool {
        self.replica.borrow().snapshot_failure().is_some()
    }

    pub(crate) fn revoked_at(&self, client_name: &str) -> Option<Timestamp> {
        self.replica.borrow().revoked_at(client_name).map(timestamp)
    }

    pub(crate) fn accepts_tokens_of(&self, named: ClusterId) -> Option<bool> {
        self.replica.borrow().accepts_tokens_of(named)
    }

    pub(crate) fn predates_restore(&self, session: SessionId) -> bool {
        self.replica.borrow().predates_restore(session)
    }

    pub(crate) fn may_follow_restore(&self, session: SessionId) -> bool {
        self.replica.borrow().may_follow_restore(session)
    }

    pub(crate) fn session_secret(&self) -> Option<[u8; 32]> {
        self.replica.borrow().session_secret()
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.replica.borrow().has_leader()
    }

    pub(crate) fn status_without_digest(&self) -> Status {
        self.replica.borrow().status_without_digest()
    }
}
