//! A client of one of the systems.

use std::time::Duration;

use anyhow::{Context, Result};
use concoord::{Arguments, Options};
use etcd_client::{ConnectOptions, KvClient};
use zookeeper_client::{Acls, CreateMode};

use crate::cluster::{Endpoints, System};

/// Timeout for connecting.
const CONNECT: Duration = Duration::from_secs(2);

/// A client with a connection of its own.
pub enum Client {
    ConCoord(concoord::tokio::Client),
    Etcd(Box<KvClient>),
    ZooKeeper(zookeeper_client::Client),
}

impl Client {
    /// Connects to the `nth` endpoint. A ConCoord client then finds the leader by itself, as it
    /// does for users.
    pub async fn connect(endpoints: &Endpoints, nth: usize) -> Result<Self> {
        let count = endpoints.places.len();
        let first = endpoints.places.get(nth % count).context("there are endpoints")?;
        Ok(match endpoints.system {
            System::ConCoord => {
                let mut places = endpoints.places.clone();
                places.rotate_left(nth % count);
                let options = Options { timeout: Duration::from_secs(30), ..Options::default() };
                Self::ConCoord(concoord::tokio::Client::connect(&places.join(","), options).await?)
            }
            System::Etcd | System::EtcdApi => {
                let options = ConnectOptions::new().with_connect_timeout(CONNECT);
                let client = etcd_client::Client::connect([first], Some(options)).await?;
                Self::Etcd(Box::new(client.kv_client()))
            }
            System::ZooKeeper => {
                let connector = zookeeper_client::Client::connector();
                Self::ZooKeeper(connector.with_connection_timeout(CONNECT).connect(first).await?)
            }
        })
    }

    /// Makes the simplest write of the system.
    pub async fn put(&mut self) -> Result<()> {
        match self {
            Self::ConCoord(client) => drop(client.call("increment", &Arguments::default()).await?),
            Self::Etcd(client) => drop(client.put("put", "0123456789abcdef", None).await?),
            Self::ZooKeeper(client) => create_parent(client).await?,
        }
        Ok(())
    }
}

/// Creates the parent node of the lock, if it does not exist.
async fn create_parent(client: &zookeeper_client::Client) -> Result<()> {
    let mode = CreateMode::Persistent.with_acls(Acls::anyone_all());
    match client.create("/compared", b"", &mode).await {
        Ok(_) | Err(zookeeper_client::Error::NodeExists) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
