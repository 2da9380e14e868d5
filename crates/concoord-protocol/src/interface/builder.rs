//! Declares the interface of a class that is written in Rust.

use super::{Interface, Method, Parameter, ParameterKind, is_callable};

impl Interface {
    /// Creates the interface of a class without methods. `class` is a dotted name, `module.Class`.
    ///
    /// ```
    /// # use concoord_protocol::interface::{Interface, Method};
    /// let interface = Interface::new("shop.Cart")
    ///     .with(Method::new("add").required("item", "str").optional("count", "int"))
    ///     .with(Method::read_only("total").returns("int").doc("Count all items."));
    /// ```
    ///
    /// # Panics
    /// If the name has no module, or is not valid in Python.
    #[must_use]
    pub fn new(class: &str) -> Self {
        let is_dotted = class.contains('.') && class.split('.').all(is_identifier);
        assert!(is_dotted, "{class:?} is not the name of a class: write `module.Class`");
        Self { class: class.into(), ..Self::default() }
    }

    /// Sets the docstring of the class.
    #[must_use]
    pub fn doc(self, doc: &str) -> Self {
        Self { doc: doc.into(), ..self }
    }

    /// Adds a method.
    ///
    /// # Panics
    /// If the class has a method of that name already.
    #[must_use]
    pub fn with(mut self, method: Method) -> Self {
        let Method { name, .. } = &method;
        assert!(self.method(name).is_none(), "{}.{name} is declared twice", self.class);
        self.methods.push(method);
        self
    }
}

impl Method {
    /// Creates a method without parameters that may change its object. The method
    /// [`INIT`](super::INIT) takes the arguments with which clients create an object.
    ///
    /// # Panics
    /// If the name is not valid in Python, or is private there.
    #[must_use]
    pub fn new(name: &str) -> Self {
        assert!(is_identifier(name) && is_callable(name), "Python can't call a method {name:?}");
        Self { name: name.into(), ..Self::default() }
    }

    /// Like [`Method::new`], for a method that never changes its object. Its calls bypass the log.
    #[must_use]
    pub fn read_only(name: &str) -> Self {
        Self { read_only: true, ..Self::new(name) }
    }

    /// Adds a parameter that each call must give. `annotation` is its type in Python, such as `int`
    /// or `list[str]`. Only help texts and forms use it.
    ///
    /// # Panics
    /// If the name is taken or not valid in Python, or follows an optional parameter.
    #[must_use]
    pub fn required(self, name: &str, annotation: &str) -> Self {
        let is_in_order = self.parameters.iter().all(|parameter| parameter.default.is_none());
        assert!(is_in_order, "{}: declare {name} before the optional parameters", self.name);
        self.parameter(name, annotation.into(), None)
    }

    /// Adds a parameter whose default is `None`.
    ///
    /// # Panics
    /// If the name is taken or not valid in Python.
    #[must_use]
    pub fn optional(self, name: &str, annotation: &str) -> Self {
        self.parameter(name, format!("{annotation} | None"), Some("None".into()))
    }

    /// Sets the type of the result in Python.
    #[must_use]
    pub fn returns(self, annotation: &str) -> Self {
        Self { returns: annotation.into(), ..self }
    }

    /// Sets the docstring.
    #[must_use]
    pub fn doc(self, doc: &str) -> Self {
        Self { doc: doc.into(), ..self }
    }

    fn parameter(mut self, name: &str, annotation: String, default: Option<String>) -> Self {
        let is_taken = name == "self" || self.parameters.iter().any(|other| other.name == name);
        assert!(is_identifier(name) && !is_taken, "{} can't have a parameter {name:?}", self.name);
        let kind = ParameterKind::PositionalOrKeyword;
        self.parameters.push(Parameter { name: name.into(), kind, default, annotation });
        self
    }
}

/// Python makes its proxies from source code, so a name must be valid there.
fn is_identifier(name: &str) -> bool {
    const KEYWORDS: &str = "False None True and as assert async await break class continue def del \
        elif else except finally for from global if import in is lambda nonlocal not or pass raise \
        return try while with yield";
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        && !KEYWORDS.split(' ').any(|keyword| keyword == name)
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;
    use crate::interface::INIT;
    use crate::value::{Arguments, Value};

    #[test]
    fn only_optional_parameters_may_be_omitted() {
        let add = Method::new("add").required("item", "str").optional("count", "int");
        let given = Arguments::from(["pear".into()]);
        assert_eq!(add.bind("Cart", &given), Ok(vec![Some(&Value::from("pear")), None]));
        assert_eq!(add.bind("Cart", &Arguments::default()).unwrap_err().name, "TypeError");
        let cart = Interface::new("shop.Cart").with(add).with(Method::read_only("__len__"));
        assert!(cart.with(Method::new(INIT)).is_read_only("__len__"));
    }

    #[test]
    fn declaration_that_python_can_not_use_panics() {
        let mistakes: [fn(); 9] = [
            || drop(Interface::new("Cart")),
            || drop(Interface::new("my-shop.Cart")),
            || drop(Interface::new("a.B").with(Method::new("c")).with(Method::read_only("c"))),
            || drop(Method::new("")),
            || drop(Method::new("_private")),
            || drop(Method::new("__concoordremove__")),
            || drop(Method::new("range").required("from", "str")),
            || drop(Method::new("add").required("a", "int").required("a", "int")),
            || drop(Method::new("add").optional("a", "int").required("b", "int")),
        ];
        for (nth, mistake) in mistakes.into_iter().enumerate() {
            assert!(catch_unwind(mistake).is_err(), "{nth}");
        }
    }
}
