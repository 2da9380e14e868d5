//! Turns the objects of a pickle into a tree, which JSON can express.
//!
//! An object that several others refer to is repeated. That is impossible for a cycle, and too costly
//! if the copies multiply. Most readers of JSON also limit its depth. In these cases the object moves
//! into a list beside the tree, and `{"$ref": index}` takes its place.

use std::collections::{HashMap, HashSet};
use std::net::Ipv4Addr;
use std::path::PathBuf;

use concoord_pickle::{Id, Instance, Object, Pickle};
use concoord_protocol::code::Sources;
use concoord_protocol::value::Value;

use super::class_forms::{ClassForms, Form};
use crate::complete::fields;

/// Maximum depth of a tree.
const DEPTH_MAX: usize = 40;

/// A tree may repeat this many values, and [`COPIES_FACTOR`] more for each value that is no repetition.
const COPIES_MIN: isize = 100_000;

const COPIES_FACTOR: isize = 16;

/// The bytes of a text that count as one value. Shorter texts are always repeated.
const VALUE_BYTES: usize = 64;

/// The keys of the state of a pydantic model that have attributes.
const MODEL_PARTS: [&str; 3] = ["__dict__", "__pydantic_extra__", "__pydantic_private__"];

/// An instance stands for its only argument if the name of its class begins like this.
const WRAPPERS: [&str; 5] = [
    "builtins.frozendict",
    "collections.Counter",
    "decimal.Decimal",
    "ipaddress.",
    "pydantic_core._pydantic_core.Url",
];

/// Converts objects that share a list of references.
#[derive(Debug)]
pub struct Tree<'a> {
    pickle: &'a Pickle<'a>,
    class_forms: &'a ClassForms,
    marks: HashMap<Id, Mark>,
    /// The first instance that has used each tuple of arguments, or dict of attributes.
    owners: HashMap<Id, Id>,
    /// The objects that have moved.
    moved: Vec<Id>,
    depth: usize,
    /// Whether the present object was converted before.
    is_copy: bool,
    /// A copy that has begun is completed, so this may be negative.
    copies_left: isize,
}

#[derive(Clone, Copy, Debug)]
enum Mark {
    /// The object is [the state](Tree::state).
    State,
    /// Its parts are being converted.
    Open,
    Converted,
    Moved(usize),
}

impl ClassForms {
    /// Like [`ClassForms::of`], but also reads the [outlines](OUTLINES), which a cluster stores from
    /// version 5 on. They describe more classes, such as subclasses and the classes of packages. With
    /// these forms, an instance also shows the defaults of its class.
    #[must_use]
    pub fn with_outlines(sources: &Sources) -> Self {
        Self::of_outlines(sources, |pickle, forms| Tree::new(pickle, forms).value(pickle.root()))
    }
}

impl<'a> Tree<'a> {
    /// Starts without references.
    #[must_use]
    pub fn new(pickle: &'a Pickle<'a>, class_forms: &'a ClassForms) -> Self {
        let (marks, owners, moved) = Default::default();
        Self {
            pickle,
            class_forms,
            marks,
            owners,
            moved,
            depth: 0,
            is_copy: false,
            copies_left: COPIES_MIN,
        }
    }

    /// Converts the object that `{"$ref": "state"}` stands for. Leaves out the name of its class.
    pub fn state(&mut self, id: Id) -> Value {
        if self.weight(id).is_some() {
            self.marks.insert(id, Mark::State);
        }
        let mut state = self.content(id);
        if let Value::Instance(instance) = &mut state {
            instance.name.clear();
        }
        state
    }

    /// Converts an object.
    pub fn value(&mut self, id: Id) -> Value {
        self.copies_left += if self.is_copy { -1 } else { COPIES_FACTOR };
        let Some(weight) = self.weight(id) else { return self.content(id) };
        let is_copy = match self.marks.get(&id) {
            Some(Mark::State) => return reference("state".into()),
            Some(Mark::Moved(index)) => return reference((*index).into()),
            Some(Mark::Open) => return self.move_out(id),
            _ if self.depth >= DEPTH_MAX => return self.move_out(id),
            Some(Mark::Converted) if self.copies_left <= weight => return self.move_out(id),
            Some(Mark::Converted) => true,
            None => false,
        };
        self.copies_left -= if is_copy { weight } else { 0 };
        self.marks.insert(id, Mark::Open);
        let was_copy = std::mem::replace(&mut self.is_copy, is_copy);
        self.depth += 1;
        let value = self.content(id);
        self.depth -= 1;
        self.is_copy = was_copy;
        if let Some(mark @ Mark::Open) = self.marks.get_mut(&id) {
            *mark = Mark::Converted;
        }
        value
    }

    /// Returns the objects that the references point to.
    #[must_use]
    pub fn into_references(mut self) -> Vec<Value> {
        let mut values = Vec::new();
        while let Some(id) = self.moved.get(values.len()) {
            values.push(self.content(*id));
        }
        values
    }

    fn list(&mut self, items: &[Id]) -> Value {
        Value::List(items.iter().map(|item| self.value(*item)).collect())
    }

    fn dict(&mut self, entries: &[Id]) -> Value {
        let entries = entries.as_chunks().0.iter();
        Value::Map(entries.map(|[key, value]| (self.value(*key), self.value(*value))).collect())
    }

    /// Returns the parts of a container, to be written as parts of the instance `owner`. Returns
    /// `None` if other instances have repeated them too often.
    fn inline(&mut self, owner: Id, id: Id) -> Option<&'a [Id]> {
        let (Object::Tuple(parts)
        | Object::List(parts)
        | Object::Set(parts)
        | Object::FrozenSet(parts)
        | Object::Dict(parts)) = self.pickle.get(id)
        else {
            return None;
        };
        let size = parts.len().cast_signed();
        if size == 0 || *self.owners.entry(id).or_insert(owner) == owner {
            self.copies_left -= if self.is_copy { size } else { 0 };
        } else {
            // Each part will count as a value that is not repeated.
            let left = self.copies_left - size * (COPIES_FACTOR + 1);
            self.copies_left = (left >= 0).then_some(left)?;
        }
        Some(parts)
    }

    fn move_out(&mut self, id: Id) -> Value {
        self.marks.insert(id, Mark::Moved(self.moved.len()));
        self.moved.push(id);
        reference((self.moved.len() - 1).into())
    }

    /// Returns what a copy of an object costs besides its parts; `None` if it never moves.
    fn weight(&self, id: Id) -> Option<isize> {
        let bytes = match self.pickle.get(id) {
            Object::None | Object::Bool(_) | Object::Int(_) | Object::Float(_) => 0,
            Object::Global(..) | Object::Extension(_) => 0,
            Object::BigInt(int) => (int.bits() / 8) as usize,
            Object::Str(bytes) | Object::Bytes(bytes) | Object::ByteArray(bytes) => bytes.len(),
            Object::Tuple(parts)
            | Object::List(parts)
            | Object::Set(parts)
            | Object::FrozenSet(parts)
            | Object::Dict(parts) => {
                return (!parts.is_empty()).then_some(0);
            }
            Object::Instance(_) => return Some(0),
        };
        (bytes >= VALUE_BYTES).then_some((bytes / VALUE_BYTES).cast_signed())
    }

    fn content(&mut self, id: Id) -> Value {
        match self.pickle.get(id) {
            Object::None => Value::None,
            Object::Bool(value) => Value::Bool(*value),
            Object::Int(int) => Value::Int(*int),
            Object::BigInt(int) => Value::BigInt(int.clone()),
            Object::Float(float) => Value::Float(*float),
            Object::Str(bytes) => str::from_utf8(bytes).map_or_else(
                |_| fields("builtins.str", vec![("$args".into(), Value::Bytes(bytes.to_vec()))]),
                Value::from,
            ),
            Object::Bytes(bytes) | Object::ByteArray(bytes) => Value::Bytes(bytes.to_vec()),
            Object::Tuple(items) => {
                Value::Tuple(items.iter().map(|item| self.value(*item)).collect())
            }
            Object::Set(items) | Object::FrozenSet(items) => {
                Value::Set(items.iter().map(|item| self.value(*item)).collect())
            }
            Object::List(items) => self.list(items),
            Object::Dict(entries) => self.dict(entries),
            Object::Global(..) | Object::Extension(_) => {
                self.pickle.global(id).unwrap_or_default().into()
            }
            Object::Instance(instance) => self.instance(id, instance),
        }
    }
}

/// Converts instances. A pickle has only the name of their class, so this goes by their form, by
/// the source of their class, and by the names of some classes of the standard library.
impl<'a> Tree<'a> {
    fn instance(&mut self, id: Id, instance: &Instance) -> Value {
        let Instance { kwargs, state, ref items, ref entries, .. } = *instance;
        let (class, args) = (self.class_name(instance.class), self.inline(id, instance.args));
        if let Some(args) = args.filter(|_| kwargs.is_none()) {
            let known = self.standard(&class, args, instance);
            if let Some(value) = known.or_else(|| self.declared(id, &class, args, instance)) {
                return value;
            }
            // A subclass of `list` or `dict`.
            match (state, args, items.as_slice(), entries.as_slice()) {
                (None, [], [_, ..], []) => return self.list(items),
                (None, [], [], [_, ..]) => return self.dict(entries),
                _ => {}
            }
        }
        let mut all = Vec::<(String, Value)>::new();
        let dicts = state.map(|state| self.attribute_dicts(id, state).ok_or(state));
        for [name, value] in dicts.iter().flatten().flatten().flat_map(|it| it.as_chunks().0) {
            all.push((self.pickle.text(*name).unwrap_or_default().into(), self.value(*value)));
        }
        // A class with a state of its own may assign any attribute when it is loaded.
        if !matches!(dicts, Some(Err(_))) {
            for (name, default) in self.class_forms.defaults(&class) {
                if all.iter().all(|(assigned, _)| assigned != name) {
                    all.push((name.clone(), default.clone()));
                }
            }
        }
        let others = [
            ("$state", dicts.and_then(Result::err).map(|state| self.value(state))),
            ("$args", args.is_none_or(|it| !it.is_empty()).then(|| self.value(instance.args))),
            ("$kwargs", kwargs.map(|kwargs| self.value(kwargs))),
            ("$items", (!items.is_empty()).then(|| self.list(items))),
            ("$entries", (!entries.is_empty()).then(|| self.dict(entries))),
        ];
        all.extend(others.into_iter().filter_map(|(name, value)| Some((name.into(), value?))));
        fields(&class, all)
    }

    /// Converts an instance of a class whose source tells more than its pickle.
    fn declared(&mut self, id: Id, class: &str, args: &[Id], instance: &Instance) -> Option<Value> {
        let (names, values) = match (self.class_forms.get(class)?, args, instance.state) {
            (Form::Value, [value], None) => return Some(self.value(*value)),
            (Form::NamedTuple(names), _, None) => (names, args),
            (Form::Dataclass(names), [], Some(state))
                if matches!(self.pickle.get(state), Object::List(_)) =>
            {
                (names, self.inline(id, state)?)
            }
            _ => return None,
        };
        (names.len() == values.len()).then(|| {
            let values = values.iter().map(|value| self.value(*value));
            fields(class, names.iter().cloned().zip(values).collect())
        })
    }

    /// Returns the entries of the dicts with the attributes; `None` if the state has another form.
    fn attribute_dicts(&mut self, owner: Id, state: Id) -> Option<Vec<&'a [Id]>> {
        let pickle = self.pickle;
        let mut named = |id| {
            let object = pickle.get(id);
            let Object::Dict(_) = object else {
                return matches!(object, Object::None).then_some(&[][..]);
            };
            let is_name = |key: &Id| pickle.get(*key).name().is_some_and(|it| !it.starts_with('$'));
            self.inline(owner, id).filter(|entries| entries.iter().step_by(2).all(is_name))
        };
        // The `__dict__` and the slots.
        if let Object::Tuple(parts) = pickle.get(state)
            && let [dict, slots] = **parts
        {
            let dicts = [named(dict)?, named(slots).filter(|slots| !slots.is_empty())?];
            let mut names = dicts.iter().flat_map(|it| it.iter().step_by(2));
            let mut seen = HashSet::new();
            return names.all(|name| seen.insert(pickle.text(*name))).then(|| dicts.into());
        }
        let entries = named(state)?;
        let entry = |key| {
            let mut entries = entries.as_chunks().0.iter();
            entries.find(|[known, _]| pickle.text(*known) == Some(key)).map(|[_, value]| *value)
        };
        if entry("__pydantic_fields_set__").is_none() {
            return Some(vec![entries]);
        }
        MODEL_PARTS.into_iter().filter_map(entry).map(named).collect()
    }

    /// A class may itself be the result of a call, as `Page[Item]` is. Its first argument names it.
    fn class_name(&self, id: Id) -> String {
        let first = |call: &Instance| self.pickle.items(call.args).first().copied();
        let id = self.pickle.instance(id).and_then(first).unwrap_or(id);
        self.pickle.global(id).unwrap_or_else(|| "?".into())
    }

    /// Converts an instance of the standard library.
    fn standard(&mut self, class: &str, args: &[Id], instance: &Instance) -> Option<Value> {
        let pickle = self.pickle;
        let bytes =
            || if let Object::Bytes(it) = pickle.get(*args.first()?) { Some(*it) } else { None };
        if class == "uuid.UUID" {
            let Object::Dict(state) = pickle.get(instance.state?) else { return None };
            return Some(Value::Uuid(uuid(pickle.get(*state.get(1)?))?));
        }
        if instance.state.is_some() {
            return None;
        }
        Some(match (class, args) {
            ("collections.OrderedDict" | "collections.defaultdict", _) => {
                self.dict(&instance.entries)
            }
            ("collections.deque", _) => self.list(&instance.items),
            ("builtins.complex", [real, imaginary])
                if let Object::Float(real) = pickle.get(*real)
                    && let Object::Float(imaginary) = pickle.get(*imaginary) =>
            {
                Value::Complex(*real, *imaginary)
            }
            ("builtins.complex", _) => self.list(args),
            ("decimal.Decimal", [text]) => {
                let value = self.value(*text);
                if let Value::Str(text) = value { Value::Decimal(text) } else { value }
            }
            ("ipaddress.IPv4Address", [bits]) => {
                Ipv4Addr::from_bits(pickle.int(*bits)?.try_into().ok()?).to_string().into()
            }
            (_, [value]) if WRAPPERS.iter().any(|it| class.starts_with(it)) => self.value(*value),
            // A member of an enum, in some releases of Python.
            ("builtins.getattr", [owner, name])
                if matches!(pickle.get(*owner), Object::Global(..)) =>
            {
                let member = self.member(*owner, *name);
                member.unwrap_or_else(|| self.value(*name))
            }
            ("zoneinfo.ZoneInfo", [key, _]) => self.value(*key),
            ("datetime.date", _) => Value::Date(date(bytes()?.try_into().ok()?)),
            ("datetime.time", [_, zone @ ..]) => {
                let local: [u8; 6] = bytes()?.try_into().ok()?;
                self.zoned(class, time(local), local[0] >> 7, zone.first())
            }
            ("datetime.datetime", [_, zone @ ..]) => {
                let (day, of_day) = bytes()?.split_first_chunk::<4>()?;
                let local = format!("{}T{}", date(*day), time(of_day.try_into().ok()?));
                self.zoned(class, local, day[2] >> 7, zone.first())
            }
            ("datetime.timedelta", _) => {
                let [days, seconds, microseconds] = self.delta(args)?;
                Value::TimeDelta { days, seconds, microseconds }
            }
            _ if class.starts_with("pathlib.") && class.ends_with("PosixPath") => {
                let parts: Option<Vec<_>> = args.iter().map(|it| pickle.get(*it).name()).collect();
                Value::Str(parts?.iter().collect::<PathBuf>().to_str()?.into())
            }
            _ => return None,
        })
    }

    /// Returns the value of a member of an enum that the pickle has stored by its name.
    fn member(&self, class: Id, name: Id) -> Option<Value> {
        let class = self.pickle.global(class)?;
        self.class_forms.member(&class, self.pickle.text(name)?).cloned()
    }

    /// Adds the time zone. Only a fixed offset is known without the rules of the zone.
    fn zoned(&mut self, class: &str, local: String, fold: u8, zone: Option<&Id>) -> Value {
        let typed = if class == "datetime.time" { Value::Time } else { Value::DateTime };
        let Some(zone) = zone else { return typed(local) };
        let Some(offset) = self.offset(*zone) else {
            let parts = [
                ("local", local.into()),
                ("zone", self.value(*zone)),
                ("fold", i64::from(fold).into()),
            ];
            return fields(class, parts.map(|(name, value)| (name.into(), value)).into());
        };
        let (sign, size) = (if offset < 0 { '-' } else { '+' }, offset.unsigned_abs());
        let seconds = if size % 60 == 0 { String::new() } else { format!(":{:02}", size % 60) };
        typed(format!("{local}{sign}{:02}:{:02}{seconds}", size / 3600, size / 60 % 60))
    }

    /// Returns the seconds by which a time zone is ahead of UTC, if they are fixed.
    fn offset(&self, zone: Id) -> Option<i64> {
        let zone = self.pickle.instance(zone)?;
        let first = *self.pickle.items(zone.args).first()?;
        match self.class_name(zone.class).as_str() {
            "datetime.timezone" => {
                let args = self.pickle.items(self.pickle.instance(first)?.args);
                let [days, seconds, 0] = self.delta(args)? else { return None };
                days.checked_mul(86_400)?.checked_add(seconds)
            }
            "pydantic_core._pydantic_core.TzInfo" => self.pickle.int(first),
            _ => None,
        }
    }

    fn delta(&self, args: &[Id]) -> Option<[i64; 3]> {
        let [days, seconds, microseconds] =
            <[Id; 3]>::try_from(args).ok()?.map(|it| self.pickle.int(it));
        Some([days?, seconds?, microseconds?])
    }
}

fn reference(target: Value) -> Value {
    fields("", vec![("$ref".into(), target)])
}

fn uuid(int: &Object<'_>) -> Option<[u8; 16]> {
    if let Object::BigInt(int) = int {
        return u128::try_from(int).ok().map(u128::to_be_bytes);
    }
    let Object::Int(int) = int else { return None };
    u128::try_from(*int).ok().map(u128::to_be_bytes)
}

/// The highest bit of the month is the `fold`.
fn date([high, low, month, day]: [u8; 4]) -> String {
    format!("{:04}-{:02}-{day:02}", u16::from_be_bytes([high, low]), month & 0x7f)
}

/// The highest bit of the hour may be the `fold`.
fn time([hour, minute, second, high, middle, low]: [u8; 6]) -> String {
    let microseconds = u32::from_be_bytes([0, high, middle, low]);
    let fraction = if microseconds == 0 { String::new() } else { format!(".{microseconds:06}") };
    format!("{:02}:{minute:02}:{second:02}{fraction}", hour & 0x7f)
}
