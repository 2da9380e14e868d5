//! Finds the names of the fields of frozen dataclasses with slots. Their pickles have only the values.
//!
//! This reads the text of the source, and understands only a plain class without bases. The names are
//! used if there is one for each value.

use std::collections::HashMap;

use concoord_protocol::code::Sources;

/// The names of the fields, by the dotted name of their class.
#[derive(Debug, Default)]
pub struct FieldNames(HashMap<String, Option<Vec<String>>>);

impl FieldNames {
    /// Reads the source files of a cluster.
    #[must_use]
    pub fn of(sources: &Sources) -> Self {
        let mut all = Self::default();
        for (path, text) in sources {
            let module = path.trim_end_matches(".py").trim_end_matches("/__init__");
            all.read(&module.replace('/', "."), &String::from_utf8_lossy(text));
        }
        all
    }

    pub(super) fn get(&self, class: &str) -> Option<&[String]> {
        self.0.get(class)?.as_deref()
    }

    fn read(&mut self, module: &str, text: &str) {
        // Every second piece is a docstring.
        let code: String = text.split("\"\"\"").step_by(2).collect();
        let is_code = |line: &&str| !matches!(line.trim().chars().next(), None | Some('#'));
        let (mut lines, mut decorator) = (code.lines().filter(is_code).peekable(), "");
        while let Some(line) = lines.next() {
            let body: Vec<_> =
                std::iter::from_fn(|| lines.next_if(|it| it.starts_with(' '))).collect();
            if let Some((name, rest)) = line.strip_prefix("class ").and_then(split_name) {
                let is_plain = ["dataclass(", "frozen=True", "slots=True"]
                    .iter()
                    .all(|word| decorator.contains(word) && rest.starts_with(':'));
                // Of two classes with one name, either may be in use.
                let known = self.0.entry(format!("{module}.{name}")).and_modify(|it| *it = None);
                known.or_insert_with(|| fields(&body).filter(|_| is_plain));
            }
            decorator = line;
        }
    }
}

fn fields(body: &[&str]) -> Option<Vec<String>> {
    let indent = |line: &str| line.len() - line.trim_start().len();
    let (first, mut names) = (indent(body.first()?), Vec::new());
    for line in body.iter().filter(|line| indent(line) == first).map(|line| line.trim_start()) {
        if line.contains("__getstate__") || line.contains("__reduce") || line.contains("'''") {
            return None;
        }
        if let Some((name, rest)) = split_name(line)
            && rest.starts_with(':')
            && !["ClassVar", "InitVar", "KW_ONLY"].iter().any(|word| rest.contains(word))
        {
            names.push(name.to_owned());
        }
    }
    Some(names)
}

fn split_name(line: &str) -> Option<(&str, &str)> {
    Some(line.split_at(line.find(|c: char| !c.is_alphanumeric() && c != '_')?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_classes_have_names() {
        let decorator = "@dataclass(frozen=True, slots=True)\n";
        for (class, expected) in [
            ("class A:\n  a: int\n  # c: int\n  k: ClassVar[int]\n  b: str = ''\n", Some("a b")),
            ("class A:\n  \"\"\"\n  c: d\n\"\"\"\n  a: int\n  def f():\n    b: int\n", Some("a")),
            ("class A(B):\n  a: int\n", None),
            ("class A:\n  a: int\n  def __getstate__(self): ...\n", None),
            ("class A:\n  a: int\nclass A:\n  b: int\n", None),
        ] {
            let source = ("shop/__init__.py".into(), format!("{decorator}{class}").into());
            let names = FieldNames::of(&Sources::from([source]));
            assert_eq!(names.get("shop.A").map(|it| it.join(" ")).as_deref(), expected, "{class}");
        }
    }
}
