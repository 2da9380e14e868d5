//! Reads Python's pickles as data, without Python.
//!
//! A pickle is a program for a stack machine that imports classes and calls them. The machine in
//! this module only notes which class would be called, and with which arguments. So it runs no
//! code, and needs none of the classes. It knows the opcodes that protocol 5 writes.

use std::io;

use num_bigint::BigInt;

/// Maximum bytes of the name of a module, a class or an attribute. A pickle stores a name once, but
/// a reader may repeat it for each instance, so its length must be limited.
const NAME_BYTES_MAX: usize = 512;

/// The objects in a pickle. They may refer to each other in cycles.
#[derive(Debug)]
pub struct Pickle<'a> {
    objects: Vec<Object<'a>>,
    root: Id,
    /// The bytes that follow the end of the pickle.
    pub(crate) rest: &'a [u8],
}

/// Identifies an object within one [`Pickle`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Id(pub(crate) usize);

/// A value in a pickle.
#[derive(Debug)]
pub enum Object<'a> {
    /// `None`.
    None,
    /// A `bool`.
    Bool(bool),
    /// An `int` that fits into 64 bits, whichever opcode the pickle uses for it.
    Int(i64),
    /// An `int` that does not fit into 64 bits.
    BigInt(BigInt),
    /// A `float`.
    Float(f64),
    /// A `str`, as UTF-8. The bytes may encode surrogates, and so need not be valid UTF-8.
    Str(&'a [u8]),
    /// A `bytes`.
    Bytes(&'a [u8]),
    /// A `bytearray`.
    ByteArray(&'a [u8]),
    /// A `tuple`.
    Tuple(Vec<Id>),
    /// A `list`.
    List(Vec<Id>),
    /// A `set`.
    Set(Vec<Id>),
    /// A `frozenset`.
    FrozenSet(Vec<Id>),
    /// A `dict`, as one list in which keys and values alternate.
    Dict(Vec<Id>),
    /// The module and the name of a class or a function.
    Global(&'a str, &'a str),
    /// A class that the pickle names by the number that `copyreg.add_extension` has given it.
    Extension(u64),
    /// Any other object. The pickle creates it by calling a class or a function.
    Instance(Box<Instance>),
}

impl<'a> Object<'a> {
    /// Returns the text of a `str` that is short enough to be a name, and `None` for any other
    /// object.
    #[must_use]
    pub fn name(&self) -> Option<&'a str> {
        let Self::Str(name) = *self else { return None };
        if name.len() <= NAME_BYTES_MAX { str::from_utf8(name).ok() } else { None }
    }
}

/// An object that the pickle would create by a call, with the state and the items that it would
/// then get.
#[derive(Debug)]
pub struct Instance {
    /// The class or the function that would be called.
    pub class: Id,
    /// Whether only `__new__` of the class would be called, and not `__init__`, as for a named
    /// tuple.
    pub is_new: bool,
    /// The tuple of arguments.
    pub args: Id,
    /// The dict of keyword arguments.
    pub kwargs: Option<Id>,
    /// The state that `__setstate__` would get.
    pub state: Option<Id>,
    /// The items that would be appended to the object, as for a subclass of `list`.
    pub items: Vec<Id>,
    /// The entries that would be set in the object, as for a subclass of `dict`. Keys and values
    /// alternate.
    pub entries: Vec<Id>,
}

impl<'a> Pickle<'a> {
    /// Reads a pickle. Bytes after its end are ignored.
    ///
    /// # Errors
    /// If the bytes are not a valid pickle, or have an opcode that this reader does not know.
    pub fn read(bytes: &'a [u8]) -> io::Result<Self> {
        let mut machine = Machine { rest: bytes, ..Machine::default() };
        let root = machine.run().ok_or_else(|| {
            let at = bytes.len() - machine.rest.len();
            io::Error::new(io::ErrorKind::InvalidData, format!("a pickle is invalid at byte {at}"))
        })?;
        Ok(Self { objects: machine.objects, root, rest: machine.rest })
    }

    /// Returns the object that was pickled.
    #[must_use]
    pub const fn root(&self) -> Id {
        self.root
    }

    /// Returns the items of a tuple, a named tuple, a list or a set. The result is empty for any
    /// other object.
    #[must_use]
    pub fn items(&self, id: Id) -> &[Id] {
        let named = self.instance(id).filter(|instance| instance.is_new);
        let object = self.get(named.map_or(id, |instance| instance.args));
        let (Object::Tuple(items)
        | Object::List(items)
        | Object::Set(items)
        | Object::FrozenSet(items)) = object
        else {
            return &[];
        };
        items
    }

    /// Returns the item of a tuple of length 1, and `None` for any other object.
    #[must_use]
    pub fn single(&self, id: Id) -> Option<Id> {
        if let Object::Tuple(items) = self.get(id)
            && let [item] = **items
        {
            Some(item)
        } else {
            None
        }
    }

    /// Returns the state that `__setstate__` of an instance would get, if the instance has a state.
    #[must_use]
    pub fn state(&self, id: Id) -> Option<Id> {
        self.instance(id)?.state
    }

    /// Returns the text of a `str` that is valid UTF-8, and `None` for any other object.
    #[must_use]
    pub fn text(&self, id: Id) -> Option<&'a str> {
        if let Object::Str(text) = self.get(id) { str::from_utf8(text).ok() } else { None }
    }

    /// Returns the value of an `int` that fits into an `i64`, and `None` for any other object.
    #[must_use]
    pub fn int(&self, id: Id) -> Option<i64> {
        if let Object::Int(int) = self.get(id) { Some(*int) } else { None }
    }

    /// Returns the value of an `int` from 0 to 2^64 - 1, and `None` for any other object.
    #[must_use]
    pub fn unsigned(&self, id: Id) -> Option<u64> {
        if let Object::BigInt(int) = self.get(id) {
            return int.try_into().ok();
        }
        self.int(id)?.try_into().ok()
    }

    /// Returns the dotted name of a class or a function.
    #[must_use]
    pub fn global(&self, id: Id) -> Option<String> {
        if let Object::Extension(number) = self.get(id) {
            return Some(format!("copyreg.{number}"));
        }
        let Object::Global(module, name) = self.get(id) else { return None };
        Some(format!("{module}.{name}"))
    }

    /// Returns the object as an [`Instance`], if the pickle would create it by a call.
    #[must_use]
    pub fn instance(&self, id: Id) -> Option<&Instance> {
        if let Object::Instance(instance) = self.get(id) { Some(instance) } else { None }
    }

    pub(crate) const fn object_count(&self) -> usize {
        self.objects.len()
    }

    /// Returns the object with this id.
    ///
    /// # Panics
    /// May panic for an id of another pickle.
    #[must_use]
    pub fn get(&self, id: Id) -> &Object<'a> {
        self.objects.get(id.0).expect("the id is of this pickle")
    }
}

/// The stack machine that executes the opcodes of a pickle. Each method returns `None` if the
/// pickle is invalid.
#[derive(Default)]
struct Machine<'a> {
    rest: &'a [u8],
    objects: Vec<Object<'a>>,
    stack: Vec<Id>,
    /// For each `MARK` opcode that is not yet consumed, the height that the stack had. The items of
    /// a container begin there.
    marks: Vec<usize>,
    memo: Vec<Id>,
}

impl<'a> Machine<'a> {
    fn run(&mut self) -> Option<Id> {
        loop {
            // The comments give the names that the opcodes have in Python's module `pickletools`.
            match self.number(1)? as u8 {
                b'.' => return self.stack.pop(),                              // STOP
                0x80 => drop(self.take(1)?),                                  // PROTO
                0x95 => drop(self.take(8)?),                                  // FRAME
                b'(' => self.marks.push(self.stack.len()),                    // MARK
                b'0' => self.pop()?,                                          // POP
                b'1' => drop(self.marked()?),                                 // POP_MARK
                0x94 => self.memo.push(*self.stack.last()?),                  // MEMOIZE
                b'h' => self.recall(1)?,                                      // BINGET
                b'j' => self.recall(4)?,                                      // LONG_BINGET
                b'a' => self.last(1).and_then(|it| self.append(it))?,         // APPEND
                b'e' | 0x90 => self.marked().and_then(|it| self.append(it))?, // APPENDS, ADDITEMS
                b's' => self.last(2).and_then(|it| self.insert(it))?,         // SETITEM
                b'u' => self.marked().and_then(|it| self.insert(it))?,        // SETITEMS
                b'b' => self.stack.pop().and_then(|state| self.build(state))?, // BUILD
                code => {
                    let object = self.create(code)?;
                    self.stack.push(Id(self.objects.len()));
                    self.objects.push(object);
                }
            }
        }
    }

    fn create(&mut self, code: u8) -> Option<Object<'a>> {
        Some(match code {
            b'N' => Object::None,
            0x88 | 0x89 => Object::Bool(code == 0x88),
            b'K' => Object::Int(self.number(1)? as i64),
            b'M' => Object::Int(self.number(2)? as i64),
            b'J' => Object::Int((self.number(4)? as i32).into()),
            0x8a | 0x8b => {
                let int =
                    BigInt::from_signed_bytes_le(self.counted(if code == 0x8a { 1 } else { 4 })?);
                i64::try_from(&int).map_or(Object::BigInt(int), Object::Int)
            }
            b'G' => Object::Float(f64::from_bits(self.number(8)?.swap_bytes())),
            0x8c => Object::Str(self.counted(1)?),
            b'X' => Object::Str(self.counted(4)?),
            0x8d => Object::Str(self.counted(8)?),
            b'C' => Object::Bytes(self.counted(1)?),
            b'B' => Object::Bytes(self.counted(4)?),
            0x8e => Object::Bytes(self.counted(8)?),
            0x96 => Object::ByteArray(self.counted(8)?),
            b')' => Object::Tuple(Vec::new()),
            0x85..=0x87 => Object::Tuple(self.last(usize::from(code - 0x84))?),
            b't' => Object::Tuple(self.marked()?),
            b']' => Object::List(Vec::new()),
            0x8f => Object::Set(Vec::new()),
            0x91 => Object::FrozenSet(self.marked()?),
            b'}' => Object::Dict(Vec::new()),
            // STACK_GLOBAL
            0x93 => {
                let (name, module) = (self.stack.pop()?, self.stack.pop()?);
                let [module, name] = [module, name].map(|id| self.objects.get(id.0)?.name());
                Object::Global(module?, name?)
            }
            0x82..=0x84 => Object::Extension(self.number(1 << (code - 0x82))?), // EXT1, EXT2, EXT4
            // REDUCE, NEWOBJ, NEWOBJ_EX
            b'R' | 0x81 | 0x92 => {
                let kwargs = if code == 0x92 { Some(self.stack.pop()?) } else { None };
                let (args, class) = (self.stack.pop()?, self.stack.pop()?);
                let Object::Tuple(_) = self.objects.get(args.0)? else { return None };
                let (is_new, items, entries) = (code != b'R', Vec::new(), Vec::new());
                let instance =
                    Instance { class, is_new, args, kwargs, state: None, items, entries };
                Object::Instance(Box::new(instance))
            }
            _ => return None,
        })
    }

    fn pop(&mut self) -> Option<()> {
        // A class may have a separate function that sets its state. The pickle then calls that
        // function with the instance and the state, and drops the result. Treat this pattern like
        // the opcode `BUILD`.
        let dropped = self.stack.pop()?;
        if let Some(Object::Instance(call)) = self.objects.get(dropped.0)
            && let Some(Object::Tuple(args)) = self.objects.get(call.args.0)
            && let [instance, state] = **args
            && self.stack.last() == Some(&instance)
        {
            return self.build(state);
        }
        Some(())
    }

    fn build(&mut self, state: Id) -> Option<()> {
        let Object::Instance(instance) = self.top()? else { return None };
        instance.state = Some(state);
        Some(())
    }

    fn append(&mut self, new: Vec<Id>) -> Option<()> {
        let top = self.top()?;
        if let Object::Instance(instance) = top {
            instance.items.extend(new);
        } else {
            let (Object::List(items) | Object::Set(items)) = top else { return None };
            items.extend(new);
        }
        Some(())
    }

    fn insert(&mut self, new: Vec<Id>) -> Option<()> {
        let top = self.top().filter(|_| new.len().is_multiple_of(2))?;
        if let Object::Instance(instance) = top {
            instance.entries.extend(new);
        } else {
            let Object::Dict(entries) = top else { return None };
            entries.extend(new);
        }
        Some(())
    }

    fn recall(&mut self, bytes: usize) -> Option<()> {
        let number = usize::try_from(self.number(bytes)?).ok()?;
        self.stack.push(*self.memo.get(number)?);
        Some(())
    }

    fn top(&mut self) -> Option<&mut Object<'a>> {
        self.objects.get_mut(self.stack.last()?.0)
    }

    /// Pops and returns all objects that were pushed since the last `MARK` opcode.
    fn marked(&mut self) -> Option<Vec<Id>> {
        let mark = self.marks.pop()?;
        self.last(self.stack.len().checked_sub(mark)?)
    }

    fn last(&mut self, count: usize) -> Option<Vec<Id>> {
        Some(self.stack.drain(self.stack.len().checked_sub(count)?..).collect())
    }

    /// Reads a length that takes `length_bytes` bytes, and then returns as many bytes as that
    /// length says.
    fn counted(&mut self, length_bytes: usize) -> Option<&'a [u8]> {
        let length = self.number(length_bytes)?;
        self.take(length.try_into().ok()?)
    }

    /// Reads a little-endian number that takes this many bytes.
    fn number(&mut self, bytes: usize) -> Option<u64> {
        Some(self.take(bytes)?.iter().rfold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn take(&mut self, bytes: usize) -> Option<&'a [u8]> {
        self.rest.split_off(..bytes)
    }
}
