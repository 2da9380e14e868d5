//! `concoord classes`: lists the classes of a cluster and their code.

mod source_folder;

use std::path::PathBuf;
use std::time::Duration;

use concoord::{Client, Options as ClientOptions};
use concoord_core::builtin::counter;
use concoord_protocol::classes::{ClassKind, ClassList, ClassSummary};
use concoord_protocol::code::Code;
use concoord_protocol::fingerprint::{RULE, marked_class};
use serde_json::{Map, Value as Json, json};

use crate::cluster_classes;
use crate::commands::upgrade::CLASS_PART;
use crate::exit::{EXIT_CODES, Exit, Failure};
use crate::options::cluster::ClusterOptions;
use crate::options::parse::seconds;
use crate::output::{grouped, note, say_result, table};

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Write the stored source files to this folder; files that differ are not replaced
    #[arg(long, value_name = "FOLDER")]
    write: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// How long to wait for each reply
    #[arg(long, value_parser = seconds, value_name = "DURATION", default_value = "10s")]
    timeout: Duration,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let timeout = options.timeout;
    let client_options = ClientOptions { timeout, ..ClientOptions::default() };
    let client = Client::connect(&options.cluster.bootstrap(), client_options)?;
    let mut list = cluster_classes::list(&client, true)?;
    // The user has not chosen the default class of a folder.
    if options.cluster.open_folder().is_some() && list.default_class == counter::CLASS {
        list.default_class.clear();
    }
    let code = match cluster_classes::code(&client) {
        // A token may list the classes, but not read their code.
        Err(Failure { exit: Exit::Refused, message }) if options.write.is_none() => {
            note(format!("The code is not shown: {message}"));
            None
        }
        code => Some(code?),
    };
    if let Some((folder, code)) = options.write.as_ref().zip(code.as_ref()) {
        let files = code.python_files();
        source_folder::write(folder, &files)?;
        note(format!("{} has the stored files ({}).", folder.display(), files.len()));
    }
    say_result(options.json, &to_json(&list, code.as_ref()), &to_text(&list, code.as_ref()));
    Ok(())
}

const fn kind_name(kind: ClassKind) -> &'static str {
    match kind {
        ClassKind::BuiltIn => "built-in",
        ClassKind::Embedded => "embedded",
        ClassKind::Hosted => "hosted",
    }
}

/// Returns Python, the files and the packages, each with its version or digest.
fn versions(code: &Code) -> impl Iterator<Item = (&str, &str)> {
    let is_other = |name: &str| name.starts_with(CLASS_PART) || marked_class(name).is_some();
    code.fingerprint.parts().filter(move |(name, _)| !is_other(name) && *name != RULE)
}

fn to_json(list: &ClassList, code: Option<&Code>) -> Json {
    let classes = list.classes.iter().map(|ClassSummary { name, kind, objects, former_names }| {
        json!({
            "name": name,
            "kind": kind_name(*kind),
            "default": *name == list.default_class,
            "objects": objects,
            "former_names": former_names,
        })
    });
    let versions =
        |code| Map::from_iter(versions(code).map(|(name, version)| (name.into(), version.into())));
    json!({
        "classes": classes.collect::<Json>(),
        "registered": list.registered.iter().map(|it| it.class.as_str()).collect::<Json>(),
        "code": code.map(versions),
        "packages": code.map(|code| code.fingerprint.package_rule().to_string()),
    })
}

fn to_text(list: &ClassList, code: Option<&Code>) -> String {
    let mut rows = vec![["CLASS", "KIND", "OBJECTS", "FORMER NAMES"].map(String::from).to_vec()];
    for ClassSummary { name, kind, objects, former_names } in &list.classes {
        let is_default = *name == list.default_class;
        if *kind != ClassKind::BuiltIn || *objects > 0 || is_default {
            let kind = format!("{}{}", kind_name(*kind), if is_default { ", default" } else { "" });
            rows.push(vec![name.clone(), kind, grouped(*objects), former_names.join(", ")]);
        }
    }
    let mut text = table(&rows) + "\nBuilt-in classes without objects are not shown.";
    for class in list.registered.iter().map(|interface| &interface.class) {
        text += &format!("\nA replica has a new {class}: `concoord upgrade {class}` installs it.");
    }
    if let Some(code) = code.filter(|code| !code.is_empty()) {
        let rows = [("CODE", "VERSION")].into_iter().chain(versions(code));
        let rows = Vec::from_iter(rows.map(|(name, version)| vec![name.into(), version.into()]));
        let rule = code.fingerprint.package_rule();
        text += &format!("\n\n{}\nRule for packages: {rule}", table(&rows));
    }
    text
}
