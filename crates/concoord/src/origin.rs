//! Identifies this process, so that operators can see which client holds a lock.

use std::path::Path;
use std::sync::LazyLock;

use concoord_protocol::call::Origin;

/// Returns the host, process id and program of this client.
pub(crate) fn here() -> Origin {
    static HOST: LazyLock<String> = LazyLock::new(concoord_os::host_name);
    static PROGRAM: LazyLock<String> =
        LazyLock::new(|| program(std::env::args_os().map(into_text)));
    Origin {
        host: HOST.clone(),
        // Read this each time, since a forked child has another one.
        process: std::process::id(),
        program: PROGRAM.clone(),
        // The replica knows these.
        address: None,
        client_name: None,
    }
    .bounded()
}

fn into_text(argument: std::ffi::OsString) -> String {
    argument.to_string_lossy().into_owned()
}

/// Returns the name of the program. For an interpreter, this is the name of the script or module.
fn program(arguments: impl IntoIterator<Item = String>) -> String {
    let mut arguments = arguments.into_iter();
    let first = arguments.next().and_then(|path| file_name(&path)).unwrap_or_default();
    if !first.starts_with("python") {
        return first;
    }
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "-c" => break,
            "-m" => return arguments.next().unwrap_or(first),
            // These options take a value.
            "-W" | "-X" | "--check-hash-based-pycs" => drop(arguments.next()),
            option if option.starts_with('-') => {}
            script => return file_name(script).unwrap_or(first),
        }
    }
    first
}

fn file_name(path: &str) -> Option<String> {
    Some(Path::new(path).file_name()?.to_string_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_is_named_by_its_script_or_module() {
        let cases = [
            ("/usr/bin/deploy --now", "deploy"),
            ("/usr/bin/python3 -u /srv/web/app.py 8080", "app.py"),
            ("python -m booking.web", "booking.web"),
            ("python3 -W ignore -X dev app.py", "app.py"),
            ("python -c print()", "python"),
            ("python3.11", "python3.11"),
            ("", ""),
        ];
        for (line, expected) in cases {
            assert_eq!(program(line.split(' ').map(str::to_owned)), expected, "{line}");
        }
    }

    #[test]
    fn this_process_is_known_by_its_id() {
        assert_eq!(here().process, std::process::id());
    }
}
