//! The commands with a cluster of nodes, which has a class that the command lacks.

use std::path::Path;
use std::process::{Command, Output};
use std::sync::LazyLock;

use concoord_server::client::Options;
use concoord_server::{
    Arguments, BoundCall, Context, Exception, Interface, Method, Node, NodeConfig, NodeError,
    Object, Reply,
};
use concoord_test::{ReservedPort, SOON};
use tempfile::TempDir;

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Tally(u32);

static TALLY: LazyLock<Interface> = LazyLock::new(|| {
    let add = Method::new("add").required("votes", "int");
    Interface::new("votes.Tally").with(add).with(Method::read_only("total"))
});

impl Object for Tally {
    fn interface(&self) -> &'static Interface {
        &TALLY
    }

    fn call(&mut self, call: &BoundCall<'_>, _: &mut Context<'_>) -> Result<Reply, Exception> {
        self.0 += call.get::<u32>("votes")?;
        Ok(self.0.into())
    }

    fn query(&self, _: &BoundCall<'_>) -> Result<concoord_server::Output, Exception> {
        Ok(self.0.into())
    }
}

fn config(folder: &Path) -> NodeConfig {
    NodeConfig::new("127.0.0.1:0").in_memory().key_file(folder.join("keys"))
}

fn serving(config: NodeConfig) -> Result<Node, NodeError> {
    let node = Node::start(config)?;
    node.wait_until_serving(SOON).map(|()| node)
}

fn run(node: &Node, folder: &Path, words: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_concoord"));
    command.args(words).args(["-b", node.address(), "--key", "keys"]).current_dir(folder);
    command.output().unwrap()
}

#[test]
fn node_restores_a_backup_only_with_its_classes_and_its_key() {
    let folder = TempDir::new().unwrap();
    let folder = folder.path();
    let node = serving(config(folder).class(Tally::default)).unwrap();
    assert_eq!(run(&node, folder, &["call", "add", "[3]"]).stdout, b"3\n");
    assert!(run(&node, folder, &["status"]).status.success());
    assert!(run(&node, folder, &["snapshot", "save", "backup"]).status.success());
    drop(node);

    let restoring = || config(folder).restore(folder.join("backup"));
    let refusal = |config| serving(config).unwrap_err().to_string();
    assert!(refusal(restoring()).contains("lacks the class votes.Tally"));
    assert!(refusal(restoring().key_file(folder.join("other"))).contains("has signed"));
    assert!(refusal(restoring().restore(folder.join("keys"))).contains("it is not a backup"));
    let node = serving(restoring().class(Tally::default)).unwrap();
    assert!(refusal(restoring().join(node.address())).contains("can only start a new cluster"));
    let total = node.client(Options::default()).call("total", &Arguments::default());
    assert_eq!(total, Ok(3.into()));
}

#[test]
fn replica_of_the_command_is_refused_with_the_name_of_the_class() {
    let folder = TempDir::new().unwrap();
    let node = serving(config(folder.path()).class(Tally::default)).unwrap();
    let port = ReservedPort::pick();
    let words = ["replica", "--in-memory", "-a", "127.0.0.1", "-p", &port.number.to_string()];
    let output = run(&node, folder.path(), &words);
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && text.contains("lacks the class votes.Tally"), "{text}");
}
