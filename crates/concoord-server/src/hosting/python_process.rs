//! Starts Python without the credentials of this process, and without the current folder in its
//! module path. `concoord._host.code.load` adds that folder at the end when it imports a class.

use std::env;
use std::ffi::{OsStr, OsString};
use std::process::Command;

/// Prefixes of the environment variables that contain credentials, or their location.
const CREDENTIALS: [&str; 3] = ["AWS_", "CONCOORD_KEY", "CREDENTIALS_DIRECTORY"];

/// Returns the command for that interpreter, with its environment.
pub fn command(python: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(python);
    for (name, _) in env::vars_os() {
        if CREDENTIALS.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    // An empty entry, as after `PYTHONPATH=$PYTHONPATH:lib`, would mean the current folder.
    let path = env::var_os("PYTHONPATH").unwrap_or_default();
    let folders = env::split_paths(&path).filter(|folder| !folder.as_os_str().is_empty());
    let path = env::join_paths(folders).expect("the parts of a path contain no separator");
    command.env("PYTHONPATH", path).env("PYTHONSAFEPATH", "1");
    command
}

/// Returns the arguments that run the function `main` of that module.
pub fn arguments(module: &str) -> [OsString; 2] {
    // Python 3.10 ignores `PYTHONSAFEPATH`. With `-m`, it would search the current folder first.
    let path = "import sys; sys.path[:] = filter(None, sys.path)";
    ["-c".into(), format!("{path}; from {module} import main; sys.exit(main())").into()]
}
