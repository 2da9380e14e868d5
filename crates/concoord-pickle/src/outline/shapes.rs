//! Says what counts of an object: a label, its parts, and whether their order matters.
//!
//! A pickle doesn't say what a class does with its arguments and its state. Two cases go by their
//! form. In both, a class with its own format may have the same form, and a difference in nothing but
//! that order is then missed. The alternative is to repair sound replicas again and again.
//!
//! - **Attributes.** A state that is a dict with only texts as keys counts as attributes, in any order.
//!   Sound replicas may have different orders: a read fills a `cached_property` on one of them, and a
//!   later call on the others.
//! - **Subclasses of sets.** They are pickled as a call of the class with one list. So the order of such
//!   a list is ignored, unless it has an item that no set can contain.

use xxhash_rust::xxh3::xxh3_64;

use crate::reader::{Id, Instance, Object, Pickle};

/// The keys in the state of a pydantic model whose values have attributes in no fixed order.
const MODEL_ATTRIBUTES: [&[u8]; 2] = [b"__dict__", b"__pydantic_private__"];

/// An object, and what it stands for where it is used.
#[derive(Clone, Copy)]
pub(super) struct Node {
    id: Id,
    role: Role,
}

/// Besides `Value`, only one role is possible for each type of object.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Value,
    /// A dict or a tuple that is the state of an instance.
    State,
    /// A list with the elements of a set.
    Elements,
    /// The hosted instance with its contents. As a `Value`, it is only a reference to itself. Otherwise
    /// each attribute that leads back to it would differ as soon as any does.
    Host,
}

impl Node {
    /// Maximum number of nodes for one object.
    pub(super) const PER_OBJECT: usize = 2;

    pub(super) const fn value(id: Id) -> Self {
        Self { id, role: Role::Value }
    }

    pub(super) const fn host(id: Id) -> Self {
        Self { id, role: Role::Host }
    }

    /// Returns a number that no other node has.
    pub(super) fn number(self) -> usize {
        self.id.0 * Self::PER_OBJECT + usize::from(self.role != Role::Value)
    }
}

/// All that counts of a node besides its parts.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    /// The hash of its type and of its own data.
    pub(super) label: u64,
    pub(super) order: Order,
}

#[derive(Clone, Copy)]
pub(super) enum Order {
    Fixed,
    /// The parts may have any order.
    AnyOfParts,
    /// The parts are pairs, which may have any order.
    AnyOfPairs,
}

/// Labels contain these numbers.
#[derive(Clone, Copy)]
enum Kind {
    None = 1,
    Bool,
    Int,
    BigInt,
    Float,
    Str,
    Bytes,
    ByteArray,
    Tuple,
    List,
    Set,
    FrozenSet,
    Dict,
    Global,
    Extension,
    Instance,
    Attributes,
    Elements,
    HostReference,
}

impl Kind {
    fn with(self, data: &[u8]) -> Shape {
        Shape { label: hash_pair(self as u64, xxh3_64(data)), order: Order::Fixed }
    }

    const fn container(self, order: Order) -> Shape {
        Shape { label: self as u64, order }
    }
}

pub(super) fn hash_pair(first: u64, second: u64) -> u64 {
    xxh3_64([first.to_le_bytes(), second.to_le_bytes()].as_flattened())
}

/// The nodes of a pickle.
pub(super) struct Graph<'a> {
    pub(super) pickle: &'a Pickle<'a>,
    /// The hosted instance.
    pub(super) host: Option<Id>,
}

impl Graph<'_> {
    /// Returns the shape of a node, and appends its parts.
    pub(super) fn describe(&self, node: Node, parts: &mut Vec<Node>) -> Shape {
        if node.role == Role::Value && self.host == Some(node.id) {
            return Kind::HostReference.with(&[]);
        }
        let mut container = |kind: Kind, order, ids: &[Id]| {
            parts.extend(ids.iter().copied().map(Node::value));
            kind.container(order)
        };
        match self.pickle.get(node.id) {
            Object::None => Kind::None.with(&[]),
            Object::Bool(value) => Kind::Bool.with(&[u8::from(*value)]),
            Object::Int(int) => Kind::Int.with(&int.to_le_bytes()),
            Object::BigInt(int) => Kind::BigInt.with(&int.to_signed_bytes_le()),
            Object::Float(float) if float.is_nan() => Kind::Float.with(&[]),
            Object::Float(float) => Kind::Float.with(&float.to_le_bytes()),
            Object::Str(bytes) => Kind::Str.with(bytes),
            Object::Bytes(bytes) => Kind::Bytes.with(bytes),
            Object::ByteArray(bytes) => Kind::ByteArray.with(bytes),
            Object::Tuple(items) if node.role == Role::State && self.has_slots(items) => {
                parts.extend(items.iter().map(|item| self.state(*item)));
                Kind::Tuple.container(Order::Fixed)
            }
            Object::Tuple(items) => container(Kind::Tuple, Order::Fixed, items),
            Object::List(items) if node.role == Role::Elements && self.may_be_elements(items) => {
                container(Kind::Elements, Order::AnyOfParts, items)
            }
            Object::List(items) => container(Kind::List, Order::Fixed, items),
            Object::Set(items) => container(Kind::Set, Order::AnyOfParts, items),
            Object::FrozenSet(items) => container(Kind::FrozenSet, Order::AnyOfParts, items),
            Object::Dict(entries) if node.role == Role::State && self.has_only_names(entries) => {
                self.describe_attributes(entries, parts)
            }
            Object::Dict(entries) => container(Kind::Dict, Order::Fixed, entries),
            Object::Global(module, name) => {
                let hash = hash_pair(xxh3_64(module.as_bytes()), xxh3_64(name.as_bytes()));
                Kind::Global.with(&hash.to_le_bytes())
            }
            Object::Extension(number) => Kind::Extension.with(&number.to_le_bytes()),
            Object::Instance(instance) => self.describe_instance(instance, parts),
        }
    }

    fn describe_attributes(&self, entries: &[Id], parts: &mut Vec<Node>) -> Shape {
        for &[name, value] in entries.as_chunks().0 {
            let has_attributes =
                matches!(self.pickle.get(name), Object::Str(it) if MODEL_ATTRIBUTES.contains(it));
            parts.push(Node::value(name));
            parts.push(if has_attributes { self.state(value) } else { Node::value(value) });
        }
        Kind::Attributes.container(Order::AnyOfPairs)
    }

    fn describe_instance(&self, instance: &Instance, parts: &mut Vec<Node>) -> Shape {
        parts.push(Node::value(instance.class));
        parts.push(self.elements(instance).unwrap_or_else(|| Node::value(instance.args)));
        parts.extend(instance.kwargs.map(Node::value));
        parts.extend(instance.state.map(|state| self.state(state)));
        parts.extend(instance.items.iter().chain(&instance.entries).copied().map(Node::value));
        // These tell which part is which.
        let layout = [
            u64::from(instance.is_new),
            u64::from(self.elements(instance).is_some()),
            u64::from(instance.kwargs.is_some()),
            u64::from(instance.state.is_some()),
            instance.items.len() as u64,
        ];
        Kind::Instance.with(layout.map(u64::to_le_bytes).as_flattened())
    }

    fn state(&self, id: Id) -> Node {
        let may_have_names = matches!(self.pickle.get(id), Object::Dict(_) | Object::Tuple(_));
        Node { id, role: if may_have_names { Role::State } else { Role::Value } }
    }

    /// Returns the only argument of an instance that has the form of a subclass of a set.
    fn elements(&self, instance: &Instance) -> Option<Node> {
        if instance.is_new || !instance.items.is_empty() || !instance.entries.is_empty() {
            return None;
        }
        let id = self.pickle.single(instance.args)?;
        let Object::List(_) = self.pickle.get(id) else { return None };
        let Object::Global(module, _) = self.pickle.get(instance.class) else { return None };
        // The built-in sets have their own instructions. This is an exception or an iterator.
        if *module == "builtins" {
            return None;
        }
        Some(Node { id, role: Role::Elements })
    }

    fn may_be_elements(&self, items: &[Id]) -> bool {
        !items.iter().any(|item| {
            let item = self.pickle.get(*item);
            matches!(
                item,
                Object::List(_) | Object::Set(_) | Object::Dict(_) | Object::ByteArray(_)
            )
        })
    }

    /// Whether a state consists of the `__dict__` and the slots.
    fn has_slots(&self, state: &[Id]) -> bool {
        let &[dict, slots] = state else { return false };
        matches!(self.pickle.get(dict), Object::Dict(_) | Object::None)
            && matches!(self.pickle.get(slots), Object::Dict(_))
    }

    fn has_only_names(&self, entries: &[Id]) -> bool {
        entries.iter().step_by(2).all(|key| matches!(self.pickle.get(*key), Object::Str(_)))
    }
}
