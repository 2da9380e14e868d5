//! Runs the fuzzing corpus without the fuzzer.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use concoord_test::fuzz;

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz").join(name)
}

fn folder(name: &str) -> Vec<PathBuf> {
    let mut all: Vec<_> =
        fs::read_dir(path(name)).unwrap().map(|file| file.unwrap().path()).collect();
    all.sort();
    all
}

#[test]
fn fuzzing_corpus_passes() {
    for (name, run) in fuzz::TARGETS {
        let corpus = fs::read_to_string(path(&format!("corpus/{name}.hex"))).unwrap();
        assert!(!corpus.is_empty(), "{name} has no corpus");
        for (number, line) in (1..).zip(corpus.lines()) {
            // Printed if the test fails.
            eprintln!("fuzz/corpus/{name}.hex:{number}");
            run(&hex::decode(line).unwrap());
        }
    }
}

#[test]
fn each_target_has_a_program_and_a_corpus() {
    let names = |folder_name: &str| {
        let stem = |path: &PathBuf| path.file_stem().unwrap().to_owned();
        folder(folder_name).iter().map(stem).collect::<Vec<_>>()
    };
    let mut targets = fuzz::TARGETS.map(|(name, _)| OsString::from(name)).to_vec();
    // These need the gateway, the server or JSON, so only the fuzzer runs them.
    targets.extend(["etcd", "gateway", "http", "patched_record", "pickle"].map(OsString::from));
    targets.sort();
    assert_eq!(names("fuzz_targets"), targets);
    // These are in `tests/fuzzing`.
    targets.extend(["common_values", "cursors", "keys", "plain_pickles"].map(OsString::from));
    targets.sort();
    assert_eq!(names("corpus"), targets);
}
