//! Instances of user-defined classes: dataclasses, named tuples and members of enums.
//!
//! An instance is encoded as the name of its class and the values of its attributes. So built-in
//! objects can store instances, compare them and use them as keys as Python does, without the class
//! itself.

use minicbor::Decoder;

use super::{Value, ValueError, ValueWriter, check_length, length};

/// An instance of a user-defined class.
#[derive(Clone, Debug, PartialEq)]
pub struct Instance {
    /// The kind of the class.
    pub kind: InstanceKind,
    /// Whether Python can hash the instance, so that it can be a key or an element of a set.
    pub hashable: bool,
    /// Whether Python's `<` compares instances of the class.
    pub ordered: bool,
    /// The module of the class.
    pub module: String,
    /// The qualified name of the class.
    pub name: String,
    /// The attributes that `==` compares, in order. Members of enums have `name` and `value`.
    pub fields: Vec<(String, Value)>,
    /// All other attributes, which `==` ignores.
    pub uncompared: Vec<(String, Value)>,
}

/// Kinds of classes whose instances are data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InstanceKind {
    /// A dataclass.
    Dataclass,
    /// A named tuple, which equals a plain tuple.
    NamedTuple,
    /// An enum.
    Enum,
    /// An enum whose members equal their values, such as an `IntEnum`.
    ValueEnum,
}

impl InstanceKind {
    /// All kinds. The index of a kind is its encoding.
    pub const ALL: [Self; 4] = [Self::Dataclass, Self::NamedTuple, Self::Enum, Self::ValueEnum];
}

impl Instance {
    /// Returns the value of a built-in type that equals the instance in Python, if there is one.
    #[must_use]
    pub fn plain(&self) -> Option<Value> {
        match self.kind {
            InstanceKind::Dataclass | InstanceKind::Enum => None,
            InstanceKind::NamedTuple => Some(self.to_tuple()),
            InstanceKind::ValueEnum => self.values().nth(1).cloned(),
        }
    }

    /// Returns the values of the attributes that `==` compares.
    pub fn values(&self) -> impl Iterator<Item = &Value> {
        self.fields.iter().map(|(_, value)| value)
    }

    /// Returns these values as a tuple.
    #[must_use]
    pub fn to_tuple(&self) -> Value {
        Value::Tuple(self.values().cloned().collect())
    }

    pub(super) fn write(&self, to: &mut ValueWriter, depth: usize) -> Result<(), ValueError> {
        to.begin_instance((self.kind, self.hashable, self.ordered), &self.module, &self.name);
        write_named(&self.fields, to, depth)?;
        write_named(&self.uncompared, to, depth)
    }

    pub(super) fn read(from: &mut Decoder<'_>, depth: usize) -> Result<Self, ValueError> {
        check_length(from, 7)?;
        let kind = InstanceKind::ALL.get(usize::from(from.u8()?)).copied();
        Ok(Self {
            kind: kind.ok_or_else(|| ValueError::Malformed("there are four kinds".into()))?,
            hashable: from.bool()?,
            ordered: from.bool()?,
            module: from.str()?.to_owned(),
            name: from.str()?.to_owned(),
            fields: read_named(from, depth)?,
            uncompared: read_named(from, depth)?,
        })
    }
}

/// Writes named values as a map, in order.
pub(super) fn write_named(
    named: &[(String, Value)],
    to: &mut ValueWriter,
    depth: usize,
) -> Result<(), ValueError> {
    to.begin_map(named.len());
    named.iter().try_for_each(|(name, value)| {
        to.str(name);
        value.write(to, depth + 1)
    })
}

pub(super) fn read_named(
    from: &mut Decoder<'_>,
    depth: usize,
) -> Result<Vec<(String, Value)>, ValueError> {
    let count = length(from.map()?)?;
    let mut named = Vec::with_capacity(super::capacity(count, from, 2));
    for _ in 0..count {
        named.push((from.str()?.to_owned(), Value::read(from, depth + 1)?));
    }
    Ok(named)
}
