//! Reads the query of a call: its options, and the arguments of a `GET`.

use concoord::{Method, Parameter, ParameterKind, Value};
use concoord_json::{AsJson, AsPlainJson};
use hyper::http::request::Parts;

use crate::problem::{Problem, ProblemKind};
use crate::request::{INTS_PARAMETER, parameters_and};

/// The parameters of every call.
const OPTIONS: [&str; 4] = ["name", "args", "guard", "plain"];

/// Precedes the name of an argument that is one of [`OPTIONS`], or [`INTS_PARAMETER`].
const PREFIX: &str = "arg.";

pub(crate) struct CallQuery {
    pub(crate) name: Option<String>,
    pub(crate) args: Option<String>,
    pub(crate) guard: Option<String>,
    pub(crate) form: ResultForm,
    /// The texts of each argument.
    pub(crate) texts: Vec<(String, Vec<String>)>,
}

/// How results are written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResultForm {
    /// With the forms with `$`.
    Tagged,
    Plain,
}

impl CallQuery {
    /// Parses the query. It may contain the arguments of `read`, the method of a `GET`.
    pub(crate) fn parse(head: &Parts, read: Option<&Method>) -> Result<Self, Problem> {
        let named = read.into_iter().flat_map(|it| &it.parameters).filter(|it| is_named(it));
        let mut texts: Vec<(String, Vec<String>)> =
            named.map(|it| (it.name.clone(), Vec::new())).collect();
        let accepted = Vec::from_iter(texts.iter().map(|(name, _)| name_in_query(name)));
        let [name, args, guard, plain] = parameters_and(head, OPTIONS, &accepted, |name, text| {
            let name = name.strip_prefix(PREFIX).unwrap_or(name);
            let known = texts.iter_mut().find(|(known, _)| known == name);
            known.map(|(_, texts)| texts.push(text.into())).is_some()
        })?;
        texts.retain(|(_, texts)| !texts.is_empty());
        Ok(Self { name, args, guard, form: ResultForm::parse(plain.as_deref())?, texts })
    }
}

impl ResultForm {
    /// Parses the value of the parameter `plain`.
    pub(crate) fn parse(plain: Option<&str>) -> Result<Self, Problem> {
        Ok(if flag("plain", plain)? { Self::Plain } else { Self::Tagged })
    }

    /// Returns a result as JSON.
    pub(crate) fn write(self, result: &Value) -> String {
        match self {
            Self::Tagged => AsJson(result).to_string(),
            Self::Plain => AsPlainJson(result).to_string(),
        }
    }
}

/// Parses a parameter that is true or false.
pub(crate) fn flag(name: &str, text: Option<&str>) -> Result<bool, Problem> {
    // Python's HTTP clients write `True`.
    match text.map(str::to_ascii_lowercase).as_deref() {
        None | Some("false" | "0") => Ok(false),
        Some("" | "true" | "1") => Ok(true),
        Some(_) => Err(ProblemKind::BadRequest.with(format!("write {name}=true or {name}=false"))),
    }
}

/// Returns the name of an argument in the query.
pub(crate) fn name_in_query(name: &str) -> String {
    let is_taken = OPTIONS.contains(&name) || name == INTS_PARAMETER;
    if is_taken { format!("{PREFIX}{name}") } else { name.into() }
}

/// Returns an argument as far as the interface tells its type: a text is JSON if it can be, unless
/// the parameter is a `str`. Several texts make a list. A worker knows the type, and corrects this.
pub(crate) fn guess(method: &Method, name: &str, texts: &[String]) -> Value {
    let is_text = method.parameters.iter().any(|it| it.name == name && it.annotation == "str");
    let value = |text: &String| if is_text { text.as_str().into() } else { json_or_text(text) };
    match texts {
        [text] => value(text),
        _ => Value::List(texts.iter().map(value).collect()),
    }
}

/// Returns the value of a text if that is JSON, and otherwise the text.
pub(crate) fn json_or_text(text: &str) -> Value {
    let parsed = concoord_json::arguments(&format!("[{text}]")).ok();
    let single = parsed.and_then(|it| <[Value; 1]>::try_from(it.positional).ok());
    single.map_or_else(|| text.into(), |[value]| value)
}

const fn is_named(parameter: &Parameter) -> bool {
    matches!(parameter.kind, ParameterKind::PositionalOrKeyword | ParameterKind::KeywordOnly)
}
