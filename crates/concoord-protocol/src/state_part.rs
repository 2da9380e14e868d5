//! The arguments of [`Operation::Inspect`](crate::operation::Operation::Inspect).

use serde::{Deserialize, Serialize};

use crate::value::{Arguments, Exception, Value};

/// Maximum steps of a path.
const STEPS_MAX: usize = 200;

/// Which part of the state of an object is shown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatePart {
    /// Leads from the object to the node.
    pub path: Vec<PathStep>,
    /// The first child of the node that is shown, or the first character of its text.
    pub offset: usize,
}

/// Leads from a node to one of its children.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathStep {
    /// The child at this position.
    Position(usize),
    /// The attribute or the key that is this text. Otherwise the key or index with these digits.
    Name(String),
}

impl StatePart {
    /// Encodes the part as arguments.
    #[must_use]
    pub fn to_arguments(&self) -> Arguments {
        let path = Value::List(self.path.iter().map(PathStep::to_value).collect());
        Arguments { positional: vec![path, self.offset.into()], keyword: Vec::new() }
    }

    /// Decodes the result of [`StatePart::to_arguments`].
    ///
    /// # Errors
    /// `TypeError` for any other arguments.
    pub fn from_arguments(arguments: &Arguments) -> Result<Self, Exception> {
        let step = |step: &Value| {
            if let Value::Str(name) = step {
                return Some(PathStep::Name(name.clone()));
            }
            position(step).map(PathStep::Position)
        };
        let part = match arguments.positional.as_slice() {
            [Value::List(path), offset] if path.len() <= STEPS_MAX => {
                path.iter().map(step).collect::<Option<_>>().zip(position(offset))
            }
            _ => None,
        };
        part.map(|(path, offset)| Self { path, offset }).ok_or_else(|| {
            let words = format!(
                "a path is a list of at most {STEPS_MAX} texts and positions, and positions and the \
                 offset are integers from 0 to {}",
                u32::MAX
            );
            Exception::builtin("TypeError", words)
        })
    }

    /// Returns the exception for a path that leads nowhere.
    #[must_use]
    pub fn not_found() -> Exception {
        Exception::builtin("LookupError", "the state has nothing at this path")
    }
}

impl PathStep {
    /// Returns the step as an `int` or a `str`.
    #[must_use]
    pub fn to_value(&self) -> Value {
        match self {
            Self::Position(position) => (*position).into(),
            Self::Name(name) => name.as_str().into(),
        }
    }
}

fn position(value: &Value) -> Option<usize> {
    let Value::Int(number) = value else { return None };
    u32::try_from(*number).ok().map(|number| number as usize)
}
