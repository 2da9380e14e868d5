//! Finds the Python that hosts objects, and runs the commands that are written in Python.

use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::thread;

use crate::output::{note, say};

/// Chooses the Python interpreter. The first of these that exists is used: the interpreter that an
/// option names, the interpreter that this program was installed into, the interpreter of the
/// active virtual environment, and the first interpreter on the `PATH`.
pub(crate) fn choose(asked: Option<&Path>, installed: Option<&Path>) -> PathBuf {
    if let Some(python) = asked.or(installed) {
        return python.to_owned();
    }
    let environment = std::env::var_os("VIRTUAL_ENV").filter(|folder| !folder.is_empty());
    environment
        .map(|folder| PathBuf::from(folder).join("bin/python"))
        .filter(|python| python.exists())
        .unwrap_or_else(|| PathBuf::from("python3"))
}

/// Runs a command until it ends. Its output is escaped like that of this program.
pub(crate) fn run(command: &mut Command) -> io::Result<ExitStatus> {
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (stdout, stderr) = child.stdout.take().zip(child.stderr.take()).expect("they are piped");
    thread::scope(|scope| {
        scope.spawn(|| relay(stderr, note));
        relay(stdout, say);
    });
    child.wait()
}

fn relay<T>(output: impl Read, print: fn(String) -> T) {
    for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
        print(String::from_utf8_lossy(&line).into_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn option_has_priority() {
        let (asked, installed) = (Path::new("/a/python"), Path::new("/b/python"));
        assert_eq!(choose(Some(asked), Some(installed)), asked);
        assert_eq!(choose(None, Some(installed)), installed);
    }
}
