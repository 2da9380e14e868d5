//! `concoord sql`: runs a query on a copy of the objects.
//!
//! The docstring of `Session.sql` has the rules, and `docs/reference/export.md` has the types.
//!
//! 1. [`origin`] gets the records of the classes that the query [names](names), all from one moment.
//! 2. [`tables`] reads these records with the reader of `concoord export`. It finds the
//!    [type](column_types) of each column, and writes the rows into [files](row_files) without
//!    names. It keeps no row in memory.
//! 3. The [engine], DuckDB in a Python process, runs the query on these files.
//!
//! `db.sql` runs this command with `--copy` for the first two steps.

mod cells;
mod column_types;
mod engine;
mod final_types;
mod kinds;
mod mixtures;
mod names;
mod numbers;
mod origin;
mod row_files;
mod row_json;
mod tables;

use std::fs::File;
use std::io::{self, Seek};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use concoord_protocol::classes::is_of_concoord;
use serde_json::json;

use self::engine::{Engine, Format, Task};
use self::names::Words;
use self::origin::{Origin, OriginOptions};
use self::tables::Tables;
use crate::backup::backup_io::BackupOutput;
use crate::backup::scratch_store::no_room;
use crate::backup::transfer::not_written;
use crate::exit::{EXIT_CODES, Failure};
use crate::output::{grouped, say_result, titled};
use crate::python;

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    /// The query, such as 'SELECT count(*) FROM Invoice' [default: list the tables]
    query: Option<String>,
    /// Print CSV
    ///
    /// The text is in UTF-8, and has a header. All values but numbers are in quotes. NULL is an empty
    /// field, or `""` in a single column.
    #[arg(long, requires = "query", conflicts_with = "json")]
    csv: bool,
    /// In CSV, put no ' before a text that a spreadsheet would run as a formula
    ///
    /// Without this option, a text gets that mark if it begins with `=`, `+`, `-` or `@`, also after
    /// blanks, or with a tab or a line break. Import the file with the comma as its separator, since
    /// another separator could split a text into a formula.
    #[arg(long, requires = "query")]
    exact_texts: bool,
    /// Print JSON
    ///
    /// The result is an array with an object for each row. Values have the same forms as in an export,
    /// so a decimal is a text.
    #[arg(long)]
    json: bool,
    /// Write the result to a file, whose name ends with .parquet, .csv or .json
    ///
    /// Only you can read the file. A failed query leaves an existing file as it was. In Parquet, a
    /// duration is its microseconds, and a time with an offset is a text.
    #[arg(short, long, value_name = "FILE", requires = "query")]
    output: Option<PathBuf>,
    #[command(flatten)]
    origin: OriginOptions,
    /// The Python that has DuckDB
    #[arg(long)]
    python: Option<PathBuf>,
    /// Only send the tables for the query on standard input to the socket that is standard output;
    /// for `db.sql`
    #[arg(long, hide = true, conflicts_with = "query")]
    copy: bool,
}

/// Returns the exit code.
pub(crate) fn run(options: &Options, installed: Option<&Path>) -> Result<u8, Failure> {
    let format = options.format()?;
    let origin = Origin::open(&options.origin)?;
    if options.copy {
        let query = io::read_to_string(io::stdin()).map_err(Failure::failed)?;
        row_files::send(&copy(origin, &query)?, io::stdout().as_fd()).map_err(Failure::failed)?;
        return Ok(0);
    }
    let Some(query) = &options.query else { return list(origin, options.json).map(|()| 0) };

    let result = options.output.as_ref().map(|_| tempfile::tempfile()).transpose();
    let result = result.map_err(no_room)?;
    let task = Task { query, format, exact_texts: options.exact_texts };
    let python = python::choose(options.python.as_deref(), installed);
    let code = Engine::run(&python, &task, result.as_ref(), |query| copy(origin, query))?;
    if let (0, Some(result), Some(output)) = (code, result, &options.output) {
        deliver(result, output).map_err(|error| not_written(output, &error))?;
    }
    Ok(code)
}

impl Options {
    fn format(&self) -> Result<Format, Failure> {
        let ending = self.output.as_deref().and_then(Path::extension).unwrap_or_default();
        let of_ending = match ending.to_ascii_lowercase().to_str() {
            Some("parquet") => Some(Format::Parquet),
            Some("csv") => Some(Format::Csv),
            Some("json") => Some(Format::Json),
            _ => None,
        };
        let of_option =
            if self.csv { Some(Format::Csv) } else { self.json.then_some(Format::Json) };
        let format = match (of_option, of_ending) {
            (Some(asked), Some(named)) if asked != named => {
                return Err(Failure::usage(
                    "the name of the file asks for another format: omit --csv and --json",
                ));
            }
            (Some(format), _) | (None, Some(format)) => format,
            (None, None) if self.output.is_some() => {
                return Err(Failure::usage(
                    "-o needs a name that ends with .parquet, .csv or .json, or else --csv or --json",
                ));
            }
            (None, None) => Format::Table,
        };
        if self.exact_texts && format != Format::Csv {
            return Err(Failure::usage("--exact-texts applies only to CSV: add --csv"));
        }
        Ok(format)
    }
}

/// Returns the files with the tables that a query names.
fn copy(origin: Origin<'_>, query: &str) -> Result<Vec<File>, Failure> {
    let words = Words::of(query);
    Tables::copy(&origin.read(&words)?, &words)
}

/// Prints all tables with their columns.
fn list(origin: Origin<'_>, as_json: bool) -> Result<(), Failure> {
    let saved = origin.read(&Words::All)?;
    let tables = Tables::list(&saved)?;
    let mut json = Vec::new();
    let mut rows = Vec::new();
    for (class, table) in tables.wanted() {
        // Most programs use few of ConCoord's own classes.
        if table.rows == 0 && is_of_concoord(class) {
            continue;
        }
        let columns = table.columns();
        let listed: Vec<_> =
            columns.iter().map(|it| format!("{} {}", it.name, it.r#type)).collect();
        rows.push(vec![table.name.clone(), grouped(table.rows), listed.join(", ")]);
        json.push(
            json!({"name": table.name, "class": class, "rows": table.rows, "columns": columns}),
        );
    }
    say_result(as_json, &json.into(), &titled(&["TABLE", "ROWS", "COLUMNS"], rows.into_iter()));
    Ok(())
}

/// Copies a result to its place. An existing file is replaced only by a complete one.
fn deliver(mut result: File, output: &Path) -> io::Result<()> {
    let mut output = BackupOutput::open_for_text(output)?;
    result.rewind()?;
    io::copy(&mut result, &mut output)?;
    output.finish()
}
