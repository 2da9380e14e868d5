//! Transactions: several calls that are sent as one call, and take effect all or not at all.
//!
//! A transaction is a call of [`Operation::Transaction`]. Each positional argument describes one
//! inner call, as `[class, name, method, encoded arguments, guard]`. The guard is `None`, or
//! `[class, name, token]`.
//!
//! | what happens | outcome |
//! | --- | --- |
//! | all calls return | the list of their results |
//! | a call raises | the exception `FailedCall(position, exception)`; see [`failed_call`] |
//! | a call is refused | that refusal |

use bytes::Bytes;
use minicbor::Decoder;
use minicbor::data::Type;
use minicbor::decode::Error;

use crate::call::{Call, Guard, ObjectName, Outcome, Refusal};
use crate::facet::Facet;
use crate::interface::is_callable;
use crate::limits::{RESULT_BYTES_MAX, TRANSACTION_CALLS_MAX};
use crate::operation::Operation;
use crate::value::{Collection, Exception, SizeLimit, Value, ValueWriter};

/// The built-in classes that can undo a call.
pub const UNDOING_CLASSES: [&str; 4] = [
    "concoord.object.atomiclong.AtomicLong",
    "concoord.object.atomicreference.AtomicReference",
    "concoord.object.counter.Counter",
    "concoord.object.map.Map",
];

/// A method with this name is a condition: if it returns false, the transaction fails.
const CONDITION: &str = "compare_and_set";

const MODULE: &str = "concoord.exception";
const FAILED_CALL: &str = "FailedCall";

/// Why calls can't form a transaction.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Flaw {
    #[error("a transaction may have at most {TRANSACTION_CALLS_MAX} calls")]
    TooManyCalls,
    #[error("a transaction can't contain {0:.64}: only public methods, creation and removal")]
    Reserved(String),
    #[error(
        "{0:.100} can't undo a call, so it can't be part of a transaction. Of the built-in \
         classes, Map, Counter, AtomicLong and AtomicReference can"
    )]
    NoUndo(String),
    #[error(
        "a transaction can't have both hosted and built-in objects: they live in different \
         processes"
    )]
    Mixed,
}

/// Checks what a client can know about a call that it adds to `count` others.
///
/// # Errors
/// If the call can't be part of the transaction.
pub fn check_call(count: usize, class: &str, method: &str) -> Result<(), Flaw> {
    if count >= TRANSACTION_CALLS_MAX {
        return Err(Flaw::TooManyCalls);
    }
    if crate::builtin::interface(class).is_some() && !UNDOING_CLASSES.contains(&class) {
        return Err(Flaw::NoUndo(class.into()));
    }
    check_method(method)
}

/// Checks that a method may be part of a transaction or a batch.
///
/// # Errors
/// If the method is private, or an operation that does not concern the state of one object.
pub fn check_method(method: &str) -> Result<(), Flaw> {
    let is_allowed = is_callable(method)
        || Facet::of(method).is_some()
        || matches!(
            Operation::of(method),
            Some(Operation::Create | Operation::Remove | Operation::Edit)
        );
    if is_allowed { Ok(()) } else { Err(Flaw::Reserved(method.into())) }
}

/// Returns the argument that describes an inner call.
#[must_use]
pub fn argument(
    object: &ObjectName,
    method: &str,
    arguments: &[u8],
    guard: Option<&Guard>,
) -> Value {
    let named = |object: &ObjectName, rest: Vec<Value>| {
        let name = [object.class.as_str().into(), object.name.as_str().into()];
        Value::List(name.into_iter().chain(rest).collect())
    };
    let guard = guard.map_or(Value::None, |guard| named(&guard.object, vec![guard.token.into()]));
    named(object, vec![method.into(), Value::Bytes(arguments.into()), guard])
}

/// Returns the inner calls of a transaction. They have its id and its caller.
///
/// # Errors
/// If its arguments are not a list of calls that a transaction may contain.
pub fn calls(transaction: &Call) -> Result<Vec<Call>, Refusal> {
    let malformed = |words: &dyn ToString| Refusal::Malformed(words.to_string());
    if transaction.guard.is_some() {
        return Err(malformed(&"the calls of a transaction have guards, and it has none itself"));
    }
    if transaction.arguments.is_empty() {
        return Ok(Vec::new());
    }
    let mut from = Decoder::new(&transaction.arguments);
    let count = begin_list(&mut from, 2).and_then(|()| from.array());
    let count = count.map_err(|error| malformed(&error))?;
    let count = count.filter(|count| *count <= TRANSACTION_CALLS_MAX as u64);
    let mut calls = Vec::new();
    for _ in 0..count.ok_or_else(|| malformed(&Flaw::TooManyCalls))? {
        let call = read_call(&mut from, transaction).map_err(|error| malformed(&error))?;
        // Only operators may make that call, and the state machine checks it.
        if call.method != Operation::Restore.method() {
            check_method(&call.method).map_err(|flaw| malformed(&flaw))?;
        }
        calls.push(call);
    }
    if from.map().ok() != Some(Some(0)) || from.position() != transaction.arguments.len() {
        return Err(malformed(&"a transaction has no arguments besides its calls"));
    }
    Ok(calls)
}

fn read_call(from: &mut Decoder<'_>, transaction: &Call) -> Result<Call, Error> {
    begin_list(from, 5)?;
    let object = read_name(from)?;
    let method = from.str()?.into();
    let arguments = transaction.arguments.slice_ref(from.bytes()?);
    let guard = if from.datatype()? == Type::Null {
        from.null().map(|()| None)?
    } else {
        begin_list(from, 3)?;
        Some(Box::new(Guard { object: read_name(from)?, token: from.u64()? }))
    };
    let Call { session, sequence, thread, .. } = *transaction;
    Ok(Call { session, sequence, thread, guard, object, method, arguments, ..Call::default() })
}

fn read_name(from: &mut Decoder<'_>) -> Result<ObjectName, Error> {
    Ok(ObjectName { class: from.str()?.into(), name: from.str()?.into() })
}

fn begin_list(from: &mut Decoder<'_>, length: u64) -> Result<(), Error> {
    if from.array()? == Some(length) {
        return Ok(());
    }
    Err(Error::message(format!("a list of {length} items was expected")))
}

/// Runs the calls of a transaction in order, until one fails. `run` returns the name of the method,
/// and its outcome; `None` if the call would wait.
///
/// Returns the outcome of the transaction. Unless that is a result, the caller must undo the calls.
pub fn run<'a, T, E>(
    calls: &'a [T],
    mut run: impl FnMut(&'a T) -> Result<(&'a str, Option<Outcome>), E>,
) -> Result<Outcome, E> {
    let mut results = ValueWriter::new(SizeLimit::of(RESULT_BYTES_MAX));
    results.begin(Collection::List, calls.len());
    for (position, call) in calls.iter().enumerate() {
        let exception = match run(call)? {
            (method, Some(Outcome::Returned(result))) => match add(&mut results, method, &result) {
                Ok(()) => continue,
                Err(exception) => exception,
            },
            (_, Some(outcome)) => return Ok(failure(position, as_undone(outcome))),
            (method, None) => {
                let words = format!("{method} would wait, which a call in a transaction can't");
                Exception::builtin("RuntimeError", words)
            }
        };
        return Ok(failure(position, raised(exception)));
    }
    Ok(Outcome::Returned(results.finish().expect("the size was checked")))
}

/// Appends a result, unless it makes the transaction fail.
fn add(results: &mut ValueWriter, method: &str, result: &[u8]) -> Result<(), Exception> {
    const FALSE: &[u8] = &[0xf4];
    if method == CONDITION && result == FALSE {
        let words = format!("{CONDITION} has not found the expected value");
        return Err(Exception::of(MODULE, "ConflictError", words));
    }
    results.copy(result, 1).map_err(|error| Exception::builtin("ValueError", error.to_string()))?;
    results.check(0).map_err(|size| {
        Exception::of(MODULE, "TooLargeError", format!("the results of the calls take {size}"))
    })
}

/// Replaces `ResultTooLargeError`, which tells a client that its call has taken effect.
fn as_undone(outcome: Outcome) -> Outcome {
    if let Outcome::Raised(bytes) = &outcome
        && let Ok(Value::Exception(exception)) = Value::decode(bytes)
        && (exception.module.as_str(), exception.name.as_str()) == (MODULE, "ResultTooLargeError")
    {
        let words = format!("the result takes more than {} MiB", RESULT_BYTES_MAX >> 20);
        return raised(Exception::of(MODULE, "TooLargeError", words));
    }
    outcome
}

fn raised(exception: Exception) -> Outcome {
    Outcome::Raised(Value::Exception(Box::new(exception)).encode().expect("it is flat"))
}

/// Returns the outcome of a transaction whose call at this position has no result.
#[must_use]
pub fn failure(position: usize, outcome: Outcome) -> Outcome {
    let Outcome::Raised(exception) = outcome else { return outcome };
    wrap(position, &exception).map_or_else(
        || failure(position, raised(Exception::builtin("ValueError", "the exception is too deep"))),
        Outcome::Raised,
    )
}

fn wrap(position: usize, exception: &[u8]) -> Option<Bytes> {
    let mut to = ValueWriter::new(SizeLimit::NONE);
    to.begin_exception(MODULE, FAILED_CALL);
    to.begin(Collection::List, 2);
    to.value(&position.into(), 1).ok()?;
    to.copy(exception, 1).ok()?;
    // It has no traceback, bases or attributes.
    to.str("");
    to.begin(Collection::List, 0);
    to.begin_map(0);
    Some(to.into_bytes())
}

/// Returns the position and the exception of the call at which a transaction has failed; `None` for
/// an exception that does not come from a transaction.
#[must_use]
pub fn failed_call(exception: &Exception) -> Option<(usize, &Exception)> {
    let [Value::Int(position), Value::Exception(inner)] = exception.args.as_slice() else {
        return None;
    };
    let is_failure = exception.module == MODULE && exception.name == FAILED_CALL;
    is_failure.then_some((usize::try_from(*position).ok()?, &**inner))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;
    use crate::limits::VALUE_DEPTH_MAX;
    use crate::value::Arguments;

    fn transaction(positional: Vec<Value>) -> Call {
        let arguments = Arguments { positional, keyword: vec![] }.encode().unwrap();
        Call { sequence: 7, thread: 3, arguments, ..Call::default() }
    }

    fn of_method(method: &str) -> Value {
        argument(&ObjectName::default(), method, &[], None)
    }

    /// Returns the position and the class of the exception at which these results fail.
    fn failure_of(results: &[Value]) -> Option<(usize, String)> {
        let returned = |result: &Value| Some(Outcome::Returned(result.encode().unwrap()));
        let Ok(outcome) = run(results, |it| Ok::<_, Infallible>((CONDITION, returned(it))));
        let Outcome::Raised(bytes) = outcome else { return None };
        let Ok(Value::Exception(exception)) = Value::decode(&bytes) else { panic!() };
        failed_call(&exception).map(|(position, inner)| (position, inner.name.clone()))
    }

    #[test]
    fn inner_call_is_read_back_and_any_other_length_is_refused() {
        let object = ObjectName { class: "a.B".into(), name: "c".into() };
        let guard = Guard { object: ObjectName::default(), token: u64::MAX >> 1 };
        let whole = transaction(vec![argument(&object, "add", &[1, 2], Some(&guard))]);
        let (method, arguments, guard) = ("add".into(), vec![1, 2].into(), Some(Box::new(guard)));
        let inner = Call { object, method, arguments, guard, ..whole.clone() };
        assert_eq!(calls(&whole), Ok(vec![inner]));
        let longer = Bytes::from([&whole.arguments[..], &[0]].concat());
        for end in (1..=longer.len()).filter(|end| *end != whole.arguments.len()) {
            assert!(calls(&Call { arguments: longer.slice(..end), ..whole.clone() }).is_err());
        }
    }

    #[test]
    fn only_creation_removal_restore_and_edit_are_operations_of_a_transaction() {
        let allowed = |method: &str| calls(&transaction(vec![of_method(method)])).is_ok();
        let operations = Operation::ALL.into_iter().filter(|it| allowed(it.method()));
        assert_eq!(
            operations.collect::<Vec<_>>(),
            [Operation::Create, Operation::Remove, Operation::Restore, Operation::Edit]
        );
        assert!(check_call(0, "", Operation::Restore.method()).is_err());
        assert!(!["_private", "__class__", "__concoordlost__", ""].into_iter().any(allowed));
    }

    #[test]
    fn number_of_calls_is_limited() {
        let of = |count| calls(&transaction(vec![of_method("get"); count])).map(|it| it.len());
        assert_eq!(of(TRANSACTION_CALLS_MAX), Ok(TRANSACTION_CALLS_MAX));
        let refusal = Refusal::Malformed(Flaw::TooManyCalls.to_string());
        assert_eq!(of(TRANSACTION_CALLS_MAX + 1), Err(refusal));
    }

    #[test]
    fn result_that_the_client_could_not_get_fails_the_transaction() {
        let half = Value::Bytes(vec![0; RESULT_BYTES_MAX / 2]);
        let deep = (0..VALUE_DEPTH_MAX).fold(Value::None, |inner, _| Value::List(vec![inner]));
        assert_eq!(failure_of(&[half.clone(), true.into(), 0.into()]), None);
        assert_eq!(failure_of(&[half.clone(), half]), Some((1, "TooLargeError".into())));
        assert_eq!(failure_of(&[deep]), Some((0, "ValueError".into())));
        assert_eq!(failure_of(&[true.into(), false.into()]), Some((1, "ConflictError".into())));
    }
}
