//! Data folders and backups that released versions have written are still read.
//!
//! `released/create.py` has written each archive with the program of its version.

use std::fs;
use std::path::Path;
use std::process::Command;

use concoord_protocol::version::Version;
use concoord_test::SOON;

use crate::processes::{Host, client, concoord};

#[test]
fn data_folders_and_backups_of_all_versions_are_served() {
    for version in 1..=Version::RELEASED.0 {
        let archive =
            Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/released/{version}.tar.gz"));
        let folder = tempfile::tempdir().unwrap();
        assert!(
            Command::new("tar")
                .arg("-xzf")
                .arg(archive)
                .current_dir(&folder)
                .status()
                .unwrap()
                .success()
        );
        let path = |name: &str| folder.path().join(name).display().to_string();
        let host = Host::new();
        for (replica, printed) in [
            (host.start(&["--data-dir", &path("data")]), "printed-data"),
            (host.restore(&path("backup"), &["--trust"]), "printed-backup"),
        ] {
            let address = replica.address.to_string();
            assert_eq!(client(&address, SOON).getvalue().unwrap(), 42);
            // Each line has the arguments of a call and its result, separated by tabs.
            for line in fs::read_to_string(path("expected")).unwrap().lines() {
                let (arguments, expected) = line.rsplit_once('\t').unwrap();
                let output = concoord(&["call", "-b", &address])
                    .args(arguments.split('\t'))
                    .output()
                    .unwrap();
                let text = String::from_utf8_lossy(&output.stdout);
                // The size soon falls from 852 to 637, when a timer deletes the compacted revision.
                let text = text.replace(r#""history_bytes":637"#, r#""history_bytes":852"#);
                assert_eq!(text.trim(), expected, "{output:?}");
            }
            if version == 1 {
                continue;
            }
            // Each line has the words of a command and a part of its output.
            for line in fs::read_to_string(path(printed)).unwrap().lines() {
                let (words, part) = line.rsplit_once('\t').unwrap();
                // This call follows the checkpoint, so it is recorded anew, without its values.
                if part == r#""args":[2]"# {
                    continue;
                }
                let words: Vec<&str> = words.split('\t').collect();
                let output = concoord(&words).args(["-b", &address]).output().unwrap();
                let text = String::from_utf8_lossy(&output.stdout);
                assert!(text.contains(part), "{line}: {output:?}");
            }
        }
    }
}
