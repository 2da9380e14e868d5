//! `concoord object`: writes the proxy of a Python class. Python does the work.

use std::path::PathBuf;

use concoord_server::hosting::python_process;

use crate::exit::{EXIT_CODES, Exit, Failure};
use crate::python;

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    /// Dotted name of the class; repeat it for several classes
    #[arg(short, long, value_name = "OBJECTNAME", required = true)]
    objectname: Vec<String>,
    /// Also write a proxy for asyncio, such as `AsyncAccount` for `Account`
    #[arg(long)]
    aio: bool,
    /// Write nothing, and fail if a file is missing or out of date
    #[arg(long)]
    check: bool,
    /// Print each step
    #[arg(short, long)]
    verbose: bool,
    /// The Python in which the class can be imported
    #[arg(long)]
    python: Option<PathBuf>,
}

/// The module of the Python package that generates proxies.
const GENERATE: &str = "concoord._tools.generate";

pub(crate) fn run(options: &Options, installed: Option<PathBuf>) -> Result<(), Failure> {
    let python = python::choose(options.python.as_deref(), installed.as_deref());
    let name = python.display();
    let mut command = python_process::command(&python);
    command.args(python_process::arguments(GENERATE));
    command.args(options.objectname.iter().flat_map(|class| ["-o", class]));
    let flags = [("--aio", options.aio), ("--check", options.check), ("-v", options.verbose)];
    command.args(flags.into_iter().filter_map(|(flag, is_given)| is_given.then_some(flag)));
    let status = python::run(&mut command).map_err(|error| {
        Failure::failed(format!("{name} can't be run ({error}): name a Python with --python"))
    })?;
    // The generator prints its own errors. Python itself exits with 1 if it lacks the package.
    match status.code() {
        Some(0) => Ok(()),
        Some(2) => Err(Failure::usage("no proxy was written")),
        Some(3) => Err(Failure::failed("run the command without --check to write the proxy again")),
        Some(4) => Err(Failure::new(Exit::Object, "no proxy was written")),
        Some(_) | None => Err(Failure::failed(format!(
            "no proxy was written. If {name} does not have the package concoord, install it there \
             with `pip install .` in a checkout, or name another Python with --python"
        ))),
    }
}
