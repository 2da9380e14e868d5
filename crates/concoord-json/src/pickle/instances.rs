//! Converts instances. A pickle has only the name of their class, so this goes by their form, by
//! the source of their class, and by the names of some classes of the standard library.

use std::collections::HashSet;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use concoord_protocol::value::Value;

use super::class_forms::Form;
use super::{Id, Instance, Object, Tree};
use crate::complete::fields;

/// The keys of the state of a pydantic model that have attributes.
const MODEL_PARTS: [&str; 3] = ["__dict__", "__pydantic_extra__", "__pydantic_private__"];

/// An instance stands for its only argument if the name of its class begins like this.
const WRAPPERS: [&str; 4] =
    ["collections.Counter", "decimal.Decimal", "ipaddress.", "pydantic_core._pydantic_core.Url"];

impl<'a> Tree<'a> {
    pub(super) fn instance(&mut self, id: Id, instance: &Instance) -> Value {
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
        let mut all = Vec::new();
        let dicts = state.map(|state| self.attribute_dicts(id, state).ok_or(state));
        for [name, value] in dicts.iter().flatten().flatten().flat_map(|it| it.as_chunks().0) {
            all.push((self.pickle.text(*name).unwrap_or_default().into(), self.value(*value)));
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
            (Form::Enum, [value], None) => return Some(self.value(*value)),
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
            ("builtins.complex", _) => self.list(args),
            ("ipaddress.IPv4Address", [bits]) => {
                Ipv4Addr::from_bits(pickle.int(*bits)?.try_into().ok()?).to_string().into()
            }
            (_, [value]) if WRAPPERS.iter().any(|it| class.starts_with(it)) => self.value(*value),
            // A member of an enum, in some releases of Python.
            ("builtins.getattr", [owner, name])
                if matches!(pickle.get(*owner), Object::Global(..)) =>
            {
                self.value(*name)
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

    /// Adds the time zone. Only a fixed offset is known without the rules of the zone.
    fn zoned(&mut self, class: &str, local: String, fold: u8, zone: Option<&Id>) -> Value {
        let Some(zone) = zone else { return Value::Str(local) };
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
        Value::Str(format!("{local}{sign}{:02}:{:02}{seconds}", size / 3600, size / 60 % 60))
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
