//! The rules for the structure of the core.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The modules of the core. Each one imports only from those before it.
const LAYERS: &[&str] = &[
    "error",
    "state_tree",
    "object",
    "classes",
    "builtin",
    "format::entry",
    "format::durable",
    "format::wal",
    "format::snapshot_file",
    "format::upload",
    "format",
    "raft",
    "reconcile",
    "peer",
    "machine",
    "replica::events",
    "replica::readiness",
    "replica::base",
    "replica::awaiting",
    "replica::witness",
    "replica::peer_problems",
    "replica::worker_lag",
    "replica::space",
    "replica::requests",
    "replica::peers",
    "replica::membership",
    "replica::snapshots",
    "replica::health",
    "replica::upgrades",
    "replica",
    "journal",
];

/// The components of a replica, which see only [`LAYERS`] up to `space`, and never each other.
const COMPONENTS: [&str; 6] = [
    "replica::requests",
    "replica::peers",
    "replica::membership",
    "replica::snapshots",
    "replica::health",
    "replica::upgrades",
];

/// The modules in the folder `old_versions`, each with the layer of which it counts as a part.
const OLD_VERSIONS: [(&str, &str); 5] = [
    ("old_versions::builtin", "builtin"),
    ("old_versions::machine", "machine"),
    ("old_versions::zones", "machine"),
    ("old_versions::peers", "replica::peers"),
    ("old_versions::snapshots", "replica::snapshots"),
];

/// The files that name a cluster version outside of the folder `old_versions`, by crate. Each one
/// only selects an implementation or a format.
const SELECTING_BY_VERSION: [(&str, &[&str]); 2] = [
    (
        "concoord-core",
        &["builtin.rs", "machine/encoding.rs", "replica/start.rs", "replica/upgrades.rs"],
    ),
    (
        "concoord-server",
        &[
            "hosting/worker_switch/attempt.rs",
            "hosting/worker_switch.rs",
            "net/snapshot_bytes.rs",
            "storage/backup_file.rs",
        ],
    ),
];

/// Returns the path of each source file below `src`, and its code without comments and tests.
fn sources() -> Vec<(PathBuf, String)> {
    sources_of("concoord-core")
}

fn sources_of(package: &str) -> Vec<(PathBuf, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name(package).join("src");
    let mut folders = vec![root.clone()];
    let mut sources = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }
            let text = fs::read_to_string(&path).unwrap();
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
            let code = code.lines().map(|line| line.split("//").next().unwrap());
            let path = path.strip_prefix(&root).unwrap().to_owned();
            sources.push((path, code.collect::<Vec<_>>().join("\n")));
        }
    }
    let is_test = |path: &Path| path.iter().any(|part| part == "tests");
    let lists_modules = |path: &Path| path == "lib.rs" || path == "old_versions.rs";
    sources.retain(|(path, _)| !is_test(path) && !lists_modules(path));
    assert!(sources.len() > 30);
    sources
}

/// Returns the layer that the file belongs to.
fn module(path: &Path) -> &'static str {
    layer_of(&path.with_extension("").to_str().unwrap().replace('/', "::"))
}

/// Returns the innermost layer in a path such as `replica::base::Phase`.
fn layer_of(path: &str) -> &'static str {
    let is_word = |character: char| character.is_alphanumeric() || character == '_';
    let contains =
        |layer: &&str| path.strip_prefix(layer).is_some_and(|rest| !rest.starts_with(is_word));
    if let Some((_, served)) = OLD_VERSIONS.iter().find(|(module, _)| contains(module)) {
        return served;
    }
    let layer = LAYERS.iter().copied().find(contains);
    layer.unwrap_or_else(|| panic!("add the module of {path:.40} to LAYERS"))
}

/// Returns the fields of the struct that has the name of this module.
fn fields(module: &str) -> Vec<String> {
    let file = Path::new(&module.replace("::", "/")).with_extension("rs");
    let (_, code) = sources().into_iter().find(|(path, _)| *path == file).unwrap();
    let start = format!("struct {} {{", module.rsplit("::").next().unwrap());
    let mut lines = code.lines();
    lines.find(|line| line.to_lowercase().ends_with(&start)).expect("the struct exists");
    let body = lines.take_while(|line| *line != "}");
    body.filter(|line| line.contains(": ")).map(|line| line.trim().to_owned()).collect()
}

fn layer(module: &str) -> usize {
    LAYERS.iter().position(|layer| *layer == module).unwrap()
}

#[test]
fn modules_import_only_from_lower_ones() {
    for (path, code) in sources() {
        let user = module(&path);
        for import in code.split("crate::").skip(1) {
            let used = layer_of(import);
            let is_sibling =
                COMPONENTS.contains(&user) && COMPONENTS.contains(&used) && user != used;
            assert!(
                user == used || layer(used) < layer(user) && !is_sibling,
                "{} must not use crate::{used}",
                path.display()
            );
        }
    }
}

#[test]
fn code_of_old_versions_is_imported_only_by_the_layer_that_it_serves() {
    for (path, code) in sources() {
        for import in code.split("crate::").skip(1).filter(|it| it.starts_with("old_versions")) {
            assert_eq!(layer_of(import), module(&path), "{}", path.display());
        }
        // This would bypass the check of the layers.
        if path.starts_with("old_versions") {
            let leaves_layer = if path.iter().count() == 2 { "super::" } else { "super::super" };
            assert!(!code.contains(leaves_layer), "{}: use `crate::`", path.display());
        }
    }
}

/// Most modules of the machine and the replica are visible in the crate only for `old_versions`.
#[test]
fn other_layers_do_not_import_the_inner_modules_of_the_machine_or_the_replica() {
    let shared = ["machine::event_state", "machine::saved_objects", "machine::session"];
    for (path, code) in sources() {
        for import in code.split("crate::").skip(1) {
            let Some((top, rest)) = import.split_once("::") else { continue };
            let is_inner = ["machine", "replica"].contains(&top)
                && rest.starts_with(char::is_lowercase)
                && !rest.starts_with("check_registered")
                && !shared.iter().any(|module| import.starts_with(module));
            assert!(
                !is_inner || module(&path).starts_with(top),
                "{}: {import:.40}",
                path.display()
            );
        }
    }
}

#[test]
fn only_the_files_of_the_replica_name_it_and_the_whole_base() {
    for (path, code) in sources() {
        let layer = module(&path);
        let has = |name| code.split(|it: char| !it.is_alphanumeric()).any(|word| word == name);
        assert!(layer == "replica" || !code.contains("impl Replica "), "{}", path.display());
        if COMPONENTS.contains(&layer) || ["replica::witness", "replica::space"].contains(&layer) {
            assert!(!has("Replica") && !has("Base"), "{}: borrow less", path.display());
            // This would bypass the check of the layers.
            let leaves_component =
                if path.iter().count() == 2 { "super::" } else { "super::super" };
            assert!(!code.contains(leaves_component), "{}: use `crate::`", path.display());
        }
    }
}

#[test]
fn only_requests_and_snapshots_borrow_the_consensus_or_the_machine_mutably() {
    let borrows = ["&mut Consensus", "&mut Machine", "Proposing", "Capturing"];
    for (path, code) in sources().into_iter().filter(|(path, _)| COMPONENTS.contains(&module(path)))
    {
        let may_borrow = ["replica::requests", "replica::snapshots"].contains(&module(&path));
        for borrow in borrows.into_iter().filter(|_| !may_borrow).chain(["&mut Liveness"]) {
            assert!(!code.contains(borrow), "{}: {borrow}", path.display());
        }
    }
}

#[test]
fn components_change_the_machine_only_to_number_requests_and_to_take_changes() {
    let sources = sources();
    let (_, machine) = sources.iter().find(|(path, _)| path == Path::new("machine.rs")).unwrap();
    let dense = machine.split_whitespace().collect::<String>();
    let mut changing: Vec<_> =
        dense.split("(&mutself").map(|it| it.rsplit("fn").next().unwrap()).collect();
    changing
        .retain(|name| !["next_number", "hosted_read", "checkpoint", "take_staged"].contains(name));
    assert!(changing.contains(&"replace_view"));
    for (path, code) in sources.iter().filter(|(path, _)| COMPONENTS.contains(&module(path))) {
        let code = code.split_whitespace().collect::<String>();
        for name in &changing {
            assert!(!code.contains(&format!("machine.{name}(")), "{}: {name}", path.display());
        }
    }
}

#[test]
fn rules_of_version_1_are_in_their_own_modules() {
    for (package, selecting) in SELECTING_BY_VERSION {
        let mut sources = sources_of(package);
        sources.retain(|(path, code)| {
            !path.starts_with("old_versions")
                && ["Version::V1", "Version::V2", "has_store()"]
                    .iter()
                    .any(|text| code.contains(text))
        });
        let mut found: Vec<_> = sources.iter().map(|(path, _)| path.as_path()).collect();
        found.sort();
        assert_eq!(found, selecting.iter().map(Path::new).collect::<Vec<_>>(), "{package}");
    }
}

#[test]
fn one_place_reports_the_contacts() {
    let places = sources().into_iter().map(|(_, code)| code.matches("Action::Contacts").count());
    assert_eq!(places.sum::<usize>(), 1);
}

#[test]
fn replica_has_at_most_ten_fields() {
    assert!(fields("replica").len() <= 10);
}

#[test]
fn replica_and_components_have_only_private_fields() {
    let others = ["replica", "replica::health::verdicts", "replica::health::copies"];
    for module in COMPONENTS.into_iter().chain(others) {
        for field in fields(module) {
            assert!(!field.starts_with("pub ") && !field.starts_with("pub("), "{module}: {field}");
        }
    }
}

#[test]
fn only_the_replica_sets_the_phase_and_the_clock() {
    for (path, code) in sources() {
        for call in [".set_phase(", "clock.tick(", "clock.advance(", "clock.advance_log_time("] {
            assert!(
                !code.contains(call) || module(&path) == "replica",
                "{}: {call}",
                path.display()
            );
        }
    }
}

#[test]
fn names_of_public_types_are_unique() {
    let mut types: BTreeMap<String, PathBuf> = BTreeMap::new();
    for (path, code) in sources() {
        for line in code.lines() {
            let mut words = line.split(|character: char| !character.is_alphanumeric());
            let is_type = |word: &str| matches!(word, "struct" | "enum" | "trait");
            if !line.trim_start().starts_with("pub") || !words.any(is_type) {
                continue;
            }
            let name = words.next().unwrap().to_owned();
            if let Some(other) = types.insert(name.clone(), path.clone()) {
                panic!("{name} is in {} and in {}", other.display(), path.display());
            }
        }
    }
}

#[test]
fn decisions_are_not_texts() {
    for (path, code) in sources() {
        // Without white space, a type is found even if it takes several lines.
        let dense = code.split_whitespace().collect::<String>().replace(",>", ">");
        for text in ["String", "&'staticstr"] {
            let rest = dense
                .replace(&format!("Map<String,{text}>"), "")
                .replace("Map<SessionId,String>", "");
            assert!(!rest.contains(&format!(",{text}>")), "{}: use an error type", path.display());
        }
        // These functions return the text of a date or a number, which is data.
        if path.starts_with("value/spelling") {
            continue;
        }
        // A public field may contain an optional text as data, such as a domain name.
        for line in code.lines().filter(|line| line.contains("Option<String>")) {
            let is_public_field = line.trim_start().starts_with("pub ") && !line.contains("fn ");
            assert!(is_public_field, "{}: use an enum in {line}", path.display());
        }
    }
}
