//! A program that uses the modules `config` and `logging` as in release 2.0.

use std::time::Duration;

use concoord::proxy::Counter;
use concoord::{Arguments, Client, Options};
use concoord_server::config::{ConfigError, ObjectSpec, ReplicaConfig, WorkerSpec};
use concoord_server::{logging, run, runtime};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::oneshot;

#[test]
fn replica_runs_with_a_configuration_that_names_all_fields() {
    let folder = TempDir::new().unwrap();
    runtime().unwrap().block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let worker = WorkerSpec {
            classes: Vec::new(),
            commands: vec![vec!["python3".into()]],
            load_timeout: Duration::from_secs(60),
            apply_timeout: Duration::from_secs(30),
        };
        let config = ReplicaConfig {
            advertise: address.into(),
            bootstrap: Vec::new(),
            founders: Vec::new(),
            join_names: None,
            restore: None,
            data_dir: Some(folder.path().join("data")),
            key_file: folder.path().join("keys"),
            audit_log: None,
            metrics: None,
            object: ObjectSpec { class: Counter::CLASS.into(), worker, witness: false },
            session_timeout: Duration::from_secs(10),
            dead_timeout: Duration::from_secs(10),
            removes_durable: false,
            snapshot_bytes: 1 << 20,
            learner: false,
            refused_is_dead: false,
            hides_process: false,
            #[cfg(feature = "dns")]
            dns: None,
            #[cfg(feature = "route53")]
            route53: None,
        };
        let (serving, serves) = oneshot::channel();
        let mut value = None;
        let call = move || {
            let client = Client::connect(&address.to_string(), Options::default()).unwrap();
            client.call("increment_and_get", &Arguments::default()).unwrap()
        };
        let shutdown = async {
            serves.await.unwrap();
            value = tokio::task::spawn_blocking(call).await.unwrap().to();
        };
        Box::pin(run(listener, config, || serving.send(()).unwrap(), shutdown)).await.unwrap();
        assert_eq!(value, Some(1_i64));
    });
    assert!(folder.path().join("data/identity").exists() && folder.path().join("keys").exists());
}

#[test]
fn configuration_has_valid_defaults_and_is_checked() {
    let object = ObjectSpec::of(&[Counter::CLASS.into(), "shop.Cart".into()], |classes| {
        WorkerSpec::python(&["python3".into()], classes)
    });
    assert_eq!(object.worker.classes, ["shop.Cart"]);
    #[expect(unused_qualifications, reason = "both paths must name one type")]
    let mut config: ReplicaConfig =
        concoord_server::ReplicaConfig::new(([127, 0, 0, 1], 14000).into(), object);
    assert_eq!(config.check(), Ok(()));
    config.object.witness = true;
    let error: ConfigError = config.check().unwrap_err();
    assert!(error.to_string().contains("a witness can't start a cluster"));
}

#[test]
fn logging_has_its_names() {
    // A call would start logging for all tests of this process.
    type Start = fn(bool, Option<&str>, &str) -> std::io::Result<Option<logging::Guard>>;
    let _: Start = logging::start;
    assert_eq!((logging::FILTER_VARIABLE, logging::LINE_BYTES_MAX), ("CONCOORD_LOG", 64 << 10));
}
