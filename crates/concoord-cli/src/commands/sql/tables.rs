//! Turns the lines of an export into tables: one for the objects of each class, and one for the items of
//! each `SortedDict` or built-in container.
//!
//! The first pass over the records finds the types, and writes the rows at the same time. A table needs
//! a second pass only if a later row has changed how earlier rows must be written, as a text among
//! numbers does.
//!
//! The folder of a copy gets one file of JSON Lines for each table, and the file `tables.json` with the
//! names and types. `_client/sql/engine.py` reads these files.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use concoord::{ObjectName, Value};
use concoord_json::pickle::ClassForms;
use indicatif::ProgressBar;
use serde_json::json;

use super::cells::{attributes, mapping_paths};
use super::column_types::{Column, FIELDS_MAX, Fields};
use super::names::{NAME_COLUMN, Words, as_word, class_names, distinct};
use super::row_files::{RowFile, RowFolder};
use crate::backup::scratch_store::no_room;
use crate::commands::export::lines::{ExportError, Keys, Line, Lines, Sink};
use crate::commands::export::saved::{Saved, unread};
use crate::exit::Failure;

/// Takes the place of an attribute in the name of the table with the items of a built-in container.
const BUILT_IN_ITEMS: &str = "items";

/// The tables of the classes that a query may name.
pub(super) struct Tables<'a> {
    words: &'a Words,
    /// The names of the tables of all classes, whether the query names them or not.
    class_tables: Vec<String>,
    classes: BTreeMap<String, ClassTables>,
    /// The folder for the rows; `None` if only the types are needed.
    folder: Option<RowFolder<'a>>,
}

struct ClassTables {
    objects: Table,
    /// The tables of items, by their attribute.
    items: BTreeMap<String, Table>,
    /// Whether an object of the class was read.
    has_read_object: bool,
}

pub(super) struct Table {
    pub(super) name: String,
    pub(super) rows: u64,
    /// Whether the query may name the table. The rows of other tables are skipped.
    is_wanted: bool,
    fields: Fields,
    pass: Pass,
    file: Option<RowFile>,
}

/// What a table does with a row.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// Widens the types for the row, and writes it.
    First,
    /// Writes the row again, for the final types.
    Second,
    /// Nothing: the file is complete.
    Done,
}

impl<'a> Tables<'a> {
    /// Finds the tables that the words name, and their columns. Writes them into `folder`, if given.
    pub(super) fn of(
        saved: &Saved,
        words: &'a Words,
        folder: Option<&'a Path>,
    ) -> Result<Self, Failure> {
        let interfaces = saved.objects.interfaces();
        let class_tables = class_names(&interfaces).into_iter().map(|it| it.table).collect();
        let mut classes = BTreeMap::new();
        for named in words.classes(&interfaces) {
            let is_wanted = words.has(&named.table);
            let objects = Table::new(named.table, is_wanted, &[NAME_COLUMN]);
            let tables = ClassTables { objects, items: BTreeMap::new(), has_read_object: false };
            classes.insert(named.class, tables);
        }
        let mut tables = Self { words, class_tables, classes, folder: folder.map(RowFolder::new) };
        tables.read(saved)?;
        tables.name_tables_of_items();
        tables.all_mut().for_each(Table::end_first_pass);
        if let Some(folder) = folder {
            if tables.all_mut().any(|table| table.needs_rows()) {
                tables.read(saved)?;
            }
            tables.describe(folder).map_err(no_room)?;
        }
        Ok(tables)
    }

    /// Returns each table that the words name, with its class.
    pub(super) fn wanted(&self) -> impl Iterator<Item = (&str, &Table)> {
        let all = self.classes.iter().flat_map(|(class, tables)| {
            let own = [&tables.objects].into_iter().chain(tables.items.values());
            own.map(|table| (class.as_str(), table))
        });
        all.filter(|(_, table)| table.is_wanted)
    }

    /// Completes the files of the rows, and writes `tables.json`.
    fn describe(&mut self, path: &Path) -> io::Result<()> {
        let Some(mut folder) = self.folder.take() else { return Ok(()) };
        let mut described = Vec::new();
        for table in self.all_mut().filter(|table| table.is_wanted) {
            let mut file = table.file.take().map_or_else(|| folder.create_file(), Ok)?;
            file.flush()?;
            described.push(json!({
                "name": table.name,
                "columns": table.columns(),
                "file": file.name,
                "line_bytes_max": file.line_bytes_max,
            }));
        }
        let description = json!({"tables": described, "class_tables": self.class_tables});
        std::fs::write(path.join("tables.json"), description.to_string())
    }

    fn read(&mut self, saved: &Saved) -> Result<(), Failure> {
        let classes = Vec::from_iter(self.classes.keys().cloned());
        let classes = Vec::from_iter(classes.iter().map(String::as_str));
        let mut lines = Lines::new(self, &saved.objects, &|_| true, ProgressBar::hidden());
        lines.class_forms = ClassForms::with_outlines(&saved.objects.code().sources);
        saved.write_classes(Some(&classes), &mut lines).map_err(|error| match error {
            ExportError::Read(error) => unread(&saved.source.name, error),
            ExportError::Write(error) => no_room(error),
        })
    }

    fn all_mut(&mut self) -> impl Iterator<Item = &mut Table> {
        let classes = self.classes.values_mut();
        classes.flat_map(|it| [&mut it.objects].into_iter().chain(it.items.values_mut()))
    }

    /// Gives a suffix to each table of items whose name is taken. The tables of classes keep theirs.
    fn name_tables_of_items(&mut self) {
        let tables = self.classes.values_mut().flat_map(|it| it.items.values_mut());
        let tables = Vec::from_iter(tables);
        let names = self.class_tables.iter().chain(tables.iter().map(|it| &it.name));
        let names = distinct(names.cloned().collect()).into_iter().skip(self.class_tables.len());
        for (table, name) in tables.into_iter().zip(names) {
            table.is_wanted = self.words.has(&name);
            table.name = name;
        }
    }
}

impl Sink for Tables<'_> {
    fn take(&mut self, line: Line<'_>, keys: Keys) -> Result<(), ExportError> {
        let (Line::Object(name) | Line::Item(name, _)) = line else { return Ok(()) };
        let Some(class) = self.classes.get_mut(&name.class) else { return Ok(()) };
        let table = if let Line::Item(_, attribute) = line {
            class.items_of(attribute.unwrap_or(BUILT_IN_ITEMS), self.words)
        } else {
            class.note_object(&keys, self.words);
            &mut class.objects
        };
        if table.needs_rows() { table.take(name, &keys, self.folder.as_mut()) } else { Ok(()) }
    }

    fn wants_objects(&self, class: &str) -> bool {
        self.classes.get(class).is_some_and(|it| it.objects.needs_rows() || !it.has_read_object)
    }

    fn begin_mapping(&mut self, class: &str, attribute: &str) -> bool {
        self.classes
            .get_mut(class)
            .is_some_and(|it| it.items_of(attribute, self.words).needs_rows())
    }
}

impl ClassTables {
    /// Adds a table for each `SortedDict` of the first object. An empty `SortedDict` has no records, so
    /// its table would otherwise be missing until an object gets an item.
    fn note_object(&mut self, keys: &Keys, words: &Words) {
        if self.has_read_object {
            return;
        }
        self.has_read_object = true;
        let state = keys.iter().find(|(key, _)| *key == "state").and_then(|(_, it)| it.as_ref());
        for path in state.map(mapping_paths).unwrap_or_default() {
            self.items_of(&path, words);
        }
    }

    fn items_of(&mut self, attribute: &str, words: &Words) -> &mut Table {
        self.items.entry(attribute.into()).or_insert_with(|| {
            let name = as_word(&format!("{}_{attribute}", self.objects.name));
            // The name may still get a suffix.
            let is_wanted = words.may_have(&name);
            Table::new(name, is_wanted, &[NAME_COLUMN, "key", "value"])
        })
    }
}

impl Table {
    /// Creates a table that has the `columns` even if it has no rows.
    fn new(name: String, is_wanted: bool, columns: &[&str]) -> Self {
        let mut fields = Fields::default();
        fields.add_row(columns.iter().map(|column| (*column, &Value::None)));
        fields.add_row([(NAME_COLUMN, &"".into())].into_iter());
        Self { name, rows: 0, is_wanted, fields, pass: Pass::First, file: None }
    }

    pub(super) fn columns(&self) -> Vec<Column> {
        self.fields.columns()
    }

    fn needs_rows(&self) -> bool {
        self.is_wanted && self.pass != Pass::Done
    }

    fn take(
        &mut self,
        name: &ObjectName,
        keys: &Keys,
        folder: Option<&mut RowFolder<'_>>,
    ) -> Result<(), ExportError> {
        let object_name = Value::from(name.name.as_str());
        let row = row(&object_name, keys);
        if self.pass == Pass::First {
            self.rows += 1;
            if !self.fields.add_row(row.iter().copied()) {
                return Err(ExportError::Read(io::Error::other(format!(
                    "the objects of {} have more than {FIELDS_MAX} different attributes, which is \
                     too many for a table: keep such values in a dict, or use `concoord export`",
                    name.class
                ))));
            }
        }
        let Some(folder) = folder else { return Ok(()) };
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(folder.create_file().map_err(ExportError::Write)?),
        };
        file.add(|line| self.fields.write(row.into_iter(), line)).map_err(ExportError::Write)
    }

    fn end_first_pass(&mut self) {
        self.pass = if self.fields.finish() { Pass::Done } else { Pass::Second };
        if self.pass == Pass::Second
            && let Some(outdated) = self.file.take()
        {
            outdated.discard();
        }
    }
}

/// Returns the columns and values for a line of the export.
fn row<'a>(object_name: &'a Value, keys: &'a Keys) -> Vec<(&'a str, &'a Value)> {
    let mut row = vec![(NAME_COLUMN, object_name)];
    for (key, value) in keys {
        match (*key, value) {
            (_, None) | ("timers", _) => {}
            ("state", Some(Value::Instance(state))) => row.extend(attributes(state)),
            ("refs", Some(references)) => row.push(("$refs", references)),
            (key, Some(value)) => row.push((key, value)),
        }
    }
    row
}
