//! Finds in the source of classes what their pickles leave out: whether a class is an enum, and the
//! fields of named tuples and of frozen dataclasses with slots.
//!
//! This reads text, and understands only plain declarations. An instance of any other class keeps the
//! form of its pickle, as does one without a value for each name.

use std::collections::HashMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use concoord_pickle::Pickle;
use concoord_protocol::code::Sources;
use concoord_protocol::code_notes::{ABSENT_CLASSES, OUTLINES};
use concoord_protocol::value::Value;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::declarations::Declared;

const ENUMS: [&str; 5] = ["Enum", "IntEnum", "StrEnum", "Flag", "IntFlag"];

/// The enums of the standard library that programs store. No outline describes them.
const STANDARD_ENUMS: [&str; 9] = [
    "calendar.Day",
    "calendar.Month",
    "http.HTTPMethod",
    "http.HTTPStatus",
    "re.RegexFlag",
    "signal.Signals",
    "socket.AddressFamily",
    "socket.SocketKind",
    "ssl.TLSVersion",
];

/// The note with the outlines of all imported packages.
const PACKAGE_OUTLINES: &str = "concoord/notes/package_outlines.py";

/// Maximum bytes of the unpacked outlines of packages.
const PACKAGE_OUTLINES_BYTES_MAX: usize = 256 << 20;

/// Maximum classes around a class.
const DEPTH_MAX: usize = 3;

/// Returns the value of the pickle of a default.
type ReadDefault = fn(&Pickle<'_>, &ClassForms) -> Value;

/// The forms of classes, by their dotted names.
#[derive(Debug, Default)]
pub struct ClassForms {
    forms: HashMap<String, Option<Form>>,
    /// For each enum, the values of its members by their names. Only outlines have them.
    members: HashMap<String, HashMap<String, Value>>,
    declared: HashMap<String, Declared>,
    /// For each class, the values of the attributes that an instance has not assigned.
    defaults: HashMap<String, Vec<(String, Value)>>,
    /// For each absent class, the forms in the code that has written its records.
    of_absent: HashMap<String, Self>,
}

/// A part of the description of an absent class. `absent_classes.py` in the Python package defines it.
#[derive(Deserialize)]
struct AbsentClass {
    /// Release 2.4 has not kept these. The values then keep the form of their pickles.
    #[serde(default)]
    shapes: HashMap<String, Shape>,
    #[serde(default)]
    declared: HashMap<String, Declared>,
}

/// The description of a module. `outlines.py` in the Python package defines it.
#[derive(Deserialize)]
struct Outline {
    module: String,
    shapes: HashMap<String, Shape>,
    /// Release 2.4 has not stored these.
    #[serde(default)]
    declared: HashMap<String, Declared>,
}

/// The note about all imported packages. `package_outlines.py` in the Python package defines it.
#[derive(Deserialize)]
struct PackageOutlines {
    packed: String,
}

#[derive(Deserialize)]
struct UnpackedOutlines {
    /// Each key has the form `module:Class`.
    shapes: HashMap<String, Shape>,
}

#[derive(Deserialize)]
struct Shape {
    form: String,
    /// The fields in their order, or the members of an enum.
    names: Vec<String>,
    /// The `repr` of the value of each member of an enum.
    values: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// The only argument stands for the instance, as for a member of an enum.
    Value,
    /// The names of the arguments.
    NamedTuple(Vec<String>),
    /// The names of the values in the state.
    Dataclass(Vec<String>),
}

impl ClassForms {
    /// Reads the source files of a cluster.
    #[must_use]
    pub fn of(sources: &Sources) -> Self {
        let mut all = Self::default();
        for (path, text) in sources {
            let module = path.trim_end_matches(".py").trim_end_matches("/__init__");
            // Every second piece is a docstring.
            let code: String = String::from_utf8_lossy(text).split("\"\"\"").step_by(2).collect();
            let is_code = |line: &&str| !matches!(line.trim().chars().next(), None | Some('#'));
            // Python skips a byte order mark, and also ends a line at a single CR.
            let lines = code.trim_start_matches('\u{feff}').split(['\n', '\r']);
            let lines: Vec<_> = lines.filter(is_code).collect();
            all.read(&module.replace('/', "."), &lines, 0);
        }
        for (hosted, AbsentClass { shapes, .. }) in absent_classes(sources) {
            let forms = all.of_absent.entry(hosted).or_default();
            for (class, shape) in shapes {
                forms.add_shape(class, shape);
            }
        }
        all
    }

    /// Returns the forms with which the records of a hosted class were written.
    #[must_use]
    pub fn for_records_of(&self, hosted: &str) -> &Self {
        self.of_absent.get(hosted).unwrap_or(self)
    }

    /// Does the work of [`Self::with_outlines`].
    pub(super) fn of_outlines(sources: &Sources, read: ReadDefault) -> Self {
        let mut all = Self::of(sources);
        for (class, shape) in package_shapes(sources).unwrap_or_default() {
            all.add_shape(class.replace(':', "."), shape);
        }
        let mut declarations = HashMap::new();
        for (_, text) in sources.iter().filter(|(path, _)| path.starts_with(OUTLINES)) {
            let Some(Outline { module, shapes, declared }) = read_note(text) else { continue };
            for (name, shape) in shapes {
                all.add_shape(format!("{module}.{name}"), shape);
            }
            declarations
                .extend(declared.into_iter().map(|(at, it)| (format!("{module}.{at}"), it)));
        }
        all.declare(declarations, read);
        for (hosted, AbsentClass { declared, .. }) in absent_classes(sources) {
            all.of_absent.entry(hosted).or_default().declare(declared, read);
        }
        all
    }

    /// Returns what a hosted class declares. Only outlines tell that.
    #[must_use]
    pub fn declared_by(&self, hosted: &str) -> Option<&Declared> {
        self.for_records_of(hosted).declared.get(hosted)
    }

    pub(super) fn defaults(&self, class: &str) -> &[(String, Value)] {
        self.defaults.get(class).map_or(&[], Vec::as_slice)
    }

    pub(super) fn get(&self, class: &str) -> Option<&Form> {
        self.forms.get(class)?.as_ref()
    }

    /// Returns the value of a member of an enum, if that value is a number or a simple text.
    pub(super) fn member(&self, class: &str, name: &str) -> Option<&Value> {
        self.members.get(class)?.get(name)
    }

    /// Call this after all shapes were added, since a default may be a member of an enum.
    fn declare(&mut self, declared: HashMap<String, Declared>, read: ReadDefault) {
        let scalars = declared.iter().filter(|(_, it)| it.is_scalar).map(|(it, _)| it.as_str());
        for class in scalars.chain(STANDARD_ENUMS) {
            self.forms.insert(class.into(), Some(Form::Value));
        }
        let value = |pickle: &Pickle<'_>| read(pickle, self);
        let defaults = declared.iter().map(|(class, it)| (class.clone(), it.read_defaults(value)));
        self.defaults = defaults.collect();
        self.declared = declared;
    }

    fn add_shape(&mut self, class: String, Shape { form, names, values }: Shape) {
        let form = match form.as_str() {
            "TUPLE" => Form::NamedTuple(names),
            "POSITIONS" => Form::Dataclass(names),
            "ENUM" | "FLAG" => {
                let members = names.into_iter().zip(values);
                let members = members.filter_map(|(name, repr)| Some((name, literal(&repr)?)));
                self.members.insert(class.clone(), members.collect());
                Form::Value
            }
            _ => return,
        };
        self.forms.insert(class, Some(form));
    }

    fn read(&mut self, outer: &str, lines: &[&str], depth: usize) {
        let mut decorator = "";
        for (line, body) in statements(lines) {
            if let Some((name, rest)) = line.strip_prefix("class ").and_then(split_name) {
                let class = format!("{outer}.{name}");
                if depth < DEPTH_MAX {
                    self.read(&class, body, depth + 1);
                }
                // Of two classes with one name, either may be in use.
                let known = self.forms.entry(class).and_modify(|it| *it = None);
                known.or_insert_with(|| form(decorator, rest, body));
            }
            decorator = line;
        }
    }
}

fn read_note<T: DeserializeOwned>(text: &[u8]) -> Option<T> {
    serde_json::from_slice(text.strip_prefix(b"# ")?).ok()
}

fn absent_classes(sources: &Sources) -> HashMap<String, AbsentClass> {
    sources.get(ABSENT_CLASSES).and_then(|text| read_note(text)).unwrap_or_default()
}

fn package_shapes(sources: &Sources) -> Option<HashMap<String, Shape>> {
    let PackageOutlines { packed } = read_note(sources.get(PACKAGE_OUTLINES)?)?;
    let packed = STANDARD.decode(packed).ok()?;
    let json = miniz_oxide::inflate::decompress_to_vec_zlib_with_limit(
        &packed,
        PACKAGE_OUTLINES_BYTES_MAX,
    );
    serde_json::from_slice(&json.ok()?).ok().map(|it: UnpackedOutlines| it.shapes)
}

/// Reads the `repr` of a number, or of a text without escapes.
fn literal(repr: &str) -> Option<Value> {
    if let Some(text) = repr.strip_prefix(['\'', '"']) {
        return text.strip_suffix(['\'', '"']).filter(|it| !it.contains('\\')).map(Value::from);
    }
    repr.parse().map(Value::Int).or_else(|_| repr.parse().map(Value::Float)).ok()
}

/// `rest` follows the name of the class.
fn form(decorator: &str, rest: &str, body: &[&str]) -> Option<Form> {
    let (bases, _) = rest.split_once(':')?;
    match bases.trim_end_matches(')').rsplit(['(', ' ', '.', ',']).next()? {
        "NamedTuple" => fields(body).map(Form::NamedTuple),
        last if ENUMS.contains(&last) => Some(Form::Value),
        _ => {
            let words = ["dataclass(", "frozen=True", "slots=True"];
            let is_plain = bases.is_empty() && words.iter().all(|word| decorator.contains(word));
            fields(body).filter(|_| is_plain).map(Form::Dataclass)
        }
    }
}

fn fields(body: &[&str]) -> Option<Vec<String>> {
    let mut names = Vec::new();
    for (line, _) in statements(body) {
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

/// Returns the outer lines of a block, each with the lines that are indented below it.
fn statements<'a>(lines: &'a [&'a str]) -> impl Iterator<Item = (&'a str, &'a [&'a str])> {
    let indent = |line: &str| line.len() - line.trim_start().len();
    let first = lines.first().map_or(0, |line| indent(line));
    let blocks = lines.chunk_by(move |_, next| indent(next) > first);
    blocks.filter_map(<[_]>::split_first).map(|(line, body)| (line.trim_start(), body))
}

fn split_name(line: &str) -> Option<(&str, &str)> {
    Some(line.split_at(line.find(|c: char| !c.is_alphanumeric() && c != '_')?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_ends_and_byte_order_marks_make_no_difference() {
        for (start, end) in [("", "\r"), ("", "\r\n"), ("\u{feff}", "\n")] {
            let text = format!("{start}class A(NamedTuple):{end}  x: int{end}");
            let forms = ClassForms::of(&Sources::from([("shop.py".into(), text.into())]));
            assert_eq!(forms.get("shop.A"), Some(&Form::NamedTuple(vec!["x".to_owned()])));
        }
    }

    #[test]
    fn only_plain_classes_have_a_form() {
        let decorator = "@dataclass(frozen=True, slots=True)\n";
        let names = |names: &str| names.split(' ').map(String::from).collect();
        let dataclass = |it| Some(Form::Dataclass(names(it)));
        for (class, expected) in [
            (
                "class A:\n  a: int\n  # c: int\n  k: ClassVar[int]\n  b: str = ''\n",
                dataclass("a b"),
            ),
            (
                "class A:\n  \"\"\"\n  c: d\n\"\"\"\n  a: int\n  def f():\n    b: int\n",
                dataclass("a"),
            ),
            ("class A(typing.NamedTuple):\n\ta: int\n", Some(Form::NamedTuple(names("a")))),
            ("class A(str, Enum):\n  a = 'b'\n", Some(Form::Value)),
            ("class A(B):\n  a: int\n", None),
            ("class A:\n  a: int\n  def __getstate__(self): ...\n", None),
            ("class A:\n  a: int\nclass A:\n  b: int\n", None),
        ] {
            let source = ("shop/__init__.py".into(), format!("{decorator}{class}").into());
            let forms = ClassForms::of(&Sources::from([source]));
            assert_eq!(forms.get("shop.A"), expected.as_ref(), "{class}");
        }
    }
}
