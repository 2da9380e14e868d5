//! The examples in the help are valid command lines, and the help shows them.

use std::ffi::OsString;

use crate::examples::EXAMPLES;
use crate::read_command_line;

/// Splits a command line into words, as a shell does.
fn words(line: &str) -> Vec<OsString> {
    let mut words = Vec::new();
    for (position, part) in line.split('\'').enumerate() {
        if position.is_multiple_of(2) {
            assert!(!part.contains(['"', '$', '*', '|', '<', '>', '[']), "quote this: {part}");
            words.extend(part.split_whitespace().map(OsString::from));
        } else {
            words.push(OsString::from(part));
        }
    }
    words
}

#[test]
fn each_example_is_a_valid_use_of_its_command() {
    for &(name, examples) in EXAMPLES {
        for &(_, line) in examples {
            assert!(line.starts_with(name), "{line} is no example of {name}");
            if let Err(error) = read_command_line(&words(line)) {
                panic!("{line}: {error}");
            }
        }
    }
}

#[test]
fn short_and_long_help_show_each_example() {
    for &(name, examples) in EXAMPLES {
        for option in ["-h", "--help"] {
            let arguments = words(&format!("{name} {option}"));
            let help = read_command_line(&arguments).unwrap_err().to_string();
            assert_eq!(help.matches("\nExamples:\n").count(), 1, "{help}");
            for &(_, line) in examples {
                assert!(help.contains(line), "{line} is missing: {help}");
            }
        }
    }
}
