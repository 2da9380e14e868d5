//! Warns of peers whose [`Platform`] differs from that of this replica.
//!
//! The receiver of a stream sends its platform back to the sender, from protocol version 4 on. It does
//! so again whenever it has a new worker. No decision depends on this, so the core does not see it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;

use concoord_protocol::address::Address;
use concoord_protocol::platform::Platform;
use concoord_protocol::version::Version;
use concoord_protocol::view::Member;
use tokio::sync::watch;

use crate::net::connection::Connection;

pub(super) struct Platforms {
    own: watch::Sender<Platform>,
    /// The difference that was last logged for each peer. A new connection does not repeat it.
    logged: RefCell<BTreeMap<Address, String>>,
}

impl Platforms {
    pub(super) fn new(own: watch::Sender<Platform>) -> Self {
        Self { own, logged: RefCell::default() }
    }

    /// Keeps a peer informed, through the stream from that peer.
    pub(super) async fn tell(&self, peer: &Member, connection: &Connection) -> Infallible {
        let mut own = self.own.subscribe();
        loop {
            let platform = own.borrow_and_update().clone();
            if peer.versions.max >= Version::V4 && platform != Platform::default() {
                connection.send(&platform);
            }
            own.changed().await.expect("this has a sender");
        }
    }

    /// Compares whenever this replica or the peer has a new platform.
    pub(super) async fn compare(
        &self,
        peer: &Address,
        theirs: &watch::Sender<Platform>,
    ) -> Infallible {
        let mut own = self.own.subscribe();
        let mut theirs = theirs.subscribe();
        loop {
            self.log(peer, &own.borrow_and_update(), &theirs.borrow_and_update());
            let changed = tokio::select! {
                changed = own.changed() => changed,
                changed = theirs.changed() => changed,
            };
            changed.expect("both have a sender");
        }
    }

    fn log(&self, peer: &Address, own: &Platform, theirs: &Platform) {
        let mut logged = self.logged.borrow_mut();
        let Some(difference) = own.difference(theirs) else {
            if *theirs != Platform::default() && logged.remove(peer).is_some() {
                tracing::info!("the host of {peer} now computes as this one does");
            }
            return;
        };
        if logged.insert(peer.clone(), difference.clone()).as_ref() != Some(&difference) {
            tracing::warn!(
                "the host of {peer} computes differently ({difference}). Methods that use this make \
                 the copies differ: give all hosts the same system packages and kind of processor"
            );
        }
    }
}
