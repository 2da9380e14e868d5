//! Finds the replicas to join by their names.

use std::time::Duration;

use concoord::Bootstrap;
use concoord_core::replica::Event;
use concoord_protocol::address::Address;

use crate::node::inbox::Inbox;
use crate::node::replica_handle::ReplicaHandle;

/// How long one lookup of the names of other replicas may take.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause between two lookups.
const LOOK_UP_PAUSE: Duration = Duration::from_secs(2);

/// Looks up the names of other replicas whenever this one has no leader. If all members that it
/// knew have moved or were replaced, only the names lead to the current ones.
pub(super) async fn look_up(names: Bootstrap, replica: ReplicaHandle, inbox: Inbox) {
    let mut last_error = String::new();
    loop {
        match concoord::tokio::look_up(&names, LOOK_UP_TIMEOUT).await {
            Ok(addresses) => {
                inbox.post(Event::Found(addresses.into_iter().map(Address::Ip).collect()));
                last_error.clear();
            }
            // Log each error once, not at every attempt.
            Err(error) if error.to_string() != last_error => {
                last_error = error.to_string();
                tracing::debug!("no replica to join was found: {last_error}");
            }
            Err(_) => {}
        }
        tokio::time::sleep(LOOK_UP_PAUSE).await;
        while replica.has_leader() {
            tokio::time::sleep(LOOK_UP_PAUSE).await;
        }
    }
}
