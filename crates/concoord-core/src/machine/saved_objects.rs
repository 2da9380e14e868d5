//! Reads the built-in and embedded objects of a backup one by one, and their items too.
//!
//! The records of each kind are in the order of the ids of their objects. So a cursor for each kind
//! joins them, and no object has to fit into memory.

use std::collections::BTreeMap;
use std::iter::Peekable;

use bytes::Bytes;
use concoord_protocol::call::ObjectName;
use concoord_protocol::classes::Interfaces;
use concoord_protocol::code::Code;
use concoord_protocol::value::Value;
use concoord_protocol::version::Versions;
use serde::de::DeserializeOwned;

use super::directory::ObjectId;
use super::encoding::CapturedState;
use super::objects::is_placeholder;
use super::records::{Kind, TABLE};
use crate::builtin::{built_in, counter};
use crate::error::RestoreError;
use crate::format::durable::Snapshot;
use crate::object::{Restore, SavedItem};
use crate::old_versions::machine::old_records;

/// The key and the value of each record of a part of a table.
pub type Records<'a, E> = Box<dyn Iterator<Item = Result<(Bytes, Bytes), E>> + 'a>;

/// The objects of a backup that are not hosted, and the classes of all.
pub struct SavedObjects(CapturedState);

/// An object, or one of the items that follow it.
#[derive(Debug)]
pub enum SavedPart {
    /// The attributes of a built-in object.
    Object(Vec<(&'static str, Value)>),
    /// An item of a built-in container, and the time of the clock at which it or its lease ends.
    Item(SavedItem, Option<u64>),
    /// An embedded object. Only its program can decode it.
    EncodedObject(Bytes),
    /// The key and the value of an item of an embedded object.
    EncodedItem(Bytes, Bytes),
}

impl SavedObjects {
    /// Decodes the state of a backup. One of version 1 needs its default class.
    ///
    /// # Errors
    /// If this version can't decode it.
    pub fn of(snapshot: &Snapshot, default_class: &str) -> Result<Self, RestoreError> {
        Versions::SUPPORTED.check(snapshot.version())?;
        CapturedState::decode(&snapshot.state, default_class).map(Self)
    }

    /// Returns the hosted and embedded classes.
    #[must_use]
    pub fn interfaces(&self) -> Interfaces {
        self.0.state.catalog.interfaces()
    }

    /// Returns the code of the hosted classes.
    #[must_use]
    pub fn code(&self) -> &Code {
        &self.0.state.catalog.code
    }

    /// Returns the name of the table that has the objects of a class.
    #[must_use]
    pub fn table_of<'a>(&self, class: &'a str) -> &'a str {
        if self.code().classes().iter().any(|hosted| hosted == class) { class } else { TABLE }
    }

    /// Returns the time of the last entry, in milliseconds since 1970.
    #[must_use]
    pub const fn time_ms(&self) -> u64 {
        self.0.state.time_ms
    }

    /// Converts a time of the clock to milliseconds since 1970.
    #[must_use]
    pub const fn time_ms_of(&self, clock_ms: u64) -> u64 {
        clock_ms.saturating_add_signed(self.0.state.clock_start_ms())
    }

    /// Passes the objects of the wanted classes to `take`. `section` returns the records of a table
    /// whose keys begin with a byte.
    ///
    /// # Errors
    /// If a record can't be read or is invalid, or if `take` fails.
    pub fn visit<'a, E: From<RestoreError> + 'a>(
        &self,
        section: impl Fn(&str, u8) -> Records<'a, E>,
        is_wanted: impl Fn(&str) -> bool,
        mut take: impl FnMut(&ObjectName, SavedPart) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut old = old_records::of(&self.0.state, &self.0.objects)?;
        let [mut names, objects, mut items, mut timers, mut configured] =
            [Kind::Name, Kind::Object, Kind::Item, Kind::Timer, Kind::Configured].map(|kind| {
                let Some(old) = &mut old else {
                    return Cursor(section(TABLE, kind as u8).peekable());
                };
                let own = old.extract_if(.., |key, _| key.first() == Some(&(kind as u8)));
                let own: Vec<_> = own.map(|(key, value)| Ok((key.into(), value))).collect();
                Cursor((Box::new(own.into_iter()) as Records<'a, E>).peekable())
            });
        for object in objects.0 {
            let (key, state) = object?;
            let id = key.get(1..).unwrap_or_default();
            let (_, name) = names.next_of(id)?.ok_or(RestoreError::UnnamedObject)?;
            let name: ObjectName = decoded(&name)?;
            let is_hidden =
                self.is_placeholder(id, &name, &state)? && configured.next_of(id)?.is_none();
            if is_wanted(&name.class) && !is_hidden {
                let cursors = [&mut items, &mut timers];
                visit_object(id, &name.class, state, cursors, |part| take(&name, part))?;
            }
        }
        Ok(())
    }

    /// Whether these parts of a record are the counter that a folder was founded with, at 0.
    fn is_placeholder(
        &self,
        id: &[u8],
        name: &ObjectName,
        state: &Bytes,
    ) -> Result<bool, RestoreError> {
        if name.class != counter::CLASS || decoded::<ObjectId>(id)? != ObjectId::FIRST {
            return Ok(false);
        }
        let mut first = counter::Counter::default();
        first.restore(state)?;
        Ok(is_placeholder(&self.0.state, &first))
    }
}

fn visit_object<E: From<RestoreError>>(
    id: &[u8],
    class: &str,
    state: Bytes,
    [items, timers]: [&mut Cursor<'_, E>; 2],
    mut take: impl FnMut(SavedPart) -> Result<(), E>,
) -> Result<(), E> {
    let Some(mut object) = built_in(class) else {
        take(SavedPart::EncodedObject(state))?;
        while let Some((key, value)) = items.next_of(id)? {
            take(SavedPart::EncodedItem(key, value))?;
        }
        return Ok(());
    };
    // An object that is no container may keep a value in an item.
    let own = if object.container().is_none() { items.next_of(id)? } else { None };
    object.load(&state, &mut own.into_iter())?;
    take(SavedPart::Object(object.attributes()))?;
    let Some(container) = object.container() else { return Ok(()) };

    let mut due = BTreeMap::<u64, u64>::new();
    while let Some((number, time)) = timers.next_of(id)? {
        due.insert(decoded(&number)?, decoded(&time)?);
    }
    let mut next = items.next_of(id)?;
    while let Some(first) = next {
        let (number, mut records) = (first.0.first_chunk::<8>().copied(), vec![first]);
        next = items.next_of(id)?;
        while let Some(record) = next.take_if(|(key, _)| key.first_chunk() == number.as_ref()) {
            records.push(record);
            next = items.next_of(id)?;
        }
        if !container.is_item(&records) {
            continue;
        }
        let item = container.saved(&records)?;
        let expires = item.timer.and_then(|timer| due.get(&timer).copied());
        take(SavedPart::Item(item, expires))?;
    }
    Ok(())
}

/// The records of one kind that were not read yet.
struct Cursor<'a, E>(Peekable<Records<'a, E>>);

impl<E> Cursor<'_, E> {
    /// Returns the next record of an object, with the rest of its key. Skips the records of earlier
    /// objects. No encoded id is the beginning of another one.
    fn next_of(&mut self, id: &[u8]) -> Result<Option<(Bytes, Bytes)>, E> {
        let is_own = |key: &Bytes| key.get(1..=id.len()) == Some(id);
        let is_due = |key: &Bytes| is_own(key) || key.get(1..) < Some(id);
        while let Some(record) = self.0.next_if(|it| it.as_ref().map_or(true, |it| is_due(&it.0))) {
            let (key, value) = record?;
            if is_own(&key) {
                return Ok(Some((key.slice(1 + id.len()..), value)));
            }
        }
        Ok(None)
    }
}

fn decoded<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, RestoreError> {
    postcard::from_bytes(bytes).map_err(RestoreError::InvalidState)
}
