//! `concoord check`: finds code in a Python class that can't be replicated. Python does the work.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use concoord_server::hosting::python_process;
use tokio::io::AsyncWriteExt;
use tokio::process::Child;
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
    Checker::start(python, classes).warnings(classes).await
}

/// An interpreter that starts in the background, and then waits for the names of the classes to
/// check. Until then, it imports no file of the user. Dropping it ends the interpreter.
pub(crate) struct Checker(Option<Child>);

impl Checker {
    /// Starts the interpreter, unless none of the `candidates` needs a check. Call it in a runtime.
    pub(crate) fn start(python: &Path, candidates: &[String]) -> Self {
        if of_user(candidates).is_empty() || std::env::var_os(CHECKED).is_some() {
            return Self(None);
        }
        let mut command = tokio::process::Command::from(command(python));
        command.args(["--warnings", "-"]).env("PYTHONDONTWRITEBYTECODE", "1");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        Self(command.kill_on_drop(true).spawn().ok())
    }

    /// Returns the same as [`warnings`], for some of the candidates.
    pub(crate) async fn warnings(self, classes: &[String]) -> Vec<String> {
        let Some(mut child) = self.0 else { return Vec::new() };
        let output = async {
            child.stdin.take()?.write_all(of_user(classes).join("\n").as_bytes()).await.ok()?;
            child.wait_with_output().await.ok()
        };
        match timeout(WARNINGS_TIMEOUT, output).await {
            Ok(Some(output)) if output.status.code() == Some(Exit::Findings as i32) => {
                String::from_utf8_lossy(&output.stdout).lines().map(Into::into).collect()
            }
            Ok(_) | Err(_) => Vec::new(),
        }
    }
}

/// Returns the classes that are not ready-made.
fn of_user(classes: &[String]) -> Vec<&str> {
    classes.iter().map(String::as_str).filter(|class| !class.starts_with("concoord.")).collect()
}

/// Returns the command that does the work. It takes the names of the classes.
pub(crate) fn command(python: &Path) -> Command {
    let mut command = python_process::command(python);
    command.args(python_process::arguments("concoord._tools.check"));
    command
}
