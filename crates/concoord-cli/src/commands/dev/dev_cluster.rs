//! The cluster of `concoord dev`, and the commands that run for it.

use std::cell::RefCell;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use concoord::tokio::Client;
use concoord::{Arguments, Options};
use concoord_protocol::classes::Interfaces;
use concoord_protocol::operation::Operation;
use concoord_server::storage::OPEN_FOLDER;
use tokio::process::Command;
use tokio::time::timeout;

use super::prints::Prints;
use crate::commands::check;
use crate::commands::replica::CONSOLE_VARIABLE;
use crate::exit::unexpected_answer;
use crate::exit::{Exit, Failure};
use crate::options::cluster::{BOOTSTRAP, with_key};

/// How long `concoord check` may delay the start, or the next upgrade.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// What the commands of replicas and upgrades have in common.
pub(super) struct DevCluster {
    /// The command that starts this program.
    pub(super) program: Vec<OsString>,
    /// The classes that it starts with, the default class first. Upgrades may change them.
    pub(super) first_classes: Vec<String>,
    /// The modules that the user has named.
    pub(super) modules: Vec<String>,
    /// The lasting data folder of the only replica.
    pub(super) data_dir: Option<PathBuf>,
    /// The terminal at which its worker stops for breakpoints.
    pub(super) terminal: Option<String>,
    pub(super) python: PathBuf,
    pub(super) addresses: Vec<SocketAddr>,
    /// Where each replica serves etcd's API; empty if they don't.
    pub(super) etcd_addresses: Vec<SocketAddr>,
    pub(super) folder: PathBuf,
    pub(super) prints: RefCell<Prints>,
}

impl DevCluster {
    pub(super) fn key_file(&self) -> PathBuf {
        self.folder.join("keys")
    }

    /// Returns the file that names the terminal.
    pub(super) fn console_file(&self) -> PathBuf {
        self.folder.join("console")
    }

    pub(super) fn bootstrap(&self) -> String {
        self.addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }

    /// Returns whether other commands reach this cluster without `-b`.
    pub(super) fn has_default_address(&self) -> bool {
        self.addresses.first().is_some_and(|address| address.to_string() == BOOTSTRAP)
    }

    /// Returns the command with which the user upgrades this cluster, without the classes.
    pub(super) fn upgrade_command(&self) -> String {
        let boot = self.addresses.first().filter(|_| !self.has_default_address());
        format!("concoord upgrade{}", boot.map(|it| format!(" -b {it}")).unwrap_or_default())
    }

    /// Asks the replicas for the user's classes that they host now.
    pub(super) async fn current_classes(&self) -> Result<Vec<String>, Failure> {
        let bootstrap = with_key(&self.bootstrap(), &self.key_file());
        let client = Client::connect(&bootstrap, Options::default()).await?;
        let answer = client.call(Operation::GetInterfaces.method(), &Arguments::default()).await;
        client.close().await;
        let interfaces = Interfaces::from_value(&answer?).ok_or_else(unexpected_answer)?;
        Ok(of_user(&Vec::from_iter(interfaces.own.into_iter().map(|it| it.class))))
    }

    /// Runs `concoord check`. Returns a text for the user, unless the classes have no problems.
    pub(super) async fn findings(&self, classes: &[String]) -> Option<String> {
        let classes = of_user(classes);
        if classes.is_empty() {
            return None;
        }
        let mut command = Command::from(check::command(&self.python));
        command.args(&classes).env("PYTHONDONTWRITEBYTECODE", "1");
        command.stdin(Stdio::null()).process_group(0).kill_on_drop(true);
        match timeout(CHECK_TIMEOUT, command.output()).await {
            Ok(Ok(output)) if output.status.success() => None,
            Ok(Ok(output)) if output.status.code() == Some(Exit::Findings as i32) => {
                let findings = String::from_utf8_lossy(&output.stdout);
                Some(format!("\nconcoord check found problems:\n{}", findings.trim_end()))
            }
            _ => Some(format!(
                "\nThe check has no result: run `concoord check {}`.",
                classes.join(" ")
            )),
        }
    }

    /// Returns the command of the replica at that port. Dropping the handle of the process kills it.
    pub(super) fn replica(&self, port: &str) -> Command {
        let mut command = self.command("replica");
        command.args(["-p", port, "--data-dir"]);
        if let Some(data_dir) = &self.data_dir {
            // It leaves the terminal's session, which the leader of a process group can't do.
            command.arg(data_dir).args(["--alone", "-a", "127.0.0.1"]);
            if !data_dir.join("identity").exists() {
                command.args(["--packages", "patch"]);
            }
            command.env(CONSOLE_VARIABLE, self.console_file());
        } else {
            command.arg(self.folder.join(port)).args(["-b", &self.bootstrap()]).process_group(0);
        }
        command
    }

    /// Returns the command that upgrades this cluster. It does not get the terminal's Ctrl-C.
    pub(super) fn upgrade(&self) -> Command {
        let mut command = self.command("upgrade");
        command.args(["--json", "--go-back", "-b", &self.bootstrap()]).process_group(0);
        if let Some(data_dir) = &self.data_dir {
            command.arg("--backups").arg(data_dir.join(OPEN_FOLDER));
        }
        command
    }

    fn command(&self, subcommand: &str) -> Command {
        let (program, arguments) = self.program.split_first().expect("a program has a name");
        let mut command = Command::new(program);
        command.args(arguments).arg(subcommand);
        command.arg("--key").arg(self.key_file()).arg("--python").arg(&self.python);
        command.env(check::CHECKED, "1");
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }
}

/// Returns the classes that do not come with ConCoord.
fn of_user(classes: &[String]) -> Vec<String> {
    classes.iter().filter(|class| !class.starts_with("concoord.")).cloned().collect()
}
