use std::os::unix::fs::{PermissionsExt, chown};
use std::sync::Barrier;
use std::thread;

use concoord_test::{Need, lacks};
use tempfile::TempDir;

use super::*;

/// A user other than that of the tests.
const ANN: u32 = 4242;

fn home() -> (TempDir, PathBuf) {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join(".config/concoord/keys");
    (home, path)
}

fn ids(store: &KeyStore) -> Vec<String> {
    store.ring().keys().map(|key| key.public().id()).collect()
}

fn owners(home: &TempDir) -> Vec<u32> {
    let parts = [".config", ".config/concoord", ".config/concoord/keys"];
    parts.map(|part| fs::metadata(home.path().join(part)).unwrap().uid()).into()
}

#[test]
fn created_key_is_private_and_found_again() {
    let (_home, path) = home();
    let created = KeyStore::load_or_create(&path).unwrap();
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
    assert_eq!(fs::metadata(folder(&path)).unwrap().mode() & 0o777, 0o700);
    assert_eq!(KeyStore::load_or_create(&path).unwrap().ring(), created.ring());
}

#[test]
fn creators_that_start_at_once_end_with_the_same_key() {
    for _ in 0..20 {
        let (home, path) = home();
        let start = Barrier::new(8);
        let create = || {
            start.wait();
            ids(&KeyStore::load_or_create(&path).unwrap())
        };
        let found: Vec<_> = thread::scope(|scope| {
            let creators: Vec<_> = (0..8).map(|_| scope.spawn(create)).collect();
            creators.into_iter().map(|creator| creator.join().unwrap()).collect()
        });
        assert!(found.iter().all(|ids| *ids == found[0]), "{found:?}");
        let files = fs::read_dir(home.path().join(".config/concoord")).unwrap().count();
        assert_eq!(files, 1, "no temporary file stays");
    }
}

#[test]
fn file_that_others_can_read_is_refused_with_the_command_that_helps() {
    let (_home, path) = home();
    KeyStore::load_or_create(&path).unwrap();
    for (mode, is_accepted) in [(0o604, false), (0o602, false), (0o400, true)] {
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        assert_eq!(KeyStore::load(&path).is_ok(), is_accepted, "{mode:o}");
    }
    // Only a file of root may be readable for a group.
    fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
    assert_eq!(KeyStore::load(&path).is_ok(), geteuid().is_root());
    fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
    let refused = KeyStore::load(&path).unwrap_err().to_string();
    assert!(refused.contains("prevent it with `chmod 600`"), "{refused}");
    assert!(refused.ends_with("`defaultMode: 0440` and an `fsGroup`"), "{refused}");
}

#[test]
fn folder_that_another_user_has_planted_is_refused() {
    if lacks(&[Need::Root]) {
        return;
    }
    let (shared, path) = home();
    KeyStore::load_or_create(&path).unwrap();
    fs::set_permissions(&shared, Permissions::from_mode(0o1777)).unwrap();
    chown(shared.path().join(".config"), Some(ANN), None).unwrap();
    assert!(matches!(*KeyStore::load(&path).unwrap_err().problem, Problem::Foreign));
    let ann = User { uid: ANN, ..User::current() };
    assert!(read(&path, &ann).is_ok(), "ann called sudo");
}

#[test]
fn key_that_sudo_creates_belongs_to_the_user_who_called_it() {
    if lacks(&[Need::Root]) {
        return;
    }
    let ann = User { uid: ANN, gid: ANN, name: "ann".into(), home: None };
    let (home, path) = home();
    chown(home.path(), Some(ANN), None).unwrap();
    write(&path, "", &ann, NamedTempFile::persist).unwrap();
    assert_eq!(owners(&home), [ANN; 3]);
    // But not in folders of root, such as /etc.
    let (home, path) = self::home();
    write(&path, "", &ann, NamedTempFile::persist).unwrap();
    assert_eq!(owners(&home), [0; 3]);
}

#[test]
fn file_that_root_edits_keeps_its_owner() {
    if lacks(&[Need::Root]) {
        return;
    }
    let (_home, path) = home();
    KeyStore::load_or_create(&path).unwrap();
    chown(&path, Some(ANN), None).unwrap();
    KeyStore::add(&path, &ClusterKey::generate(), Place::Last).unwrap();
    assert_eq!(fs::metadata(&path).unwrap().uid(), ANN);
}

#[test]
fn key_is_replaced_in_three_steps_and_comments_stay() {
    let (_home, path) = home();
    let mut store = KeyStore::load_or_create(&path).unwrap();
    let (old, new) = (store.ring().primary().clone(), ClusterKey::generate());
    let [old_id, new_id] = [&old, &new].map(|key| key.public().id());
    assert!(!store.reload_if_changed().unwrap());

    KeyStore::add(&path, &new, Place::Last).unwrap();
    assert!(store.reload_if_changed().unwrap());
    assert_eq!(ids(&store), [old_id.as_str(), &new_id]);

    KeyStore::add(&path, &new, Place::First).unwrap();
    assert!(store.reload_if_changed().unwrap());
    assert_eq!(ids(&store), [new_id.as_str(), &old_id]);

    KeyStore::remove(&path, &old.public().id()).unwrap();
    assert!(store.reload_if_changed().unwrap());
    assert_eq!(ids(&store), [new_id]);
    let text = fs::read_to_string(&path).unwrap();
    assert_eq!(text, format!("{HEADER}{}\n", *new.to_text()));

    let error = KeyStore::remove(&path, &new.public().id()).unwrap_err();
    assert!(matches!(*error.problem, Problem::Empty));
    assert_eq!(fs::read_to_string(&path).unwrap(), text);
}

#[test]
fn first_key_of_a_host_can_be_a_copy() {
    let (_home, path) = home();
    let key = ClusterKey::generate();
    KeyStore::add(&path, &key, Place::Last).unwrap();
    assert_eq!(KeyStore::load_or_create(&path).unwrap().ring(), &KeyRing::new(key, vec![]));
}

#[test]
fn keys_that_several_processes_add_at_once_are_all_stored() {
    let (_home, path) = home();
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| KeyStore::add(&path, &ClusterKey::generate(), Place::First).unwrap());
        }
    });
    assert_eq!(ids(&KeyStore::load(&path).unwrap()).len(), 8);
}

#[test]
fn damaged_file_is_reported_once_and_previous_keys_remain() {
    let (_home, path) = home();
    let mut store = KeyStore::load_or_create(&path).unwrap();
    let keys = store.ring().clone();
    let text = fs::read_to_string(&path).unwrap();
    fs::write(&path, format!("{text}hunter2\n")).unwrap();
    let error = store.reload_if_changed().unwrap_err().to_string();
    let reason = format!("line 5: {}", KeyError::OtherText);
    assert_eq!(error, format!("{}: {reason}", path.display()));
    assert!(!store.reload_if_changed().unwrap());
    assert_eq!(store.ring(), &keys);

    fs::remove_file(&path).unwrap();
    assert!(store.reload_if_changed().unwrap_err().is_missing());
    assert!(!store.reload_if_changed().unwrap());
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    assert!(store.reload_if_changed().unwrap());
}

#[test]
fn client_connects_with_a_token_or_as_an_operator() {
    let (home, path) = home();
    let store = KeyStore::load_or_create(&path).unwrap();
    let key = store.ring().primary();
    let operator = Identity::Operator(User::current().name);
    assert_eq!(read_token(&path).unwrap(), Token::sign(key, &operator).unwrap());

    let web = Token::sign(key, &"client web; read *".parse().unwrap()).unwrap();
    let path = home.path().join("web.token");
    let text = format!("# {}\n{}\n", web.claim(), *web.to_text());
    write(&path, &text, &User::current(), NamedTempFile::persist).unwrap();
    assert_eq!(read_token(&path).unwrap(), web);
}

/// Returns the line as editors and shells save it.
fn saved_forms(line: &str) -> [Vec<u8>; 3] {
    let marked = format!("\u{feff}{line} \r\n");
    [
        marked.clone().into(),
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        format!("# A comment.\r\r\t{line}\u{a0}").into(),
    ]
}

#[test]
fn file_that_is_not_utf_8_is_refused_and_not_replaced() {
    let (_home, path) = home();
    let key = KeyStore::load_or_create(&path).unwrap().ring().primary().clone();
    let web = Token::sign(&key, &"client web; read *".parse().unwrap()).unwrap();
    let bytes = [b"# M\xfcller\n", key.to_text().as_bytes()].concat();
    fs::write(&path, &bytes).unwrap();
    let errors = [KeyStore::load_or_create(&path).map(drop), write_token(&path, &web)];
    for error in errors.map(|it| it.unwrap_err().to_string()) {
        assert!(error.contains(path.to_str().unwrap()), "{error}");
        assert!(error.contains("not valid UTF-8"), "{error}");
    }
    assert_eq!(fs::read(&path).unwrap(), bytes);
}

#[test]
fn keys_and_tokens_are_read_however_they_were_saved() {
    let (_home, path) = home();
    let key = KeyStore::load_or_create(&path).unwrap().ring().primary().clone();
    let web = Token::sign(&key, &"client web; read *".parse().unwrap()).unwrap();
    for bytes in saved_forms(&key.to_text()) {
        assert_eq!(read_key(&bytes[..], "input").unwrap(), key);
        fs::write(&path, bytes).unwrap();
        assert!(matches!(*write_token(&path, &web).unwrap_err().problem, Problem::HasKeys));
        KeyStore::add(&path, &ClusterKey::generate(), Place::Last).unwrap();
        assert_eq!(KeyStore::load(&path).unwrap().ring().primary(), &key);
    }
    for bytes in saved_forms(&web.to_text()) {
        fs::write(&path, bytes).unwrap();
        assert_eq!(read_token(&path).unwrap(), web);
        assert!(matches!(*KeyStore::load(&path).unwrap_err().problem, Problem::HasToken));
    }
}

#[test]
fn text_around_a_token_is_reported_without_the_token() {
    let (_home, path) = home();
    let store = KeyStore::load_or_create(&path).unwrap();
    let token = Token::sign(store.ring().primary(), &Identity::Replica).unwrap().to_text();
    for form in ["\"{}\"", "Bearer {}", "TOKEN={}"] {
        fs::write(&path, form.replace("{}", &token)).unwrap();
        let error = read_token(&path).unwrap_err().to_string();
        assert!(error.contains("must start with concoord-token- or concoord-key-"), "{error}");
        assert!(!contains_secret(&error));
    }
}

#[test]
fn file_that_cannot_be_created_is_reported_with_the_options_for_another() {
    let (_home, path) = home();
    KeyStore::load_or_create(&path).unwrap();
    let error = KeyStore::load_or_create(&path.join("keys")).unwrap_err().to_string();
    assert!(error.ends_with("with --key or CONCOORD_KEY_FILE"), "{error}");
}

#[test]
fn folder_is_called_a_folder() {
    let (home, _) = home();
    assert!(read_token(home.path()).unwrap_err().to_string().contains("this is a folder"));
}
