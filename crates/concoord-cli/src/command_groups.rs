//! Sorts the commands under several headings in `concoord --help`. By itself, the library clap
//! lists all commands under one heading.

use clap::Command;

struct Group {
    heading: &'static str,
    /// The names of the commands. The help omits a command whose Cargo feature is disabled.
    commands: &'static [&'static str],
}

/// The groups in the order of the help text. The most used commands come first.
const GROUPS: [Group; 7] = [
    Group {
        heading: "Everyday commands",
        commands: &["dev", "replica", "status", "upgrade", "call", "objects", "sql", "console"],
    },
    Group { heading: "Classes", commands: &["check", "classes", "object", "gateway"] },
    Group {
        heading: "Jobs, timers and locks",
        commands: &["worker", "jobs", "timers", "locks", "lock", "semaphore", "elect"],
    },
    Group { heading: "Backups", commands: &["snapshot", "restore", "archive", "export"] },
    Group {
        heading: "Operation",
        commands: &["members", "key", "quota", "top", "calls", "bench", "logger", "completions"],
    },
    Group { heading: "Repair", commands: &["clock", "rebuild", "force-solo"] },
    Group {
        heading: "Other systems",
        commands: &["etcd", "dns", "route53", "route53id", "route53key"],
    },
];

/// Replaces the help template of the program by a template that lists the commands in [`GROUPS`].
pub(crate) fn add_to(program: Command) -> Command {
    let heading = program.get_styles().get_header();
    let literal = program.get_styles().get_literal();
    let width = program.get_subcommands().map(|it| it.get_name().len()).max().unwrap_or(0);
    let mut lines =
        vec!["{name} {version}\n{about-with-newline}\n{usage-heading} {usage}".to_owned()];
    for group in &GROUPS {
        let mut commands =
            group.commands.iter().filter_map(|it| program.find_subcommand(it)).peekable();
        if commands.peek().is_some() {
            lines.push(format!("\n{heading}{}:{heading:#}", group.heading));
        }
        for command in commands {
            let about = command.get_about().cloned().unwrap_or_default();
            lines.push(format!("  {literal}{:width$}{literal:#}  {about}", command.get_name()));
        }
    }
    lines.push(format!("\n{heading}Options:{heading:#}\n{{options}}{{after-help}}"));
    program.help_template(lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn help_lists_each_command_once_and_the_usual_ones_first() {
        let mut program = add_to(crate::Program::command());
        let help = program.render_help().to_string();
        for command in program.get_subcommands().filter(|it| !it.is_hide_set()) {
            let start = format!("  {} ", command.get_name());
            assert_eq!(help.lines().filter(|it| it.starts_with(&start)).count(), 1, "{start}");
        }
        assert!(help.find("  status ") < help.find("  members "));
    }
}
