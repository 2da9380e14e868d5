//! `concoord object`: writes the proxy of a Python class. Python does the work.

use std::path::PathBuf;

use concoord_server::hosting::python_process;

use super::exit::{EXIT_CODES, Exit, Failure};
use super::python;

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    /// Dotted name of the class
    #[arg(short, long, value_name = "OBJECTNAME")]
    objectname: String,
    /// How the proxy calls: 0 and 1 wait for each result, 2 collects calls and sends them together,
    /// 3 returns a future for each call
    #[arg(short, long, value_name = "KIND", default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=3))]
    proxytype: u8,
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
    command.args(python_process::arguments(GENERATE)).args(["-o", &options.objectname]);
    command.args(["-p", &options.proxytype.to_string()]);
    if options.verbose {
        command.arg("-v");
    }
    let status = python::run(&mut command).map_err(|error| {
        Failure::failed(format!("{name} can't be run ({error}): name a Python with --python"))
    })?;
    // The generator prints its own errors, and uses the same exit codes.
    match status.code() {
        Some(0) => Ok(()),
        Some(2) => Err(Failure::usage("no proxy was written")),
        Some(4) => Err(Failure::new(Exit::Object, "no proxy was written")),
        Some(_) | None => Err(Failure::failed(format!(
            "no proxy was written. If {name} does not have the package concoord, install it there \
             with `pip install .` in a checkout, or name another Python with --python"
        ))),
    }
}
