//! A blocking connection to a replica, for commands that need more than the client library offers.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use concoord::{Bootstrap, transport};
use concoord_protocol::limits::FRAME_BYTES_MAX;
use concoord_protocol::message::{ClientHello, Hello, Welcome, read_message};
use concoord_protocol::version::{STEPS_FROM_2_X, explain_refusal};
use concoord_protocol::view::ClusterId;
use concoord_server::net::connection::{Connection, ReadError, Reader};
use concoord_server::net::dialer::greet;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::LocalRuntime;
use tokio::time::timeout;

use crate::exit::{Exit, Failure};
use crate::options::cluster::UNREACHABLE_ADVICE;
use crate::runtime::runtime;

/// How long connecting to one replica may take.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct ReplicaConnection {
    pub(crate) cluster: ClusterId,
    /// The class of the cluster's default object.
    pub(crate) class: String,
    connection: Rc<Connection>,
    reader: Reader,
    runtime: LocalRuntime,
}

impl ReplicaConnection {
    /// Connects to the first replica in `boot` that accepts clients.
    pub(crate) fn open(boot: &str, limit: Duration) -> Result<Self, Failure> {
        let runtime = runtime()?;
        let mut reasons = Vec::new();
        let mut exit = Exit::Unreachable;
        let mut denial = None;
        let bootstrap: Bootstrap = boot.parse()?;
        let credentials = bootstrap.credentials();
        for address in bootstrap.look_up(limit)? {
            let greeted = runtime.block_on(within(limit.min(CONNECT_TIMEOUT), async {
                let (stream, channel) =
                    concoord::tokio::connect(address.into(), bootstrap.clone(), limit).await?;
                greet(stream, channel, &Hello::Client(ClientHello::default())).await
            }));
            let reason = match greeted {
                Ok((connection, reader, Welcome::Client { cluster, class, .. })) => {
                    return Ok(Self { cluster, class, connection, reader, runtime });
                }
                Ok((.., Welcome::NotYet(reason) | Welcome::Refused(reason))) => {
                    // There is a replica, so the network is not the problem.
                    exit = Exit::NotReady;
                    explain_refusal(reason)
                }
                Ok((
                    ..,
                    Welcome::Peer { .. }
                    | Welcome::Removed(_)
                    | Welcome::Empty { .. }
                    | Welcome::AwaitsCluster
                    | Welcome::Unsupported(_),
                )) => "it expects a replica, not a client".into(),
                Ok((.., Welcome::Denied(reason))) => {
                    denial = Some((address, reason));
                    continue;
                }
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                    denial = Some((address, transport::describe_denial(&error, credentials)));
                    continue;
                }
                Err(error) => error.to_string(),
            };
            reasons.push(format!("{address}: {reason}"));
        }
        if let Some((address, reason)) = denial {
            let text = format!("no access to the replica at {address}: {reason}");
            return Err(Failure::new(Exit::Refused, text));
        }
        let reasons = reasons.join("; ");
        if let Some(refusal) = refusal_by_2_x(&reasons) {
            return Err(refusal);
        }
        let advice =
            if exit == Exit::NotReady { "name others with -b" } else { UNREACHABLE_ADVICE };
        Err(Failure::new(exit, format!("no replica answers ({reasons}); {advice}")))
    }

    pub(crate) fn send<M: Serialize>(&self, message: &M) -> io::Result<()> {
        self.connection.push(message);
        self.runtime.block_on(self.connection.drained())
    }

    /// Receives a message. Fails with [`io::ErrorKind::TimedOut`] if none arrives within `limit`.
    pub(crate) fn receive<M: DeserializeOwned>(&mut self, limit: Duration) -> io::Result<M> {
        let frame = self.runtime.block_on(within(limit, self.reader.frame(FRAME_BYTES_MAX)))?;
        read_message(&frame).map_err(io::Error::other)
    }
}

/// If a replica has given the upgrade steps as its reason, returns a failure that names them only once.
pub(crate) fn refusal_by_2_x(reasons: &str) -> Option<Failure> {
    let steps = format!(". {STEPS_FROM_2_X}");
    reasons.contains(&steps).then(|| {
        let reasons = reasons.replace(&steps, "");
        Failure::new(Exit::Refused, format!("no replica accepts this command ({reasons}){steps}"))
    })
}

async fn within<T>(
    limit: Duration,
    received: impl Future<Output = Result<T, ReadError>>,
) -> io::Result<T> {
    match timeout(limit, received).await {
        Ok(Err(ReadError::Socket(error))) => Err(error),
        Ok(received) => received.map_err(io::Error::other),
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "no reply in time")),
    }
}
