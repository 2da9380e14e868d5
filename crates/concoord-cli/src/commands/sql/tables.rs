//! Turns the lines of an export into tables: one for the objects of each class, and one for the items of
//! each `SortedDict` or built-in container.
//!
//! The first pass over the records finds the types, and writes the rows at the same time. A table needs
//! a second pass only if a later row has changed how earlier rows must be written, as a text among
//! numbers does.
//!
//! A copy consists of a file of JSON with the names and types, and one file of JSON Lines for each
//! table. `_client/sql/copied_tables.py` reads these files.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};

use concoord::{ObjectName, Value};
use concoord_json::pickle::{ClassForms, Declared};
use indicatif::ProgressBar;
use serde_json::json;

use super::cells::{attributes, mapping_paths};
use super::column_types::{FIELDS_MAX, Fields};
use super::final_types::Column;
use super::mixtures::MixedColumn;
use super::names::{NAME_COLUMN, Words, as_word, class_names, distinct};
use super::row_files::RowFile;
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
    /// False if only the types are needed.
    writes_rows: bool,
}

struct ClassTables {
    objects: Table,
    /// The tables of items, by their attribute.
    items: BTreeMap<String, Table>,
    /// Whether an object of the class was read.
    has_read_object: bool,
    declared: Declared,
}

pub(super) struct Table {
    pub(super) name: String,
    pub(super) rows: u64,
    /// Whether the query may name the table. The rows of other tables are skipped.
    is_wanted: bool,
    fields: Fields,
    /// It is known after the first pass.
    mixed: Vec<MixedColumn>,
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
    /// Finds all tables and their columns.
    pub(super) fn list(saved: &Saved) -> Result<Self, Failure> {
        Self::after_first_pass(saved, &Words::All, false)
    }

    /// Returns the files of a copy of the tables that the words name.
    pub(super) fn copy(saved: &Saved, words: &'a Words) -> Result<Vec<File>, Failure> {
        let mut tables = Self::after_first_pass(saved, words, true)?;
        if tables.all_mut().any(|table| table.needs_rows()) {
            tables.read(saved, ClassForms::with_outlines(&saved.objects.code().sources))?;
        }
        tables.into_files().map_err(no_room)
    }

    /// Returns each table that the words name, with its class.
    pub(super) fn wanted(&self) -> impl Iterator<Item = (&str, &Table)> {
        let all = self.classes.iter().flat_map(|(class, tables)| {
            let own = [&tables.objects].into_iter().chain(tables.items.values());
            own.map(|table| (class.as_str(), table))
        });
        all.filter(|(_, table)| table.is_wanted)
    }

    fn after_first_pass(
        saved: &Saved,
        words: &'a Words,
        writes_rows: bool,
    ) -> Result<Self, Failure> {
        let interfaces = saved.objects.interfaces();
        let forms = ClassForms::with_outlines(&saved.objects.code().sources);
        let class_tables = class_names(&interfaces).into_iter().map(|it| it.table).collect();
        let mut classes = BTreeMap::new();
        for named in words.classes(&interfaces) {
            let is_wanted = words.has(&named.table);
            let tables = ClassTables {
                objects: Table::new(named.table, is_wanted, &[]),
                items: BTreeMap::new(),
                has_read_object: false,
                declared: forms.declared_by(&named.class).cloned().unwrap_or_default(),
            };
            classes.insert(named.class, tables);
        }
        let mut tables = Self { words, class_tables, classes, writes_rows };
        if !tables.classes.is_empty() {
            tables.read(saved, forms)?;
        }
        tables.classes.values_mut().for_each(|it| it.add_declared(words));
        tables.name_tables_of_items();
        tables.all_mut().for_each(Table::end_first_pass);
        Ok(tables)
    }

    /// Returns the file that describes the tables, and then the file of each table.
    fn into_files(mut self) -> io::Result<Vec<File>> {
        let mut files = Vec::new();
        let mut described = Vec::new();
        for table in self.all_mut().filter(|table| table.is_wanted) {
            let file = table.file.take().map_or_else(RowFile::new, Ok)?;
            let mixtures =
                table.mixed.iter().filter_map(|it| it.mixture(&table.name, &table.fields));
            described.push(json!({
                "name": table.name,
                "columns": table.columns(),
                "mixtures": Vec::from_iter(mixtures),
                "line_bytes_max": file.line_bytes_max,
            }));
            files.push(file.finish()?);
        }
        let description = json!({"tables": described, "class_tables": self.class_tables});
        let mut first = tempfile::tempfile()?;
        first.write_all(description.to_string().as_bytes())?;
        files.insert(0, first);
        Ok(files)
    }

    fn read(&mut self, saved: &Saved, forms: ClassForms) -> Result<(), Failure> {
        let classes = Vec::from_iter(self.classes.keys().cloned());
        let classes = Vec::from_iter(classes.iter().map(String::as_str));
        let mut lines = Lines::new(self, &saved.objects, &|_| true, ProgressBar::hidden());
        lines.class_forms = forms;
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
        if table.needs_rows() { table.take(name, &keys, self.writes_rows) } else { Ok(()) }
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

    /// Adds the tables and columns that the class declares, although no object has them.
    fn add_declared(&mut self, words: &Words) {
        let declared = std::mem::take(&mut self.declared);
        for attribute in &declared.mappings {
            self.items_of(attribute, words);
        }
        for attribute in declared.attributes.iter().filter(|it| !self.items.contains_key(*it)) {
            self.objects.fields.declare(attribute);
        }
    }

    fn items_of(&mut self, attribute: &str, words: &Words) -> &mut Table {
        self.items.entry(attribute.into()).or_insert_with(|| {
            let name = as_word(&format!("{}_{attribute}", self.objects.name));
            // The name may still get a suffix.
            let is_wanted = words.may_have(&name);
            Table::new(name, is_wanted, &["key", "value"])
        })
    }
}

impl Table {
    /// Creates a table that has `object_name` and the `columns` even if it has no rows.
    fn new(name: String, is_wanted: bool, columns: &[&str]) -> Self {
        let mut fields = Fields::default();
        fields.add_row("", &[(NAME_COLUMN, &"".into())]);
        columns.iter().for_each(|column| fields.declare(column));
        Self { name, rows: 0, is_wanted, fields, mixed: Vec::new(), pass: Pass::First, file: None }
    }

    pub(super) fn columns(&self) -> Vec<Column> {
        self.fields.columns()
    }

    fn needs_rows(&self) -> bool {
        self.is_wanted && self.pass != Pass::Done
    }

    fn take(&mut self, name: &ObjectName, keys: &Keys, writes: bool) -> Result<(), ExportError> {
        let object_name = Value::from(name.name.as_str());
        let row = row(&object_name, keys);
        if self.pass == Pass::First {
            self.rows += 1;
            if !self.fields.add_row(&name.name, &row) {
                return Err(ExportError::Read(io::Error::other(format!(
                    "the objects of {} have more than {FIELDS_MAX} different attributes, which is \
                     too many for a table: keep such values in a dict, or use `concoord export`",
                    name.class
                ))));
            }
        }
        if !writes {
            return Ok(());
        }
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(RowFile::new().map_err(ExportError::Write)?),
        };
        let marks = self.mixed.iter().filter_map(|column| {
            Some((column.odd_name.as_str(), column.odd_values(&self.fields, &row)?))
        });
        let marks = Vec::from_iter(marks);
        file.add(|line| self.fields.write(row.into_iter(), &marks, line))
            .map_err(ExportError::Write)
    }

    fn end_first_pass(&mut self) {
        self.pass = if self.fields.finish() { Pass::Done } else { Pass::Second };
        self.mixed = MixedColumn::all_in(&self.fields);
        if self.pass == Pass::Second {
            self.file = None;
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
