//! Metrics, readiness and status, as monitoring systems read them.

use std::io::Write;
use std::process::{Command, Stdio};

use concoord_test::{Need, SOON, lacks, until};
use rustix::process::Signal;

use crate::http::ask;
use crate::processes::{Host, bootstrap, client, concoord};

#[test]
#[ignore = "it needs promtool, and belongs to `make test-long`"]
fn promtool_accepts_the_metrics() {
    if lacks(&[Need::Program("promtool")]) {
        return;
    }
    let host = Host::new();
    let replicas = host.three();
    client(&bootstrap(&replicas.each_ref()), SOON).increment().unwrap();
    for replica in &replicas {
        let back = ask(replica.address, &["GET /metrics"]);
        let (head, metrics) = back.split_once("\r\n\r\n").unwrap();
        assert!(head.starts_with("HTTP/1.1 200") && head.contains("version=0.0.4"), "{head}");
        let mut promtool = Command::new("promtool")
            .args(["check", "metrics"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        promtool.stdin.take().unwrap().write_all(metrics.as_bytes()).unwrap();
        let found = promtool.wait_with_output().unwrap();
        let text = [found.stdout, found.stderr].concat();
        assert!(found.status.success(), "{}\n{metrics}", String::from_utf8_lossy(&text));
        assert_eq!(String::from_utf8(text).unwrap(), "");
    }
}

#[test]
fn replica_without_a_quorum_is_not_ready_and_names_the_missing_members() {
    let host = Host::new();
    let replicas = host.three();
    let ready = |nth: usize| ask(replicas[nth].address, &["GET /readyz"]);
    assert!(ready(2).starts_with("HTTP/1.1 200"));
    replicas[..2].iter().for_each(|replica| replica.signal(Signal::STOP));
    until("it is not ready", || ready(2).starts_with("HTTP/1.1 503"));
    until("it names the missing members", || {
        let back = ready(2);
        back.contains("no quorum: 2 of 3")
            && replicas[..2].iter().all(|stopped| back.contains(&stopped.address.to_string()))
    });
    let back = ask(replicas[2].address, &["GET /livez", "GET /metrics"]);
    assert!(back.starts_with("HTTP/1.1 200") && back.contains("\nconcoord_ready 0\n"), "{back}");
    replicas[0].signal(Signal::CONT);
    until("two are enough", || ready(2).starts_with("HTTP/1.1 200"));
}

#[test]
fn dead_member_stays_visible_after_its_removal() {
    let host = Host::new();
    let [first, _second, mut dead] = host.three();
    dead.kill();
    until("it is removed", || first.members() == 2);
    let (ask_at, dead) = (first.address.to_string(), dead.address.to_string());
    for command in [&["status"][..], &["members", "list"]] {
        let output = concoord(&[command, &["-b", &ask_at]].concat()).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let is_shown = |line: &str| line.starts_with(&dead) && line.contains("removed");
        assert!(text.lines().any(is_shown), "{command:?}: {text}");
    }
    let metrics = ask(first.address, &["GET /metrics"]);
    assert!(metrics.contains("\nconcoord_failed_members 1\n"), "{metrics}");
}
