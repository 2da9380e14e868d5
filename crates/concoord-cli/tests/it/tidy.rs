//! Checks of the repository: documentation, dependencies and module boundaries.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

pub(crate) fn text(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Paths of the repository between backquotes.
fn paths(text: &str) -> impl Iterator<Item = &str> {
    let quoted = text.split('`').skip(1).step_by(2);
    quoted.filter(|word| !word.contains([' ', '\n', ':']) && is_ours(word))
}

fn is_ours(word: &str) -> bool {
    let top = word.split('/').next().unwrap_or_default();
    ["crates", "docs", "python", "scripts", "benches", "tests", ".ci"].contains(&top)
}

/// The files to which links lead, without other sites and anchors.
fn links(text: &str) -> impl Iterator<Item = &str> {
    let targets = text.split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next());
    targets.filter(|target| !target.contains("://"))
}

/// All files below these folders whose names end like this.
pub(crate) fn files(folders: &[&str], ending: &str) -> Vec<String> {
    let mut folders: Vec<_> = folders.iter().map(|folder| (*folder).to_owned()).collect();
    let mut files = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(root().join(&folder)).unwrap() {
            let entry = entry.unwrap();
            let path = format!("{folder}/{}", entry.file_name().to_str().unwrap());
            let of_its_kind =
                if entry.file_type().unwrap().is_dir() { &mut folders } else { &mut files };
            of_its_kind.push(path);
        }
    }
    files.retain(|file| file.ends_with(ending));
    files
}

/// All documentation pages.
fn pages() -> Vec<String> {
    let mut pages = files(&["docs", "examples"], ".md");
    let top = ["README", "ARCHITECTURE", "CONTRIBUTING", "CHANGELOG", "SECURITY"];
    pages.extend(top.map(|name| format!("{name}.md")));
    pages
}

#[test]
fn pages_mention_only_existing_paths() {
    assert!(paths(&text("ARCHITECTURE.md")).count() > 10);
    for page in pages() {
        let text = text(&page);
        let absent: Vec<_> = paths(&text).filter(|path| !root().join(path).exists()).collect();
        assert!(absent.is_empty(), "{page} mentions missing paths: {absent:?}");
    }
}

#[test]
fn links_lead_to_existing_files() {
    for page in pages() {
        let text = text(&page);
        let folder = root().join(&page).parent().map(Path::to_owned).unwrap_or_default();
        let dead: Vec<_> = links(&text).filter(|link| !folder.join(link).exists()).collect();
        assert!(dead.is_empty(), "{page} has dead links: {dead:?}");
    }
}

#[test]
fn core_depends_on_no_runtime_and_no_random_source() {
    let manifest = text("crates/concoord-core/Cargo.toml");
    let dependencies = manifest.split("[dependencies]").nth(1).expect("the core has dependencies");
    let dependencies = dependencies.split("\n[").next().unwrap_or_default();
    for banned in ["tokio", "mio", "rand", "getrandom", "socket2", "rustix"] {
        let named = dependencies
            .lines()
            .find(|line| line.split(['.', '=', ' ']).next().is_some_and(|name| name == banned));
        assert_eq!(named, None, "the core must stay deterministic");
    }
}

#[test]
fn only_one_file_names_the_consensus_library() {
    let mut files = files(&["crates/concoord-core/src"], ".rs");
    files.retain(|file| !file.contains("src/raft") && text(file).contains("raft_rs::"));
    assert!(files.is_empty(), "{files:?}");
}

#[test]
fn only_one_crate_uses_facilities_of_linux() {
    let names = "/proc/ \"/proc\" /sys/ os::linux target_os eventfd epoll pidfd prctl personality \
        set_parent_process_death_signal set_child_subreaper setpriority abstract_name \
        socket_peercred SocketFlags NOSIGNAL CMSG_CLOEXEC fallocate OFlags::DIRECT O_DIRECT \
        setpipe_size tcp_user_timeout Boottime";
    let mut files = [files(&["crates"], ".rs"), files(&["crates", "python"], ".py")].concat();
    let exempt = ["crates/concoord-os/", "/tests", "/benches/"];
    files.retain(|file| !exempt.iter().any(|part| file.contains(part)));
    assert!(files.len() > 100);
    for file in files {
        let text = text(&file);
        let found: Vec<_> = names.split(' ').filter(|name| text.contains(name)).collect();
        assert!(found.is_empty(), "{file} uses {found:?}: move that to crates/concoord-os");
    }
}

/// The modules of a crate, such as `crate::net::clients`, each with the others that it names.
fn imports(crate_name: &str) -> BTreeMap<String, BTreeSet<String>> {
    let folder = format!("crates/{crate_name}/src");
    let mut sources = BTreeMap::new();
    for file in files(&[&folder], ".rs").iter().filter(|file| !file.contains("/tests/")) {
        let path = file[folder.len()..].trim_end_matches(".rs").trim_end_matches("/lib");
        let text = text(file);
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap().lines();
        let code: Vec<_> = code.map(|line| line.split("//").next().unwrap()).collect();
        sources.insert(format!("crate{}", path.replace('/', "::")), code.join("\n"));
    }
    let parent = |path: &str| Some(path.rsplit_once("::")?.0.to_owned());
    let mut imports = BTreeMap::new();
    for (module, code) in &sources {
        let mut named = BTreeSet::new();
        for path in paths_in_code(code) {
            let mut path = match path.split_once("::") {
                Some(("crate", _)) => path,
                Some(("super", rest)) => {
                    format!("{}::{rest}", parent(module).as_ref().unwrap_or(module))
                }
                Some(("self", rest)) => format!("{module}::{rest}"),
                _ => format!("{module}::{path}"),
            };
            while !sources.contains_key(&path) {
                path = parent(&path).unwrap();
            }
            named.insert(path);
        }
        named.remove(module);
        imports.insert(module.clone(), named);
    }
    imports
}

/// The paths in Rust code. `a::{b, c}` counts as `a::b` and `a::c`.
fn paths_in_code(code: &str) -> Vec<String> {
    let is_other = |it: char| !it.is_alphanumeric() && !"_:".contains(it);
    let mut paths = Vec::new();
    let mut prefixes: Vec<String> = Vec::new();
    for piece in code.split_inclusive(is_other) {
        let word = piece.trim_end_matches(is_other);
        let path = format!("{}{word}", prefixes.last().map_or("", String::as_str));
        if piece.ends_with("::{") {
            prefixes.push(path);
            continue;
        }
        if !word.is_empty() && path.contains("::") {
            paths.push(path);
        }
        if piece.ends_with('}') {
            prefixes.pop();
        }
    }
    paths
}

#[test]
fn files_of_a_crate_import_each_other_in_no_cycle() {
    assert!(imports("concoord-server")["crate::net::endpoint"].contains("crate::node::run_error"));
    assert!(
        imports("concoord-cli")["crate::commands::snapshot"].contains("crate::commands::replica")
    );
    assert!(imports("concoord-core")["crate::replica::peers"].contains("crate::replica::base"));
    for root in files(&["crates"], "/src/lib.rs") {
        let crate_name = root.split('/').nth(1).unwrap();
        let mut left = imports(crate_name);
        // Tests have hooks in the files that they make fail.
        left.retain(|module, _| {
            (crate_name, module.as_str()) != ("concoord-sqlite", "crate::faults")
        });
        if !["concoord-server", "concoord-cli"].contains(&crate_name) {
            // Here a module may use the types of the modules that it is a part of.
            for (module, named) in &mut left {
                named.retain(|other| !module.starts_with(&format!("{other}::")));
            }
        }
        // Take away each module that imports none of the others, or that none of them imports. Only
        // cycles remain.
        loop {
            let before = left.clone();
            left.retain(|module, named| {
                named.retain(|other| before.contains_key(other));
                !named.is_empty() && before.values().any(|named| named.contains(module))
            });
            if left == before {
                break;
            }
        }
        assert!(left.is_empty(), "{crate_name} has a cycle: {left:#?}");
    }
}

#[test]
fn no_module_is_included_by_path() {
    for file in files(&["crates", "fuzz/fuzz_targets", "benches/compare/src"], ".rs") {
        assert!(!text(&file).lines().any(|line| line.trim_start().starts_with("#[path")), "{file}");
    }
}

#[test]
fn code_of_old_cluster_versions_has_one_folder_in_each_crate() {
    let sources = files(&["crates"], ".rs");
    assert!(sources.iter().any(|file| file.contains("/src/old_versions/")));
    for file in sources.iter().filter(|file| file.contains("/src/")) {
        if file.contains("/src/old_versions/") {
            continue;
        }
        let text = text(file);
        for module in ["mod version1", "mod version2", "mod version3"] {
            assert!(!text.contains(module), "{file} has `{module}`: move it to src/old_versions");
        }
    }
}

/// The modules in which each statement states one fact. A name covers its file and its folder.
const PLAIN_MODULES: &[&str] = &[
    "crates/concoord-core/src/journal",
    "crates/concoord-core/src/replica/health",
    "crates/concoord-core/src/replica/requests",
    "crates/concoord-core/src/replica/space",
    "crates/concoord-driver/src",
    "crates/concoord-pickle/src/outline",
];

/// Returns the statements that assign several values at once, or hide a condition in an `Option`.
fn packed_statements(source: &str) -> Vec<String> {
    let code: Vec<_> = source.lines().map(|line| line.split("//").next().unwrap()).collect();
    let code = code.join("\n");
    let mut packed = Vec::new();
    for statement in code.split(';') {
        // Without white space, a pattern is found even if it takes several lines.
        let dense: String = statement.split_whitespace().collect();
        let hides_condition =
            [".filter(|_|", ".then_some(", ".then(||"].iter().any(|it| dense.contains(it));
        if hides_condition || assigns_tuple(&dense) {
            packed.push(statement.trim().to_owned());
        }
    }
    packed
}

/// Whether code without white space has `(a,b)=(x,y)` or `(a,b)=Default::default()`.
fn assigns_tuple(dense: &str) -> bool {
    dense.match_indices(")=").any(|(at, _)| {
        let value = &dense[at + 2..];
        let is_packed = value.starts_with('(') || value.starts_with("Default::default()");
        let is_pair = dense[..at].rsplit(['=', '{']).next().unwrap().contains(',');
        is_packed && is_pair
    })
}

#[test]
fn packed_statements_are_recognized() {
    for packed in [
        "let (a, mut b) =\n    (x, y);",
        "(self.a, self.b) = (x, y);",
        "let (a, b) = Default::default();",
        "let a = b\n    .filter(|_| c);",
        "a.extend(b.then_some(c));",
    ] {
        assert_eq!(packed_statements(packed).len(), 1, "{packed}");
    }
    for plain in ["let (a, b) = pair();", "if f(a, b) == (x, y) {}", "a.filter(|(_, b)| *b);"] {
        assert!(packed_statements(plain).is_empty(), "{plain}");
    }
}

#[test]
fn each_statement_states_one_fact() {
    for module in PLAIN_MODULES {
        let mut sources = vec![format!("{module}.rs")];
        if root().join(module).is_dir() {
            sources.extend(files(&[module], ".rs"));
        }
        for file in sources.iter().filter(|file| root().join(file).exists()) {
            let packed = packed_statements(&text(file));
            assert!(
                packed.is_empty(),
                "{file}: use `if`, and one `let` for each value: {packed:#?}"
            );
        }
    }
}

/// ARCHITECTURE.md has a table with a row for each layer of the driver, from the top down.
#[test]
fn driver_uses_only_lower_layers() {
    let page = text("ARCHITECTURE.md");
    let table = page.split("\n\n").find(|it| it.starts_with("| driver |")).unwrap();
    let layers: Vec<_> = table.lines().filter_map(|row| row.split('|').nth(1)).collect();
    let row_of = |module: &str| {
        // A module in `old_versions` counts as a part of the layer of the same name.
        let top = module.split("::").skip(1).find(|name| *name != "old_versions").unwrap();
        let row = layers.iter().position(|names| names.contains(&format!("[{top}]")));
        row.unwrap_or_else(|| panic!("ARCHITECTURE.md has no row for {top}"))
    };
    for (module, named) in imports("concoord-driver").iter().filter(|it| it.0 != "crate") {
        for other in named.iter().filter(|other| *other != "crate") {
            assert!(row_of(module) <= row_of(other), "{module} uses {other}");
        }
    }
}

/// The types of its cells keep Python from running while one is locked. These words would bypass them.
#[test]
fn driver_locks_its_state_only_in_cells() {
    let folder = "crates/concoord-driver/src";
    let mut sources = files(&[folder], ".rs");
    // The mutex of the worker holds only its socket, until the driver starts.
    sources.retain(|file| *file != format!("{folder}/worker.rs"));
    assert!(text(&format!("{folder}/python/cells.rs")).contains("Mutex"));
    for file in sources.iter().filter(|file| !file.ends_with("/cells.rs")) {
        for word in ["Mutex", "RwLock", "RefCell", "Python::attach", "Python::try_attach"] {
            assert!(!text(file).contains(word), "{file} has {word}");
        }
    }
}

#[test]
fn exit_codes_are_documented() {
    let page = text("docs/reference/cli.md");
    for code in (0..=15).chain([126, 127, 130]) {
        assert!(page.contains(&format!("\n{code:3}  ")), "{code}");
    }
}

#[test]
fn each_published_crate_has_the_license() {
    for manifest in files(&["crates"], "Cargo.toml") {
        let license = root().join(&manifest).with_file_name("LICENSE");
        assert!(license.exists() || text(&manifest).contains("publish = false"), "{manifest}");
    }
}
