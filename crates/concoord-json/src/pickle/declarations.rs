//! What the code of a class declares about its attributes. `declarations.py` in the Python package
//! writes this into the outlines.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use concoord_pickle::Pickle;
use concoord_protocol::value::Value;
use serde::Deserialize;

use crate::complete::fields;

/// The class of the value that stands for a default which only the code can compute.
pub const COMPUTED_DEFAULT: &str = "concoord.ComputedDefault";

/// The class of the value that stands for another value of a class, such as a constant or a logger.
pub const CLASS_VALUE: &str = "concoord.ClassValue";

/// The declarations of one class.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Declared {
    /// For a hosted class, the attributes that its objects may have.
    pub attributes: Vec<String>,
    /// For a hosted class, the attributes to which its constructor assigns a `SortedDict`.
    pub mappings: Vec<String>,
    /// Whether the class inherits from a type such as `int`, and is pickled like that type.
    pub(super) is_scalar: bool,
    /// The attributes that have a default, each with the pickle of a constant in Base64.
    defaults: Vec<(String, Option<String>)>,
    /// The names of the other values in the class.
    class_values: Vec<String>,
}

impl Declared {
    /// Returns the values of the attributes that an instance has not assigned. `read` returns the
    /// value of a pickle.
    pub(super) fn read_defaults(
        &self,
        read: impl Fn(&Pickle<'_>) -> Value,
    ) -> Vec<(String, Value)> {
        let value = |text: &String| {
            let bytes = STANDARD.decode(text).ok()?;
            let pickle = Pickle::read(&bytes).ok()?;
            Some(read(&pickle))
        };
        let computed = || fields(COMPUTED_DEFAULT, Vec::new());
        let defaults = self.defaults.iter();
        defaults
            .map(|(name, it)| (name.clone(), it.as_ref().and_then(value).unwrap_or_else(computed)))
            .chain(self.class_values.iter().map(|it| (it.clone(), fields(CLASS_VALUE, Vec::new()))))
            .collect()
    }
}
