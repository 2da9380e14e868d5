//! The cluster of `concoord dev`, and the commands that run for it.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

use crate::check;
use crate::exit::Exit;

/// How long `concoord check` may delay the start, or the next upgrade.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// What the commands of replicas and upgrades have in common.
pub(super) struct DevCluster {
    /// The command that starts this program.
    pub(super) program: Vec<OsString>,
    pub(super) class: String,
    /// Further classes. They need the Python package, which a build with cargo lacks.
    pub(super) ready_made: Vec<&'static str>,
    pub(super) python: PathBuf,
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) folder: PathBuf,
}

impl DevCluster {
    pub(super) fn key_file(&self) -> PathBuf {
        self.folder.join("keys")
    }

    pub(super) fn bootstrap(&self) -> String {
        self.addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }

    /// Runs `concoord check`. Returns a text for the user, unless the class has no problems.
    pub(super) async fn findings(&self) -> Option<String> {
        let class = &self.class;
        if class.starts_with("concoord.") {
            return None;
        }
        let mut command = Command::from(check::command(&self.python));
        command.arg(class).env("PYTHONDONTWRITEBYTECODE", "1");
        command.stdin(Stdio::null()).process_group(0).kill_on_drop(true);
        match timeout(CHECK_TIMEOUT, command.output()).await {
            Ok(Ok(output)) if output.status.success() => None,
            Ok(Ok(output)) if output.status.code() == Some(Exit::Findings as i32) => {
                let findings = String::from_utf8_lossy(&output.stdout);
                Some(format!("\nconcoord check found problems:\n{}", findings.trim_end()))
            }
            _ => Some(format!("\nThe check has no result: run `concoord check {class}`.")),
        }
    }

    /// Returns a subcommand of this program for this cluster. Its process does not get the
    /// terminal's Ctrl-C. Dropping the handle of the process kills it.
    pub(super) fn command(&self, subcommand: &str) -> Command {
        let (program, arguments) = self.program.split_first().expect("a program has a name");
        let mut command = Command::new(program);
        command.args(arguments).args([subcommand, "-b", &self.bootstrap()]);
        command.arg("--key").arg(self.key_file()).arg("--python").arg(&self.python);
        command.stdin(Stdio::null()).process_group(0).kill_on_drop(true);
        command
    }
}
