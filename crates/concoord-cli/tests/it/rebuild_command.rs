//! The command `concoord rebuild`.

use std::fs;
use std::path::Path;

use concoord_server::storage::{FolderOwner, Storage};

use crate::processes::concoord;

fn who() -> FolderOwner {
    FolderOwner { class: "bank.Account".into(), witness: false }
}

fn rebuild(folder: &Path) -> (Option<i32>, String) {
    let output = concoord(&["rebuild", "--data-dir", folder.to_str().unwrap()]).output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8(text).unwrap())
}

#[test]
fn refused_data_folder_can_be_used_after_a_rebuild() {
    let folder = tempfile::tempdir().unwrap();
    drop(Storage::open(folder.path(), who()).unwrap());
    fs::write(folder.path().join("identity"), "rotten").unwrap();
    let refused = Storage::open(folder.path(), who()).map(drop).unwrap_err().to_string();
    let advice = format!("`concoord rebuild --data-dir {}`", folder.path().display());
    assert!(refused.contains(&advice), "{refused}");

    let (code, text) = rebuild(folder.path());
    let aside = folder.path().join("damaged-1");
    assert_eq!(code, Some(0), "{text}");
    assert!(text.contains(aside.to_str().unwrap()), "{text}");
    assert_eq!(fs::read_to_string(aside.join("identity")).unwrap(), "rotten");
    assert_eq!(Storage::open(folder.path(), who()).unwrap().1, None);
}

#[test]
fn rebuild_refuses_other_folders_and_running_replicas() {
    let folder = tempfile::tempdir().unwrap();
    let (code, text) = rebuild(&folder.path().join("none"));
    assert_eq!(code, Some(1));
    assert!(text.contains("there is no such folder"), "{text}");

    let storage = Storage::open(folder.path(), who()).unwrap();
    let (code, text) = rebuild(folder.path());
    assert_eq!(code, Some(1));
    assert!(text.contains("is in use by another process"), "{text}");
    drop(storage);

    let documents = tempfile::tempdir().unwrap();
    fs::write(documents.path().join("thesis.tex"), "").unwrap();
    let (code, text) = rebuild(documents.path());
    assert_eq!(code, Some(1));
    assert!(text.contains("contains thesis.tex"), "{text}");
}

#[test]
fn rebuild_leaves_files_of_others_where_they_are() {
    let folder = tempfile::tempdir().unwrap();
    drop(Storage::open(folder.path(), who()).unwrap());
    // Files of others are ignored only beside data, and the storage may not have begun its log yet.
    fs::write(folder.path().join("log-1"), "").unwrap();
    fs::write(folder.path().join("notes.txt"), "").unwrap();
    let (code, text) = rebuild(folder.path());
    assert_eq!(code, Some(0), "{text}");
    assert!(folder.path().join("damaged-1/identity").exists());
    assert!(folder.path().join("notes.txt").exists());
}

#[test]
fn rebuild_for_a_restore_keeps_the_data_as_replaced() {
    let folder = tempfile::tempdir().unwrap();
    drop(Storage::open(folder.path(), who()).unwrap());
    let identity = fs::read(folder.path().join("identity")).unwrap();
    let words = ["rebuild", "--for-restore", "--data-dir", folder.path().to_str().unwrap()];
    let output = concoord(&words).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(fs::read(folder.path().join("replaced-1/identity")).unwrap(), identity);
    assert!(!folder.path().join("identity").exists());
}
