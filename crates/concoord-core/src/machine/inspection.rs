//! Shows the state of a built-in or embedded object as [a tree](crate::state_tree).

use concoord_protocol::classes::ClassKind;
use concoord_protocol::state_part::StatePart;
use concoord_protocol::value::{Exception, InstanceKind, Value};

use super::catalog::FoundClass;
use crate::builtin::repr::repr;
use crate::object::{Container, ListedItem, Object};
use crate::state_tree::{self, Node, Place, TEXT_CHARS, serde_nodes};

/// A larger stored value is decoded only if it is opened.
const DECODED_BYTES_MAX: usize = 16 << 10;

/// Larger integers are hexadecimal. The conversion to decimal digits takes quadratic time.
const INT_BITS_MAX: u64 = 300;

pub(super) fn show(
    object: &dyn Object,
    class: FoundClass<'_>,
    part: &StatePart,
) -> Result<Value, Exception> {
    let shown = state_tree::show(part, |place| {
        if class.kind == ClassKind::Embedded {
            return object.show(place);
        }
        let (attributes, items) = (object.attributes(), object.container());
        let size = attributes.len() + usize::from(items.is_some());
        let mut parent = place.keyed(class.interface.class_name(), Some(size));
        let needs_more = attributes.iter().all(|(name, value)| {
            parent.offer(|_| Some(Node::attribute(name)), |place| decoded(value, place))
        });
        if let Some(items) = items.filter(|_| needs_more) {
            parent.offer(|_| Some(Node::attribute("items")), |place| container(items, place));
        }
        parent.finish()
    });
    shown.ok_or_else(StatePart::not_found)
}

fn container(items: &dyn Container, place: Place<'_>) -> Option<Node> {
    let has_keys = matches!(items.listed(0).next(), Some(ListedItem::Entry(..)));
    if let Some((name, place)) = place.next_name().filter(|_| has_keys) {
        let by_number = || items.find(&Value::Int(name.parse().ok()?));
        return encoded(&items.find(&name.into()).or_else(by_number)?, place);
    }
    let size = Some(items.size());
    let mut parent = if has_keys { place.keyed("dict", size) } else { place.indexed("list", size) };
    items.listed(parent.skip()).all(|item| match item {
        ListedItem::Entry(key, value) => {
            parent.offer(|place| encoded(&key, place), |place| encoded(&value, place))
        }
        ListedItem::Encoded(value) => parent.offer(|_| None, |place| encoded(&value, place)),
        ListedItem::Decoded(value) => parent.offer(|_| None, |place| decoded(value, place)),
    });
    parent.finish()
}

fn encoded(bytes: &[u8], place: Place<'_>) -> Option<Node> {
    if bytes.len() > DECODED_BYTES_MAX && !place.is_on_path() {
        // The first three bits are the major type of CBOR.
        let kind = ["", "", "bytes", "str", "list", "dict"].get(usize::from(bytes.first()? >> 5));
        return Some(Node::closed(kind.unwrap_or(&"value"), &format!("<{} bytes>", bytes.len())));
    }
    decoded(&Value::decode(bytes).expect("stored values are valid"), place)
}

#[expect(clippy::wildcard_enum_match_arm, reason = "all other values have no parts")]
fn decoded(value: &Value, place: Place<'_>) -> Option<Node> {
    let kind = value.kind();
    let mut parent;
    match value {
        Value::Str(text) => return place.text(kind, text, |piece| repr(&Value::Str(piece))),
        Value::Decimal(digits) => return place.text(kind, digits, |piece| piece),
        Value::Bytes(bytes) => return serde_nodes::bytes(bytes, place),
        Value::BigInt(int) if int.bits() > INT_BITS_MAX => {
            return place.text(kind, &format!("{int:#x}"), |piece| piece);
        }
        Value::List(items) | Value::Tuple(items) | Value::Set(items) | Value::FrozenSet(items) => {
            parent = place.indexed(kind, Some(items.len()));
            let mut items = items.iter().skip(parent.skip());
            items.all(|item| parent.offer(|_| None, |place| decoded(item, place)));
        }
        Value::Exception(exception) => {
            parent = place.indexed(&exception.name, Some(exception.args.len()));
            exception.args.iter().all(|item| parent.offer(|_| None, |place| decoded(item, place)));
        }
        Value::Map(pairs) => {
            // A text comes before a number with the same digits.
            if let Some((name, place)) = place.next_name()
                && let Some((_, item)) =
                    pairs.iter().find(|(key, _)| matches!(key, Value::Str(key) if key == name))
            {
                return decoded(item, place);
            }
            parent = place.keyed(kind, Some(pairs.len()));
            pairs.iter().skip(parent.skip()).all(|(key, item)| {
                parent.offer(|place| decoded(key, place), |place| decoded(item, place))
            });
        }
        Value::Instance(it) if matches!(it.kind, InstanceKind::Enum | InstanceKind::ValueEnum) => {
            let name = if let Some(Value::Str(name)) = it.values().next() { name } else { "" };
            return place.leaf(kind, &format!("{kind:.TEXT_CHARS$}.{name:.TEXT_CHARS$}"));
        }
        Value::Instance(it) => {
            parent = place.keyed(kind, Some(it.fields.len() + it.uncompared.len()));
            it.fields.iter().chain(&it.uncompared).all(|(name, item)| {
                parent.offer(|_| Some(Node::attribute(name)), |place| decoded(item, place))
            });
        }
        Value::DateTime(text) | Value::Date(text) | Value::Time(text) => {
            return place.leaf(kind, text);
        }
        _ => return place.leaf(kind, &repr(value)),
    }
    let node = parent.finish()?;
    let is_brief = place.is_end_of_path() && is_short(value, &mut { TEXT_CHARS });
    Some(if is_brief { node.with_text(&repr(value)) } else { node })
}

/// Whether the text of a value is about as short as `room`. It looks at no more of the value.
#[expect(clippy::wildcard_enum_match_arm, reason = "all other values are short")]
fn is_short(value: &Value, room: &mut usize) -> bool {
    let size = match value {
        Value::Str(text) | Value::Decimal(text) => text.len(),
        Value::Bytes(bytes) => bytes.len(),
        Value::BigInt(_) | Value::Exception(_) => usize::MAX,
        _ => 1,
    };
    let Some(left) = room.checked_sub(size.max(1)) else { return false };
    *room = left;
    match value {
        Value::List(items) | Value::Tuple(items) | Value::Set(items) | Value::FrozenSet(items) => {
            items.iter().all(|item| is_short(item, room))
        }
        Value::Map(pairs) => pairs.iter().all(|it| is_short(&it.0, room) && is_short(&it.1, room)),
        Value::Instance(it) => it.values().all(|item| is_short(item, room)),
        _ => true,
    }
}
