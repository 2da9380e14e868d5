//! The arguments of a call, bound to the parameters of its method.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use concoord_protocol::interface::{Interface, Method};
use concoord_protocol::value::{
    Arguments, EncodedArguments, Exception, FromValue, SizeLimit, Value, ValueError, ValueWriter,
};
use concoord_protocol::version::{Version, Versions};
use num_bigint::BigInt;

/// A method with its arguments. [`BoundCall::get`] returns them by name. The other accessors return
/// the value of the parameter at a position (from 0), or `None` if the call uses its default.
pub struct BoundCall<'a> {
    interface: &'static Interface,
    method: &'static Method,
    values: Vec<Option<Argument<'a>>>,
    /// The limit for the result. A method that lists stored values must not build a larger one.
    pub(crate) result_limit: SizeLimit,
    /// The cluster version, which reads depend on as well.
    pub(crate) version: Version,
}

/// An argument of a call.
pub(crate) enum Argument<'a> {
    Decoded(&'a Value),
    /// It is decoded at its first use. That never happens if the object merely stores it.
    Encoded(&'a [u8], OnceCell<Value>),
}

impl Argument<'_> {
    /// Writes the argument as a value that is inside of `depth` others.
    pub(crate) fn write(&self, to: &mut ValueWriter, depth: usize) -> Result<(), ValueError> {
        match self {
            Self::Decoded(value) => to.value(value, depth),
            Self::Encoded(bytes, _) => to.copy(bytes, depth),
        }
    }
}

impl<'a> BoundCall<'a> {
    /// Finds a method and binds the arguments to its parameters, for the newest version.
    ///
    /// # Errors
    /// The `AttributeError` or `TypeError` that Python would raise, with the same message.
    pub(crate) fn new(
        interface: &'static Interface,
        method: &str,
        arguments: &'a Arguments,
    ) -> Result<Self, Exception> {
        let positional = arguments.positional.iter().map(Argument::Decoded);
        let keyword = arguments.keyword.iter().map(|(name, it)| (&**name, Argument::Decoded(it)));
        Self::bind(interface, method, positional, keyword, SizeLimit::NONE, Versions::SUPPORTED.max)
    }

    /// Like [`BoundCall::new`], for a call of a client.
    pub(crate) fn encoded(
        interface: &'static Interface,
        method: &str,
        arguments: &EncodedArguments<'a>,
        result_limit: SizeLimit,
        version: Version,
    ) -> Result<Self, Exception> {
        let encoded = |bytes| Argument::Encoded(bytes, OnceCell::new());
        let positional = arguments.positional.iter().copied().map(encoded);
        let keyword = arguments.keyword.iter().map(|(name, bytes)| (*name, encoded(bytes)));
        Self::bind(interface, method, positional, keyword, result_limit, version)
    }

    /// Binds keyword arguments to another method of the same class.
    pub(crate) fn inner<'b>(
        &self,
        method: &str,
        keyword: BTreeMap<&'b str, &'b Value>,
    ) -> Result<BoundCall<'b>, Exception> {
        let Self { interface, result_limit, version, .. } = *self;
        let keyword = keyword.into_iter().map(|(name, it)| (name, Argument::Decoded(it)));
        BoundCall::bind(interface, method, std::iter::empty(), keyword, result_limit, version)
    }

    fn bind(
        interface: &'static Interface,
        method: &str,
        positional: impl ExactSizeIterator<Item = Argument<'a>>,
        keyword: impl ExactSizeIterator<Item = (&'a str, Argument<'a>)>,
        result_limit: SizeLimit,
        version: Version,
    ) -> Result<Self, Exception> {
        let Some(method) = interface.method(method) else {
            let class = interface.class_name();
            let words = format!("'{class}' object has no attribute '{method}'");
            return Err(Exception::builtin("AttributeError", words));
        };
        // Most calls have no arguments, and then need no memory.
        let is_empty = positional.len() + keyword.len() == 0;
        let has_defaults = method.parameters.iter().all(|parameter| parameter.default.is_some());
        let values = if is_empty && has_defaults {
            vec![]
        } else {
            method.bind_any(interface.class_name(), positional, keyword)?
        };
        Ok(Self { interface, method, values, result_limit, version })
    }

    /// Returns the name of the method.
    #[must_use]
    pub fn method(&self) -> &'static str {
        &self.method.name
    }

    /// Returns the argument of a parameter as a Rust type. An optional parameter that the call
    /// omits has the value `None`, so read it as an `Option`.
    ///
    /// # Errors
    /// `TypeError` if the argument does not convert. `NameError` if the method has no such
    /// parameter.
    pub fn get<'b, T: FromValue<'b>>(&'b self, parameter: &str) -> Result<T, Exception> {
        let (class, method) = (self.interface.class_name(), self.method());
        let Some(at) = self.method.parameters.iter().position(|it| it.name == parameter) else {
            let words = format!("{class}.{method}() declares no parameter '{parameter}'");
            return Err(Exception::builtin("NameError", words));
        };
        self.value(at).unwrap_or(&Value::None).to().ok_or_else(|| {
            let words =
                format!("{class}.{method}() argument '{parameter}' must be {}", T::expected());
            Exception::builtin("TypeError", words)
        })
    }

    /// Returns the exception for a method that the interface declares, but the class lacks.
    #[must_use]
    pub fn not_implemented(&self) -> Exception {
        let class = self.interface.class_name();
        let words = format!("{class}.{}() is declared, but not implemented", self.method.name);
        Exception::builtin("NotImplementedError", words)
    }

    pub(crate) const fn is_read_only(&self) -> bool {
        self.method.read_only
    }

    /// Returns the value of the parameter at this position; `None` if the call uses its default.
    #[must_use]
    pub fn value(&self, at: usize) -> Option<&Value> {
        Some(match self.argument(at)? {
            Argument::Decoded(value) => value,
            Argument::Encoded(bytes, value) => {
                value.get_or_init(|| Value::decode(bytes).expect("the arguments were checked"))
            }
        })
    }

    /// Like [`BoundCall::value`], but does not decode the argument.
    pub(crate) fn argument(&self, at: usize) -> Option<&Argument<'a>> {
        self.values.get(at)?.as_ref()
    }

    /// Returns the value of a parameter without a default.
    pub(crate) fn required(&self, at: usize) -> &Value {
        self.value(at).expect("binding refuses calls without it")
    }

    /// Returns an int of any size.
    pub(crate) fn int(&self, at: usize) -> Result<Option<BigInt>, Exception> {
        match self.value(at) {
            None => Ok(None),
            Some(Value::Int(int)) => Ok(Some((*int).into())),
            Some(Value::BigInt(int)) => Ok(Some(int.clone())),
            Some(Value::Bool(bool)) => Ok(Some(i64::from(*bool).into())),
            Some(other) => Err(self.wrong("an int", other)),
        }
    }

    /// Returns an int of 64 bits.
    pub(crate) fn small_int(&self, at: usize) -> Result<Option<i64>, Exception> {
        match self.value(at) {
            None => Ok(None),
            Some(Value::Int(int)) => Ok(Some(*int)),
            Some(Value::Bool(bool)) => Ok(Some(i64::from(*bool))),
            Some(Value::BigInt(_)) => {
                let words = "Python int too large to convert to C ssize_t";
                Err(Exception::builtin("OverflowError", words))
            }
            Some(other) => Err(self.wrong("an int", other)),
        }
    }

    /// Returns the truth value in Python of the argument.
    pub(crate) fn truth(&self, at: usize, default: bool) -> bool {
        self.value(at).map_or(default, is_true)
    }

    /// Returns the items of a list or tuple.
    pub(crate) fn items(&self, at: usize) -> Result<&[Value], Exception> {
        let value = self.required(at);
        let (Value::List(items) | Value::Tuple(items)) = value else {
            return Err(self.wrong("a list or a tuple", value));
        };
        Ok(items)
    }

    /// Returns the items of a dict; no items for `None` and for the default.
    pub(crate) fn pairs(&self, at: usize) -> Result<&[(Value, Value)], Exception> {
        match self.value(at) {
            None | Some(Value::None) => Ok(&[]),
            Some(Value::Map(pairs)) => Ok(pairs),
            Some(other) => Err(self.wrong("a dict", other)),
        }
    }

    /// Returns a number of seconds as milliseconds. They are rounded up, so that no call waits for
    /// less time than it asked for. `None` and infinity as arguments mean forever. Methods treat
    /// negative numbers differently, so these are results of their own.
    pub(crate) fn seconds(&self, at: usize) -> Result<Option<Seconds>, Exception> {
        let seconds = match self.value(at) {
            None => return Ok(None),
            Some(Value::None) => return Ok(Some(Seconds::Forever)),
            Some(Value::Int(int)) => *int as f64,
            Some(Value::BigInt(_)) => f64::INFINITY,
            Some(Value::Bool(bool)) => f64::from(u8::from(*bool)),
            Some(Value::Float(float)) => *float,
            Some(other) => return Err(self.wrong("a number of seconds", other)),
        };
        if seconds.is_nan() {
            let words = "Invalid value NaN (not a number)";
            return Err(Exception::builtin("ValueError", words));
        }
        let ms = (seconds * 1000.0).ceil();
        Ok(Some(if seconds == -1.0 {
            Seconds::MinusOne
        } else if ms < 0.0 {
            Seconds::Negative
        } else if ms > MS_MAX {
            Seconds::Forever
        } else {
            Seconds::Ms(ms as u64)
        }))
    }

    fn wrong(&self, wanted: &str, got: &Value) -> Exception {
        let words = format!(
            "{}.{}() takes {wanted}, not {}",
            self.interface.class_name(),
            self.method.name,
            got.kind()
        );
        Exception::builtin("TypeError", words)
    }
}

/// Longer times, from 31 years on, mean forever.
const MS_MAX: f64 = 1e12;

/// A duration from the arguments of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Seconds {
    /// -1, which means no timeout for Python's locks.
    MinusOne,
    Negative,
    Ms(u64),
    Forever,
}

/// Returns the truth value of a value in Python.
pub(crate) fn is_true(value: &Value) -> bool {
    match value {
        Value::None => false,
        Value::Bool(bool) => *bool,
        Value::Int(int) => *int != 0,
        Value::Float(float) => *float != 0.0,
        Value::Str(text) => !text.is_empty(),
        Value::Bytes(bytes) => !bytes.is_empty(),
        Value::List(items) | Value::Tuple(items) | Value::Set(items) | Value::FrozenSet(items) => {
            !items.is_empty()
        }
        Value::Map(items) => !items.is_empty(),
        Value::TimeDelta { days, seconds, microseconds } => {
            (*days, *seconds, *microseconds) != (0, 0, 0)
        }
        Value::Complex(real, imaginary) => *real != 0.0 || *imaginary != 0.0,
        Value::Decimal(text) => {
            text.bytes().any(|digit| (b'1'..=b'9').contains(&digit))
                || text.contains(['N', 'n', 'I', 'i'])
        }
        Value::Instance(instance) => instance.plain().is_none_or(|plain| is_true(&plain)),
        Value::BigInt(_)
        | Value::DateTime(_)
        | Value::Date(_)
        | Value::Time(_)
        | Value::Uuid(_)
        | Value::Exception(_) => true,
    }
}
