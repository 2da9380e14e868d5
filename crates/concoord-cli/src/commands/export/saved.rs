//! The objects in a backup, as records or as JSON.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;

use bytes::Bytes;
use concoord_core::format::snapshot_file::ObjectReader;
use concoord_core::saved_objects::{Records, SavedObjects};
use concoord_store::{Reader, Sections, Table};
use indicatif::ProgressBar;
use serde::Deserialize;
use serde_json::{Map, Value as Json, json};

use super::hosted_records;
use super::lines::{ExportError, Lines};
use crate::backup::source::Source;
use crate::exit::Failure;

/// The state of each object by its name, with the items in place of their containers.
pub(crate) type States = BTreeMap<String, Json>;

pub(crate) struct Saved {
    pub(crate) source: Source,
    pub(crate) objects: SavedObjects,
    sections: Sections,
}

/// What [`States`] need of a line.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Line {
    r#type: String,
    name: String,
    attribute: Option<String>,
    key: Option<Json>,
    #[serde(alias = "state", alias = "encoded")]
    value: Json,
    refs: Option<Json>,
}

impl Saved {
    pub(crate) fn of(source: Source) -> Result<Self, Failure> {
        let Source { file, backup, name, .. } = &source;
        if !backup.classes_without_code.is_empty() {
            return Err(Failure::failed(format!(
                "{name} has format 1 and no code: restore it, and export the cluster"
            )));
        }
        let objects = SavedObjects::of(&backup.snapshot, &backup.metadata.class)
            .map_err(|it| unread(name, it))?;
        let sections = backup.tables.as_ref().map(|_| Sections::find(ObjectReader::new(file, 0)?));
        let sections = sections.transpose().map_err(|it| unread(name, it))?.unwrap_or_default();
        Ok(Self { source, objects, sections })
    }

    /// Returns the keys and values in a table whose keys begin with this byte.
    pub(crate) fn records(
        &self,
        table: &str,
        kind: u8,
    ) -> impl Iterator<Item = io::Result<(Bytes, Bytes)>> + use<'_> {
        self.sections.read(table, kind, |offset| ObjectReader::new(&self.source.file, offset))
    }

    pub(super) fn write(
        &self,
        class: Option<&str>,
        lines: &mut Lines<'_>,
    ) -> Result<(), ExportError> {
        lines.start(&self.source.backup, class)?;
        match class {
            Some(class) => self.write_classes(Some(&[class]), lines),
            None => self.write_classes(None, lines),
        }
    }

    /// Writes the objects and items of these classes, or of all classes.
    pub(crate) fn write_classes(
        &self,
        classes: Option<&[&str]>,
        lines: &mut Lines<'_>,
    ) -> Result<(), ExportError> {
        let section = |table: &str, kind: u8| -> Records<'_, ExportError> {
            Box::new(self.records(table, kind).map(|record| record.map_err(ExportError::Read)))
        };
        let is_wanted = |name: &str| classes.is_none_or(|classes| classes.contains(&name));
        let (backup, all_hosted) = (&self.source.backup, self.objects.code().classes());
        let hosted: Vec<_> =
            all_hosted.iter().map(String::as_str).filter(|it| is_wanted(it)).collect();
        if classes.is_none_or(|classes| classes.len() > hosted.len()) {
            self.objects.visit(section, is_wanted, |name, part| lines.saved(name, part))?;
        }
        match backup.snapshot.content.dump() {
            _ if hosted.is_empty() => Ok(()),
            Some(dump) => hosted_records::of_dump(dump, &backup.metadata.class, &hosted, lines),
            None => {
                hosted.iter().try_for_each(|class| hosted_records::of_table(class, section, lines))
            }
        }
    }

    pub(crate) fn states(
        &self,
        class: &str,
        is_wanted: &dyn Fn(&str) -> bool,
    ) -> Result<States, Failure> {
        self.collect(is_wanted, |lines| self.write(Some(class), lines))
    }

    /// Returns the states of the wanted objects in a table. Its records must fit the code of this backup.
    pub(crate) fn states_in(
        &self,
        class: &str,
        reader: &Reader,
        table: &Table,
    ) -> Result<States, Failure> {
        let section = |_: &str, kind: u8| -> Records<'_, ExportError> {
            let records = Vec::from_iter(reader.values(table, &[kind]));
            Box::new(
                records
                    .into_iter()
                    .map(|it| it.map_err(|error| ExportError::Read(io::Error::other(error)))),
            )
        };
        self.collect(&|_| true, |lines| hosted_records::of_table(class, section, lines))
    }

    fn collect(
        &self,
        is_wanted: &dyn Fn(&str) -> bool,
        write: impl FnOnce(&mut Lines<'_>) -> Result<(), ExportError>,
    ) -> Result<States, Failure> {
        let (mut text, mut states, source) = (Vec::new(), States::new(), &self.source.name);
        write(&mut Lines::new(&mut text, &self.objects, is_wanted, ProgressBar::hidden()))
            .map_err(|(ExportError::Read(error) | ExportError::Write(error))| {
                unread(source, error)
            })?;
        for line in serde_json::Deserializer::from_slice(&text).into_iter() {
            let Line { r#type, name, attribute, key, mut value, refs } =
                line.map_err(|it| unread(source, it))?;
            empty_mappings(&mut value);
            if let Some(refs) = refs {
                fields(&mut value).insert("$refs".into(), refs);
            }
            if r#type == "object" {
                states.insert(name, value);
            } else if r#type == "item" {
                let mut items = fields(states.entry(name).or_default());
                for part in attribute.as_deref().unwrap_or("items").split('.') {
                    items = fields(items.entry(part).or_insert_with(|| json!({})));
                }
                let key = key.unwrap_or_else(|| items.len().into());
                items.insert(key.as_str().map_or_else(|| key.to_string(), Into::into), value);
            }
        }
        Ok(states)
    }
}

/// Replaces each `SortedDict`, which is only a number, by a place for its items.
fn empty_mappings(value: &mut Json) {
    if value.get("$class").is_some_and(|class| class == "concoord.SortedDict")
        && value.get("items").is_none()
    {
        *value = json!({});
    }
    value.as_array_mut().into_iter().flatten().for_each(empty_mappings);
    value.as_object_mut().into_iter().flat_map(Map::values_mut).for_each(empty_mappings);
}

/// Returns the fields of a value. Any other value becomes a field.
fn fields(value: &mut Json) -> &mut Map<String, Json> {
    if !value.is_object() {
        *value = json!({ "$value": value.take() });
    }
    value.as_object_mut().expect("it is an object now")
}

pub(crate) fn unread(name: &str, error: impl Display) -> Failure {
    Failure::failed(format!("{name} can't be read: {error}"))
}
