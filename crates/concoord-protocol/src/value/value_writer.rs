//! Encodes a value part by part, and limits the memory that it takes.
//!
//! A [`ValueWriter`] stores bytes only up to its limit. Beyond it, it merely counts them. So a
//! value of any size is refused without being built.

use std::convert::Infallible;
use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use minicbor::Encoder;
use minicbor::data::Tag;

use super::{Arguments, InstanceKind, Value, ValueError, tag, vec_write, write_items, write_named};

/// The maximum size of an encoded value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SizeLimit {
    bytes_max: usize,
    /// The size beyond which [`ValueWriter::check`] ends the work.
    counted_max: usize,
}

impl SizeLimit {
    /// No limit.
    pub const NONE: Self = Self::of(usize::MAX);

    /// Creates a limit at which the work ends.
    #[must_use]
    pub const fn of(bytes_max: usize) -> Self {
        Self { bytes_max, counted_max: bytes_max }
    }

    /// Lets the work continue up to this size, so that the error has the exact size of the value.
    /// That takes time, but no memory.
    #[must_use]
    pub const fn counted_up_to(self, counted_max: usize) -> Self {
        Self { counted_max, ..self }
    }

    /// Checks the size of a whole value.
    pub const fn check(self, bytes: usize) -> Result<(), TooLarge> {
        if bytes > self.bytes_max {
            return Err(TooLarge { bytes, max: self.bytes_max, is_exact: true });
        }
        Ok(())
    }
}

/// A value exceeds its [`SizeLimit`]. The text completes a sentence such as "the result takes".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLarge {
    /// The size of the value, as far as it was counted.
    pub bytes: usize,
    max: usize,
    is_exact: bool,
}

impl From<TooLarge> for super::Exception {
    fn from(size: TooLarge) -> Self {
        Self::of("concoord.exception", "ResultTooLargeError", format!("the result takes {size}"))
    }
}

impl fmt::Display for TooLarge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at_least = if self.is_exact { "" } else { "at least " };
        write!(f, "{at_least}{} bytes, {} is the most", self.bytes, self.max)
    }
}

/// Kinds of values that consist of items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names are Python's")]
pub enum Collection {
    List,
    Tuple,
    Set,
    FrozenSet,
}

/// Encodes a value part by part. The caller writes as many parts as it has announced.
#[derive(Debug)]
pub struct ValueWriter(pub(super) Encoder<Buffer>);

/// The bytes of a [`ValueWriter`].
#[derive(Debug)]
pub(super) struct Buffer {
    /// All bytes that were written, unless they exceed the limit.
    bytes: Vec<u8>,
    size: usize,
    limit: SizeLimit,
}

impl ValueWriter {
    /// Creates an empty writer.
    #[must_use]
    pub fn new(limit: SizeLimit) -> Self {
        let bytes = Vec::with_capacity(limit.bytes_max.min(16));
        Self(Encoder::new(Buffer { bytes, size: 0, limit }))
    }

    /// Returns the number of bytes that were written.
    #[must_use]
    pub fn size(&self) -> usize {
        self.0.writer().size
    }

    /// Checks whether to continue with a part of at least `next` bytes.
    ///
    /// # Errors
    /// If the limit ends the work.
    pub fn check(&self, next: usize) -> Result<(), TooLarge> {
        let Buffer { size, limit, .. } = self.0.writer();
        let bytes = size.saturating_add(next);
        if bytes > limit.counted_max {
            return Err(TooLarge { bytes, max: limit.bytes_max, is_exact: false });
        }
        Ok(())
    }

    /// Returns the encoded value.
    ///
    /// # Errors
    /// If it exceeds the limit.
    pub fn finish(self) -> Result<Bytes, TooLarge> {
        let buffer = self.0.into_writer();
        buffer.limit.check(buffer.size)?;
        Ok(buffer.bytes.into())
    }

    /// Returns the encoded value of a writer with [`SizeLimit::NONE`].
    pub fn into_bytes(self) -> Bytes {
        self.finish().expect("there is no limit")
    }

    /// Writes a value that is inside of `depth` others.
    ///
    /// # Errors
    /// [`ValueError::TooDeep`].
    pub fn value(&mut self, value: &Value, depth: usize) -> Result<(), ValueError> {
        value.write(self, depth)
    }

    /// Writes the arguments of a call: a list of the positional and the named ones, or nothing.
    ///
    /// # Errors
    /// [`ValueError::TooDeep`].
    pub fn arguments(&mut self, arguments: &Arguments) -> Result<(), ValueError> {
        if arguments.is_empty() {
            return Ok(());
        }
        self.begin(Collection::List, 2);
        write_items(Collection::List, &arguments.positional, self, 0)?;
        write_named(&arguments.keyword, self, 0)
    }

    /// Writes a `str`.
    pub fn str(&mut self, text: &str) {
        vec_write(self.0.str(text));
    }

    /// Writes `bytes`.
    pub fn bytes(&mut self, bytes: &[u8]) {
        vec_write(self.0.bytes(bytes));
    }

    /// Begins a `str`. Its bytes follow.
    pub fn begin_str(&mut self, length: usize) {
        vec_write(self.0.str_len(length as u64));
    }

    /// Begins a collection. Its items follow; the items of a set need [`ValueWriter::sort`].
    pub fn begin(&mut self, kind: Collection, count: usize) {
        match kind {
            Collection::List => {}
            Collection::Tuple => vec_write(self.0.tag(Tag::new(tag::TUPLE))),
            Collection::Set => vec_write(self.0.tag(Tag::new(tag::SET))),
            Collection::FrozenSet => vec_write(self.0.tag(Tag::new(tag::FROZEN_SET))),
        }
        vec_write(self.0.array(count as u64));
    }

    /// Begins a `dict`, or named values. Each key or name follows with its value.
    pub fn begin_map(&mut self, count: usize) {
        vec_write(self.0.map(count as u64));
    }

    /// Begins an exception. The list of its arguments follows, then its traceback, the list of its
    /// bases, and its named attributes.
    pub fn begin_exception(&mut self, module: &str, name: &str) {
        vec_write(self.tagged(tag::EXCEPTION).array(6));
        self.str(module);
        self.str(name);
    }

    /// Begins an instance. Its named fields follow, then its other named attributes.
    pub fn begin_instance(
        &mut self,
        (kind, hashable, ordered): (InstanceKind, bool, bool),
        module: &str,
        name: &str,
    ) {
        vec_write(self.tagged(tag::INSTANCE).array(7));
        let kind = InstanceKind::ALL.iter().position(|each| *each == kind);
        vec_write(self.0.u64(kind.expect("all kinds are listed") as u64));
        vec_write(self.0.bool(hashable));
        vec_write(self.0.bool(ordered));
        self.str(module);
        self.str(name);
    }

    /// Writes bytes that are encoded already.
    pub fn encoded(&mut self, bytes: &[u8]) {
        self.0.writer_mut().append(bytes);
    }

    /// Writes a part again that was written at this position.
    pub fn repeat(&mut self, part: Range<usize>) {
        let buffer = self.0.writer_mut();
        buffer.size = buffer.size.saturating_add(part.len());
        if buffer.is_complete() {
            buffer.bytes.extend_from_within(part);
        }
    }

    /// Deletes all that was written since the writer had this size.
    pub fn truncate(&mut self, size: usize) {
        let buffer = self.0.writer_mut();
        buffer.size = size;
        buffer.bytes.truncate(size);
    }

    /// Inserts the beginning of a value whose length was not known at first.
    pub fn prepend(&mut self, begin: impl FnOnce(&mut Self)) {
        let mut head = Self::new(SizeLimit::NONE);
        begin(&mut head);
        let buffer = self.0.writer_mut();
        buffer.size = buffer.size.saturating_add(head.size());
        if buffer.is_complete() {
            buffer.bytes.splice(..0, head.0.into_writer().bytes);
        }
    }

    /// Adds the position of the next element of a set to `starts`, for [`ValueWriter::sort`].
    pub fn begin_element(&self, starts: &mut Vec<usize>) {
        if self.0.writer().is_complete() {
            starts.push(self.size());
        }
    }

    /// Sorts the elements of the set that was just written, so that equal sets have equal bytes.
    /// Returns whether this has moved any bytes.
    pub fn sort(&mut self, starts: &[usize]) -> bool {
        let buffer = self.0.writer_mut();
        let Some(first) = starts.first().filter(|_| buffer.is_complete()) else { return false };
        let ends = starts.iter().skip(1).chain([&buffer.size]);
        let elements = starts.iter().zip(ends).filter_map(|(at, end)| buffer.bytes.get(*at..*end));
        if elements.clone().is_sorted() {
            return false;
        }
        let mut elements: Vec<&[u8]> = elements.collect();
        elements.sort_unstable();
        let sorted = elements.concat();
        buffer.bytes.truncate(*first);
        buffer.bytes.extend(sorted);
        true
    }

    /// Writes a collection whose items `item` writes one after the other.
    pub(super) fn collection<T>(
        &mut self,
        (kind, count): (Collection, usize),
        items: impl IntoIterator<Item = T>,
        mut item: impl FnMut(&mut Self, T) -> Result<(), ValueError>,
    ) -> Result<(), ValueError> {
        self.begin(kind, count);
        let mut starts = Vec::new();
        for each in items {
            if matches!(kind, Collection::Set | Collection::FrozenSet) {
                self.begin_element(&mut starts);
            }
            item(self, each)?;
        }
        self.sort(&starts);
        Ok(())
    }

    pub(super) fn tagged(&mut self, tag: u64) -> &mut Encoder<Buffer> {
        vec_write(self.0.tag(Tag::new(tag)));
        &mut self.0
    }
}

impl Buffer {
    const fn is_complete(&self) -> bool {
        self.size <= self.limit.bytes_max
    }

    fn append(&mut self, bytes: &[u8]) {
        self.size = self.size.saturating_add(bytes.len());
        if self.is_complete() {
            self.bytes.extend_from_slice(bytes);
        }
    }
}

impl minicbor::encode::Write for Buffer {
    type Error = Infallible;

    fn write_all(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        self.append(bytes);
        Ok(())
    }
}
