//! Writes the opcodes of a node.

use crate::opcodes as op;

/// A series of opcodes. Each method adds what pickle's stack machine needs for one step.
#[derive(Default)]
pub struct Fragment(Vec<u8>);

/// A built-in container of Python.
#[derive(Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant is named after its Python class")]
pub enum Collection {
    Dict,
    FrozenSet,
    List,
    Set,
    Tuple,
}

impl Fragment {
    /// Pushes `None`.
    pub fn none(&mut self) {
        self.0.push(op::NONE);
    }

    /// Pushes `()`.
    pub fn empty_tuple(&mut self) {
        self.0.push(op::EMPTY_TUPLE);
    }

    /// Pushes a `bool`.
    pub fn bool(&mut self, truth: bool) {
        self.0.push(if truth { op::NEWTRUE } else { op::NEWFALSE });
    }

    /// Pushes an `int`.
    pub fn int(&mut self, int: i64) {
        if let Ok(byte) = u8::try_from(int) {
            self.add(op::BININT1, &[byte]);
        } else if let Ok(short) = u16::try_from(int) {
            self.add(op::BININT2, &short.to_le_bytes());
        } else if let Ok(word) = i32::try_from(int) {
            self.add(op::BININT, &word.to_le_bytes());
        } else {
            self.big_int(&int.to_le_bytes());
        }
    }

    /// Pushes an `int` that is given as little-endian bytes in two's complement.
    pub fn big_int(&mut self, bytes: &[u8]) {
        self.counted([op::LONG1, op::LONG4], bytes);
    }

    /// Pushes a `float`.
    pub fn float(&mut self, float: f64) {
        self.add(op::BINFLOAT, &float.to_be_bytes());
    }

    /// Pushes a `str` that is given as UTF-8, which may encode surrogates.
    pub fn text(&mut self, text: &[u8]) {
        self.counted([op::SHORT_BINUNICODE, op::BINUNICODE], text);
    }

    /// Pushes a `bytes`.
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.counted([op::SHORT_BINBYTES, op::BINBYTES], bytes);
    }

    /// Pushes another node.
    pub fn node(&mut self, number: u32) {
        self.add(op::NODE, &number.to_le_bytes());
    }

    /// Pushes what the unpickler's `persistent_load` returns for this id.
    pub fn persistent(&mut self, id: u32) {
        self.int(id.into());
        self.0.push(op::BINPERSID);
    }

    /// Says that the value on top of the stack is the node itself. Each node needs this once, as
    /// early as possible, so that its parts can refer to it.
    pub fn created(&mut self) {
        self.0.push(op::CREATED);
    }

    /// Pushes an empty container. A tuple or a frozenset needs none, since its items come first.
    pub fn empty(&mut self, collection: Collection) {
        self.0.extend(match collection {
            Collection::Dict => Some(op::EMPTY_DICT),
            Collection::List => Some(op::EMPTY_LIST),
            Collection::Set => Some(op::EMPTY_SET),
            Collection::FrozenSet | Collection::Tuple => None,
        });
    }

    /// Begins the items of a container. In a dict, keys and values alternate.
    pub fn begin_items(&mut self) {
        self.0.push(op::MARK);
    }

    /// Adds the items to the container below them, or makes a tuple or a frozenset of them.
    pub fn end_items(&mut self, collection: Collection) {
        self.0.push(match collection {
            Collection::Dict => op::SETITEMS,
            Collection::FrozenSet => op::FROZENSET,
            Collection::List => op::APPENDS,
            Collection::Set => op::ADDITEMS,
            Collection::Tuple => op::TUPLE,
        });
    }

    /// Calls a function with the tuple of arguments above it.
    pub fn call(&mut self) {
        self.0.push(op::REDUCE);
    }

    /// Calls `__new__` of a class with the tuple of arguments above it.
    pub fn new_object(&mut self) {
        self.0.push(op::NEWOBJ);
    }

    /// Gives an instance the state above it.
    pub fn set_state(&mut self) {
        self.0.push(op::BUILD);
    }

    /// Returns the opcodes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Removes all opcodes, and keeps the memory.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// The writer of a record refuses values of 4 GiB, since no record may be as large.
    fn counted(&mut self, [short, long]: [u8; 2], contents: &[u8]) {
        match u8::try_from(contents.len()) {
            Ok(length) => self.add(short, &[length]),
            Err(_) => self.add(long, &(contents.len() as u32).to_le_bytes()),
        }
        self.0.extend_from_slice(contents);
    }

    fn add(&mut self, opcode: u8, argument: &[u8]) {
        self.0.push(opcode);
        self.0.extend_from_slice(argument);
    }
}
