//! Lets a user name a Python module where a command expects classes. The module's name is replaced
//! by the names of its classes. `concoord/_values/module_classes.py` decides which classes of a
//! module count.

use std::path::Path;
use std::process::Stdio;

use concoord_protocol::classes::{Intent, Interfaces};
use concoord_server::hosting::python_process;

use crate::exit::{Exit, Failure};

/// Returns `names` with each name of a module replaced by the names of its classes. `known` lists
/// the classes that the cluster already has.
///
/// All other names are kept, even invalid ones: the code that loads the classes later reports a
/// better error for them.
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

/// Guesses from its spelling whether a name may be a module. The guess is false for most names of
/// classes, which saves starting Python to find out.
pub(crate) fn may_be_module(name: &str, known: &Interfaces) -> bool {
    match name.rsplit_once('.') {
        _ if name.contains('/') => false,
        Some((_, last)) => !last.starts_with(char::is_uppercase) && known.get(name).is_none(),
        None => known.resolve(name, Intent::Use).is_ok_and(|it| !it.contains('.')),
    }
}

/// Starts Python to list the classes of the module `name`. Returns an empty list if there is no
/// such module, or if Python can't be started.
fn classes_of(name: &str, python: &Path) -> Result<Vec<String>, Failure> {
    let mut command = python_process::command(python);
    command.args(python_process::arguments("concoord._tools.list_classes")).arg(name);
    command.env("PYTHONDONTWRITEBYTECODE", "1").stdin(Stdio::null());
    let Ok(output) = command.output() else { return Ok(Vec::new()) };
    let text = String::from_utf8_lossy(&output.stdout);
    if output.status.code() == Some(Exit::Object as i32) {
        return Err(Failure::new(Exit::Object, text.trim_end()));
    }
    // Keep only lines that look like `module.Class`. The Python command may be a wrapper script
    // that prints other lines, too.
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
