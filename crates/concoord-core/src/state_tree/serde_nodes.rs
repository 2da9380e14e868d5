//! Shows any value that serde can serialize, such as an embedded object.

use std::fmt::Display;

use serde::ser::{self, Serialize, Serializer};

use super::{Node, Parent, Place};

/// Returns the node of a value, or the descendant node to which the path leads.
pub(crate) fn node(value: &(impl Serialize + ?Sized), place: Place<'_>) -> Option<Node> {
    value.serialize(Nodes(place)).unwrap_or_else(|Done(node)| node.map(|node| *node))
}

/// Returns the node of some bytes.
pub(crate) fn bytes(bytes: &[u8], place: Place<'_>) -> Option<Node> {
    place.piece("bytes", bytes.len(), |start, count| {
        let piece: Vec<u8> = bytes.iter().skip(start).take(count).copied().collect();
        format!("b'{}'", piece.escape_ascii())
    })
}

/// Ends the serialization of a value as soon as its node is complete.
#[derive(Debug, thiserror::Error)]
#[error("the node is complete")]
struct Done(Option<Box<Node>>);

impl ser::Error for Done {
    fn custom<T: Display>(message: T) -> Self {
        Self(Some(Box::new(Node::leaf("error", &message.to_string()))))
    }
}

type Shown = Result<Option<Node>, Done>;

struct Nodes<'a>(Place<'a>);

struct Children<'a>(Parent<'a>, Option<Node>);

impl<'a> Children<'a> {
    const fn of(parent: Parent<'a>) -> Result<Self, Done> {
        Ok(Self(parent, None))
    }

    fn add(
        &mut self,
        label: impl FnOnce(Place<'_>) -> Option<Node>,
        value: &(impl Serialize + ?Sized),
    ) -> Result<(), Done> {
        if self.0.offer(label, |place| node(value, place)) {
            return Ok(());
        }
        Err(Done(self.0.finish().map(Box::new)))
    }
}

macro_rules! scalars {
    ($($method:ident: $kind:ty),*) => {$(
        fn $method(self, value: $kind) -> Shown {
            Ok(self.0.leaf(stringify!($kind), &format!("{value:?}")))
        }
    )*};
}

impl<'a> Serializer for Nodes<'a> {
    type Ok = Option<Node>;
    type Error = Done;
    type SerializeSeq = Children<'a>;
    type SerializeTuple = Children<'a>;
    type SerializeTupleStruct = Children<'a>;
    type SerializeTupleVariant = Children<'a>;
    type SerializeMap = Children<'a>;
    type SerializeStruct = Children<'a>;
    type SerializeStructVariant = Children<'a>;

    scalars!(serialize_bool: bool, serialize_char: char, serialize_f32: f32, serialize_f64: f64);
    scalars!(serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64);
    scalars!(serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64);
    scalars!(serialize_i128: i128, serialize_u128: u128);

    fn serialize_str(self, text: &str) -> Shown {
        Ok(self.0.text("str", text, |piece| format!("{piece:?}")))
    }

    fn serialize_bytes(self, value: &[u8]) -> Shown {
        Ok(bytes(value, self.0))
    }

    fn serialize_none(self) -> Shown {
        Ok(self.0.leaf("Option", "None"))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Shown {
        value.serialize(self)
    }

    fn serialize_unit(self) -> Shown {
        Ok(self.0.leaf("()", "()"))
    }

    fn serialize_unit_struct(self, name: &str) -> Shown {
        Ok(self.0.leaf(name, name))
    }

    fn serialize_unit_variant(self, name: &str, _: u32, variant: &str) -> Shown {
        Ok(self.0.leaf(name, variant))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Shown {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        variant: &str,
        value: &T,
    ) -> Shown {
        let mut children = Children::of(self.0.indexed(variant, Some(1)))?;
        children.add(|_| None, value)?;
        Ok(children.0.finish())
    }

    fn serialize_seq(self, size: Option<usize>) -> Result<Children<'a>, Done> {
        Children::of(self.0.indexed("list", size))
    }

    fn serialize_tuple(self, size: usize) -> Result<Children<'a>, Done> {
        Children::of(self.0.indexed("tuple", Some(size)))
    }

    fn serialize_tuple_struct(self, name: &str, size: usize) -> Result<Children<'a>, Done> {
        Children::of(self.0.indexed(name, Some(size)))
    }

    fn serialize_tuple_variant(
        self,
        _: &str,
        _: u32,
        variant: &str,
        size: usize,
    ) -> Result<Children<'a>, Done> {
        Children::of(self.0.indexed(variant, Some(size)))
    }

    fn serialize_map(self, size: Option<usize>) -> Result<Children<'a>, Done> {
        Children::of(self.0.keyed("map", size))
    }

    fn serialize_struct(self, name: &str, size: usize) -> Result<Children<'a>, Done> {
        Children::of(self.0.keyed(name, Some(size)))
    }

    fn serialize_struct_variant(
        self,
        _: &str,
        _: u32,
        variant: &str,
        size: usize,
    ) -> Result<Children<'a>, Done> {
        Children::of(self.0.keyed(variant, Some(size)))
    }
}

macro_rules! children {
    ($($kind:ident::$method:ident($($name:ident)?)),*) => {$(
        impl ser::$kind for Children<'_> {
            type Ok = Option<Node>;
            type Error = Done;

            fn $method<T: Serialize + ?Sized>(
                &mut self,
                $($name: &str,)?
                value: &T,
            ) -> Result<(), Done> {
                self.add(|_| None$(.or(Some($name)).map(Node::attribute))?, value)
            }

            fn end(mut self) -> Shown {
                Ok(self.0.finish())
            }
        }
    )*};
}

children!(SerializeSeq::serialize_element(), SerializeTuple::serialize_element());
children!(SerializeTupleStruct::serialize_field(), SerializeTupleVariant::serialize_field());
children!(SerializeStruct::serialize_field(name), SerializeStructVariant::serialize_field(name));

impl ser::SerializeMap for Children<'_> {
    type Ok = Option<Node>;
    type Error = Done;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Done> {
        self.1 = node(key, self.0.place.of_key());
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Done> {
        let label = self.1.take();
        self.add(|_| label, value)
    }

    /// Unlike the default, this does not look at the keys before the offset.
    fn serialize_entry<K: Serialize + ?Sized, V: Serialize + ?Sized>(
        &mut self,
        key: &K,
        value: &V,
    ) -> Result<(), Done> {
        self.add(|place| node(key, place), value)
    }

    fn end(mut self) -> Shown {
        Ok(self.0.finish())
    }
}
