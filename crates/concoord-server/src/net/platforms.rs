//! Logs a warning if another replica has a different [`Platform`], such as other time zone data.
//! Hosted methods may then compute different results on the two hosts.
//!
//! A replica sends its platform to each peer that connects to it, and
//! sends it again whenever it has a new worker. No decision of the replica depends on platforms, so
//! the core does not see them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;

use concoord_protocol::address::Address;
use concoord_protocol::platform::Platform;
use tokio::sync::watch;

use crate::net::connection::Connection;

pub(super) struct Platforms {
    own: watch::Sender<Platform>,
    /// For each peer, the difference of platforms (such as other time zone data) that was last
    /// logged. This avoids logging the same warning again after a reconnection.
    logged: RefCell<BTreeMap<Address, String>>,
}

impl Platforms {
    pub(super) fn new(own: watch::Sender<Platform>) -> Self {
        Self { own, logged: RefCell::default() }
    }

    /// Sends this replica's platform (the versions of its time zone data and the like) to a peer,
    /// now and after each change. `connection` is the connection that the peer has opened. Never
    /// returns.
    pub(super) async fn tell(&self, connection: &Connection) -> Infallible {
        let mut own = self.own.subscribe();
        loop {
            let platform = own.borrow_and_update().clone();
            if platform != Platform::default() {
                connection.send(&platform);
            }
            own.changed().await.expect("this has a sender");
        }
    }

    /// Compares the platforms (the versions of time zone data and the like) of this replica and a
    /// peer whenever either changes, and logs any difference. Never returns.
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
