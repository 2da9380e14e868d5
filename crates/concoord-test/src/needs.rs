//! Skips a test if this machine lacks something that the test needs.

use std::env;
use std::fs::OpenOptions;
use std::io::{Write, stderr};
use std::net::{Ipv6Addr, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread;

/// Names the file that gets a line for each skipped test. `scripts/test` prints it at its end.
pub const SKIPPED_VARIABLE: &str = "CONCOORD_TEST_SKIPPED";

/// Something that not every machine with Rust, a C compiler and Python has.
#[derive(Clone, Copy, Debug)]
pub enum Need {
    /// A program on the `PATH`. A list in `scripts/requirements` must have it.
    Program(&'static str),
    /// Root, with the right to mount file systems. Root in a container often lacks that right.
    Root,
    /// The right to create namespaces in which the user is root.
    Namespaces,
    /// The address `::1`.
    Ipv6,
    /// Modules of [`venv_python`], separated by commas.
    Modules(&'static str),
}

/// Returns whether the calling test must return at once, and if so reports it as skipped.
#[must_use]
pub fn lacks(needs: &[Need]) -> bool {
    let missing: Vec<_> = needs.iter().filter(|need| !need.is_met()).map(Need::name).collect();
    if missing.is_empty() {
        return false;
    }
    // The test harness names the thread after the test.
    let test = thread::current().name().unwrap_or("a test").to_owned();
    let line = format!("needs {}\t{test}\n", missing.join(", "));
    let written = match env::var_os(SKIPPED_VARIABLE) {
        Some(path) => OpenOptions::new()
            .create(true)
            .append(true)
            .open(path)
            .unwrap()
            .write_all(line.as_bytes()),
        // The test harness would hide the output of `eprintln`.
        None => stderr().write_all(format!("skipped: {line}").as_bytes()),
    };
    written.unwrap();
    true
}

/// The Python of the active virtual environment.
pub fn venv_python() -> Option<PathBuf> {
    Some(PathBuf::from(env::var_os("VIRTUAL_ENV")?).join("bin/python"))
}

impl Need {
    fn is_met(&self) -> bool {
        let unshare = |options: &[&str]| {
            let namespaces = ["--net", "--mount", "--pid", "--fork", "--mount-proc", "true"];
            succeeds(Command::new("unshare").args(options).args(namespaces))
        };
        match self {
            Self::Program(name) => {
                env::split_paths(&env::var_os("PATH").unwrap_or_default()).any(|folder| {
                    folder
                        .join(name)
                        .metadata()
                        .is_ok_and(|it| it.permissions().mode() & 0o111 != 0)
                })
            }
            Self::Root => unshare(&[]),
            Self::Namespaces => unshare(&["--map-root-user"]),
            Self::Ipv6 => UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok(),
            Self::Modules(names) => venv_python().is_some_and(|python| {
                succeeds(Command::new(python).args(["-c", &format!("import {names}")]))
            }),
        }
    }

    fn name(&self) -> String {
        match self {
            Self::Program(name) => (*name).to_owned(),
            Self::Root => "root".to_owned(),
            Self::Namespaces => "user namespaces".to_owned(),
            Self::Ipv6 => "IPv6".to_owned(),
            Self::Modules(names) => format!("a virtual environment with {names}"),
        }
    }
}

fn succeeds(command: &mut Command) -> bool {
    let status = command.stdin(Stdio::null()).stderr(Stdio::null()).status();
    status.is_ok_and(|status| status.success())
}
