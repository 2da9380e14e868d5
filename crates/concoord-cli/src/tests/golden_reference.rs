//! Generates `docs/reference/cli.md` from the help texts, and tests that the page is up to date.

use std::collections::BTreeMap;
use std::{env, fs};

use clap::{Arg, Command, CommandFactory};

use crate::Program;
use crate::exit::EXIT_CODES;
use crate::general_help::TOPICS;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/cli.md");
const UPDATE: &str = "UPDATE_GOLDENFILES=1 cargo test --workspace --lib golden";

const INTRODUCTION: &str = "\
# The command line

This page has the text of `concoord --help`, which applies to all commands, and then the text of
`concoord COMMAND --help` for each command. The options of a command also apply to its subcommands.
[Export and JSON formats](export.md#json-output-of-commands) describes the output of `--json`.";

/// An option that at least this many commands share is described once, at the top of the page.
const COMMON_USES_MIN: usize = 6;

/// The length of a line, without the indentation of a list item.
const WIDTH: usize = 118;

#[test]
fn reference_of_the_command_line_is_up_to_date() {
    let page = page();
    if env::var_os("UPDATE_GOLDENFILES").is_some() {
        fs::write(PAGE, &page).unwrap();
    }
    let is_current = fs::read_to_string(PAGE).unwrap() == page;
    assert!(is_current, "docs/reference/cli.md differs from the help texts. Run: {UPDATE}");
}

fn page() -> String {
    let mut program = Program::command();
    program.build();
    let commands = commands_below(&program);
    let options = commands.iter().flat_map(|(_, all)| all).filter(|it| !it.is_positional());
    let options: Vec<String> = options.copied().map(list_item).collect();

    let mut anchors = BTreeMap::new();
    let mut common = Vec::new();
    for item in &options {
        let is_common = options.iter().filter(|it| *it == item).count() >= COMMON_USES_MIN;
        if is_common && anchors.insert(item.clone(), "common-options".to_owned()).is_none() {
            common.push(item.as_str());
        }
    }

    let mut blocks = vec![
        INTRODUCTION.to_owned(),
        format!("<!-- Generated. Edit the help texts, and run: {UPDATE} -->"),
    ];
    blocks.extend(TOPICS.map(|(heading, text)| format!("## {heading}\n\n{text}")));
    let (heading, codes) = EXIT_CODES.split_once(":\n").unwrap();
    blocks.push(format!("## {heading}\n\n```text\n{codes}\n```"));
    blocks.push(format!("## Common options\n\n{}", common.join("\n")));
    for (command, arguments) in &commands {
        blocks.extend(section(command, arguments, &mut anchors));
    }
    blocks.retain(|block| !block.is_empty());
    blocks.join("\n\n") + "\n"
}

/// Returns the visible commands at any depth, each with the arguments that it does not inherit.
fn commands_below(parent: &Command) -> Vec<(&Command, Vec<&Arg>)> {
    let mut commands = Vec::new();
    for command in parent.get_subcommands().filter(|it| !it.is_hide_set()) {
        let own = command.get_arguments().filter(|argument| {
            // This also leaves out `--help`.
            let is_inherited = parent.get_arguments().any(|it| it.get_id() == argument.get_id());
            !is_inherited && !argument.is_hide_set()
        });
        commands.push((command, own.collect()));
        commands.extend(commands_below(command));
    }
    commands
}

/// Returns the paragraphs about one command. `anchors` has the section of each option that is
/// already described. Such an option gets only a link.
fn section(
    command: &Command,
    arguments: &[&Arg],
    anchors: &mut BTreeMap<String, String>,
) -> Vec<String> {
    let name = command.get_bin_name().unwrap();
    let mut blocks = vec![format!("{} {name}", "#".repeat(name.split(' ').count()))];
    if arguments.iter().any(|it| it.is_positional() || it.is_required_set()) {
        let usage = command.clone().render_usage().to_string();
        blocks.push(format!("`{}`", usage.trim_start_matches("Usage: ").replace(" [OPTIONS]", "")));
    }
    let about = command.get_long_about().or_else(|| command.get_about()).unwrap().to_string();
    blocks.extend(about.split("\n\n").map(|it| wrapped(&markdown(it), "\n")));

    let mut items = Vec::new();
    let mut shared: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for argument in arguments {
        let item = list_item(argument);
        if let (Some(long), Some(anchor)) = (argument.get_long(), anchors.get(&item)) {
            shared.entry(anchor.clone()).or_default().push(format!("`--{long}`"));
            continue;
        }
        anchors.insert(item.clone(), name.replace(' ', "-"));
        items.push(item);
    }
    blocks.push(items.join("\n"));
    let links: Vec<String> =
        shared.iter().map(|(anchor, names)| format!("[{}](#{anchor})", names.join(", "))).collect();
    if !links.is_empty() {
        blocks.push(wrapped(&format!("Shared options: {}.", links.join(", ")), "\n"));
    }
    // What follows the long help replaces this text, and is a list of exit codes.
    if let (Some(text), None) = (command.get_after_help(), command.get_after_long_help()) {
        blocks.push(format!("```text\n{text}\n```"));
    }
    if let Some(script) = crate::examples::script(name) {
        blocks.push(format!("```sh\n{script}\n```"));
    }
    blocks
}

/// Describes an argument with its possible values and its default.
fn list_item(argument: &Arg) -> String {
    let help = argument.get_long_help().or_else(|| argument.get_help());
    let help = help.unwrap_or_else(|| panic!("{argument} has no help")).to_string();
    let mut parts = Vec::new();
    for paragraph in help.split("\n\n") {
        match paragraph.strip_suffix(']').and_then(|it| it.split_once(" [default: ")) {
            Some((text, default)) => parts.extend([text.to_owned(), format!("Default: {default}")]),
            None => parts.push(paragraph.to_owned()),
        }
    }
    let mut plain_values = Vec::new();
    for value in argument.get_possible_values() {
        match value.get_help() {
            Some(text) => parts.push(format!("`{}`: {text}", value.get_name())),
            None => plain_values.push(format!("`{}`", value.get_name())),
        }
    }
    if !plain_values.is_empty() {
        parts.push(format!("Values: {}", plain_values.join(", ")));
    }
    if let [default] = argument.get_default_values()
        && argument.get_action().takes_values()
        && !argument.is_hide_default_value_set()
    {
        parts.push(format!("Default: `{}`", default.to_string_lossy()));
    }
    let short = argument.get_short().map(|letter| format!("-{letter}, ")).unwrap_or_default();
    let sentences: Vec<String> = parts.iter().map(String::as_str).map(markdown).collect();
    wrapped(&format!("- `{short}{argument}`: {}", sentences.join(" ")), "\n  ")
}

/// Marks options, variables and paths in a help text as code, and ends it with a full stop.
fn markdown(text: &str) -> String {
    let mut words = Vec::new();
    let mut is_in_code = false;
    for word in text.split(' ') {
        let bare = word.trim_end_matches(['.', ',', ';', ':']);
        let is_code = bare.starts_with('-') || bare.contains(['_', '*', '$', '/', '<', '[']);
        if is_code && !is_in_code && !word.contains('`') {
            words.push(format!("`{bare}`{}", &word[bare.len()..]));
        } else {
            words.push(word.to_owned());
        }
        is_in_code ^= word.matches('`').count() == 1;
    }
    format!("{}.", words.join(" ").trim_end_matches('.'))
}

/// Breaks a paragraph into lines, but not before a word that Markdown could take for a list marker.
fn wrapped(mut text: &str, line_break: &str) -> String {
    let mut lines = Vec::new();
    while text.len() > WIDTH {
        let found = text.rmatch_indices(' ').find(|&(at, _)| {
            at <= WIDTH && text[at + 1..].starts_with(|it: char| it.is_alphabetic() || it == '`')
        });
        let Some((at, _)) = found else { break };
        lines.push(&text[..at]);
        text = &text[at + 1..];
    }
    lines.push(text);
    lines.join(line_break)
}
