//! Values and their encoding.
//!
//! The encoding is CBOR (RFC 8949) with definite lengths, shortest integers and 64-bit floats, so
//! that equal values have equal bytes. It differs from the deterministic profile of the RFC in one
//! point: maps keep the insertion order of their keys, since programs rely on the order of a Python
//! `dict`. Sets have no order; their elements are sorted by their encoding.
//! `docs/design/protocol.md` lists the tags.
//!
//! The decoder accepts untrusted bytes. It never panics, never nests deeper than
//! [`VALUE_DEPTH_MAX`], and never allocates more than a small multiple of the size of its input.

pub mod common;
mod convert;
mod encoded;
mod instance;
pub mod secrets;
pub(crate) mod shortened;
pub mod spelling;
mod value_writer;
pub mod zones;

use bytes::Bytes;
use minicbor::Decoder;
use minicbor::data::Type;
use num_bigint::{BigInt, Sign};

pub use self::convert::FromValue;
pub use self::encoded::{EncodedArguments, encoded_item};
pub use self::instance::{Instance, InstanceKind};
use self::instance::{read_named, write_named};
pub use self::value_writer::{Collection, SizeLimit, TooLarge, ValueWriter};
use crate::limits::VALUE_DEPTH_MAX;

/// The attribute in which a key of a `Map` lists its fields that have their default values. The
/// attribute is ignored when keys are compared.
pub const DEFAULTS: &str = "__defaults__";

/// A value of an argument or result: one of Python's types, or an instance of a user-defined data
/// class.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// `None`.
    None,
    /// `bool`.
    Bool(bool),
    /// An `int` that fits into 64 bits.
    Int(i64),
    /// Any other `int`.
    BigInt(BigInt),
    /// `float`.
    Float(f64),
    /// `str`.
    Str(String),
    /// `bytes`.
    Bytes(Vec<u8>),
    /// `list`.
    List(Vec<Self>),
    /// `tuple`.
    Tuple(Vec<Self>),
    /// `dict`, in insertion order.
    Map(Vec<(Self, Self)>),
    /// `set`.
    Set(Vec<Self>),
    /// `frozenset`.
    FrozenSet(Vec<Self>),
    /// `datetime.datetime` in ISO 8601. It is aware if it ends in an offset or `Z`.
    DateTime(String),
    /// `datetime.date` in ISO 8601.
    Date(String),
    /// `datetime.time` in ISO 8601.
    Time(String),
    /// `datetime.timedelta`.
    TimeDelta {
        /// Days, which may be negative.
        days: i64,
        /// Seconds within the day.
        seconds: i64,
        /// Microseconds within the second.
        microseconds: i64,
    },
    /// `decimal.Decimal` as Python prints it, including `NaN` and `-Infinity`.
    Decimal(String),
    /// `uuid.UUID`.
    Uuid([u8; 16]),
    /// `complex`.
    Complex(f64, f64),
    /// An exception. It need not have been raised: it may also be an ordinary argument or result.
    Exception(Box<Exception>),
    /// An instance of a dataclass, a named tuple or a member of an enum.
    Instance(Box<Instance>),
}

/// An exception. It contains the name of its class, not its code.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Exception {
    /// The module of the class; `builtins` for Python's built-in exceptions.
    pub module: String,
    /// The name of the class.
    pub name: String,
    /// The `args` of the exception.
    pub args: Vec<Value>,
    /// The traceback on the replica, as text; may be empty.
    pub traceback: String,
    /// Base classes and attributes; `None` if there are none.
    pub details: Option<Box<ExceptionDetails>>,
}

/// The attribute that makes an exception a `PartlyRunError`.
const PARTLY_RUN: &str = "partly_run";

/// Base classes and attributes of a user-defined exception.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ExceptionDetails {
    /// Names of the nearest built-in base classes. A program that lacks the class raises a
    /// `RemoteError` that is derived from them. Empty for built-in exceptions.
    pub bases: Vec<String>,
    /// The instance attributes.
    pub attributes: Vec<(String, Value)>,
}

impl ExceptionDetails {
    /// Creates the details of an exception; `None` if both lists are empty.
    #[must_use]
    pub fn new(bases: Vec<String>, attributes: Vec<(String, Value)>) -> Option<Box<Self>> {
        let is_empty = bases.is_empty() && attributes.is_empty();
        (!is_empty).then(|| Box::new(Self { bases, attributes }))
    }
}

impl Exception {
    /// Whether it is a `PartlyRunError`: its call may have left changes, whatever its class promises.
    #[must_use]
    pub fn is_partly_run(&self) -> bool {
        let mut attributes = self.details.iter().flat_map(|details| &details.attributes);
        (&*self.module, &*self.name) == ("concoord.exception", "ResultTooLargeError")
            || attributes.any(|(name, value)| name == PARTLY_RUN && *value == Value::Bool(true))
    }

    /// Creates an exception of a module with a message.
    #[must_use]
    pub fn of(module: &str, name: &str, message: impl Into<String>) -> Self {
        Self { module: module.into(), ..Self::builtin(name, message) }
    }

    /// Creates one of Python's built-in exceptions with a message.
    #[must_use]
    pub fn builtin(name: &str, message: impl Into<String>) -> Self {
        Self {
            module: "builtins".into(),
            name: name.into(),
            args: vec![Value::Str(message.into())],
            ..Self::default()
        }
    }
}

impl Exception {
    fn write(&self, to: &mut ValueWriter, depth: usize) -> Result<(), ValueError> {
        to.begin_exception(&self.module, &self.name);
        write_items(Collection::List, &self.args, to, depth)?;
        to.str(&self.traceback);
        let (bases, attributes) = match &self.details {
            Some(details) => (&*details.bases, &*details.attributes),
            None => Default::default(),
        };
        to.begin(Collection::List, bases.len());
        for base in bases {
            to.str(base);
        }
        write_named(attributes, to, depth)
    }

    fn read(from: &mut Decoder<'_>, depth: usize) -> Result<Self, ValueError> {
        check_length(from, 6)?;
        let module = from.str()?.to_owned();
        let name = from.str()?.to_owned();
        let args = read_items(from, depth)?;
        let traceback = from.str()?.to_owned();
        let count = length(from.array()?)?;
        let mut bases = Vec::with_capacity(capacity(count, from, 1));
        for _ in 0..count {
            bases.push(from.str()?.to_owned());
        }
        let details = ExceptionDetails::new(bases, read_named(from, depth)?);
        Ok(Self { module, name, args, traceback, details })
    }
}

/// The arguments of a call, as the caller passed them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Arguments {
    /// Positional arguments.
    pub positional: Vec<Value>,
    /// Keyword arguments, in the order of the call.
    pub keyword: Vec<(String, Value)>,
}

/// Why a value could not be encoded or bytes could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    /// The value nests too deep, or contains itself.
    #[error("values nest deeper than {VALUE_DEPTH_MAX} levels")]
    TooDeep,
    /// The bytes are no CBOR, or CBOR that this encoding does not use.
    #[error("not an encoded value: {0}")]
    Malformed(String),
    /// More bytes follow the value.
    #[error("{0} bytes follow the value")]
    Trailing(usize),
}

impl From<minicbor::decode::Error> for ValueError {
    fn from(error: minicbor::decode::Error) -> Self {
        Self::Malformed(error.to_string())
    }
}

/// CBOR tags of the IANA registry. Those from 1 667 432 449 on (`"cc\0\x01"`) are our own, in its
/// range for first-come registration.
mod tag {
    pub(super) const DATE_TIME: u64 = 0;
    pub(super) const BIG_POSITIVE: u64 = 2;
    pub(super) const BIG_NEGATIVE: u64 = 3;
    pub(super) const UUID: u64 = 37;
    pub(super) const SET: u64 = 258;
    pub(super) const DATE: u64 = 1004;
    pub(super) const COMPLEX: u64 = 43_000;
    pub(super) const TUPLE: u64 = 0x6363_0001;
    pub(super) const FROZEN_SET: u64 = 0x6363_0002;
    pub(super) const NAIVE_DATE_TIME: u64 = 0x6363_0003;
    pub(super) const TIME: u64 = 0x6363_0004;
    pub(super) const TIME_DELTA: u64 = 0x6363_0005;
    pub(super) const DECIMAL: u64 = 0x6363_0006;
    pub(super) const EXCEPTION: u64 = 0x6363_0007;
    pub(super) const INSTANCE: u64 = 0x6363_0008;
}

impl Value {
    /// Encodes the value.
    ///
    /// # Errors
    /// [`ValueError::TooDeep`].
    pub fn encode(&self) -> Result<Bytes, ValueError> {
        let mut to = ValueWriter::new(SizeLimit::NONE);
        self.write(&mut to, 0)?;
        Ok(to.into_bytes())
    }

    /// Decodes a value. The bytes must contain nothing else.
    ///
    /// # Errors
    /// [`ValueError`] if [`Value::encode`] does not return such bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, ValueError> {
        let mut decoder = Decoder::new(bytes);
        let value = Self::read(&mut decoder, 0)?;
        match bytes.len() - decoder.position() {
            0 => Ok(value),
            trailing => Err(ValueError::Trailing(trailing)),
        }
    }

    /// Returns the name of the type in Python.
    #[must_use]
    pub const fn kind(&self) -> &str {
        match self {
            Self::None => "NoneType",
            Self::Bool(_) => "bool",
            Self::Int(_) | Self::BigInt(_) => "int",
            Self::Float(_) => "float",
            Self::Str(_) => "str",
            Self::Bytes(_) => "bytes",
            Self::List(_) => "list",
            Self::Tuple(_) => "tuple",
            Self::Map(_) => "dict",
            Self::Set(_) => "set",
            Self::FrozenSet(_) => "frozenset",
            Self::DateTime(_) => "datetime",
            Self::Date(_) => "date",
            Self::Time(_) => "time",
            Self::TimeDelta { .. } => "timedelta",
            Self::Decimal(_) => "Decimal",
            Self::Uuid(_) => "UUID",
            Self::Complex(..) => "complex",
            Self::Exception(_) => "Exception",
            Self::Instance(instance) => instance.name.as_str(),
        }
    }

    fn write(&self, to: &mut ValueWriter, depth: usize) -> Result<(), ValueError> {
        if depth > VALUE_DEPTH_MAX {
            return Err(ValueError::TooDeep);
        }
        match self {
            Self::None => vec_write(to.0.null()),
            Self::Bool(value) => vec_write(to.0.bool(*value)),
            Self::Int(value) => vec_write(to.0.i64(*value)),
            Self::BigInt(value) => write_big_int(value, to),
            Self::Float(value) => vec_write(to.0.f64(*value)),
            Self::Str(value) => to.str(value),
            Self::Bytes(value) => to.bytes(value),
            Self::List(items) => write_items(Collection::List, items, to, depth)?,
            Self::Tuple(items) => write_items(Collection::Tuple, items, to, depth)?,
            Self::Map(pairs) => {
                to.begin_map(pairs.len());
                for (key, value) in pairs {
                    key.write(to, depth + 1)?;
                    value.write(to, depth + 1)?;
                }
            }
            Self::Set(items) => write_items(Collection::Set, items, to, depth)?,
            Self::FrozenSet(items) => write_items(Collection::FrozenSet, items, to, depth)?,
            Self::DateTime(text) => {
                // The standard tag requires an offset.
                let kind = if is_aware(text) { tag::DATE_TIME } else { tag::NAIVE_DATE_TIME };
                vec_write(to.tagged(kind).str(text));
            }
            Self::Date(text) => vec_write(to.tagged(tag::DATE).str(text)),
            Self::Time(text) => vec_write(to.tagged(tag::TIME).str(text)),
            Self::TimeDelta { days, seconds, microseconds } => {
                vec_write(to.tagged(tag::TIME_DELTA).array(3));
                vec_write(to.0.i64(*days));
                vec_write(to.0.i64(*seconds));
                vec_write(to.0.i64(*microseconds));
            }
            Self::Decimal(text) => vec_write(to.tagged(tag::DECIMAL).str(text)),
            Self::Uuid(bytes) => vec_write(to.tagged(tag::UUID).bytes(bytes)),
            Self::Complex(re, im) => {
                vec_write(to.tagged(tag::COMPLEX).array(2));
                vec_write(to.0.f64(*re));
                vec_write(to.0.f64(*im));
            }
            Self::Exception(exception) => exception.write(to, depth)?,
            Self::Instance(instance) => instance.write(to, depth)?,
        }
        Ok(())
    }

    fn read(from: &mut Decoder<'_>, depth: usize) -> Result<Self, ValueError> {
        if depth > VALUE_DEPTH_MAX {
            return Err(ValueError::TooDeep);
        }
        let kind = from.datatype()?;
        Ok(match kind {
            Type::Null => {
                from.null()?;
                Self::None
            }
            Type::Bool => Self::Bool(from.bool()?),
            Type::U8
            | Type::U16
            | Type::U32
            | Type::U64
            | Type::I8
            | Type::I16
            | Type::I32
            | Type::I64
            | Type::Int => {
                let int = i128::from(from.int()?);
                i64::try_from(int).map_or_else(|_| Self::BigInt(BigInt::from(int)), Self::Int)
            }
            Type::F64 => Self::Float(from.f64()?),
            Type::Bytes => Self::Bytes(from.bytes()?.to_vec()),
            Type::String => Self::Str(from.str()?.to_owned()),
            Type::Array => Self::List(read_items(from, depth)?),
            Type::Map => {
                let count = length(from.map()?)?;
                let mut pairs = Vec::with_capacity(capacity(count, from, 2));
                for _ in 0..count {
                    pairs.push((Self::read(from, depth + 1)?, Self::read(from, depth + 1)?));
                }
                Self::Map(pairs)
            }
            Type::Tag => Self::read_tagged(from, depth)?,
            Type::Undefined
            | Type::F16
            | Type::F32
            | Type::Simple
            | Type::BytesIndef
            | Type::StringIndef
            | Type::ArrayIndef
            | Type::MapIndef
            | Type::Break
            | Type::Unknown(_) => {
                return Err(ValueError::Malformed(format!("{kind} is not used here")));
            }
        })
    }

    fn read_tagged(from: &mut Decoder<'_>, depth: usize) -> Result<Self, ValueError> {
        Ok(match from.tag()?.as_u64() {
            tag::DATE_TIME => Self::DateTime(date_time(from, true)?),
            tag::NAIVE_DATE_TIME => Self::DateTime(date_time(from, false)?),
            tag::BIG_POSITIVE => shrink(BigInt::from_bytes_be(Sign::Plus, from.bytes()?)),
            tag::BIG_NEGATIVE => shrink(-BigInt::from_bytes_be(Sign::Plus, from.bytes()?) - 1),
            tag::UUID => {
                let bytes = from.bytes()?.try_into();
                Self::Uuid(bytes.map_err(|_| ValueError::Malformed("a UUID has 16 bytes".into()))?)
            }
            tag::SET => Self::Set(read_items(from, depth)?),
            tag::FROZEN_SET => Self::FrozenSet(read_items(from, depth)?),
            tag::TUPLE => Self::Tuple(read_items(from, depth)?),
            tag::DATE => Self::Date(from.str()?.to_owned()),
            tag::TIME => Self::Time(from.str()?.to_owned()),
            tag::DECIMAL => Self::Decimal(from.str()?.to_owned()),
            tag::COMPLEX => {
                check_length(from, 2)?;
                Self::Complex(from.f64()?, from.f64()?)
            }
            tag::TIME_DELTA => {
                check_length(from, 3)?;
                Self::TimeDelta {
                    days: from.i64()?,
                    seconds: from.i64()?,
                    microseconds: from.i64()?,
                }
            }
            tag::EXCEPTION => Self::Exception(Box::new(Exception::read(from, depth)?)),
            tag::INSTANCE => Self::Instance(Box::new(Instance::read(from, depth)?)),
            other => return Err(ValueError::Malformed(format!("tag {other} is not used here"))),
        })
    }
}

impl Arguments {
    /// Returns whether there are no arguments.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.positional.is_empty() && self.keyword.is_empty()
    }

    /// Encodes the arguments. Without arguments, the result is empty.
    ///
    /// # Errors
    /// [`ValueError::TooDeep`].
    pub fn encode(&self) -> Result<Bytes, ValueError> {
        let mut to = ValueWriter::new(SizeLimit::NONE);
        to.arguments(self)?;
        Ok(to.into_bytes())
    }

    /// Decodes arguments.
    ///
    /// # Errors
    /// [`ValueError`] if [`Arguments::encode`] does not return such bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, ValueError> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        let mut from = Decoder::new(bytes);
        check_length(&mut from, 2)?;
        let positional = read_items(&mut from, 0)?;
        let keyword = read_named(&mut from, 0)?;
        match bytes.len() - from.position() {
            0 => Ok(Self { positional, keyword }),
            trailing => Err(ValueError::Trailing(trailing)),
        }
    }
}

impl From<BigInt> for Value {
    fn from(int: BigInt) -> Self {
        shrink(int)
    }
}

impl From<&BigInt> for Value {
    fn from(int: &BigInt) -> Self {
        i64::try_from(int).map_or_else(|_| Self::BigInt(int.clone()), Self::Int)
    }
}

impl From<u64> for Value {
    fn from(int: u64) -> Self {
        i64::try_from(int).map_or_else(|_| Self::BigInt(int.into()), Self::Int)
    }
}

impl From<usize> for Value {
    fn from(int: usize) -> Self {
        Self::from(int as u64)
    }
}

impl From<i64> for Value {
    fn from(int: i64) -> Self {
        Self::Int(int)
    }
}

impl From<bool> for Value {
    fn from(bool: bool) -> Self {
        Self::Bool(bool)
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Str(text.into())
    }
}

/// Returns whether an encoding may contain an instance. It may mistake a number or a text for one.
#[must_use]
pub fn may_have_instances(encoded: &[u8]) -> bool {
    const TAG: [u8; 4] = (tag::INSTANCE as u32).to_be_bytes();
    let mut after_long_tags = encoded.split(|byte| *byte == 0xda).skip(1);
    encoded.contains(&0xda) && after_long_tags.any(|rest| rest.starts_with(&TAG))
}

/// Returns whether an ISO 8601 date and time has an offset from UTC.
fn is_aware(text: &str) -> bool {
    let time = text.get(10..).unwrap_or_default();
    time.ends_with('Z') || time.contains(['+', '-'])
}

fn shrink(int: BigInt) -> Value {
    i64::try_from(&int).map_or_else(|_| Value::BigInt(int), Value::Int)
}

/// Unwraps the result of writing to memory. It is never an error, since minicbor's error type has
/// no values.
fn vec_write<T>(result: Result<T, minicbor::encode::Error<std::convert::Infallible>>) {
    result.map(drop).expect("a buffer takes all bytes");
}

/// Writes an int that does not fit into an `i64`: as a CBOR integer if possible, or else as a
/// bignum. So each int has one encoding.
fn write_big_int(value: &BigInt, to: &mut ValueWriter) {
    let plain = i128::try_from(value).ok().and_then(|int| minicbor::data::Int::try_from(int).ok());
    if let Some(int) = plain {
        vec_write(to.0.int(int));
    } else if value.sign() == Sign::Minus {
        // CBOR stores -1 - n as n.
        let (_, bytes) = (-value - 1_u8).to_bytes_be();
        vec_write(to.tagged(tag::BIG_NEGATIVE).bytes(&bytes));
    } else {
        let (_, bytes) = value.to_bytes_be();
        vec_write(to.tagged(tag::BIG_POSITIVE).bytes(&bytes));
    }
}

fn write_items(
    kind: Collection,
    items: &[Value],
    to: &mut ValueWriter,
    depth: usize,
) -> Result<(), ValueError> {
    to.collection((kind, items.len()), items, |to, item| item.write(to, depth + 1))
}

fn read_items(from: &mut Decoder<'_>, depth: usize) -> Result<Vec<Value>, ValueError> {
    let count = length(from.array()?)?;
    let mut items = Vec::with_capacity(capacity(count, from, 1));
    for _ in 0..count {
        items.push(Value::read(from, depth + 1)?);
    }
    Ok(items)
}

fn date_time(from: &mut Decoder<'_>, aware: bool) -> Result<String, ValueError> {
    let text = from.str()?;
    if is_aware(text) == aware {
        Ok(text.to_owned())
    } else {
        Err(ValueError::Malformed(format!("the tag of {text:?} does not match its offset")))
    }
}

fn length(length: Option<u64>) -> Result<u64, ValueError> {
    length.ok_or_else(|| ValueError::Malformed("an indefinite length is not used here".into()))
}

fn check_length(from: &mut Decoder<'_>, wanted: u64) -> Result<(), ValueError> {
    let count = length(from.array()?)?;
    if count == wanted {
        Ok(())
    } else {
        Err(ValueError::Malformed(format!("{count} items instead of {wanted}")))
    }
}

/// Returns the capacity to allocate for `count` items. It is limited by the rest of the input,
/// since the sender may claim any count.
fn capacity(count: u64, from: &Decoder<'_>, bytes_each: usize) -> usize {
    let rest = from.input().len().saturating_sub(from.position()) / bytes_each;
    usize::try_from(count).unwrap_or(usize::MAX).min(rest).min(4096)
}

#[cfg(test)]
mod tests;
