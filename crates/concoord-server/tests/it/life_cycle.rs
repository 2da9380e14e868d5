//! How nodes start, stop and fail.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use concoord_server::{Node, NodeConfig, NodeError};
use concoord_test::{SOON, until};

use crate::site::{BRIEFLY, Site, client, leader, number, serving, three, voters};

#[test]
fn dropped_leader_leaves_its_cluster_and_frees_its_address() {
    let site = Site::new();
    let mut nodes = Vec::from(three(|nth| match nth {
        0 => site.alone(0),
        _ => site.alone(nth).join(site.address(0)),
    }));
    let leaving = nodes.remove(leader(&nodes));
    let address = leaving.address().to_owned();
    drop(leaving);
    TcpListener::bind(address).unwrap();
    let dropped_at = Instant::now();
    until("two voters", || voters(&nodes[0]) == 2);
    assert!(dropped_at.elapsed() < Duration::from_secs(8), "it was removed only for its silence");
    assert_eq!(number(&client(&nodes[1]), "increment_and_get"), 1);
}

#[test]
fn node_without_a_place_for_its_data_is_refused() {
    let Err(NodeError::Config(text)) = Node::start(NodeConfig::new("127.0.0.1:0")) else {
        panic!("the node has started");
    };
    assert!(text.contains("`data_dir`") && text.contains("`in_memory`"), "{text}");
}

#[test]
fn stopped_node_frees_its_data_folder_for_the_next_one() {
    let site = Site::new();
    let first = serving(site.durable(0, site.alone(0)));
    assert_eq!(number(&client(&first), "increment_and_get"), 1);
    let rival = Node::start(site.durable(0, site.alone(1))).unwrap();
    assert!(matches!(rival.wait_until_serving(SOON), Err(NodeError::Storage(_))));
    assert!(matches!(rival.stop(), Err(NodeError::Storage(_))));

    assert_eq!(first.stop(), Ok(()));
    assert_eq!(first.wait_until_serving(SOON), Err(NodeError::Stopped));
    let second = serving(site.durable(0, site.alone(0)));
    assert_eq!(number(&client(&second), "increment_and_get"), 2);
}

#[test]
fn node_that_waits_for_others_says_why_it_does_not_serve() {
    let site = Site::new();
    let node = Node::start(site.founder(0)).unwrap();
    until("the replica gives its reason", || {
        let Err(NodeError::NotServing(reason)) = node.wait_until_serving(BRIEFLY) else { panic!() };
        reason.contains("the replica is joining its cluster")
    });
    assert_eq!(node.stop(), Ok(()));
}

#[test]
fn port_0_selects_a_free_port() {
    let site = Site::new();
    let node = serving(
        NodeConfig::new("127.0.0.1:0").in_memory().key_file(site.folder.path().join("keys")),
    );
    let other = serving(site.alone(0).join(node.address()));
    assert_eq!(number(&client(&other), "increment_and_get"), 1);
    assert_eq!(number(&client(&node), "getvalue"), 1);
}

#[test]
fn invalid_settings_are_refused_at_once() {
    let site = Site::new();
    let refusal = |config| Node::start(config).unwrap_err();
    for config in [
        site.alone(0).join("no host:1"),
        site.alone(0).join(site.address(0)),
        site.alone(0).advertise("no port"),
        site.alone(0).advertise("0.0.0.0:14000"),
        site.alone(0).session_timeout(Duration::ZERO),
    ] {
        assert!(matches!(refusal(config.clone()), NodeError::Config(_)), "{config:?}");
    }
    assert!(matches!(refusal(site.alone(0).key_file(site.folder.path())), NodeError::Keys(_)));
    let _taken = TcpListener::bind(site.address(0)).unwrap();
    assert!(matches!(refusal(site.alone(0)), NodeError::Listen(_)));
}

#[cfg(target_os = "linux")]
#[test]
fn node_leaves_signal_handlers_limits_and_logging_as_they_are() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    let handled_signals = || {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:\t")).unwrap();
        // The C library uses the signals from 32 on for its threads.
        u64::from_str_radix(mask, 16).unwrap() & 0x7fff_ffff
    };
    let limit = Rlimit { current: Some(1000), ..getrlimit(Resource::Nofile) };
    setrlimit(Resource::Nofile, limit).unwrap();
    let before = handled_signals();
    let site = Site::new();
    let node = serving(site.durable(0, site.alone(0)));
    assert_eq!(number(&client(&node), "getvalue"), 0);
    assert_eq!((handled_signals(), getrlimit(Resource::Nofile)), (before, limit));
    assert!(!tracing::dispatcher::has_been_set());
}
