//! Reads interfaces from Python stubs.
//!
//! `built_in.pyi` declares the built-in objects, for replicas as well as for type checkers.
//! Decorators say where a method runs:
//!
//! - `_call`: replicas run it, and it may change the object;
//! - `_read` and `property`: replicas run it, and it only reads;
//! - none: replicas run the [`SPECIAL_METHODS`], such as `__len__`, and these only read;
//! - `_local`, and all others without a decorator: only clients run them.

use std::collections::BTreeMap;

use crate::interface::{Interface, Method, Parameter, ParameterKind, SPECIAL_METHODS};

/// Reads the public classes of `concoord.object` from its stubs. The result has them by their dotted
/// names.
///
/// # Panics
/// If a declaration does not have the form that the tools of this repository give it.
pub(crate) fn read_classes(stubs: &str) -> BTreeMap<String, Interface> {
    let mut classes: BTreeMap<&str, Interface> = BTreeMap::new();
    for class in stubs.split("\nclass ").skip(1) {
        let (header, body) = class.split_once(':').expect("a class has a body");
        let (name, base) = header.trim_end_matches(')').split_once('(').unwrap_or((header, ""));
        let inherited = classes.get(base).map(|base| base.methods.clone()).unwrap_or_default();
        let mut interface = Interface {
            class: format!("concoord.object.{}.{name}", name.to_lowercase()),
            doc: docstring(body),
            methods: inherited,
        };
        let parts: Vec<&str> = body.split("\n    def ").collect();
        for (before, declaration) in std::iter::zip(&parts, parts.iter().skip(1)) {
            let name = declaration.split('(').next().unwrap_or_default();
            // The decorator is the last line before `def`.
            let read_only = match before.lines().next_back().unwrap_or_default().trim() {
                "@_call" => false,
                "@_read" | "@property" => true,
                _ if SPECIAL_METHODS.contains(&name) => true,
                _ => continue,
            };
            interface.methods.retain(|inherited| inherited.name != name);
            interface.methods.push(Method::declared(declaration, read_only));
        }
        classes.insert(name, interface);
    }
    let public = classes.into_iter().filter(|(name, _)| !name.starts_with('_'));
    public.map(|(_, interface)| (interface.class.clone(), interface)).collect()
}

impl Method {
    /// Reads a declaration without `def`, such as `get(self, default: object = None) -> Any`, and
    /// the docstring after it.
    ///
    /// # Panics
    /// If a part of it is missing.
    #[must_use]
    pub fn declared(declaration: &str, read_only: bool) -> Self {
        let doc = docstring(declaration);
        let signature = declaration.split("\"\"\"").next().unwrap_or_default();
        let signature = one_line(signature);
        let (name, rest) = signature.split_once('(').expect("a method has parameters");
        let (parameters, returns) = rest.split_once(") -> ").expect("a method has a return type");
        // The type of a parameter may contain commas in brackets.
        let mut depth = 0;
        let parameters = parameters.split(|char| {
            match char {
                '[' => depth += 1,
                ']' => depth -= 1,
                _ => {}
            }
            char == ',' && depth == 0
        });
        Self {
            name: name.into(),
            doc,
            parameters: parameters.filter_map(|text| Parameter::declared(text.trim())).collect(),
            returns: returns.split(':').next().unwrap_or_default().into(),
            read_only,
        }
    }
}

impl Parameter {
    /// Reads a parameter such as `n: int = 1`; `None` for `self`, which has no type.
    fn declared(text: &str) -> Option<Self> {
        let (name, rest) = text.split_once(": ")?;
        let (annotation, default) = match rest.split_once(" = ") {
            Some((annotation, default)) => (annotation, Some(default)),
            None => (rest, None),
        };
        Some(Self {
            name: name.into(),
            kind: ParameterKind::PositionalOrKeyword,
            default: default.map(Into::into),
            annotation: annotation.into(),
        })
    }
}

/// Returns the first docstring in one line.
fn docstring(text: &str) -> String {
    one_line(text.split("\"\"\"").nth(1).unwrap_or_default())
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn declaration_contains_parameters_type_and_docstring() {
        let method = Method::declared(
            "page(\n        self, after: int = 0, of: dict[Any, Any] | None = None\n    ) -> \
             tuple[int, Any]:  # noqa\n        \"\"\"Return\n\n        a page.\n        \"\"\"\n",
            true,
        );
        let parameters = method.parameters.iter().map(|parameter| {
            (&*parameter.name, &*parameter.annotation, parameter.default.as_deref())
        });
        let expected = [("after", "int", Some("0")), ("of", "dict[Any, Any] | None", Some("None"))];
        assert_eq!(parameters.collect::<Vec<_>>(), expected);
        assert_eq!((&*method.name, &*method.returns), ("page", "tuple[int, Any]"));
        assert_eq!(method.doc, "Return a page.");
    }

    #[test]
    fn class_inherits_methods_and_replaces_some() {
        let stubs = "\nclass A:\n    \"\"\"One.\"\"\"\n\n    def __init__(self) -> None: ...\n    \
                     @_call\n    def set(self) -> None:\n        \"\"\"Set.\"\"\"\n    @_read\n    \
                     def get(self) -> int:\n        \"\"\"Get.\"\"\"\n\nclass B(A):\n    \
                     \"\"\"Two.\"\"\"\n\n    @_call\n    def set(self) -> bool:\n        \
                     \"\"\"Set and return.\"\"\"\n    def __len__(self) -> int:\n        \
                     \"\"\"Count.\"\"\"\n";
        let b = &read_classes(stubs)["concoord.object.b.B"];
        let methods =
            b.methods.iter().map(|method| (&*method.name, &*method.doc, method.read_only));
        let expected =
            [("get", "Get.", true), ("set", "Set and return.", false), ("__len__", "Count.", true)];
        assert_eq!(methods.collect::<Vec<_>>(), expected);
        assert_eq!(b.doc, "Two.");
    }
}
