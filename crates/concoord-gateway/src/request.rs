//! Reads the query and the headers of a request.

use concoord_json::Integers;
use concoord_protocol::limits::NAME_BYTES_MAX;
use hyper::Method;
use hyper::http::request::Parts;

use crate::problem::{Problem, ProblemKind};

/// The parameter that selects the form of integers. Every request may have it.
pub(crate) const INTS_PARAMETER: &str = "ints";

/// Returns the form in which the reply has its integers.
pub(crate) fn integers(head: &Parts) -> Result<Integers, Problem> {
    let mut query = form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes());
    query.try_fold(Integers::Numbers, |form, (name, value)| match (&*name, &*value) {
        (INTS_PARAMETER, "safe") => Ok(Integers::Safe),
        (INTS_PARAMETER, _) => Err(ProblemKind::BadRequest.with("write ints=safe, or omit it")),
        _ => Ok(form),
    })
}

/// Whether a request asks for a stream of events.
pub(crate) fn is_for_events(head: &Parts) -> bool {
    head.uri.path().starts_with("/v1/events/")
}

/// Returns the values of these query parameters. Other parameters are errors: a mistyped `name`
/// would select another object.
pub(crate) fn parameters<const N: usize>(
    head: &Parts,
    names: [&str; N],
) -> Result<[Option<String>; N], Problem> {
    parameters_and(head, names, &[], |_, _| false)
}

/// As [`parameters`]. `accept` gets each other parameter with its value, and may take it. An error
/// lists `accepted` for those.
pub(crate) fn parameters_and<const N: usize>(
    head: &Parts,
    names: [&str; N],
    accepted: &[String],
    mut accept: impl FnMut(&str, &str) -> bool,
) -> Result<[Option<String>; N], Problem> {
    let mut values = [const { None }; N];
    for (name, value) in form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes()) {
        if value.contains(char::REPLACEMENT_CHARACTER) {
            return Err(ProblemKind::BadRequest.with(format!("{name} is not UTF-8")));
        }
        match names.iter().zip(&mut values).find(|(known, _)| **known == name) {
            Some((_, slot @ None)) => *slot = Some(value.into_owned()),
            None if name == INTS_PARAMETER || accept(&name, &value) => {}
            _ => {
                let accepted = accepted.iter().map(String::as_str);
                let names = Vec::from_iter(accepted.chain(names).chain([INTS_PARAMETER]));
                let mut text =
                    format!("the parameter {name:?} is repeated, or is not one of {names:?}");
                if head.method == Method::POST {
                    text.push_str("; the arguments of a method go into the body");
                }
                return Err(ProblemKind::BadRequest.with(text));
            }
        }
    }
    Ok(values)
}

/// Refuses the names of a search if nothing can have them.
pub(crate) fn check_names<const N: usize>(names: [&Option<String>; N]) -> Result<(), Problem> {
    if names.into_iter().flatten().any(|name| name.len() > NAME_BYTES_MAX) {
        return Err(
            ProblemKind::BadRequest.with(format!("a name has at most {NAME_BYTES_MAX} bytes"))
        );
    }
    Ok(())
}

/// Returns the value of a header, if the request has it.
pub(crate) fn header<'a>(head: &'a Parts, name: &str) -> Result<Option<&'a str>, Problem> {
    match head.headers.get(name).map(|value| value.to_str()) {
        None => Ok(None),
        Some(Ok(text)) if !text.is_empty() => Ok(Some(text)),
        Some(_) => Err(ProblemKind::BadRequest.with(format!("{name} is empty, or is not ASCII"))),
    }
}
