//! Replaces the names of Python modules by those of their classes. The rule is in
//! `concoord/_values/module_classes.py`.

use std::path::Path;
use std::process::Stdio;

use concoord_protocol::classes::{Interfaces, Prefer};
use concoord_server::hosting::python_process;

use crate::exit::{Exit, Failure};

/// Returns the names, with the classes of each module in its place. `known` are the classes of the
/// cluster. Any other name stays, so that the code which loads classes explains it.
pub(crate) fn expand(
    names: &[String],
    known: &Interfaces,
    python: &Path,
) -> Result<Vec<String>, Failure> {
    let mut expanded = Vec::new();
    for name in names {
        let classes = if may_be_module(name, known) { classes_of(name, python)? } else { vec![] };
        if classes.is_empty() {
            expanded.push(name.clone());
        }
        for class in classes {
            if !expanded.contains(&class) && !names.contains(&class) {
                expanded.push(class);
            }
        }
    }
    Ok(expanded)
}

/// Tells most classes from modules without the cost of starting Python.
pub(crate) fn may_be_module(name: &str, known: &Interfaces) -> bool {
    match name.rsplit_once('.') {
        _ if name.contains('/') => false,
        Some((_, last)) => !last.starts_with(char::is_uppercase) && known.get(name).is_none(),
        None => known.resolve(name, Prefer::Nothing).is_ok_and(|it| !it.contains('.')),
    }
}

/// Returns nothing if there is no such module, or no Python.
fn classes_of(name: &str, python: &Path) -> Result<Vec<String>, Failure> {
    let mut command = python_process::command(python);
    command.args(python_process::arguments("concoord._tools.list_classes")).arg(name);
    command.env("PYTHONDONTWRITEBYTECODE", "1").stdin(Stdio::null());
    let Ok(output) = command.output() else { return Ok(Vec::new()) };
    let text = String::from_utf8_lossy(&output.stdout);
    if output.status.code() == Some(Exit::Object as i32) {
        return Err(Failure::new(Exit::Object, text.trim_end()));
    }
    // A wrapper of Python may print other lines.
    let is_class = |line: &&str| line.contains('.') && !line.contains(char::is_whitespace);
    Ok(text.lines().filter(is_class).map(String::from).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_names_of_classes_need_no_python() {
        for class in ["shop.Cart", "Map", "Jobs", "concoord.object.counter.Counter"] {
            assert!(!may_be_module(class, &Interfaces::default()), "{class}");
        }
        for module in ["shop", "app.models", "collections.deque"] {
            assert!(may_be_module(module, &Interfaces::default()), "{module}");
        }
    }
}
