//! Pickles a value, with exactly the bytes that CPython's C pickler would write.

use concoord_pickle::opcodes as op;
use foldhash::{HashMap, HashMapExt};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{
    IntoPyDict, PyBool, PyBytes, PyDict, PyFloat, PyFrozenSet, PyInt, PyList, PySet, PyString,
    PyTuple, PyType,
};

use super::{Attempt, BYTES_MAX, Plain, Stop};
use crate::pickling::parts::PlainForm;
use crate::python::host::Any;

const DEPTH_MAX: usize = 64;

/// The writer gives up on a container with this many items. `pickle` writes such a container in
/// batches, whose boundaries depend on the version of Python.
const BATCH_ITEMS: usize = 1000;

/// The bytes at the beginning of a pickle: two for the protocol, one for the `FRAME` opcode, and
/// eight for the length of the frame.
const HEAD_BYTES: usize = 11;

/// `pickle` omits the `FRAME` opcode if the contents are shorter than this.
const FRAME_BYTES_MIN: usize = 4;

pub(super) struct Writer<'a, 'py> {
    plain: Plain<'a>,
    bytes: Vec<u8>,
    depth: usize,
    /// The position of each written value in the pickle's memo (its table of values that can be
    /// referred to again), by the value's address.
    memo: HashMap<usize, u32>,
    memo_length: u32,
    /// Keeps the results of `__reduce_ex__` alive. If they were freed, other values could get their
    /// addresses, and `memo` would confuse them.
    reductions: Vec<Bound<'py, PyTuple>>,
    /// Whether the value contains something that belongs to one hosted object and can't be copied
    /// to another: a `SortedDict` or a lock.
    pub(super) has_part_of_object: bool,
}

impl<'a, 'py> Writer<'a, 'py> {
    pub(super) fn new(plain: Plain<'a>) -> Self {
        let mut bytes = Vec::with_capacity(512);
        bytes.extend([op::PROTO, op::PROTOCOL, op::FRAME, 0, 0, 0, 0, 0, 0, 0, 0]);
        Self {
            plain,
            bytes,
            depth: 0,
            memo: HashMap::with_capacity(28),
            memo_length: 0,
            reductions: Vec::new(),
            has_part_of_object: false,
        }
    }

    pub(super) fn write(&mut self, value: &Any<'py>) -> Attempt<()> {
        self.value(value)?;
        self.bytes.push(op::STOP);
        self.check_room(0)
    }

    pub(super) fn into_pickle(mut self) -> Vec<u8> {
        let length = self.bytes.len() - HEAD_BYTES;
        if length < FRAME_BYTES_MIN {
            self.bytes.drain(2..HEAD_BYTES);
        } else {
            self.bytes.splice(3..HEAD_BYTES, (length as u64).to_le_bytes());
        }
        self.bytes
    }

    fn value(&mut self, value: &Any<'py>) -> Attempt<()> {
        if let Some(int) = exactly::<PyInt>(value) {
            return self.int(int);
        } else if value.is_none() {
            self.bytes.push(op::NONE);
        } else if let Some(truth) = exactly::<PyBool>(value) {
            self.bytes.push(if truth.is_true() { op::NEWTRUE } else { op::NEWFALSE });
        } else if let Some(float) = exactly::<PyFloat>(value) {
            self.opcode_with(op::BINFLOAT, &float.value().to_be_bytes());
        } else if let Some(&position) = self.memo.get(&value.as_ptr().addr()) {
            match u8::try_from(position) {
                Ok(short) => self.opcode_with(op::BINGET, &[short]),
                Err(_) => self.opcode_with(op::LONG_BINGET, &position.to_le_bytes()),
            }
        } else if let Some(text) = exactly::<PyString>(value) {
            self.sized([op::SHORT_BINUNICODE, op::BINUNICODE], text.to_str()?.as_bytes())?;
            self.memoize(value)?;
        } else if let Some(bytes) = exactly::<PyBytes>(value) {
            self.sized([op::SHORT_BINBYTES, op::BINBYTES], bytes.as_bytes())?;
            self.memoize(value)?;
        } else if self.depth < DEPTH_MAX {
            self.check_room(0)?;
            self.depth += 1;
            self.compound(value)?;
            self.depth -= 1;
        } else {
            return Err(Stop::NotPlain);
        }
        Ok(())
    }

    fn compound(&mut self, value: &Any<'py>) -> Attempt<()> {
        if let Some(tuple) = exactly::<PyTuple>(value) {
            self.tuple(tuple.iter())?;
            if tuple.is_empty() { Ok(()) } else { self.memoize(value) }
        } else if let Some(dict) = exactly::<PyDict>(value) {
            self.begin_empty(op::EMPTY_DICT, value)?;
            let parts = dict.iter().flat_map(<[_; 2]>::from);
            self.fill(dict.len(), parts, Some(op::SETITEM), op::SETITEMS)
        } else if let Some(list) = exactly::<PyList>(value) {
            self.begin_empty(op::EMPTY_LIST, value)?;
            self.fill(list.len(), list.iter(), Some(op::APPEND), op::APPENDS)
        } else if let Some(set) = exactly::<PySet>(value) {
            self.begin_empty(op::EMPTY_SET, value)?;
            self.fill(set.len(), set.iter(), None, op::ADDITEMS)
        } else if let Some(set) = exactly::<PyFrozenSet>(value) {
            self.marked(set.iter(), op::FROZENSET)?;
            self.memoize(value)
        } else if value.is_instance_of::<PyType>() {
            self.class(value)
        } else {
            self.instance(value)
        }
    }

    fn int(&mut self, int: &Bound<'py, PyInt>) -> Attempt<()> {
        let Ok(small) = int.extract::<i64>() else {
            let py = int.py();
            let bits: usize = int.call_method0(intern!(py, "bit_length"))?.extract()?;
            let length = u8::try_from(bits / 8 + 1).map_err(|_| Stop::NotPlain)?;
            let signed = [(intern!(py, "signed"), true)].into_py_dict(py)?;
            let arguments = (length, intern!(py, "little"));
            let bytes = int.call_method(intern!(py, "to_bytes"), arguments, Some(&signed))?;
            self.long(bytes.extract().map_err(PyErr::from)?);
            return Ok(());
        };
        if let Ok(byte) = u8::try_from(small) {
            self.opcode_with(op::BININT1, &[byte]);
        } else if let Ok(short) = u16::try_from(small) {
            self.opcode_with(op::BININT2, &short.to_le_bytes());
        } else if let Ok(word) = i32::try_from(small) {
            self.opcode_with(op::BININT, &word.to_le_bytes());
        } else {
            self.long(&small.to_le_bytes());
        }
        Ok(())
    }

    /// Writes an integer that is given as at most 255 little-endian bytes in two's complement.
    /// Leaves out the highest bytes that only repeat the sign.
    fn long(&mut self, mut bytes: &[u8]) {
        while let [.., 0..0x80, 0] | [.., 0x80..=0xff, 0xff] = bytes
            && let Some((_, shorter)) = bytes.split_last()
        {
            bytes = shorter;
        }
        self.opcode_with(op::LONG1, &[bytes.len() as u8]);
        self.bytes.extend_from_slice(bytes);
    }

    fn sized(&mut self, [short, long]: [u8; 2], contents: &[u8]) -> Attempt<()> {
        self.check_room(contents.len())?;
        match u8::try_from(contents.len()) {
            Ok(length) => self.opcode_with(short, &[length]),
            Err(_) => self.opcode_with(long, &(contents.len() as u32).to_le_bytes()),
        }
        self.bytes.extend_from_slice(contents);
        Ok(())
    }

    fn tuple(&mut self, mut items: impl ExactSizeIterator<Item = Any<'py>>) -> Attempt<()> {
        let opcode = match items.len() {
            0 => op::EMPTY_TUPLE,
            1 => op::TUPLE1,
            2 => op::TUPLE2,
            3 => op::TUPLE3,
            _ => return self.marked(items, op::TUPLE),
        };
        items.try_for_each(|item| self.value(&item))?;
        self.bytes.push(opcode);
        Ok(())
    }

    fn begin_empty(&mut self, opcode: u8, container: &Any<'py>) -> Attempt<()> {
        self.bytes.push(opcode);
        self.memoize(container)
    }

    /// Writes the `count` items of a container that was just written empty. `many` is the opcode
    /// that adds several items. `one` is the opcode that adds a single item, if the container has
    /// such an opcode.
    fn fill(
        &mut self,
        count: usize,
        mut parts: impl Iterator<Item = Any<'py>>,
        one: Option<u8>,
        many: u8,
    ) -> Attempt<()> {
        match (count, one) {
            (0, _) => Ok(()),
            (1, Some(opcode)) => {
                parts.try_for_each(|part| self.value(&part))?;
                self.bytes.push(opcode);
                Ok(())
            }
            (BATCH_ITEMS.., _) => Err(Stop::NotPlain),
            _ => self.marked(parts, many),
        }
    }

    fn marked(&mut self, parts: impl Iterator<Item = Any<'py>>, opcode: u8) -> Attempt<()> {
        self.bytes.push(op::MARK);
        for part in parts {
            self.value(&part)?;
            self.check_room(0)?;
        }
        self.bytes.push(opcode);
        Ok(())
    }

    fn class(&mut self, class: &Any<'py>) -> Attempt<()> {
        let py = class.py();
        let layout = self.plain.layout_of_global(class)?;
        let global = layout.global_name.as_ref().ok_or(Stop::NotPlain)?;
        self.value(global.module.bind(py))?;
        self.value(global.name.bind(py))?;
        self.bytes.push(op::STACK_GLOBAL);
        self.memoize(class)
    }

    fn instance(&mut self, instance: &Any<'py>) -> Attempt<()> {
        let py = instance.py();
        let layout = self.plain.layout_of_plain(instance)?;
        let form = layout.plain.as_ref().ok_or(Stop::NotPlain)?.form;
        self.has_part_of_object |= layout.stays_in_object;
        match form {
            PlainForm::Attributes => {
                self.new_object(layout.cls.bind(py), std::iter::empty())?;
                self.memoize(instance)?;
                let attributes = instance.getattr(intern!(py, "__dict__"))?;
                if attributes.is_empty()? { Ok(()) } else { self.state(&attributes) }
            }
            PlainForm::NamedTuple => {
                let items = instance.cast::<PyTuple>().map_err(PyErr::from)?;
                self.new_object(layout.cls.bind(py), items.iter())?;
                self.memoize(instance)
            }
            PlainForm::State | PlainForm::Call => self.reduced(instance),
        }
    }

    fn reduced(&mut self, instance: &Any<'py>) -> Attempt<()> {
        static NEW_OBJECT: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        let py = instance.py();
        let reduction = instance.call_method1(intern!(py, "__reduce_ex__"), (op::PROTOCOL,))?;
        let reduction = reduction.cast_into::<PyTuple>().map_err(PyErr::from)?;
        self.reductions.push(reduction.clone());
        // After the callable, its arguments and the state, a reduction may have list items, dict
        // items, and a function that sets the state. Leave such a value to `pickle`.
        if reduction.iter().skip(3).any(|part| !part.is_none()) {
            return Err(Stop::NotPlain);
        }
        let create = reduction.get_item(0)?;
        let arguments = reduction.get_item(1)?;
        if create.is(NEW_OBJECT.import(py, "copyreg", "__newobj__")?) {
            let mut arguments = exactly::<PyTuple>(&arguments).ok_or(Stop::NotPlain)?.iter();
            let class = arguments.next().ok_or(Stop::NotPlain)?;
            self.new_object(&class, arguments)?;
        } else {
            self.value(&create)?;
            self.value(&arguments)?;
            self.bytes.push(op::REDUCE);
        }
        self.memoize(instance)?;
        match reduction.iter().nth(2) {
            Some(state) if !state.is_none() => self.state(&state),
            Some(_) | None => Ok(()),
        }
    }

    fn new_object(
        &mut self,
        class: &Any<'py>,
        arguments: impl ExactSizeIterator<Item = Any<'py>>,
    ) -> Attempt<()> {
        self.value(class)?;
        let has_arguments = arguments.len() > 0;
        self.tuple(arguments)?;
        // `pickle` adds the tuple of arguments to its memo, although nothing else can refer to it.
        // Do the same, to get the same bytes.
        if has_arguments {
            self.bytes.push(op::MEMOIZE);
            self.memo_length += 1;
        }
        self.bytes.push(op::NEWOBJ);
        Ok(())
    }

    fn state(&mut self, state: &Any<'py>) -> Attempt<()> {
        self.value(state)?;
        self.bytes.push(op::BUILD);
        Ok(())
    }

    fn memoize(&mut self, value: &Any<'py>) -> Attempt<()> {
        // If the value is in the memo already, it was written as a part of itself: a cycle leads
        // through a tuple or a similar value. Leave that to `pickle`.
        if self.memo.insert(value.as_ptr().addr(), self.memo_length).is_some() {
            return Err(Stop::NotPlain);
        }
        self.memo_length += 1;
        self.bytes.push(op::MEMOIZE);
        Ok(())
    }

    fn opcode_with(&mut self, opcode: u8, argument: &[u8]) {
        self.bytes.push(opcode);
        self.bytes.extend_from_slice(argument);
    }

    const fn check_room(&self, further: usize) -> Attempt<()> {
        if self.bytes.len() + further < BYTES_MAX { Ok(()) } else { Err(Stop::NotPlain) }
    }
}

/// Returns `value` as a `T` if that is its exact type. Unlike a failed `cast_exact`, this does not
/// spend time on creating an error.
pub(super) fn exactly<'a, 'py, T: pyo3::PyTypeInfo>(
    value: &'a Any<'py>,
) -> Option<&'a Bound<'py, T>> {
    if value.is_exact_instance_of::<T>() { value.cast_exact().ok() } else { None }
}
