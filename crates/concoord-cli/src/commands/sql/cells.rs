//! Tells what a stored value is for SQL: a number, a text, a time, a list, and so on.

use std::borrow::Cow;
use std::fmt::Write;

use concoord::Value;
use concoord_json::pickle::{CLASS_VALUE, COMPUTED_DEFAULT};
use concoord_json::{root_of, to_complete_json};
use concoord_protocol::value::{Instance, InstanceKind, common, zones};
use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, TimeZone};

use super::numbers::{Number, NumberType};

const MICROSECONDS_PER_DAY: i128 = 86_400_000_000;

pub(super) const COMPUTED: &str = "default that the class computes";
const OTHER: &str = "value of an unsupported class";
const UNKNOWN_ZONE: &str = "time in an unsupported zone";

/// The function that pickle calls for a number of numpy, in releases 1 and 2 of numpy.
const NUMPY_NUMBERS: [&str; 2] = ["numpy.core.multiarray.scalar", "numpy._core.multiarray.scalar"];

/// A value of a row, or a part of such a value.
pub(super) enum Cell<'a> {
    Null,
    Number(Number<'a>),
    /// The SQL type, and the text that DuckDB converts to that type.
    Scalar(&'static str, Cow<'a, str>),
    List(&'a [Value]),
    Tuple(&'a [Value]),
    Dict(&'a [(Value, Value)]),
    Instance(&'a Instance),
    /// A value that SQL would compare otherwise than Python, with the name of its kind.
    Unfit(&'static str),
}

impl<'a> Cell<'a> {
    pub(super) fn of(value: &'a Value) -> Self {
        match value {
            Value::None => Self::Null,
            Value::Bool(truth) => Self::Number(Number::Bool(*truth)),
            Value::Int(int) => Self::Number(Number::Int((*int).into())),
            Value::BigInt(int) => i128::try_from(int)
                .map_or(Self::Unfit("int above 2**127"), |int| Self::Number(Number::Int(int))),
            Value::Float(float) => Self::float(*float),
            Value::Decimal(text) if text.contains("NaN") => Self::Unfit("NaN"),
            Value::Decimal(text) if text.contains("Inf") => Self::Unfit("infinite Decimal"),
            Value::Decimal(text) => Self::Number(Number::Decimal(text)),
            Value::Bytes(bytes) => Self::Scalar("BLOB", escaped(bytes).into()),
            Value::Str(text) => Self::Scalar("VARCHAR", text.into()),
            Value::Date(text) => Self::Scalar("DATE", text.into()),
            Value::DateTime(text) => {
                let text = zones::without_name(text);
                let time = text.get("2027-01-31".len()..).unwrap_or_default();
                let has_zone = offset_in(time).is_some();
                Self::Scalar(if has_zone { "TIMESTAMPTZ" } else { "TIMESTAMP" }, text.into())
            }
            Value::Time(text) => match offset_in(text) {
                None => Self::Scalar("TIME", text.into()),
                // DuckDB holds only offsets below 16 hours.
                Some(offset) if offset < "16" => Self::Scalar("TIMETZ", text.into()),
                Some(_) => Self::Unfit(UNKNOWN_ZONE),
            },
            Value::TimeDelta { days, seconds, microseconds } => {
                let seconds = i128::from(*days) * 86_400 + i128::from(*seconds);
                let total = seconds * 1_000_000 + i128::from(*microseconds);
                let days = total / MICROSECONDS_PER_DAY;
                let rest = total % MICROSECONDS_PER_DAY;
                Self::Scalar("INTERVAL", format!("{days} days {rest} microseconds").into())
            }
            Value::Uuid(bytes) => {
                Self::Scalar("UUID", format!("{:032x}", u128::from_be_bytes(*bytes)).into())
            }
            Value::List(items) | Value::Set(items) | Value::FrozenSet(items) => Self::List(items),
            Value::Tuple(items) => Self::Tuple(items),
            Value::Map(entries) => Self::Dict(entries),
            Value::Instance(instance) => Self::of_instance(instance).unwrap_or(Self::Unfit(OTHER)),
            Value::Complex(..) | Value::Exception(_) => Self::Unfit(OTHER),
        }
    }

    /// Returns the text, if this is one.
    pub(super) fn text(self) -> Option<&'a str> {
        if let Self::Scalar("VARCHAR", Cow::Borrowed(text)) = self { Some(text) } else { None }
    }

    /// Returns the cell of a key of a dict.
    pub(super) fn of_key(key: &'a Value) -> Self {
        let cell = Self::of(key);
        let is_simple = matches!(cell, Self::Number(_) | Self::Scalar(..));
        if is_simple { cell } else { Self::Unfit("unsupported key") }
    }

    const fn float(float: f64) -> Self {
        // In DuckDB, NaN equals itself, and is greater than all numbers.
        if float.is_nan() { Self::Unfit("NaN") } else { Self::Number(Number::Float(float)) }
    }

    fn of_instance(instance: &'a Instance) -> Option<Self> {
        if matches!(instance.kind, InstanceKind::Enum | InstanceKind::ValueEnum) {
            return instance.values().nth(1).map(Self::of);
        }
        if let Some(root) = root_of(instance) {
            return Some(Self::of(root));
        }
        match instance.name.as_str() {
            "datetime.datetime" => zoned(instance).or(Some(Self::Unfit(UNKNOWN_ZONE))),
            // A time of day in a named zone has no offset.
            "datetime.time" => Some(Self::Unfit(UNKNOWN_ZONE)),
            "fractions.Fraction" => Some(Self::Unfit("Fraction")),
            "Fraction" if instance.module == "fractions" => Some(Self::Unfit("Fraction")),
            COMPUTED_DEFAULT | CLASS_VALUE => Some(Self::Unfit(COMPUTED)),
            name if NUMPY_NUMBERS.contains(&name) => numpy_number(instance),
            _ if instance.module == common::MODULE => None,
            // The export marks each part that is no attribute with `$`.
            _ if instance.fields.iter().any(|(name, _)| name.starts_with('$')) => None,
            _ => Some(Self::Instance(instance)),
        }
    }
}

/// Returns the attributes of an instance. Each `SortedDict` is left out, since it is a table.
pub(super) fn attributes(instance: &Instance) -> impl Iterator<Item = (&str, &Value)> {
    let all = instance.fields.iter().chain(&instance.uncompared);
    all.map(|(name, value)| (name.as_str(), value)).filter(|(_, value)| !is_mapping(value))
}

/// Returns the attributes of an instance without the values that belong only to its class.
pub(super) fn own_attributes(instance: &Instance) -> impl Iterator<Item = (&str, &Value)> {
    attributes(instance).filter(|(_, value)| !is_class_value(value))
}

/// Returns whether this stands for a value of a class that is no default, such as a constant.
pub(super) fn is_class_value(value: &Value) -> bool {
    matches!(value, Value::Instance(it) if it.name == CLASS_VALUE)
}

/// Returns the items of a set in an order that does not depend on how the set was built.
pub(super) fn sorted(items: &[Value]) -> Vec<&Value> {
    let order = |item: &Value| {
        let cell = Cell::of(item);
        if let Cell::Number(number) = cell {
            let text = number.text(NumberType::HugeInt);
            return (text.parse().unwrap_or_default(), text);
        }
        (0.0, cell.text().map_or_else(|| to_complete_json(item.clone()), String::from))
    };
    let mut keyed: Vec<((f64, String), &Value)> = items.iter().map(|it| (order(it), it)).collect();
    keyed.sort_by(|(a, _), (b, _)| a.0.total_cmp(&b.0).then_with(|| a.1.cmp(&b.1)));
    keyed.into_iter().map(|(_, item)| item).collect()
}

/// Returns the dotted path of each `SortedDict` that attributes lead to.
pub(super) fn mapping_paths(value: &Value) -> Vec<String> {
    let Value::Instance(instance) = value else { return Vec::new() };
    let mut paths = Vec::new();
    for (name, part) in instance.fields.iter().filter(|(name, _)| !name.starts_with('$')) {
        if is_mapping(part) {
            paths.push(name.clone());
        }
        paths.extend(mapping_paths(part).iter().map(|path| format!("{name}.{path}")));
    }
    paths
}

/// Returns whether a value is a `SortedDict` whose items are records.
fn is_mapping(value: &Value) -> bool {
    let Value::Instance(it) = value else { return false };
    it.name == "concoord.SortedDict" && field(it, "number").is_some()
}

fn field<'a>(instance: &'a Instance, name: &str) -> Option<&'a Value> {
    instance.fields.iter().find(|(known, _)| known == name).map(|(_, value)| value)
}

/// Returns bytes as the text of a `BLOB`.
fn escaped(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len() * 4);
    for byte in bytes {
        write!(text, "\\x{byte:02X}").expect("a string takes any text");
    }
    text
}

/// Returns the offset from UTC at the end of a time of day, without its sign.
fn offset_in(time: &str) -> Option<&str> {
    time.split_once(['+', '-', 'Z']).map(|(_, offset)| offset)
}

/// Converts a `datetime` with a `ZoneInfo`. Returns `None` if this host does not know the zone.
fn zoned(instance: &Instance) -> Option<Cell<'_>> {
    let [(_, Value::Str(local)), (_, Value::Str(zone)), (_, Value::Int(fold))] = &*instance.fields
    else {
        return None;
    };
    let moment = TimeZone::get(zone).ok()?.to_ambiguous_timestamp(local.parse::<DateTime>().ok()?);
    let offset = match moment.offset() {
        AmbiguousOffset::Unambiguous { offset } => offset,
        // While the clocks change, Python's `fold` chooses between the two offsets.
        AmbiguousOffset::Gap { before, after } | AmbiguousOffset::Fold { before, after } => {
            if *fold == 0 { before } else { after }
        }
    };
    Some(Cell::Scalar("TIMESTAMPTZ", format!("{local}{offset}").into()))
}

/// Converts a number of numpy. Its pickle has a type, such as `i8`, and the bytes of the number.
fn numpy_number(instance: &Instance) -> Option<Cell<'_>> {
    let Value::Tuple(arguments) = field(instance, "$args")? else { return None };
    let [Value::Instance(dtype), Value::Bytes(bytes)] = arguments.as_slice() else { return None };
    let Value::Tuple(description) = field(dtype, "$args")? else { return None };
    let Value::Str(code) = description.first()? else { return None };
    // The bytes have the order of the replica's processor.
    let Value::Tuple(state) = field(dtype, "$state")? else { return None };
    if state.get(1) == Some(&">".into()) || bytes.len() > size_of::<u64>() {
        return None;
    }
    let unsigned = bytes.iter().rfold(0, |number, byte| number << 8 | u64::from(*byte));
    Some(Cell::Number(match code.as_str() {
        "b1" => Number::Bool(unsigned != 0),
        "u1" | "u2" | "u4" | "u8" => Number::Int(unsigned.into()),
        "i1" => Number::Int((unsigned as i8).into()),
        "i2" => Number::Int((unsigned as i16).into()),
        "i4" => Number::Int((unsigned as i32).into()),
        "i8" => Number::Int((unsigned as i64).into()),
        "f4" => return Some(Cell::float(f32::from_bits(unsigned as u32).into())),
        "f8" => return Some(Cell::float(f64::from_bits(unsigned))),
        _ => return None,
    }))
}
