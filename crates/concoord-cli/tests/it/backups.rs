//! Backups of a running cluster, and clusters that start from a backup.

use std::fs;
use std::io::Write;
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::process::{Command, Output, Stdio};

use concoord::proxy::Counter;
use concoord_os::Destination;
use concoord_test::{Need, SOON, lacks};
use serde_json::Value as Json;

use crate::processes::{Host, Load, bootstrap, check_agreement, client, concoord};

fn run(arguments: &[&str]) -> Output {
    concoord(arguments).output().expect("the program runs")
}

/// Runs a command. Returns its output, or its exit code and error message.
fn output_of(arguments: &[&str]) -> Result<String, (i32, String)> {
    let Output { status, stdout, stderr } = run(arguments);
    let text = |bytes| String::from_utf8(bytes).expect("the output is UTF-8");
    if status.success() { Ok(text(stdout)) } else { Err((status.code().unwrap(), text(stderr))) }
}

fn json(arguments: &[&str]) -> Json {
    serde_json::from_str(&output_of(arguments).unwrap()).unwrap()
}

#[test]
fn backup_under_load_has_all_acknowledged_calls_and_starts_a_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("backup");
    let file = file.to_str().unwrap();
    let host = Host::new();
    let replicas = host.three();
    let boot = bootstrap(&replicas.iter().collect::<Vec<_>>());
    let load = Load::start(&boot, 4);
    load.wait_for_progress();
    let before = client(&boot, SOON).getvalue().unwrap();
    // A follower can serve a backup too. The first replica is the leader here.
    let follower = replicas[2].address.to_string();
    let saved = json(&["snapshot", "save", file, "-b", &follower, "--json"]);
    let after = client(&boot, SOON).getvalue().unwrap();
    load.stop();
    assert_eq!(saved["object"], Counter::CLASS);
    assert!(saved["sessions"].as_u64().unwrap() >= 4, "{saved}");
    let shown = json(&["snapshot", "show", file, "--json"]);
    assert_eq!(shown, saved);
    assert_eq!(shown["members"].as_array().unwrap().len(), 3);
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1, "nothing else is left there");

    let restored = Host::new().restore(file, &[]);
    let status = restored.status().unwrap();
    let view = status.view.unwrap();
    assert_eq!((view.members.len(), view.recovery_epoch), (1, 1));
    assert_ne!(view.cluster.to_string(), shown["cluster"].as_str().unwrap());
    assert!(status.applied > shown["index"].as_u64().unwrap(), "the log goes on from there");
    let address = restored.address.to_string();
    let counter = client(&address, SOON);
    let value = counter.getvalue().unwrap();
    assert!((before..=after).contains(&value), "{before} <= {value} <= {after}");
    counter.increment().unwrap();
    let second = host.start(&["-b", &address]);
    check_agreement(&[restored, second]);
    // The old cluster is not affected.
    client(&boot, SOON).increment().unwrap();
}

#[test]
fn durable_replica_is_restored_once_and_then_restarts_normally() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let (file, data) = (path("backup"), path("data"));
    let host = Host::new();
    let replica = host.start(&[]);
    let address = replica.address.to_string();
    client(&address, SOON).increment().unwrap();
    output_of(&["snapshot", "save", &file, "-b", &address]).unwrap();

    let durable = ["-w", "--data-dir", &data];
    let mut restored = host.restore(&file, &durable);
    let address = restored.address;
    client(&address.to_string(), SOON).increment().unwrap();
    restored.kill();
    let port = address.port().to_string();
    let again = ["snapshot", "restore", &file, "-a", &address.ip().to_string(), "-p", &port];
    let (code, message) =
        output_of(&[&again[..], &["-o", Counter::CLASS], &durable].concat()).unwrap_err();
    assert_eq!(code, 1, "{message}");
    assert!(message.contains("holds a replica already"), "{message}");
    let replica = Host::at(address, &durable).wait_until_serving();
    assert_eq!(client(&address.to_string(), SOON).getvalue().unwrap(), 2);
    assert_eq!(replica.status().unwrap().view.unwrap().recovery_epoch, 1);
}

#[test]
fn faults_of_a_backup_are_reported() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let (file, damaged, short) = (path("backup"), path("damaged"), path("short"));
    let host = Host::new();
    let replica = host.start(&[]);
    let address = replica.address.to_string();
    client(&address, SOON).increment().unwrap();
    output_of(&["snapshot", "save", &file, "-b", &address]).unwrap();

    // Without the signature.
    let mut bytes = fs::read(&file).unwrap();
    bytes.truncate(bytes.len() - 48);
    let mut flipped = bytes.clone();
    let at = bytes.len() - 3;
    flipped[at] ^= 1;
    fs::write(&damaged, flipped).unwrap();
    fs::write(&short, &bytes[..at]).unwrap();
    let ends = |arguments: &[&str], words: &str| {
        let (_, message) = output_of(arguments).unwrap_err();
        assert!(message.contains(words), "{message}");
    };
    ends(&["snapshot", "show", &damaged], &format!("damaged before byte {}", bytes.len()));
    ends(&["snapshot", "show", &short], &format!("it ends at byte {at}"));
    fs::write(&short, &bytes[..100]).unwrap();
    ends(&["snapshot", "show", &short], "it ends at byte 100");
    ends(&["snapshot", "show", &path("absent")], "can't be read");
    let (code, message) =
        output_of(&["snapshot", "restore", &damaged, "-o", Counter::CLASS]).unwrap_err();
    assert_eq!(code, 1, "{message}");
    ends(
        &["snapshot", "restore", &file, "-a", "127.0.0.1", "-o", Counter::CLASS, "-b", &address],
        "name no replica to join",
    );
    ends(&["snapshot", "save", &path("nowhere/backup"), "-b", &address], "can't be written");
    drop(replica);
    let (code, message) = output_of(&["snapshot", "save", &file, "-b", &address]).unwrap_err();
    assert_eq!(code, 5, "{message}");
}

/// A backup can run code, so each user restores only what a known key has signed.
#[test]
fn backup_of_unknown_origin_is_restored_only_on_request() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let (file, config) = (path("backup"), path("config"));
    let host = Host::new();
    let replica = host.start(&[]);
    output_of(&["snapshot", "save", &file, "-b", &replica.address.to_string()]).unwrap();
    let as_other = |arguments: &[&str]| {
        let mut command = concoord(arguments);
        command.env("CONCOORD_KEY_FILE", &config);
        command
    };
    let restore = ["snapshot", "restore", &file, "-a", "127.0.0.1", "-o", Counter::CLASS];
    let refused = as_other(&restore).output().unwrap();
    assert_eq!(refused.status.code(), Some(8), "{refused:?}");
    let mistyped = as_other(&restore).args(["--key", &path("typo")]).output().unwrap();
    assert!(String::from_utf8(mistyped.stderr).unwrap().contains("typo: there is no such file"));
    let shown = as_other(&["snapshot", "show", &file, "--json"]).output().unwrap();
    assert!(String::from_utf8(shown.stdout).unwrap().contains("\"signed_by\": null"));

    let key = run(&["key", "show"]).stdout;
    let mut add = as_other(&["key", "add"]).stdin(Stdio::piped()).spawn().unwrap();
    add.stdin.take().unwrap().write_all(&key).unwrap();
    assert!(add.wait().unwrap().success());
    let shown = as_other(&["snapshot", "show", &file]).output().unwrap();
    let id = String::from_utf8(key).unwrap().split('-').nth(2).unwrap().to_owned();
    assert!(String::from_utf8(shown.stdout).unwrap().contains(&id));
}

#[test]
fn links_and_pipes_that_another_user_has_planted_are_no_destination() {
    const ANN: Option<u32> = Some(4242);
    if lacks(&[Need::Root]) {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let path = |name| folder.path().join(name);
    symlink("file", path("link")).unwrap();
    lchown(path("link"), ANN, None).unwrap();
    Destination::of(&path("link")).unwrap_err();
    fs::write(path("file"), "").unwrap();
    Destination::of(&path("link")).unwrap_err();
    lchown(path("file"), ANN, None).unwrap();
    Destination::of(&path("link")).unwrap();

    assert!(Command::new("mkfifo").arg(path("pipe")).status().unwrap().success());
    lchown(path("pipe"), ANN, None).unwrap();
    assert_eq!(Destination::of(&path("pipe")).unwrap(), Destination::Stream(path("pipe")));
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o1777)).unwrap();
    Destination::of(&path("pipe")).unwrap_err();
}
