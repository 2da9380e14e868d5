//! Runs the fuzzing corpus without the fuzzer.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use concoord_test::fuzz;

fn folder(name: &str) -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz").join(name);
    let mut all: Vec<_> = fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()).collect();
    all.sort();
    all
}

#[test]
fn fuzzing_corpus_passes() {
    for (name, run) in fuzz::TARGETS {
        let corpus = folder(&format!("corpus/{name}"));
        assert!(!corpus.is_empty(), "{name} has no corpus");
        for file in corpus {
            let bytes = fs::read(&file).unwrap();
            // Printed if the test fails.
            eprintln!("{}", file.display());
            run(&bytes);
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
    targets.extend(["etcd", "gateway", "http", "pickle"].map(OsString::from));
    targets.sort();
    assert_eq!(names("fuzz_targets"), targets);
    assert_eq!(names("corpus"), targets);
}
