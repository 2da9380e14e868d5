//! The interfaces of classes: their methods and parameters.

mod builder;

use serde::{Deserialize, Serialize};

use crate::facet::Facet;
use crate::value::{Arguments, Exception, Value};

/// The interface of a class. Clients create proxies from it without the class itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interface {
    /// The dotted name, `module.Class`.
    pub class: String,
    /// The docstring of the class.
    pub doc: String,
    /// The public methods in order of definition, including `__init__` as `__concoordinit__`.
    pub methods: Vec<Method>,
}

impl Interface {
    /// Returns the name of the class without its module.
    #[must_use]
    pub fn class_name(&self) -> &str {
        self.class.rsplit('.').next().unwrap_or_default()
    }

    /// Returns the method with this name.
    #[must_use]
    pub fn method(&self, name: &str) -> Option<&Method> {
        self.methods.iter().find(|method| method.name == name)
    }

    /// Returns whether `name` is a read-only method of the class, or a read of an attribute such as
    /// `_stored:total` (see [`Facet`]).
    #[must_use]
    pub fn is_read_only(&self, name: &str) -> bool {
        match self.method(name) {
            Some(method) => method.read_only,
            None => Facet::of(name).is_some_and(Facet::is_read_only),
        }
    }
}

/// A method that clients may call.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Method {
    /// The name.
    pub name: String,
    /// The docstring.
    pub doc: String,
    /// The parameters after `self`.
    pub parameters: Vec<Parameter>,
    /// The return annotation as Python source; empty if there is none.
    pub returns: String,
    /// Whether the method never changes the object. Such a call can bypass the log.
    pub read_only: bool,
}

/// A parameter of a method.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parameter {
    /// The name, without stars.
    pub name: String,
    /// How arguments bind to it.
    pub kind: ParameterKind,
    /// The default as Python source (`repr`); `None` if an argument is required.
    pub default: Option<String>,
    /// The annotation as Python source; empty if there is none.
    pub annotation: String,
}

/// The kinds of parameter, as Python's `inspect` names them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the names are Python's")]
pub enum ParameterKind {
    PositionalOnly,
    PositionalOrKeyword,
    VarPositional,
    KeywordOnly,
    VarKeyword,
}

impl Method {
    /// Binds arguments to the parameters, as Python does for a function without `*args` and
    /// `**kwargs`. Returns a value for each parameter, in order; `None` means the default.
    ///
    /// # Errors
    /// The `TypeError` that Python would raise, with the same message.
    pub fn bind<'a>(
        &self,
        class: &str,
        arguments: &'a Arguments,
    ) -> Result<Vec<Option<&'a Value>>, Exception> {
        let keyword = arguments.keyword.iter().map(|(name, value)| (name.as_str(), value));
        self.bind_any(class, arguments.positional.iter(), keyword)
    }

    /// Binds arguments in any form, as [`Method::bind`] does.
    ///
    /// # Errors
    /// As for [`Method::bind`].
    pub fn bind_any<'a, T>(
        &self,
        class: &str,
        positional: impl ExactSizeIterator<Item = T>,
        keyword: impl Iterator<Item = (&'a str, T)>,
    ) -> Result<Vec<Option<T>>, Exception> {
        let type_error = |flaw: String| {
            Exception::builtin("TypeError", format!("{class}.{}() {flaw}", self.name))
        };
        let most = self.parameters.len();
        let given = positional.len();
        if given > most {
            let required =
                self.parameters.iter().filter(|parameter| parameter.default.is_none()).count();
            // Python counts `self`.
            let takes = if required == most {
                (most + 1).to_string()
            } else {
                format!("from {} to {}", required + 1, most + 1)
            };
            let plural = if most == 0 { "" } else { "s" };
            return Err(type_error(format!(
                "takes {takes} positional argument{plural} but {} were given",
                given + 1
            )));
        }
        // Positional arguments fill the first parameters, keyword arguments any others.
        let mut bound: Vec<Option<T>> = positional.map(Some).collect();
        bound.resize_with(most, || None);
        for (name, value) in keyword {
            let known = self.parameters.iter().position(|parameter| parameter.name == name);
            match known.and_then(|at| bound.get_mut(at)) {
                None => {
                    return Err(type_error(format!("got an unexpected keyword argument '{name}'")));
                }
                Some(Some(_)) => {
                    return Err(type_error(format!("got multiple values for argument '{name}'")));
                }
                Some(free) => *free = Some(value),
            }
        }
        // The rest must have defaults.
        let missing: Vec<&str> = std::iter::zip(&self.parameters, &bound)
            .filter(|(parameter, value)| parameter.default.is_none() && value.is_none())
            .map(|(parameter, _)| parameter.name.as_str())
            .collect();
        match missing.as_slice() {
            [] => Ok(bound),
            [one] => Err(type_error(format!("missing 1 required positional argument: '{one}'"))),
            [first @ .., last] => Err(type_error(format!(
                "missing {} required positional arguments: '{}' and '{last}'",
                missing.len(),
                first.join("', '")
            ))),
        }
    }
}

/// The method that initializes an existing object again.
pub const INIT: &str = "__concoordinit__";

/// The method that puts an item back into a queue. Clients call it to undo a `get` whose caller has
/// stopped waiting. Proxies do not have it.
pub const PUT_BACK: &str = "__concoordputback__";

/// The special methods that clients may call if the class defines them: [`INIT`] and read-only
/// methods of Python.
pub const SPECIAL_METHODS: [&str; 7] = [
    "__concoordinit__",
    "__str__",
    "__repr__",
    "__len__",
    "__contains__",
    "__getitem__",
    "__bool__",
];

/// Returns whether clients may call a method with this name. They may not call private and other
/// special methods, even if the class defines them.
#[must_use]
pub fn is_callable(method: &str) -> bool {
    if method.starts_with('_') {
        method == PUT_BACK || SPECIAL_METHODS.contains(&method)
    } else {
        !method.is_empty()
    }
}
