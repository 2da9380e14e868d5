//! What built-in objects return and send to their watchers.

use bytes::Bytes;
use concoord_protocol::value::{Collection, Exception, SizeLimit, Value, ValueError, ValueWriter};

/// A result or a change. Stored values stay encoded in it, since decoded they may take 32 times the
/// memory.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// A value.
    Value(Value),
    /// The encoding of a value.
    Encoded(Bytes),
}

impl Output {
    /// Creates a tuple of stored and flat values.
    pub(crate) fn tuple<const N: usize>(items: [Self; N]) -> Self {
        let mut to = ValueWriter::new(SizeLimit::NONE);
        to.begin(Collection::Tuple, N);
        for item in &items {
            item.write(&mut to);
        }
        Self::Encoded(to.into_bytes())
    }

    /// Creates a list of stored values. It takes no more items and no more memory than the limit
    /// allows.
    ///
    /// # Errors
    /// `ResultTooLargeError`.
    pub(crate) fn list(
        items: impl Iterator<Item = Self>,
        limit: SizeLimit,
    ) -> Result<Self, Exception> {
        let mut to = ValueWriter::new(limit);
        let mut count = 0;
        for item in items {
            to.check(1)?;
            item.write(&mut to);
            count += 1;
        }
        to.prepend(|head| head.begin(Collection::List, count));
        Ok(Self::Encoded(to.finish()?))
    }

    /// Creates a `str` that lists texts between brackets, within the limit as [`Output::list`] does.
    ///
    /// # Errors
    /// `ResultTooLargeError`.
    pub(crate) fn listing(
        [open, close]: [u8; 2],
        items: impl Iterator<Item = String>,
        limit: SizeLimit,
    ) -> Result<Self, Exception> {
        let mut to = ValueWriter::new(limit);
        to.encoded(&[open]);
        for (index, item) in items.enumerate() {
            to.encoded(if index == 0 { b"" } else { b", " });
            to.encoded(item.as_bytes());
            to.check(1)?;
        }
        to.encoded(&[close]);
        let length = to.size();
        to.prepend(|head| head.begin_str(length));
        Ok(Self::Encoded(to.finish()?))
    }

    /// Returns the encoding.
    ///
    /// # Errors
    /// [`ValueError::TooDeep`].
    pub(crate) fn encode(&self) -> Result<Bytes, ValueError> {
        match self {
            // Most methods return None. Its encoding needs no memory of its own.
            Self::Value(Value::None) => Ok(Bytes::from_static(&[0xf6])),
            Self::Value(value) => value.encode(),
            Self::Encoded(bytes) => Ok(bytes.clone()),
        }
    }

    /// Returns the value.
    #[must_use]
    pub fn into_value(self) -> Value {
        match self {
            Self::Value(value) => value,
            Self::Encoded(bytes) => Value::decode(&bytes).expect("the bytes were encoded here"),
        }
    }

    fn write(&self, to: &mut ValueWriter) {
        match self {
            Self::Value(value) => {
                to.value(value, 1).expect("the value is flat, or could be stored");
            }
            Self::Encoded(bytes) => to.encoded(bytes),
        }
    }
}

impl<T: Into<Value>> From<T> for Output {
    fn from(value: T) -> Self {
        Self::Value(value.into())
    }
}
