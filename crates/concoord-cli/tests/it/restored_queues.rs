//! No worker gets a job of a restored backup before an operator has decided about the queues.

use std::os::unix::process::ExitStatusExt;

use concoord_server::{Node, NodeConfig};
use concoord_test::{Need, SOON, lacks, until, venv_python};
use rustix::process::Signal;
use serde_json::Value as Json;

use crate::processes::{Host, KEY_FILE, concoord};

const JOBS: &str = "concoord.object.jobs.Jobs";

/// A worker asks for one job of the task `send`, and does not wait.
const TAKE: &str = r#"["worker", {"send": {"concurrency": null, "max_attempts": 1, "backoff": 1,
    "max_backoff": 1, "time_limit": null}}, 1, 0]"#;

/// Runs a command for that cluster. Returns its output, or its error message.
fn ask(address: &str, words: &[&str]) -> Result<String, String> {
    let output = concoord(words).args(["-b", address]).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

fn taken_jobs(address: &str) -> Result<usize, String> {
    let taken: Json = serde_json::from_str(&ask(address, &["call", "take", TAKE])?).unwrap();
    Ok(taken.as_array().unwrap().len())
}

#[test]
fn jobs_are_held_after_a_kill_before_the_pause_and_paused_by_a_node() {
    if lacks(&[Need::Modules("concoord")]) {
        return;
    }
    let python = venv_python().unwrap();
    let hosting = ["-o", JOBS, "--python", python.to_str().unwrap()];
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let backup = path("backup");
    let data = path("data");
    let original = Host::new().start(&hosting);
    let address = original.address.to_string();
    ask(&address, &["call", "start", r#"["send"]"#]).unwrap();
    ask(&address, &["snapshot", "save", &backup]).unwrap();
    drop(original);

    let durable = [&hosting[..], &["--data-dir", &data]].concat();
    let failing = Host::with(vec![("FAILPOINTS".into(), "restore::pause=return(abort)".into())]);
    let mut killed = failing.spawn_restore(&backup, &durable);
    assert_eq!(killed.wait_for_end().signal(), Some(Signal::ABORT.as_raw()));
    let restarted = Host::at(killed.address, &durable).wait_until_serving();
    let address = restarted.address.to_string();
    let refusal = taken_jobs(&address).unwrap_err();
    assert!(refusal.contains("blocked method: see `concoord calls list`"), "{refusal}");
    let advice = concoord(&["calls", "list", "-b", &address]).output().unwrap().stderr;
    assert!(
        String::from_utf8(advice).unwrap().contains("`concoord jobs pause` before you unblock")
    );
    ask(&address, &["jobs", "pause", ""]).unwrap();
    ask(&address, &["calls", "unblock", "Jobs.take"]).unwrap();
    assert_eq!(taken_jobs(&address), Ok(0));
    ask(&address, &["jobs", "resume", ""]).unwrap();
    assert_eq!(taken_jobs(&address), Ok(1));
    drop(restarted);

    let config = NodeConfig::new("127.0.0.1:0").in_memory().key_file(&*KEY_FILE).python(python);
    let node = Node::start(config.restore(backup)).unwrap();
    node.wait_until_serving(SOON).unwrap();
    until("the node takes other processes", || ask(node.address(), &["status"]).is_ok());
    assert_eq!(taken_jobs(node.address()), Ok(0));
    ask(node.address(), &["jobs", "resume", ""]).unwrap();
    assert_eq!(taken_jobs(node.address()), Ok(1));
}
