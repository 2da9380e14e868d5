//! Creates the lines of an export, and passes them to a [`Sink`]. `docs/reference/export.md` describes
//! the lines.

use std::io::{self, Write};

use concoord::{ObjectName, Value};
use concoord_core::error::RestoreError;
use concoord_core::saved_objects::{SavedObjects, SavedPart};
use concoord_json::pickle::ClassForms;
use concoord_json::{fields, to_complete_json};
use concoord_server::date::timestamp;
use concoord_server::storage::BackupFile;
use indicatif::ProgressBar;

use crate::output::printable_json;

/// Increases if a reader of earlier exports would misread the lines.
const FORMAT: i64 = 1;

/// The end of the year 9998. A timer may be set for any later time.
const TIME_MS_MAX: u64 = 253_370_764_799_000;

/// The keys of a line. Those without a value are left out.
pub(crate) type Keys = Vec<(&'static str, Option<Value>)>;

/// Why an export has stopped.
pub(crate) enum ExportError {
    Read(io::Error),
    Write(io::Error),
}

impl From<RestoreError> for ExportError {
    fn from(error: RestoreError) -> Self {
        Self::Read(io::Error::other(error))
    }
}

/// The type of a line.
#[derive(Clone, Copy)]
pub(crate) enum Line<'a> {
    Start,
    Object(&'a ObjectName),
    /// An item of a built-in container, or of the `SortedDict` in this attribute.
    Item(&'a ObjectName, Option<&'a str>),
    End,
}

/// Takes the lines of an export. Any writer takes them as JSON.
pub(crate) trait Sink {
    fn take(&mut self, line: Line<'_>, keys: Keys) -> Result<(), ExportError>;

    /// Returns whether more objects of a hosted class must be read, and not only their items.
    fn wants_objects(&self, _class: &str) -> bool {
        true
    }

    /// Announces a `SortedDict` that has records. Returns whether its items must be read.
    fn begin_mapping(&mut self, _class: &str, _attribute: &str) -> bool {
        true
    }
}

impl<W: Write> Sink for W {
    fn take(&mut self, line: Line<'_>, keys: Keys) -> Result<(), ExportError> {
        let (kind, mut all) = match line {
            Line::Start => ("start", Vec::new()),
            Line::Object(name) => ("object", keys_of(name)),
            Line::Item(name, attribute) => {
                let attribute = ("attribute", attribute.map(Value::from));
                ("item", keys_of(name).into_iter().chain([attribute]).collect())
            }
            Line::End => ("end", Vec::new()),
        };
        all.insert(0, ("type", Some(kind.into())));
        all.extend(keys);
        let text = printable_json(to_complete_json(as_object(all)));
        writeln!(self, "{text}").map_err(ExportError::Write)
    }
}

pub(crate) struct Lines<'a> {
    pub(super) to: &'a mut dyn Sink,
    source: &'a SavedObjects,
    /// Selects objects by their names.
    is_wanted: &'a dyn Fn(&str) -> bool,
    pub(crate) class_forms: ClassForms,
    progress: ProgressBar,
    objects: u64,
    items: u64,
}

impl<'a> Lines<'a> {
    pub(crate) fn new(
        to: &'a mut dyn Sink,
        source: &'a SavedObjects,
        is_wanted: &'a dyn Fn(&str) -> bool,
        progress: ProgressBar,
    ) -> Self {
        let class_forms = ClassForms::of(&source.code().sources);
        Self { to, source, is_wanted, class_forms, progress, objects: 0, items: 0 }
    }

    pub(super) fn start(
        &mut self,
        backup: &BackupFile,
        class: Option<&str>,
    ) -> Result<(), ExportError> {
        let keys = vec![
            ("format", Some(FORMAT.into())),
            ("cluster", backup.metadata.cluster.map(|id| id.to_string().into())),
            ("index", Some(backup.snapshot.index.into())),
            ("time", Some(time(self.source.time_ms()))),
            ("only", class.map(Value::from)),
            ("signed_by", backup.signer.as_deref().map(Value::from)),
        ];
        self.write(Line::Start, keys)
    }

    pub(super) fn object(&mut self, name: &ObjectName, keys: Keys) -> Result<(), ExportError> {
        if !(self.is_wanted)(&name.name) {
            return Ok(());
        }
        self.objects += 1;
        self.write(Line::Object(name), keys)
    }

    /// Writes a built-in or embedded object, or an item.
    pub(super) fn saved(&mut self, name: &ObjectName, part: SavedPart) -> Result<(), ExportError> {
        let keys = match part {
            SavedPart::Object(attributes) => {
                let state = attributes.into_iter().map(|(key, value)| (key, Some(value)));
                return self.object(name, vec![("state", Some(as_object(state.collect())))]);
            }
            SavedPart::EncodedObject(state) => {
                return self.object(name, vec![("encoded", Some(Value::Bytes(state.into())))]);
            }
            SavedPart::Item(item, expires) => vec![
                ("key", item.key),
                ("value", Some(item.value)),
                ("session", item.session.map(|session| session.0.into())),
                ("due", item.due.map(|due| self.time_of(due))),
                ("expires", expires.map(|due| self.time_of(due))),
            ],
            SavedPart::EncodedItem(key, value) => vec![
                ("key", Some(Value::Bytes(key.into()))),
                ("encoded", Some(Value::Bytes(value.into()))),
            ],
        };
        self.item(name, None, keys)
    }

    pub(super) fn item(
        &mut self,
        name: &ObjectName,
        attribute: Option<&str>,
        keys: Keys,
    ) -> Result<(), ExportError> {
        if !(self.is_wanted)(&name.name) {
            return Ok(());
        }
        self.items += 1;
        self.write(Line::Item(name, attribute), keys)
    }

    /// Writes the line that shows that the export is complete. Returns the objects and the items.
    pub(super) fn end(mut self) -> Result<(u64, u64), ExportError> {
        let Self { objects, items, .. } = self;
        self.write(
            Line::End,
            vec![("objects", Some(objects.into())), ("items", Some(items.into()))],
        )?;
        Ok((objects, items))
    }

    /// Converts a time of the cluster's clock to a time of day.
    pub(super) fn time_of(&self, clock_ms: u64) -> Value {
        time(self.source.time_ms_of(clock_ms))
    }

    fn write(&mut self, line: Line<'_>, keys: Keys) -> Result<(), ExportError> {
        self.progress.inc(1);
        self.to.take(line, keys)
    }
}

pub(super) fn as_object(keys: Keys) -> Value {
    fields("", keys.into_iter().filter_map(|(key, value)| Some((key.into(), value?))).collect())
}

fn keys_of(ObjectName { class, name }: &ObjectName) -> Keys {
    vec![("class", Some(class.as_str().into())), ("name", Some(name.as_str().into()))]
}

pub(super) fn time(time_ms: u64) -> Value {
    Value::DateTime(format!("{:.3}", timestamp(time_ms.min(TIME_MS_MAX))))
}
