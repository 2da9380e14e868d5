//! Decides what goes into the hash of a pickled object: a *label* for its type and its own data,
//! its *parts* (the objects that it refers to), and whether the order of the parts matters.
//!
//! A pickle doesn't say what a class does with its arguments and its state, and so whether their
//! order matters. In the two cases below, this module concludes from the form of the pickle that
//! the order does not matter. A class with its own pickle format may have the same form. If two
//! such values differ only in that order, the difference is missed. That is the lesser harm:
//! otherwise correct replicas would be repaired again and again.
//!
//! - **Attributes.** If the state of an instance is a dict with only texts as keys, it counts as
//!   attributes, in any order. Correct replicas may have different orders. For example, a read
//!   fills a `cached_property` on one replica, and a later call fills it on the others.
//! - **Subclasses of sets.** These are pickled as a call of the class with one list. So the order
//!   of such a list is ignored, unless the list has an item that no set could contain.

use xxhash_rust::xxh3::xxh3_64;

use crate::reader::{Id, Instance, Object, Pickle};

/// The keys in the pickled state of a pydantic model whose values are dicts of attributes. The
/// order of these dicts is ignored.
const MODEL_ATTRIBUTES: [&[u8]; 2] = [b"__dict__", b"__pydantic_private__"];

/// A node of the graph that is hashed: an object of the pickle, and the role in which it is used.
/// The role decides whether the order of its parts matters.
#[derive(Clone, Copy)]
pub(super) struct Node {
    id: Id,
    role: Role,
}

/// How an object is used. Each type of object can have at most one role besides `Value`, so an
/// object has at most two nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Value,
    /// A dict or a tuple that is the state of an instance. The order of the attributes in it is
    /// ignored.
    State,
    /// A list that probably holds the elements of a subclass of `set`. Its order is ignored.
    Elements,
    /// The hosted instance at the root of the record, with all its attributes. Where an attribute
    /// refers back to that instance, the role is `Value`, and the hash is a constant. Otherwise a
    /// difference in one attribute would also show in every attribute that refers back.
    Host,
}

impl Node {
    /// Maximum number of nodes for one object: one in the role `Value`, and one in another role.
    pub(super) const PER_OBJECT: usize = 2;

    pub(super) const fn value(id: Id) -> Self {
        Self { id, role: Role::Value }
    }

    pub(super) const fn host(id: Id) -> Self {
        Self { id, role: Role::Host }
    }

    /// Returns a unique index for this node, for use in arrays.
    pub(super) fn number(self) -> usize {
        self.id.0 * Self::PER_OBJECT + usize::from(self.role != Role::Value)
    }
}

/// Everything that goes into the hash of a node, apart from the hashes of its children.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    /// A hash of the node's type and of its own data, such as the value of a number.
    pub(super) label: u64,
    pub(super) order: Order,
}

#[derive(Clone, Copy)]
pub(super) enum Order {
    Fixed,
    /// The order of the children does not affect the hash, as for the elements of a set.
    AnyOfParts,
    /// The children form pairs of a name and a value. The order of the pairs does not affect the
    /// hash.
    AnyOfPairs,
}

/// The type of a node. These numbers go into the hashes that replicas compare, so they must not
/// change.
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

/// A pickle, seen as a graph of nodes to hash.
pub(super) struct Graph<'a> {
    pub(super) pickle: &'a Pickle<'a>,
    /// The instance of the hosted class, if the pickle is the record of an object.
    pub(super) host: Option<Id>,
}

impl Graph<'_> {
    /// Returns the shape of a node, and appends the node's children to `parts`.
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
        // The children above are one flat list, in which some are optional. Hash these flags and
        // counts too, so that it is clear which child is which.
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

    /// If an instance is pickled like a subclass of `set`, as a call of its class with one list,
    /// returns that list.
    fn elements(&self, instance: &Instance) -> Option<Node> {
        if instance.is_new || !instance.items.is_empty() || !instance.entries.is_empty() {
            return None;
        }
        let id = self.pickle.single(instance.args)?;
        let Object::List(_) = self.pickle.get(id) else { return None };
        let Object::Global(module, _) = self.pickle.get(instance.class) else { return None };
        // The built-in sets have opcodes of their own. So a built-in class with one list is an
        // exception or an iterator, for which the order matters.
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

    /// Whether a tuple is the state of an instance with slots: its `__dict__` or `None`, and a dict
    /// with the values of the slots.
    fn has_slots(&self, state: &[Id]) -> bool {
        let &[dict, slots] = state else { return false };
        matches!(self.pickle.get(dict), Object::Dict(_) | Object::None)
            && matches!(self.pickle.get(slots), Object::Dict(_))
    }

    fn has_only_names(&self, entries: &[Id]) -> bool {
        entries.iter().step_by(2).all(|key| matches!(self.pickle.get(*key), Object::Str(_)))
    }
}
