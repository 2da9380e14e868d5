//! `concoord worker`: runs the jobs of a queue. Python does the work.

use std::num::NonZeroU16;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use concoord_server::hosting::python_process;

use crate::exit::{EXIT_CODES, Failure};
use crate::options::parse::grace;
use crate::python;

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    /// The module, and its variable with the `Jobs` that has the tasks, such as billing:jobs
    #[arg(value_name = "MODULE:JOBS")]
    jobs: String,
    /// The replicas [default: the replicas that the module has given its `Jobs`]
    #[arg(short, long, value_name = "BOOTSTRAP")]
    boot: Option<String>,
    /// How many jobs run at the same time
    #[arg(short, long, value_name = "COUNT", default_value = "10")]
    concurrency: NonZeroU16,
    /// How long running steps may go on after SIGTERM; a second signal ends that [default: 8s]
    ///
    /// Keep it two seconds below the time after which the process is killed.
    #[arg(long, value_parser = grace, value_name = "DURATION")]
    grace: Option<Duration>,
    /// The Python in which the module can be imported
    #[arg(long)]
    python: Option<PathBuf>,
}

/// Replaces this process by Python, which so gets its signals. Returns only if that fails.
pub(crate) fn run(options: &Options, installed: Option<PathBuf>) -> Failure {
    let python = python::choose(options.python.as_deref(), installed.as_deref());
    // Unlike hosted classes, tasks are ordinary programs, and keep the credentials of this process.
    let mut command = Command::new(&python);
    // A client is named after its first argument that is no option. With the code attached to `-c`,
    // that is `MODULE:JOBS`.
    let [mut flag, code] = python_process::arguments("concoord._tools.job_worker");
    flag.push(code);
    command.arg(flag);
    command.args([&options.jobs, &options.concurrency.to_string()]).args(&options.boot);
    command.args(options.grace.map(|grace| format!("--grace={}", grace.as_secs_f64())));
    let error = command.exec();
    let name = python.display();
    Failure::failed(format!("{name} can't be run ({error}): name a Python with --python"))
}
