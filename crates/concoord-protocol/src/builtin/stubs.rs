//! Reads declarations from Python stubs.
//!
//! `built_in.pyi` declares the built-in objects, for replicas, clients and type checkers.
//! Decorators say where a method runs:
//!
//! - `_call`: replicas run it, and it may change the object;
//! - `_read` and `property`: replicas run it, and it only reads;
//! - none: replicas run the [`SPECIAL_METHODS`], such as `__len__`, and these only read;
//! - `_local`, and all others without a decorator: only clients run them.
//!
//! Further decorators above `_call` declare the method's [`Role`], its [`SessionRule`] and its
//! [`Growth`].
//!
//! Type variables are only for type checkers, and so are overloads without `_call` or `_read`.
//! A `Duration` is a `float` for replicas: Python's clients convert its other forms to seconds.

use super::{Declaration, Growth, Owner, Role, SessionRule};
use crate::interface::{Method, Parameter, ParameterKind, SPECIAL_METHODS};

/// The type variables of the containers.
const TYPE_VARIABLES: [&str; 3] = ["_T", "_K", "_V"];

/// The classes of a stub file, not read yet.
pub(super) struct Stubs(Vec<ClassText>);

struct ClassText {
    name: &'static str,
    /// Empty if the class has no base.
    base: &'static str,
    body: &'static str,
}

impl Stubs {
    pub(super) fn new(text: &'static str) -> Self {
        let classes = text.split("\nclass ").skip(1).map(|class| {
            let (header, body) = class.split_once(':').expect("a class has a body");
            let (name, base) = header.trim_end_matches(')').split_once('(').unwrap_or((header, ""));
            let base = base.split('[').next().filter(|&base| base != "Generic").unwrap_or_default();
            ClassText { name, base, body }
        });
        Self(classes.collect())
    }

    /// Returns the dotted names of the public classes.
    pub(super) fn class_names(&self) -> impl Iterator<Item = String> {
        let public = self.0.iter().map(|class| class.name).filter(|name| !name.starts_with('_'));
        public.map(|name| format!("concoord.object.{}.{name}", name.to_lowercase()))
    }

    /// Reads the class with this dotted name.
    pub(super) fn read(&self, class: &str) -> Declaration {
        let mut declaration = Declaration::default();
        declaration.interface.class = class.into();
        self.add_class(class.rsplit('.').next().unwrap_or_default(), &mut declaration);
        declaration
    }

    /// Adds the methods of a class to a declaration, after first adding the methods of its base
    /// class.
    fn add_class(&self, name: &str, to: &mut Declaration) {
        let class = self.0.iter().find(|class| class.name == name);
        let class = class.unwrap_or_else(|| panic!("the stubs declare no class {name}"));
        if !class.base.is_empty() {
            self.add_class(class.base, to);
        }
        to.interface.doc = docstring(class.body);
        let parts: Vec<&str> = class.body.split("\n    def ").collect();
        for (before, method) in std::iter::zip(&parts, parts.iter().skip(1)) {
            // The decorators are the last lines before `def`.
            let decorators = before.lines().rev().map_while(|line| line.trim().strip_prefix('@'));
            let decorators = decorators.filter(|&decorator| decorator != "overload");
            add_method(method, decorators.map(Decorator::new), to);
        }
    }
}

/// Adds a method that replicas run. It replaces an inherited method of that name, and its role.
fn add_method(
    text: &'static str,
    mut decorators: impl Iterator<Item = Decorator>,
    to: &mut Declaration,
) {
    let name = text.split('(').next().unwrap_or_default();
    let read_only = match decorators.next().map(|decorator| decorator.name) {
        Some("_call") => false,
        Some("_read" | "property") => true,
        None if SPECIAL_METHODS.contains(&name) => true,
        None | Some("_local") => return,
        Some(other) => panic!("{name} needs `@_call` below `@{other}`"),
    };
    to.interface.methods.retain(|inherited| inherited.name != name);
    to.roles.retain(|(inherited, _)| *inherited != name);
    to.session_rules.retain(|(inherited, _)| *inherited != name);
    to.growths.retain(|(inherited, _)| *inherited != name);
    to.durations.retain(|(inherited, ..)| *inherited != name);
    let mut method = Method::declared(text, read_only);
    for (position, parameter) in method.parameters.iter_mut().enumerate() {
        if let Some(rest) = parameter.annotation.strip_prefix("Duration") {
            parameter.annotation = format!("float{rest}");
            to.durations.push((name, position, parameter.name.clone()));
        }
    }
    to.interface.methods.push(method);
    for decorator in decorators {
        if let Some(rule) = decorator.session_rule() {
            to.session_rules.push((name, rule));
        } else if let Some(growth) = decorator.growth() {
            to.growths.push((name, growth));
        } else {
            assert!(to.role(name).is_none(), "{name} has two roles");
            to.roles.push((name, decorator.role()));
        }
    }
}

/// A decorator such as `_acquires("resign", once=True)`.
struct Decorator {
    name: &'static str,
    arguments: &'static str,
}

impl Decorator {
    fn new(line: &'static str) -> Self {
        let (name, rest) = line.split_once('(').unwrap_or((line, ""));
        Self { name, arguments: rest.split(')').next().unwrap_or_default() }
    }

    fn session_rule(&self) -> Option<SessionRule> {
        match self.name {
            "_needs_session" => Some(SessionRule::Always),
            "_needs_session_if" => Some(SessionRule::If(self.text("parameter"))),
            _ => None,
        }
    }

    fn growth(&self) -> Option<Growth> {
        match self.name {
            "_adds" => Some(Growth::Always),
            "_adds_if_new" => Some(Growth::IfNew),
            _ => None,
        }
    }

    fn role(&self) -> Role {
        match self.name {
            "_acquires" => Role::Acquires {
                release: self.text("release"),
                once: self.flag("once"),
                shared: self.flag("shared"),
            },
            "_releases" => {
                let owner = match self.text("by") {
                    "caller" => Owner::Caller,
                    "session" => Owner::Session,
                    "anyone" => Owner::Count,
                    other => panic!("`@_releases` knows no {other:?}"),
                };
                Role::Releases { owner, all: self.flag("completely") }
            }
            "_reacquires" => {
                Role::Reacquires { release: self.text("release"), token: self.text("getter") }
            }
            "_downgrades" => {
                Role::Downgrades { exclusive: self.text("exclusive"), shared: self.text("shared") }
            }
            "_takes" => Role::Takes { put_back: self.text("put_back") },
            "_leases" => Role::Leases { release: self.text("release") },
            other => panic!("`@{other}` is not a role"),
        }
    }

    /// Returns the `str` that is given with this keyword, or without any.
    fn text(&self, keyword: &str) -> &'static str {
        let given = self.keyword(keyword).or_else(|| self.arguments.split(',').next());
        let text = given.and_then(|given| given.strip_prefix('"')?.strip_suffix('"'));
        text.unwrap_or_else(|| panic!("`@{}` needs the argument {keyword}", self.name))
    }

    fn flag(&self, keyword: &str) -> bool {
        self.keyword(keyword) == Some("True")
    }

    fn keyword(&self, keyword: &str) -> Option<&'static str> {
        self.arguments.split(", ").find_map(|it| it.strip_prefix(keyword)?.strip_prefix('='))
    }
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
            returns: without_type_variables(returns.split(':').next().unwrap_or_default()),
            read_only,
        }
    }
}

impl Parameter {
    /// Reads a parameter such as `n: int = 1`; `None` for `self`.
    fn declared(text: &str) -> Option<Self> {
        let (name, rest) = text.split_once(": ").filter(|&(name, _)| name != "self")?;
        let (annotation, default) = match rest.split_once(" = ") {
            Some((annotation, default)) => (annotation, Some(default)),
            None => (rest, None),
        };
        let annotation = if TYPE_VARIABLES.contains(&annotation) { "object" } else { annotation };
        Some(Self {
            name: name.into(),
            kind: ParameterKind::PositionalOrKeyword,
            default: default.map(Into::into),
            annotation: without_type_variables(annotation),
        })
    }
}

fn without_type_variables(annotation: &str) -> String {
    let is_boundary = |char: char| !char.is_alphanumeric() && char != '_';
    let parts = annotation.split_inclusive(is_boundary).flat_map(|part| {
        let (name, boundary) = part.split_at(part.find(is_boundary).unwrap_or(part.len()));
        [if TYPE_VARIABLES.contains(&name) { "Any" } else { name }, boundary]
    });
    parts.collect()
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
        let b = Stubs::new(stubs).read("concoord.object.b.B").interface;
        let methods =
            b.methods.iter().map(|method| (&*method.name, &*method.doc, method.read_only));
        let expected =
            [("get", "Get.", true), ("set", "Set and return.", false), ("__len__", "Count.", true)];
        assert_eq!(methods.collect::<Vec<_>>(), expected);
        assert_eq!(b.doc, "Two.");
    }

    #[test]
    fn role_is_inherited_unless_its_method_is_replaced() {
        let stubs = r#"
class A:
    @_acquires("leave", once=True)
    @_call
    def enter(self) -> bool: ...
    @_needs_session
    @_releases(by="session")
    @_call
    def leave(self) -> None: ...

class B(A):
    @_call
    def leave(self) -> None: ...
"#;
        let [a, b] = ["A", "B"].map(|class| Stubs::new(stubs).read(class));
        let enter = ("enter", Role::Acquires { release: "leave", once: true, shared: false });
        let leave = ("leave", Role::Releases { owner: Owner::Session, all: false });
        assert_eq!(
            (a.roles(), a.session_rule("leave")),
            (&[enter, leave][..], SessionRule::Always)
        );
        assert_eq!((b.roles(), b.session_rule("leave")), (&[enter][..], SessionRule::Never));
    }

    #[test]
    fn type_variables_and_further_overloads_are_left_out() {
        let generic = "
class _A(Generic[_K, _V]):
    @overload
    @_adds
    @_call
    def put(self: _A[Any, Never], key: _K, more: dict[_K, _V] | None = None) -> Any: ...
    @overload
    def put(self, key: _K) -> _V | None: ...

class B(_A[_K, _V]):
    @_read
    def items(self) -> list[tuple[_K, _V]]: ...
";
        let plain = "
class B:
    @_adds
    @_call
    def put(self, key: object, more: dict[Any, Any] | None = None) -> Any: ...
    @_read
    def items(self) -> list[tuple[Any, Any]]: ...
";
        let [generic, plain] = [generic, plain].map(|stubs| Stubs::new(stubs).read("B"));
        assert_eq!((generic.interface, generic.growths), (plain.interface, plain.growths));
    }

    #[test]
    #[should_panic(expected = "`@_grabs` is not a role")]
    fn unknown_decorator_is_refused() {
        let stubs = "\nclass A:\n    @_grabs(\"b\")\n    @_call\n    def a(self) -> bool: ...\n";
        Stubs::new(stubs).read("A");
    }
}
