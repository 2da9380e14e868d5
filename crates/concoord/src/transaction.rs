//! Transactions: calls of several objects that take effect together or not at all.

use concoord_protocol::limits::ARGUMENT_BYTES_MAX;
use concoord_protocol::operation::Operation;
use concoord_protocol::transaction;
use concoord_protocol::value::ValueError;

use crate::{Arguments, CallOptions, Client, Error, Guard, ObjectName, Value, request};

/// Calls that [`Client::transaction`] sends as one. They run in order, and nothing runs between
/// them. If one fails, all are undone.
///
/// ```no_run
/// # fn main() -> Result<(), concoord::Error> {
/// use concoord::{Arguments, Client, ObjectName, Options, Transaction, Value};
///
/// let client = Client::connect("127.0.0.1:14000", Options::default())?;
/// let account = |name: &str| ObjectName { class: "bank.Account".into(), name: name.into() };
/// let amount = Arguments { positional: vec![Value::Int(30)], keyword: vec![] };
/// let mut transfer = Transaction::new();
/// transfer.call(&account("alice"), "withdraw", &amount)?;
/// transfer.call(&account("bob"), "deposit", &amount)?;
/// let results = client.transaction(&transfer)?;
/// # Ok(())
/// # }
/// ```
///
/// The objects are all hosted, or all live in the replicas and can undo a call: `Map`, `Counter`,
/// `AtomicLong`, `AtomicReference`, and embedded classes that support it. A `compare_and_set` that
/// returns false fails the transaction with the exception `ConflictError`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Transaction {
    calls: Arguments,
    bytes: usize,
}

/// Why a transaction has no results. None of its calls has an effect, unless
/// [the outcome is unknown](Error::outcome_unknown): then all have, or none.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{}{error}", .call.map(|at| format!("call {at} of the transaction: ")).unwrap_or_default())]
#[non_exhaustive]
pub struct TransactionError {
    /// The position of the call that has raised, from 0. `None` unless the error is
    /// [`Error::Raised`].
    pub call: Option<usize>,
    /// The error, as a single call would have it.
    pub error: Box<Error>,
}

impl Transaction {
    /// Creates a transaction without calls.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a call of a method.
    ///
    /// # Errors
    /// [`Error::Encode`], [`Error::TooLarge`]. [`Error::Refused`] if there are too many calls, or if
    /// the built-in class can't undo a call. The transaction is then unchanged.
    pub fn call(
        &mut self,
        object: &ObjectName,
        method: &str,
        arguments: &Arguments,
    ) -> Result<(), Error> {
        self.add(None, object, method, arguments)
    }

    /// Adds a call with a guard. If the guard fails, the cluster refuses the whole transaction with
    /// [`Refusal::Fenced`](crate::Refusal::Fenced).
    ///
    /// # Errors
    /// As for [`Transaction::call`].
    pub fn call_guarded(
        &mut self,
        guard: &Guard,
        object: &ObjectName,
        method: &str,
        arguments: &Arguments,
    ) -> Result<(), Error> {
        self.add(Some(guard), object, method, arguments)
    }

    /// Adds a call that creates an object with the arguments of its constructor. If the object
    /// exists, the call changes nothing, and its result is false.
    ///
    /// # Errors
    /// As for [`Transaction::call`].
    pub fn create(&mut self, object: &ObjectName, arguments: &Arguments) -> Result<(), Error> {
        self.call(object, Operation::Create.method(), arguments)
    }

    /// Adds a call that removes an object. Its result is whether the object existed.
    ///
    /// # Errors
    /// As for [`Transaction::call`].
    pub fn remove(&mut self, object: &ObjectName) -> Result<(), Error> {
        self.call(object, Operation::Remove.method(), &Arguments::default())
    }

    fn add(
        &mut self,
        guard: Option<&Guard>,
        object: &ObjectName,
        method: &str,
        arguments: &Arguments,
    ) -> Result<(), Error> {
        transaction::check_call(self.calls.positional.len(), &object.class, method)
            .map_err(|flaw| Error::Refused(flaw.to_string()))?;
        let arguments = request::encode(method, arguments, Some(&object.class))?;
        let bytes = self.bytes + arguments.len();
        if bytes > ARGUMENT_BYTES_MAX {
            return Err(Error::TooLarge { bytes, max: ARGUMENT_BYTES_MAX });
        }
        self.bytes = bytes;
        self.calls.positional.push(transaction::argument(object, method, &arguments, guard));
        Ok(())
    }

    /// Returns the options, the method and the arguments of the call that carries the transaction.
    #[doc(hidden)] // Only for the gateway.
    #[must_use]
    pub fn as_call(&self) -> (CallOptions, &'static str, &Arguments) {
        let options = CallOptions { object: Some(ObjectName::default()), ..CallOptions::default() };
        (options, Operation::Transaction.method(), &self.calls)
    }
}

impl Client {
    /// Runs a transaction, with the timeout of the client's options. Returns the result of each call.
    ///
    /// # Errors
    /// The first exception of a call, or any other [`Error`].
    pub fn transaction(&self, transaction: &Transaction) -> Result<Vec<Value>, TransactionError> {
        let (options, method, arguments) = transaction.as_call();
        results(self.call_as(&options, method, arguments, self.options().timeout, &mut || false))
    }
}

#[cfg(feature = "tokio")]
impl crate::tokio::Client {
    /// Runs a transaction, as [`Client::transaction`] does. If the future is dropped, the transaction
    /// may still run, once.
    ///
    /// # Errors
    /// As for [`Client::transaction`].
    pub async fn transaction(
        &self,
        transaction: &Transaction,
    ) -> Result<Vec<Value>, TransactionError> {
        let (options, method, arguments) = transaction.as_call();
        results(self.call_as(&options, method, arguments, self.options.timeout).await)
    }
}

fn results(result: Result<Value, Error>) -> Result<Vec<Value>, TransactionError> {
    let Value::List(results) = result? else {
        return Err(Error::Decode(ValueError::Malformed("the results are no list".into())).into());
    };
    Ok(results)
}

impl From<Error> for TransactionError {
    fn from(error: Error) -> Self {
        if let Error::Raised(exception) = &error
            && let Some((position, inner)) = transaction::failed_call(exception)
        {
            return Self { call: Some(position), error: Box::new(Error::Raised(inner.clone())) };
        }
        Self { call: None, error: Box::new(error) }
    }
}

impl From<TransactionError> for Error {
    fn from(error: TransactionError) -> Self {
        *error.error
    }
}
