//! The files and addresses of a cluster of nodes.

use std::time::Duration;

use concoord_server::client::{Client, Options};
use concoord_server::{Arguments, Node, NodeConfig};
use concoord_test::{ReservedPort, SOON, until};
use tempfile::TempDir;

pub(crate) struct Site {
    pub(crate) folder: TempDir,
    ports: [ReservedPort; 3],
}

impl Site {
    pub(crate) fn new() -> Self {
        Self { folder: TempDir::new().unwrap(), ports: [(); 3].map(|()| ReservedPort::pick()) }
    }

    pub(crate) fn address(&self, nth: usize) -> String {
        self.ports[nth].on_localhost().to_string()
    }

    /// A node that starts a cluster by itself.
    pub(crate) fn alone(&self, nth: usize) -> NodeConfig {
        NodeConfig::new(self.address(nth)).in_memory().key_file(self.folder.path().join("keys"))
    }

    /// One of three nodes that found a cluster together.
    pub(crate) fn founder(&self, nth: usize) -> NodeConfig {
        self.alone(nth).join([0, 1, 2].map(|nth| self.address(nth)).join(","))
    }

    pub(crate) fn durable(&self, nth: usize, config: NodeConfig) -> NodeConfig {
        config.data_dir(self.folder.path().join(nth.to_string()))
    }
}

/// Starts a node, and waits until it serves.
pub(crate) fn serving(config: NodeConfig) -> Node {
    let node = Node::start(config).unwrap();
    node.wait_until_serving(SOON).unwrap();
    node
}

/// Starts three nodes, and waits until all of them vote.
pub(crate) fn three(config: impl Fn(usize) -> NodeConfig) -> [Node; 3] {
    let nodes = [0, 1, 2].map(|nth| Node::start(config(nth)).unwrap());
    for node in &nodes {
        node.wait_until_serving(SOON).unwrap();
        until("three voters", || voters(node) == 3);
    }
    nodes
}

pub(crate) fn voters(node: &Node) -> usize {
    client(node).status().unwrap().view.unwrap().voters_with_objects().count()
}

/// Returns the index of the leader among running nodes.
pub(crate) fn leader(nodes: &[Node]) -> usize {
    let leads = |node: &Node| {
        let status = client(node).status().unwrap();
        status.leader == Some(status.replica.id)
    };
    let mut leader = None;
    until("a leader", || {
        leader = nodes.iter().position(leads);
        leader.is_some()
    });
    leader.unwrap()
}

pub(crate) fn client(node: &Node) -> Client {
    node.client(Options { timeout: SOON, ..Options::default() })
}

pub(crate) fn options(class: &str) -> Options {
    Options { class: Some(class.into()), timeout: SOON, name: "test".into() }
}

/// Calls a method without arguments that returns an int.
pub(crate) fn number(client: &Client, method: &str) -> u64 {
    client.call(method, &Arguments::default()).unwrap().to().unwrap()
}

pub(crate) const BRIEFLY: Duration = Duration::from_millis(300);
