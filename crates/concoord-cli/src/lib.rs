//! The command line. Each command has a file in `commands`. The comments of commands and options are
//! their help, from which `tests/golden_reference.rs` generates `docs/reference/cli.md`.
//!
//! There are two programs with this command line: that of `cargo install`, and the `concoord`
//! command of the Python package, which also passes the Python that it was installed into.

mod admin;
mod backup;
mod class_modules;
mod client_errors;
mod cluster_calls;
mod cluster_classes;
mod command_groups;
mod commands;
mod examples;
mod exit;
mod general_help;
mod member_statuses;
mod options;
mod output;
mod python;
mod replica_connection;
mod runtime;
mod signals;
mod text;

use std::ffi::OsString;
use std::path::PathBuf;

use backup::scratch_folder;
use clap::error::ContextValue;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
#[cfg(feature = "dns")]
use commands::dns;
#[cfg(feature = "etcd")]
use commands::etcd;
use commands::{
    archive, bench, call, calls, check, classes, clock, export, force_solo, jobs, key, lock, locks,
    logger, members, object, objects, quota, rebuild, replica, restore, snapshot, sql, status,
    supervise, timers, top, upgrade, worker,
};
#[cfg(feature = "gateway")]
use commands::{console, dev, gateway};
#[cfg(feature = "route53")]
use commands::{route53, route53_keys};
use concoord_auth::contains_secret;
use concoord_server::observe::escape;
use exit::Failure;
use options::parse;
use output::note;

/// The subcommands that a build may lack, each with its Cargo feature.
const OPTIONAL_COMMANDS: [(&str, &str); 8] = [
    ("console", "gateway"),
    ("dev", "gateway"),
    ("dns", "dns"),
    ("etcd", "etcd"),
    ("gateway", "gateway"),
    ("route53", "route53"),
    ("route53id", "route53"),
    ("route53key", "route53"),
];

#[derive(Debug, Parser)]
#[command(
    name = "concoord",
    bin_name = "concoord",
    version,
    about = "Keeps live, linearizable copies of an ordinary object on several replicas.",
    after_help = "Try:     concoord dev\n\
                  Start:   concoord replica -o concoord.object.counter.Counter -a 127.0.0.1 -p 14000\n\
                  Use:     concoord call increment\n\
                  Look:    concoord status",
    after_long_help = general_help::text(),
    disable_help_subcommand = true
)]
struct Program {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Try it out: three replicas and a console on this host, until Ctrl-C
    ///
    /// The first class is the default class. Jobs, Schedule and RateLimiter are hosted too, unless
    /// the command was installed with cargo. A replica that exits restarts after five seconds.
    /// Ctrl-C deletes the key, and without --data-dir the data.
    ///
    /// Saving a Python file below the current folder or PYTHONPATH runs `concoord upgrade` and
    /// `concoord check`. At most 5,000 files and folders are scanned. New classes of the named
    /// modules are added. To add, rename or remove another one, run `concoord upgrade` yourself.
    #[cfg(feature = "gateway")]
    Dev(dev::Options),
    /// Start a replica
    ///
    /// Without -b, it creates a cluster, unless one answers at the domain of -n or contacts it as a
    /// former member. With -b, it joins one. Replicas that are all listed in the same -b found a
    /// cluster together, once all of them run.
    Replica(Box<replica::Options>),
    /// Show the health of a folder, or the members of a cluster and their state
    ///
    /// `APPLIED` is the last entry of the log that a replica has run. `DIGEST` is a hash of all results
    /// up to that entry. It is shown only if you have the cluster key, and only while the replica runs
    /// no Python method. The recovery epoch is above 0 after a restore or `force-solo`.
    ///
    /// The command also tests whether replicas have diverged, which means that their results or objects
    /// differ. The test leaves out replicas that lag or don't answer. A removed replica stays in the
    /// list for a day.
    Status(status::Options),
    /// List, add, remove or promote members of a cluster
    ///
    /// A change returns when it is complete. After a timeout, you can repeat it.
    Members(members::Options),
    /// Show how much a cluster holds and may hold, or change its quotas
    ///
    /// A change needs the right `admin *`.
    Quota(quota::Options),
    /// Compare the clocks of the members, or set the cluster's time back to them
    Clock(clock::Options),
    /// Show which methods take the time of the worker, and the largest objects
    ///
    /// `BUSY %` and `CALLS/S` cover --interval, other times count from the start of the replica,
    /// and sizes come from the last checkpoint. The command needs the right `read *`.
    Top(top::Options),
    /// Block or unblock the calls of a method
    ///
    /// Changes need the right `admin`. A cluster keeps up to 100 blocks. They also cover calls
    /// through `concoord.get`, but not calls through `self`.
    Calls(calls::Options),
    /// List, retry or delete the timers that have failed
    ///
    /// These commands need the right `admin *`.
    Timers(timers::Options),
    /// Continue a cluster with one replica if the others will never return
    ///
    /// Calls that the others acknowledged without this replica are lost. If the others return, they
    /// discard their state and join as new members. The replica must have run for three seconds
    /// without a leader. Time in which its process was suspended does not count.
    ForceSolo(force_solo::Options),
    /// Serve a cluster over HTTP and JSON, with a console for the browser
    ///
    /// The gateway needs no key: each request carries a token of `concoord key client`.
    #[cfg(feature = "gateway")]
    Gateway(gateway::Options),
    /// Show a folder or a cluster in the browser, until Ctrl-C
    ///
    /// The command prints a link. The console has the rights of the user who runs the command, and
    /// serves only this host. Other programs may use the folder meanwhile.
    ///
    /// Tables of objects leave out the attributes whose names suggest a password or a token. The last
    /// change of an object is the newest successful call among its latest records in the history.
    #[cfg(feature = "gateway")]
    Console(console::Options),
    /// Call a method of the object
    Call(call::Options),
    /// List the classes of a cluster and their code, or write their stored source
    ///
    /// The code is shown only with the cluster key.
    Classes(classes::Options),
    /// List, show or remove the objects of a cluster
    Objects(objects::Options),
    /// List holders and waiters of locks and other objects
    Locks(locks::Options),
    /// Run the jobs of a queue, until SIGTERM or Ctrl-C
    Worker(worker::Options),
    /// Count, list, show, retry, cancel or delete jobs
    ///
    /// A token needs the right to read or call Jobs/QUEUE. If the change fails for one job, the
    /// command continues with the other jobs.
    Jobs(jobs::Options),
    Lock(lock::Lock),
    Semaphore(lock::Semaphore),
    Elect(lock::Elect),
    #[command(hide = true)]
    Supervise(supervise::Options),
    #[command(hide = true)]
    CleanScratch(scratch_folder::CleanerOptions),
    /// Write the proxy of a Python class beside its source
    Object(object::Options),
    /// Find code in a Python class that is not deterministic, and state that can't be saved
    Check(check::Options),
    /// Add, rename or remove classes, or switch a running cluster to their new version
    ///
    /// The command needs the cluster key, a running majority, and the same Python and packages as the
    /// replicas. Repeating it changes nothing. Each host needs memory for a second Python process, and
    /// disk space for a second copy of the migrated objects. Built-in objects never pause.
    ///
    /// The cluster stores the Python files that your classes import, if they lie below the current folder
    /// or below the folder in which the class was found. They may take 1 MiB, and must import within a
    /// minute. Data files are not stored. All other modules must be the same on all hosts. The replicas
    /// don't compare a package that only `importlib` loads, so import it at the top of your file.
    ///
    /// The new code must have the method of each pending timer. If a method stops being read-only, a
    /// call that a token with only --read has sent just before the upgrade may still run the new method.
    /// To rule that out, give the method a new name.
    Upgrade(upgrade::Options),
    /// Back up a cluster, restore a backup, or show what it contains
    #[command(subcommand)]
    Snapshot(snapshot::Command),
    /// Replace the data of a running cluster or of a folder by a backup, an archive or a folder
    ///
    /// The command goes back to a time, moves a folder into a new cluster, or fills a cluster for tests.
    /// A cluster keeps its members, keys, revoked tokens and quotas, and all its sessions end. After any
    /// failure, the target has either its old data or the data of the source.
    ///
    /// If the target can't run the code of the source, the objects are converted to the Python and the
    /// packages of this host, and if need be to the files in the current folder. A cluster needs the
    /// cluster key, and a folder must be closed.
    Restore(restore::Options),
    /// List or verify the points of an archive
    #[command(subcommand)]
    Archive(archive::Command),
    /// Write the objects of a cluster or a backup as JSON Lines
    ///
    /// All objects are from one moment. The export runs none of your code, so it needs neither Python nor
    /// your packages, and also reads a backup that none of your keys has signed. A running cluster needs
    /// the cluster key, and room for a temporary backup beside the output file or in `TMPDIR`.
    ///
    /// If a timer of a closed folder is due, or its replica was killed, the command first opens the
    /// folder, which runs your methods. `--last-checkpoint` prevents that.
    ///
    /// An output file appears only when the export is complete. A pipe may receive an incomplete export,
    /// so check the exit code.
    Export(export::Options),
    /// Run an SQL query on a copy of the objects, or list the tables
    ///
    /// Each class is a table, and each attribute a column. The query runs on this host, and needs
    /// DuckDB: pip install 'concoord-rs[sql]'. A running cluster needs the cluster key. The query runs
    /// none of your code, so a closed folder may be read-only, and your modules may be missing. But if
    /// a timer of a closed folder is due, or its replica was killed, the command first opens the folder,
    /// which runs your methods. `--last-checkpoint` prevents that.
    ///
    /// The tables and their rules are the same as for `Session.sql` in Python. Without a query, the
    /// command lists the tables with their columns and types, which needs no DuckDB.
    Sql(sql::Options),
    /// Move in from etcd
    #[command(subcommand)]
    #[cfg(feature = "etcd")]
    Etcd(etcd::Command),
    /// Copy or rotate the cluster key, and create or revoke tokens for programs
    #[command(subcommand)]
    Key(key::Command),
    /// Measure the rate and the latency of calls
    Bench(bench::Options),
    /// Print the log records that replicas send with --logger
    ///
    /// Each line has the time, the sender and a JSON record, and is cut at 64 KiB. Replicas never
    /// wait for the logger: the key `dropped` counts the records that they have skipped. A record has
    /// the fields `replica`, `timestamp`, `level`, `target` and `message`, and may have further ones.
    Logger(logger::Options),
    /// Clear a damaged data folder, so that the replica fetches its state from the other members
    ///
    /// The content moves to DIR/damaged-N, and nothing is deleted. Then start the replica with -b.
    Rebuild(rebuild::Options),
    /// Compare, write or delete the records of a domain in Amazon Route 53
    ///
    /// These commands, and replicas with -r, take the first of these sources of credentials that is
    /// configured. New keys need no restart.
    ///
    /// 1. The variables AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN.
    ///
    /// 2. The keys that `concoord route53id` and `concoord route53key` have stored, unless AWS_PROFILE
    ///    is set.
    ///
    /// 3. The profile in `~/.aws`, if it has a role, keys, or SSO.
    ///
    /// 4. The variables AWS_WEB_IDENTITY_TOKEN_FILE and AWS_ROLE_ARN.
    ///
    /// 5. The profile's `credential_process`.
    ///
    /// 6. The credentials agent of the container.
    ///
    /// 7. The metadata service of EC2.
    ///
    /// AWS_REGION, AWS_DEFAULT_REGION or the profile selects the partition of AWS, such as China, and the
    /// region of STS, the service that issues the credentials of roles. AWS_USE_FIPS_ENDPOINT,
    /// AWS_USE_DUALSTACK_ENDPOINT or the profile selects that endpoint of Route 53, but not of STS.
    /// AWS_ENDPOINT_URL_ROUTE_53, AWS_ENDPOINT_URL_STS and AWS_ENDPOINT_URL name other endpoints.
    ///
    /// HTTPS_PROXY and HTTP_PROXY name an HTTP proxy. NO_PROXY lists what is reached without the proxy,
    /// with commas and without ports, as in `.example.com,10.0.0.0/8`. SSL_CERT_FILE replaces the host's
    /// certificate authorities, and AWS_CA_BUNDLE or the profile's `ca_bundle` adds further ones.
    #[command(subcommand)]
    #[cfg(feature = "route53")]
    Route53(route53::Command),
    /// Store the AWS access key id that replicas use for Route 53
    #[command(name = "route53id")]
    #[cfg(feature = "route53")]
    Route53Id(route53_keys::Id),
    /// Store the AWS secret access key that replicas use for Route 53
    ///
    /// Both keys are in the private file ~/.config/concoord/CONFIG.
    #[command(name = "route53key")]
    #[cfg(feature = "route53")]
    Route53Key(route53_keys::Key),
    /// Print the DNS records of a cluster, or check their delegation
    #[command(subcommand)]
    #[cfg(feature = "dns")]
    Dns(dns::Command),
    /// Print the shell completions
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
}

/// Runs the command line `arguments`, which begin with the name of the program. `python` is the
/// interpreter that this program was installed into, if any. It hosts Python objects. Returns the
/// exit code as a number, because Python needs it as well.
pub fn main<A>(arguments: A, python: Option<PathBuf>) -> u8
where
    A: IntoIterator,
    A::Item: Into<OsString>,
{
    let arguments = with_lower_case_command(arguments);
    // Error messages quote arguments.
    if arguments.iter().any(|argument| contains_secret(&argument.to_string_lossy())) {
        note(
            "concoord: other users can see arguments, so give keys and tokens only in files or on standard input",
        );
        return exit::Exit::Usage as u8;
    }
    let result = match read_command_line(&arguments) {
        Ok(program) => run(program, arguments.first(), python),
        Err(error) => explain(error, &arguments),
    };
    result.unwrap_or_else(|failure| {
        if !failure.message.is_empty() {
            note(format!("concoord: {}", failure.message));
        }
        failure.exit as u8
    })
}

fn read_command_line(arguments: &[OsString]) -> Result<Program, clap::Error> {
    let command = examples::add_to(command_groups::add_to(Program::command()));
    let command = parse::with_checked_paths(command);
    Program::from_arg_matches(&command.try_get_matches_from(arguments)?)
}

/// Prints the help, or why a command line is invalid. Returns the exit code.
fn explain(mut error: clap::Error, arguments: &[OsString]) -> Result<u8, Failure> {
    for (name, feature) in OPTIONAL_COMMANDS {
        let is_given = arguments.get(1).is_some_and(|given| given.eq_ignore_ascii_case(name));
        if is_given && Program::command().find_subcommand(name).is_none() {
            return Err(Failure::lacks_feature(name, feature));
        }
    }
    let is_harmless = |text: &str| escape::line(text) == text;
    if error.use_stderr() && !arguments.iter().all(|it| is_harmless(&it.to_string_lossy())) {
        // clap quotes arguments as they are, between its own codes for colours.
        let context: Vec<_> = error.context().map(|(kind, value)| (kind, value.clone())).collect();
        for (kind, value) in context {
            if let ContextValue::String(text) = value {
                error.insert(kind, ContextValue::String(escape::line(&text)));
            }
        }
        note(error.to_string().trim_end());
    } else {
        // Printing fails if the reader has closed its end. This is not an error.
        drop(error.print());
    }
    Ok(u8::try_from(error.exit_code()).unwrap_or(exit::Exit::Failed as u8))
}

fn run(
    program: Program,
    script: Option<&OsString>,
    python: Option<PathBuf>,
) -> Result<u8, Failure> {
    parse::check_variables()?;
    let own_program = || bench::program(script, python.as_deref());
    if let Ok(own_program) = own_program() {
        scratch_folder::OWN_PROGRAM.get_or_init(|| own_program);
    }
    match program.command {
        Some(Command::CleanScratch(options)) => scratch_folder::clean(&options),
        Some(Command::Lock(options)) => return lock::lock(&options, &own_program()?),
        Some(Command::Semaphore(options)) => return lock::semaphore(&options, &own_program()?),
        Some(Command::Elect(options)) => return lock::elect(&options, &own_program()?),
        Some(Command::Supervise(options)) => return supervise::run(&options),
        Some(Command::Sql(options)) => return sql::run(&options, python.as_deref()),
        Some(Command::Check(options)) => return check::run(&options, python),
        #[cfg(feature = "gateway")]
        Some(Command::Dev(options)) => dev::run(&options, own_program()?, python.as_deref()),
        #[cfg(feature = "gateway")]
        Some(Command::Gateway(options)) => gateway::run(&options),
        #[cfg(feature = "gateway")]
        Some(Command::Console(options)) => console::run(&options),
        Some(Command::Upgrade(options)) => upgrade::run(&options, python),
        Some(Command::Replica(options)) => replica::run(&options, python, None),
        Some(Command::Restore(options)) => restore::run(&options, python),
        Some(Command::Status(options)) => status::run(&options),
        Some(Command::Members(options)) => members::run(&options),
        Some(Command::Top(options)) => top::run(&options),
        Some(Command::Calls(options)) => calls::run(&options),
        Some(Command::Timers(options)) => timers::run(&options),
        Some(Command::Clock(options)) => clock::run(&options),
        Some(Command::Quota(options)) => quota::run(&options),
        Some(Command::ForceSolo(options)) => force_solo::run(&options),
        Some(Command::Archive(command)) => archive::run(&command),
        Some(Command::Export(options)) => export::run(&options),
        Some(Command::Call(options)) => call::run(&options),
        Some(Command::Classes(options)) => classes::run(&options),
        Some(Command::Objects(options)) => objects::run(&options, python.as_deref()),
        Some(Command::Locks(options)) => locks::run(&options),
        Some(Command::Worker(options)) => Err(worker::run(&options, python)),
        Some(Command::Jobs(options)) => jobs::run(&options),
        Some(Command::Snapshot(command)) => snapshot::run(&command, python),
        #[cfg(feature = "etcd")]
        Some(Command::Etcd(command)) => etcd::run(&command),
        Some(Command::Key(command)) => key::run(&command),
        Some(Command::Object(options)) => object::run(&options, python),
        Some(Command::Bench(options)) => bench::run(&options, &own_program()?),
        Some(Command::Logger(options)) => logger::run(&options),
        Some(Command::Rebuild(options)) => rebuild::run(&options),
        #[cfg(feature = "route53")]
        Some(Command::Route53(command)) => route53::run(&command),
        #[cfg(feature = "route53")]
        Some(Command::Route53Id(options)) => route53_keys::store_id(&options),
        #[cfg(feature = "route53")]
        Some(Command::Route53Key(options)) => route53_keys::store_key(&options),
        #[cfg(feature = "dns")]
        Some(Command::Dns(command)) => dns::run(&command),
        Some(Command::Completions { shell }) => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Program::command(), "concoord", &mut script);
            output::say(String::from_utf8_lossy(&script).trim_end());
            Ok(())
        }
        None => {
            let help = command_groups::add_to(Program::command()).render_help();
            output::say(help.to_string().trim_end());
            Ok(())
        }
    }
    .map(|()| 0)
}

/// Converts the name of the subcommand to lower case, because it may be written in any case.
fn with_lower_case_command<A>(arguments: A) -> Vec<OsString>
where
    A: IntoIterator,
    A::Item: Into<OsString>,
{
    let mut arguments: Vec<OsString> = arguments.into_iter().map(Into::into).collect();
    // Leave other words as they are, so that error messages quote what the user has written.
    if let Some(name) = arguments.get_mut(1)
        && let Some(lower) = name.to_str().map(str::to_lowercase)
        && Program::command().find_subcommand(&lower).is_some()
    {
        *name = lower.into();
    }
    arguments
}

#[cfg(test)]
mod tests {
    // Some commands with examples need the gateway.
    #[cfg(feature = "gateway")]
    mod example_tests;
    #[cfg(all(feature = "etcd", feature = "gateway", feature = "route53"))]
    mod golden_reference;
    mod option_tests;

    use super::*;

    #[test]
    fn command_line_is_valid() {
        Program::command().debug_assert();
    }

    #[test]
    fn subcommand_may_be_written_in_any_case() {
        let arguments = with_lower_case_command(["concoord", "RePlica", "-o", "A.B"]);
        assert_eq!(arguments, ["concoord", "replica", "-o", "A.B"]);
        let arguments = with_lower_case_command(["concoord", "Nothing"]);
        assert_eq!(arguments, ["concoord", "Nothing"]);
    }

    #[test]
    fn name_of_a_lock_may_begin_with_a_dash() {
        for (given, name, command) in [
            (&["deploy", "--", "make", "--", "-b"][..], "deploy", &["make", "--", "-b"][..]),
            (&["--timeout", "5", "--", "-name", "--", "make", "-b"], "-name", &["make", "-b"]),
        ] {
            let words = ["concoord", "lock"].iter().chain(given);
            let Some(Command::Lock(lock)) = Program::try_parse_from(words).unwrap().command else {
                panic!("{given:?} is not parsed as a lock command")
            };
            assert_eq!(
                (lock.common.name.as_str(), lock.common.command()),
                (name, &to_os(command)[..])
            );
        }
        for wrong in [&["deploy"][..], &["deploy", "--"], &["--", "-name"]] {
            let words = ["concoord", "lock"].iter().chain(wrong);
            assert!(Program::try_parse_from(words).is_err(), "{wrong:?}");
        }
    }

    fn to_os(words: &[&str]) -> Vec<OsString> {
        words.iter().map(OsString::from).collect()
    }
}
