//! Finds mistyped names of built-in classes.

use concoord_core::builtin;
use strsim::jaro_winkler;

use crate::exit::{Exit, Failure};

/// Similarity of two names, between 0 and 1, above which one is probably meant to be the other.
const SIMILARITY_MIN: f64 = 0.85;

/// Fails if the class is a mistyped built-in one, and names that one.
pub(crate) fn check_spelling(class: &str) -> Result<(), Failure> {
    if !class.starts_with("concoord.object.") || builtin::built_in(class).is_some() {
        return Ok(());
    }
    let name = |class: &str| class.rsplit('.').next().unwrap_or_default().to_lowercase();
    let similarity = |known: &str| jaro_winkler(&name(known), &name(class));
    let closest = concoord_protocol::builtin::class_names()
        .max_by(|a, b| similarity(a).total_cmp(&similarity(b)));
    match closest.filter(|closest| similarity(closest) > SIMILARITY_MIN) {
        Some(closest) => {
            let text = format!("there is no class {class}: did you mean {closest}?");
            Err(Failure::new(Exit::Object, text))
        }
        // The package has more classes, which the worker loads.
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mistyped_built_in_classes_are_refused() {
        for wrong in ["counters.Counter", "counter.Counters", "counter", "Counter"] {
            let failure = check_spelling(&format!("concoord.object.{wrong}")).unwrap_err();
            assert_eq!(failure.exit, Exit::Object);
            let end = ": did you mean concoord.object.counter.Counter?";
            assert!(failure.message.ends_with(end), "{}", failure.message);
        }
        // Python hosts these.
        for class in ["bank.Bank", "binarytree.BinaryTree", "jobmanager.JobManager", "stack.Stack"]
        {
            check_spelling(&format!("concoord.object.{class}")).unwrap();
        }
        for class in concoord_protocol::builtin::class_names().chain(["counters.Counter"]) {
            check_spelling(class).unwrap();
        }
    }
}
