//! `concoord check`: finds code in a Python class that can't be replicated. Python does the work.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use concoord_server::hosting::python_process;
use tokio::time::timeout;

use crate::exit::{EXIT_CODES, Exit, Failure};
use crate::python;

/// `concoord dev` and test clusters set this variable for their commands. They show the findings
/// themselves.
pub(crate) const CHECKED: &str = "CONCOORD_CHECKED";

/// No command waits longer for its warnings.
const WARNINGS_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    /// Classes such as booking.Booking, or modules
    #[arg(required = true, value_name = "CLASS")]
    classes: Vec<String>,
    /// The Python in which the class can be imported
    #[arg(long)]
    python: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Returns the exit code.
pub(crate) fn run(options: &Options, installed: Option<PathBuf>) -> Result<u8, Failure> {
    let python = python::choose(options.python.as_deref(), installed.as_deref());
    let mut command = command(&python);
    command.args(options.json.then_some("--json")).args(&options.classes);
    // Python prints the findings and its own errors.
    let code = python::run(&mut command).ok().and_then(|status| u8::try_from(status.code()?).ok());
    code.filter(|code| [0, Exit::Object as u8, Exit::Findings as u8].contains(code)).ok_or_else(
        || {
            Failure::failed(format!(
                "{} could not run the check: name a Python with the package concoord with --python",
                python.display()
            ))
        },
    )
}

/// Returns the findings in the source of new code, one line for each. A check that fails has none.
pub(crate) async fn warnings(python: &Path, classes: &[String]) -> Vec<String> {
    let own = Vec::from_iter(classes.iter().filter(|class| !class.starts_with("concoord.")));
    if own.is_empty() || std::env::var_os(CHECKED).is_some() {
        return Vec::new();
    }
    let mut command = tokio::process::Command::from(command(python));
    command.arg("--warnings").args(own).env("PYTHONDONTWRITEBYTECODE", "1");
    command.stdin(Stdio::null()).kill_on_drop(true);
    match timeout(WARNINGS_TIMEOUT, command.output()).await {
        Ok(Ok(output)) if output.status.code() == Some(Exit::Findings as i32) => {
            String::from_utf8_lossy(&output.stdout).lines().map(Into::into).collect()
        }
        Ok(_) | Err(_) => Vec::new(),
    }
}

/// Returns the command that does the work. It takes the names of the classes.
pub(crate) fn command(python: &Path) -> Command {
    let mut command = python_process::command(python);
    command.args(python_process::arguments("concoord._tools.check"));
    command
}
