//! Marks the arguments of a call as JSON, so that the worker converts them to the annotated types.
//!
//! The mark is the last keyword argument. It needs cluster version 2: in version 1 it is an argument
//! like any other. `docs/design/protocol.md` gives the reasons.

use bytes::Bytes;

use crate::value::{Arguments, EncodedArguments, Exception, Value};

/// The name of the keyword argument. Its value ends with the same text, so that a look at the last
/// bytes rules out other calls.
pub const JSON_MARK: &str = "__concoordjson__";

/// What the sender of JSON arguments tells the worker.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct JsonMark {
    /// Whether the result becomes plain JSON. The worker then lets models serialize themselves.
    pub is_plain: bool,
    /// The texts of the keyword arguments that come from the query of a URL. Only the annotation
    /// tells whether `5` is a number there.
    pub texts: Vec<(String, Vec<String>)>,
    /// The texts of the numbers whose digits a float does not keep, such as `19.90`, for parameters of
    /// the type `Decimal`. Nested maps lead to each text, by the positions and keys in the arguments.
    pub float_texts: Option<Value>,
}

impl JsonMark {
    /// Marks arguments.
    pub fn add_to(self, arguments: &mut Arguments) {
        let texts = self.texts.into_iter().map(|(name, texts)| {
            (Value::Str(name), Value::List(texts.into_iter().map(Value::Str).collect()))
        });
        let mut parts = vec![self.is_plain.into(), Value::Map(texts.collect())];
        parts.extend(self.float_texts);
        parts.push(JSON_MARK.into());
        arguments.keyword.push((JSON_MARK.into(), Value::Tuple(parts)));
    }
}

/// Returns whether encoded arguments have the mark.
#[must_use]
pub fn is_marked(arguments: &[u8]) -> bool {
    arguments.ends_with(JSON_MARK.as_bytes())
        && EncodedArguments::split(arguments)
            .is_ok_and(|it| it.keyword.last().is_some_and(|(name, _)| *name == JSON_MARK))
}

/// Returns encoded arguments without their mark; `None` if they have none.
#[must_use]
pub fn without_mark(arguments: &[u8]) -> Option<Bytes> {
    if !is_marked(arguments) {
        return None;
    }
    let mut arguments = Arguments::decode(arguments).ok()?;
    arguments.keyword.pop();
    arguments.encode().ok()
}

/// Returns the fields and messages if this is the worker's refusal of marked arguments.
#[must_use]
pub fn field_errors(exception: &Exception) -> Option<&Value> {
    if (&*exception.module, &*exception.name) != ("builtins", "TypeError") {
        return None;
    }
    let attributes = &exception.details.as_ref()?.attributes;
    attributes.iter().find(|(name, _)| name == "invalid_arguments").map(|(_, errors)| errors)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_the_mark_restores_the_bytes() {
        let last = vec![("text".to_owned(), JSON_MARK.into())];
        for keyword in [Vec::new(), last] {
            let mut arguments = Arguments { positional: Vec::new(), keyword };
            let before = arguments.encode().unwrap();
            assert_eq!(without_mark(&before), None);
            JsonMark::default().add_to(&mut arguments);
            assert_eq!(without_mark(&arguments.encode().unwrap()), Some(before));
        }
    }
}
