//! Loads a pickle as Python's unpickler would. Gives up at anything that could run code of a user.

use std::sync::Arc;

use concoord_pickle::opcodes as op;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{
    IntoPyDict, PyBool, PyBytes, PyDict, PyFloat, PyFrozenSet, PyInt, PyList, PySet, PyString,
    PyTuple, PyType,
};
use pyo3::{IntoPyObjectExt, intern};

use super::writer::exactly;
use super::{Attempt, Plain, Stop, find_global};
use crate::pickling::parts::{KEY_DEPTH_MAX, Layout, PlainForm, is_scalar};
use crate::python::host::Any;

pub(super) struct Reader<'a, 'py> {
    py: Python<'py>,
    plain: Plain<'a>,
    unread: &'a [u8],
    stack: Vec<Any<'py>>,
    /// For each `MARK` opcode that is not yet consumed, the length that the stack had at that
    /// opcode.
    marks: Vec<usize>,
    memo: Vec<Any<'py>>,
}

impl<'a, 'py> Reader<'a, 'py> {
    pub(super) fn new(py: Python<'py>, plain: Plain<'a>, pickled: &'a [u8]) -> Self {
        let stack = Vec::with_capacity(32);
        let memo = Vec::with_capacity(32);
        Self { py, plain, unread: pickled, stack, marks: Vec::new(), memo }
    }

    pub(super) fn read(mut self) -> Attempt<Any<'py>> {
        if self.array()? != [op::PROTO, op::PROTOCOL] {
            return Err(Stop::NotPlain);
        }
        if let [op::FRAME, rest @ ..] = self.unread {
            self.unread = rest;
            let length = usize::try_from(u64::from_le_bytes(self.array()?));
            self.unread = self.bytes(length.map_err(|_| Stop::NotPlain)?)?;
        }
        loop {
            match self.byte()? {
                op::STOP => return self.pop(),
                op::MARK => self.marks.push(self.stack.len()),
                op::MEMOIZE => self.memo.push(self.top()?.clone()),
                op::APPEND => self.append(self.last(1)?)?,
                op::APPENDS => self.with_marked(Self::append)?,
                op::SETITEM => self.set_items(self.last(2)?)?,
                op::SETITEMS => self.with_marked(Self::set_items)?,
                op::ADDITEMS => self.with_marked(Self::add_items)?,
                op::BUILD => self.build()?,
                opcode => {
                    let value = self.value(opcode)?;
                    self.stack.push(value);
                }
            }
        }
    }

    /// Executes an opcode that creates a value, and returns the value to push onto the stack.
    fn value(&mut self, opcode: u8) -> Attempt<Any<'py>> {
        let py = self.py;
        Ok(match opcode {
            op::NONE => py.None().into_bound(py),
            op::NEWTRUE | op::NEWFALSE => {
                PyBool::new(py, opcode == op::NEWTRUE).into_bound_py_any(py)?
            }
            op::BININT1 => self.byte()?.into_bound_py_any(py)?,
            op::BININT2 => u16::from_le_bytes(self.array()?).into_bound_py_any(py)?,
            op::BININT => i32::from_le_bytes(self.array()?).into_bound_py_any(py)?,
            op::LONG1 => long(py, self.sized(false)?)?,
            op::BINFLOAT => PyFloat::new(py, f64::from_be_bytes(self.array()?)).into_any(),
            op::SHORT_BINUNICODE | op::BINUNICODE => {
                PyString::from_bytes(py, self.sized(opcode == op::BINUNICODE)?)?.into_any()
            }
            op::SHORT_BINBYTES | op::BINBYTES => bytes(py, self.sized(opcode == op::BINBYTES)?)?,
            op::BINGET | op::LONG_BINGET => {
                let position = self.number(opcode == op::LONG_BINGET)?;
                self.memo.get(position).ok_or(Stop::NotPlain)?.clone()
            }
            op::EMPTY_TUPLE => PyTuple::empty(py).into_any(),
            op::TUPLE1 => self.tuple(self.last(1)?)?,
            op::TUPLE2 => self.tuple(self.last(2)?)?,
            op::TUPLE3 => self.tuple(self.last(3)?)?,
            op::TUPLE => self.with_marked(Self::tuple)?,
            op::EMPTY_LIST => PyList::empty(py).into_any(),
            op::EMPTY_DICT => PyDict::new(py).into_any(),
            op::EMPTY_SET => PySet::empty(py)?.into_any(),
            op::FROZENSET => self.with_marked(Self::frozen_set)?,
            op::STACK_GLOBAL => self.class()?,
            op::NEWOBJ => self.new_object()?,
            op::REDUCE => self.call()?,
            _ => return Err(Stop::NotPlain),
        })
    }

    // Each of the next five functions pops the values from position `start` to the top of the
    // stack, and puts them into a container.

    fn tuple(&mut self, start: usize) -> Attempt<Any<'py>> {
        Ok(PyTuple::new(self.py, self.stack.drain(start..))?.into_any())
    }

    fn frozen_set(&mut self, start: usize) -> Attempt<Any<'py>> {
        let items = self.tuple(start)?;
        self.check_key(&items, 0)?;
        Ok(self.py.get_type::<PyFrozenSet>().call1((items,))?)
    }

    fn append(&mut self, start: usize) -> Attempt<()> {
        let (list, items) = self.container::<PyList>(start)?;
        items.iter().try_for_each(|item| list.append(item))?;
        self.stack.truncate(start);
        Ok(())
    }

    fn set_items(&mut self, start: usize) -> Attempt<()> {
        let (dict, parts) = self.container::<PyDict>(start)?;
        let (pairs, []) = parts.as_chunks() else { return Err(Stop::NotPlain) };
        for [key, value] in pairs {
            self.check_key(key, 0)?;
            dict.set_item(key, value)?;
        }
        self.stack.truncate(start);
        Ok(())
    }

    fn add_items(&mut self, start: usize) -> Attempt<()> {
        let (set, items) = self.container::<PySet>(start)?;
        for item in items {
            self.check_key(item, 0)?;
            set.add(item)?;
        }
        self.stack.truncate(start);
        Ok(())
    }

    /// Returns the container that lies just below position `start` on the stack, and the values
    /// from `start` on, which are to be added to it.
    fn container<T: pyo3::PyTypeInfo>(
        &self,
        start: usize,
    ) -> Attempt<(&Bound<'py, T>, &[Any<'py>])> {
        if start <= self.floor() {
            return Err(Stop::NotPlain);
        }
        let (before, items) = self.stack.split_at(start);
        let container = before.last().and_then(exactly::<T>);
        Ok((container.ok_or(Stop::NotPlain)?, items))
    }

    /// Gives up unless a dict key or set element can be hashed without code of a user. A mutable
    /// instance may have its own `__hash__`.
    fn check_key(&self, key: &Any<'py>, depth: usize) -> Attempt<()> {
        if is_scalar(key) {
            return Ok(());
        }
        if depth == KEY_DEPTH_MAX || key.is_instance_of::<PyType>() {
            return Err(Stop::NotPlain);
        }
        if self.plain.layouts.of(self.plain.host, key)?.is_mutable {
            return Err(Stop::NotPlain);
        }
        if key.is_instance_of::<PyTuple>() || key.is_instance_of::<PyFrozenSet>() {
            for item in key.try_iter()? {
                self.check_key(&item?, depth + 1)?;
            }
        }
        Ok(())
    }

    fn class(&mut self) -> Attempt<Any<'py>> {
        let name = self.pop()?;
        let module = self.pop()?;
        let name = exactly::<PyString>(&name).ok_or(Stop::NotPlain)?;
        let module = exactly::<PyString>(&module).ok_or(Stop::NotPlain)?;
        let found = find_global(module, name)?;
        if found.is_instance_of::<PyType>() { Ok(found) } else { Err(Stop::NotPlain) }
    }

    fn new_object(&mut self) -> Attempt<Any<'py>> {
        let py = self.py;
        let (layout, arguments) = self.class_and_arguments()?;
        let plain = layout.plain.as_ref().ok_or(Stop::NotPlain)?;
        let new = plain.new.bind(py);
        let class = layout.cls.bind(py);
        Ok(match plain.form {
            PlainForm::Attributes | PlainForm::State if arguments.is_empty() => {
                new.call1((class,))?
            }
            PlainForm::NamedTuple if arguments.len() == plain.field_count => {
                new.call1((class, arguments))?
            }
            PlainForm::State => {
                let all = Vec::from_iter(std::iter::once(class.clone()).chain(arguments));
                new.call1(PyTuple::new(py, all)?)?
            }
            PlainForm::Attributes | PlainForm::NamedTuple | PlainForm::Call => {
                return Err(Stop::NotPlain);
            }
        })
    }

    fn call(&mut self) -> Attempt<Any<'py>> {
        let (layout, arguments) = self.class_and_arguments()?;
        if layout.plain.as_ref().is_none_or(|plain| plain.form != PlainForm::Call) {
            return Err(Stop::NotPlain);
        }
        Ok(layout.cls.bind(self.py).call1(arguments)?)
    }

    fn class_and_arguments(&mut self) -> Attempt<(Arc<Layout>, Bound<'py, PyTuple>)> {
        let arguments = self.pop()?.cast_into_exact().map_err(|_| Stop::NotPlain)?;
        let class = self.pop()?.cast_into().map_err(|_| Stop::NotPlain)?;
        Ok((self.plain.layouts.of_instances(self.plain.host, &class)?, arguments))
    }

    fn build(&mut self) -> Attempt<()> {
        let py = self.py;
        let state = self.pop()?;
        let instance = self.top()?;
        let layout = self.plain.layouts.of(self.plain.host, instance)?;
        let plain =
            layout.plain.as_ref().filter(|it| it.form != PlainForm::Call).ok_or(Stop::NotPlain)?;
        if plain.has_setstate {
            instance.call_method1(intern!(py, "__setstate__"), (state,))?;
            return Ok(());
        }
        let Some(both) = exactly::<PyTuple>(&state) else {
            return set_attributes(instance, &state);
        };
        let (attributes, slots): (Any<'_>, Bound<'_, PyDict>) = both.extract()?;
        // The state has values for slots, which are set with `setattr`. Give up on a class that is
        // not known to have slots, because it may have its own `__setattr__`.
        if plain.form != PlainForm::State {
            return Err(Stop::NotPlain);
        }
        if !attributes.is_none() {
            set_attributes(instance, &attributes)?;
        }
        for (name, value) in slots {
            let name = name.cast_into_exact::<PyString>().map_err(|_| Stop::NotPlain)?;
            let text = name.to_str()?;
            if text == "__dict__" || layout.attributes.iter().all(|(slot, _)| slot != text) {
                return Err(Stop::NotPlain);
            }
            instance.setattr(&name, value)?;
        }
        Ok(())
    }

    fn with_marked<T>(&mut self, code: fn(&mut Self, usize) -> Attempt<T>) -> Attempt<T> {
        let start = self.marks.pop().ok_or(Stop::NotPlain)?;
        code(self, start)
    }

    /// Returns the length that the stack had at the last `MARK` opcode. No opcode may use a value
    /// below that position.
    fn floor(&self) -> usize {
        self.marks.last().copied().unwrap_or(0)
    }

    /// Returns the stack position at which the top `count` values begin. Gives up if they reach
    /// below the last `MARK`.
    fn last(&self, count: usize) -> Attempt<usize> {
        let start = self.stack.len().checked_sub(count);
        start.filter(|start| *start >= self.floor()).ok_or(Stop::NotPlain)
    }

    fn top(&self) -> Attempt<&Any<'py>> {
        self.stack.get(self.last(1)?).ok_or(Stop::NotPlain)
    }

    fn pop(&mut self) -> Attempt<Any<'py>> {
        self.last(1)?;
        self.stack.pop().ok_or(Stop::NotPlain)
    }

    fn byte(&mut self) -> Attempt<u8> {
        self.array().map(u8::from_le_bytes)
    }

    fn array<const N: usize>(&mut self) -> Attempt<[u8; N]> {
        let (first, rest) = self.unread.split_first_chunk().ok_or(Stop::NotPlain)?;
        self.unread = rest;
        Ok(*first)
    }

    fn bytes(&mut self, count: usize) -> Attempt<&'a [u8]> {
        self.unread.split_off(..count).ok_or(Stop::NotPlain)
    }

    /// Reads an unsigned little-endian number: four bytes if `is_long`, and otherwise one.
    fn number(&mut self, is_long: bool) -> Attempt<usize> {
        Ok(if is_long { u32::from_le_bytes(self.array()?) as usize } else { self.byte()?.into() })
    }

    fn sized(&mut self, is_long: bool) -> Attempt<&'a [u8]> {
        let count = self.number(is_long)?;
        self.bytes(count)
    }
}

fn bytes<'py>(py: Python<'py>, contents: &[u8]) -> PyResult<Any<'py>> {
    static LOADS: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let &[byte] = contents else { return Ok(PyBytes::new(py, contents).into_any()) };
    // Let Python's unpickler create a `bytes` of length 1. Python has one shared object for each
    // single byte, but its unpickler may create a separate one, and `is` could tell the difference.
    let pickled = [op::SHORT_BINBYTES, 1, byte, op::STOP];
    LOADS.import(py, "pickle", "loads")?.call1((PyBytes::new(py, &pickled),))
}

/// Converts a little-endian number in two's complement to a Python `int`.
fn long<'py>(py: Python<'py>, bytes: &[u8]) -> PyResult<Any<'py>> {
    let is_negative = bytes.last().is_some_and(|highest| *highest >= 0x80);
    let mut small = [if is_negative { 0xff } else { 0 }; size_of::<i64>()];
    if let Some(low) = small.get_mut(..bytes.len()) {
        low.copy_from_slice(bytes);
        return i64::from_le_bytes(small).into_bound_py_any(py);
    }
    let signed = [(intern!(py, "signed"), true)].into_py_dict(py)?;
    let arguments = (bytes, intern!(py, "little"));
    py.get_type::<PyInt>().call_method(intern!(py, "from_bytes"), arguments, Some(&signed))
}

fn set_attributes(instance: &Any<'_>, attributes: &Any<'_>) -> Attempt<()> {
    static INTERN: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let py = instance.py();
    let intern = INTERN.import(py, "sys", "intern")?;
    let attributes = exactly::<PyDict>(attributes).ok_or(Stop::NotPlain)?;
    let own = instance.getattr(intern!(py, "__dict__"))?;
    let own = exactly::<PyDict>(&own).filter(|own| !own.is(attributes)).ok_or(Stop::NotPlain)?;
    for (name, value) in attributes {
        own.set_item(intern.call1((name,))?, value)?;
    }
    Ok(())
}
