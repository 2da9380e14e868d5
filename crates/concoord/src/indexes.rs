//! Searches hosted classes and their indexes.

use concoord_protocol::operation::Operation;

use crate::finding::options_for;
use crate::{Arguments, CallOptions, Client, Error, ObjectName, Value, ValueError};

/// A search in an index or a class. Begin with [`Find::new`] or [`Find::in_class`], and set the fields that you need.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Find {
    /// The dotted name of the class.
    pub class: String,
    /// The name of its index. If this is empty, the search finds all objects, and their key is their
    /// name.
    pub index: String,
    /// The values of the first attributes of the index. A [`Value::List`] stands for any of its items.
    pub values: Vec<Value>,
    /// Keeps the rows whose objects other indexes of the class find, too.
    pub filters: Vec<Filter>,
    /// The next attribute is a text that begins so.
    pub prefix: Option<String>,
    /// The least value of the next attribute.
    pub start: Option<Value>,
    /// All values of that attribute are less than this.
    pub stop: Option<Value>,
    /// Whether the greatest key comes first.
    pub reverse: bool,
    /// The page has at most this many rows, and never more than 1,000.
    pub limit: Option<usize>,
    /// Only the rows after this cursor.
    pub after: Option<String>,
    /// Skips this many rows. Set it to 0 when you continue after a cursor.
    pub offset: usize,
    /// A read-only method, which runs on each object.
    pub call: Option<String>,
    /// The arguments of that method.
    pub args: Vec<Value>,
    /// The stored attributes that each row has. That needs the rights to read
    /// those attributes. A page of large objects may then have fewer rows than `limit`.
    pub fields: Option<Fields>,
    /// Whether the values and bounds are texts, which the cluster converts to the types of the keys.
    /// The arguments are then JSON.
    pub has_texts: bool,
    /// Whether the instances in keys and results become dicts, as for plain JSON.
    pub is_plain: bool,
}

/// A further condition of a search, like `where` in Python.
#[derive(Clone, Debug, PartialEq)]
pub struct Filter {
    /// The name of an index.
    pub index: String,
    /// The values of its first attributes, as in [`Find::values`].
    pub values: Vec<Value>,
}

/// The stored attributes that a search reads, like `fields` in Python.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fields {
    /// All public attributes that can be sent.
    All,
    /// The values at these paths, such as `data.cents`.
    Paths(Vec<String>),
}

/// What a request asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    Rows,
    Count,
    Distinct,
    /// Distinct values, each with its number of rows.
    Counts,
    /// How many rows after the cursor have the same value as the row of the cursor.
    RestOfCount,
}

/// Rows that were read at one moment.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Page {
    /// In the order of their keys, and then of their names.
    pub rows: Vec<Row>,
    /// The cursor for [`Find::after`], if more rows follow.
    pub next: Option<String>,
}

/// Distinct values that were read at one moment.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct ValuePage {
    /// In their order.
    pub values: Vec<Value>,
    /// The cursor for [`Find::after`], if more values follow.
    pub next: Option<String>,
}

/// Distinct values with their numbers of rows.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct CountPage {
    /// In the order of the values.
    pub counts: Vec<ValueCount>,
    /// The cursor for [`Find::after`], if more values follow.
    pub next: Option<String>,
}

/// A value of an attribute, and how many rows of a search have it.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct ValueCount {
    /// The value.
    pub value: Value,
    /// The number of rows.
    pub count: u64,
}

/// The reply to one request for distinct values with their counts.
pub(crate) struct PartialCounts {
    page: CountPage,
    /// If the last value has too many rows for one request: the search that counts the others.
    pub(crate) rest: Option<Find>,
}

/// An object that a search has found.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Row {
    /// Its name.
    pub name: String,
    /// Its value for each attribute of the index.
    pub key: Vec<Value>,
    /// What the method of [`Find::call`] has returned.
    pub result: Value,
    /// For [`Find::after`].
    pub cursor: String,
    /// With [`Find::fields`]: each path that the object has, with its value.
    pub fields: Option<Vec<(String, Value)>>,
    /// Identifies the item of `each`, if the search has several pages and a row for each item. An
    /// object whose key changes may come again on a later page, with the same name and item.
    pub item: Option<String>,
}

impl Find {
    /// Returns the search for the objects with these values.
    pub fn new(class: &str, index: &str, values: impl IntoIterator<Item = Value>) -> Self {
        Self {
            class: class.into(),
            index: index.into(),
            values: values.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Returns the search for all objects of a class, in the order of their names.
    #[must_use]
    pub fn in_class(class: &str) -> Self {
        Self::new(class, "", [])
    }

    /// Returns the call for a page. It omits the unused fields that earlier releases lack.
    pub(crate) fn to_call(&self, wanted: Wanted) -> (CallOptions, Arguments) {
        let counts = matches!(wanted, Wanted::Count | Wanted::RestOfCount);
        let is_distinct = matches!(wanted, Wanted::Distinct | Wanted::Counts);
        let with_counts = matches!(wanted, Wanted::Counts | Wanted::RestOfCount);
        let paths = if wanted == Wanted::Rows { self.fields.as_ref() } else { None };
        let unless_empty = |items: Vec<Value>| (!items.is_empty()).then_some(Value::Tuple(items));
        let filters = self.filters.iter().map(|Filter { index, values }| {
            Value::Tuple(vec![index.as_str().into(), Value::Tuple(values.clone())])
        });
        let fields = [
            ("index_name", Some(self.index.as_str().into())),
            ("values", Some(Value::Tuple(self.values.clone()))),
            ("start", self.start.clone()),
            ("stop", self.stop.clone()),
            ("reverse", Some(self.reverse.into())),
            ("limit", self.limit.filter(|_| !counts).map(Into::into)),
            ("after", self.after.clone().map(Value::Str)),
            ("call", self.call.clone().map(Value::Str)),
            ("counts", Some(counts.into())),
            ("has_texts", Some(self.has_texts.into())),
            ("is_plain", Some(self.is_plain.into())),
            ("where", unless_empty(filters.collect())),
            ("prefix", self.prefix.clone().map(Value::Str)),
            ("offset", (self.offset > 0 && !counts).then(|| self.offset.into())),
            ("args", unless_empty(self.args.clone())),
            ("is_distinct", is_distinct.then_some(Value::Bool(true))),
            ("with_counts", with_counts.then_some(Value::Bool(true))),
            ("fields", paths.map(Fields::to_value)),
        ];
        let keyword =
            fields.into_iter().filter_map(|(name, value)| Some((name.into(), value?))).collect();
        let object = ObjectName { class: self.class.clone(), name: String::new() };
        (options_for(&object), Arguments { positional: Vec::new(), keyword })
    }

    /// Takes the result of a call that counts. Returns its number, and continues after those rows.
    pub(crate) fn advance(&mut self, counted: Value) -> Result<u64, Error> {
        let [count, next] = fields(counted)?;
        self.after = next.to();
        count.to().ok_or_else(malformed)
    }
}

impl Fields {
    fn to_value(&self) -> Value {
        match self {
            Self::All => Value::Bool(true),
            Self::Paths(paths) => Value::Tuple(paths.iter().cloned().map(Value::Str).collect()),
        }
    }
}

impl Page {
    pub(crate) fn read(page: Value) -> Result<Self, Error> {
        let mut parts = items(page)?;
        let of_rows = parts.drain(parts.len().min(2)..).next().map(items).transpose()?;
        let mut of_rows = of_rows.into_iter().flatten();
        let [rows, next] = fields(Value::List(parts))?;
        let rows = items(rows)?.into_iter();
        let rows = rows.map(|row| Row::read(row, of_rows.next().and_then(|item| item.to())));
        Ok(Self { rows: rows.collect::<Result<_, _>>()?, next: next.to() })
    }
}

impl Row {
    fn read(row: Value, item: Option<String>) -> Result<Self, Error> {
        let mut parts = items(row)?;
        let paths = match parts.pop_if(|last| matches!(last, Value::Map(_))) {
            Some(Value::Map(pairs)) => {
                let named = pairs.into_iter().map(|(path, value)| Some((path.to()?, value)));
                Some(named.collect::<Option<_>>().ok_or_else(malformed)?)
            }
            _ => None,
        };
        let [Value::Str(name), key, result, Value::Str(cursor)] = fields(Value::List(parts))?
        else {
            return Err(malformed());
        };
        Ok(Self { name, key: items(key)?, result, cursor, fields: paths, item })
    }
}

impl PartialCounts {
    pub(crate) fn read(find: &Find, page: Value) -> Result<Self, Error> {
        let [triples, next] = fields(page)?;
        let mut counts = Vec::new();
        let mut rest = None;
        for triple in items(triples)? {
            let [value, count, after] = fields(triple)?;
            counts.push(ValueCount { value, count: count.to().ok_or_else(malformed)? });
            rest = after.to().map(|after| Find { after: Some(after), ..find.clone() });
        }
        Ok(Self { page: CountPage { counts, next: next.to() }, rest })
    }

    /// Returns the page, after adding the result of the search `rest` to its last count.
    pub(crate) fn complete(mut self, rest: u64) -> CountPage {
        if let Some(last) = self.page.counts.last_mut() {
            last.count += rest;
        }
        self.page
    }
}

impl ValuePage {
    pub(crate) fn read(page: Value) -> Result<Self, Error> {
        let [values, next] = fields(page)?;
        Ok(Self { values: items(values)?, next: next.to() })
    }
}

/// A dict with the fields of the row. It has the key `fields` only if the search asked for fields.
impl From<Row> for Value {
    fn from(Row { name, key, result, cursor, fields, .. }: Row) -> Self {
        let mut pairs = vec![
            ("name".into(), name.into()),
            ("key".into(), Self::List(key)),
            ("result".into(), result),
            ("cursor".into(), cursor.into()),
        ];
        if let Some(fields) = fields {
            let paths = fields.into_iter().map(|(path, value)| (path.into(), value));
            pairs.push(("fields".into(), Self::Map(paths.collect())));
        }
        Self::Map(pairs)
    }
}

/// A list of the value and its count.
impl From<ValueCount> for Value {
    fn from(ValueCount { value, count }: ValueCount) -> Self {
        Self::List(vec![value, count.into()])
    }
}

impl Client {
    /// Returns one page of the objects that an index has for a search. The token must be allowed to read
    /// the whole class.
    ///
    /// ```no_run
    /// # fn main() -> Result<(), concoord::Error> {
    /// let client = concoord::Client::connect("127.0.0.1:14000", concoord::Options::default())?;
    /// let mut newest = concoord::Find::new("shop.Order", "by_customer", ["bob".into()]);
    /// (newest.reverse, newest.limit) = (true, Some(20));
    /// for row in client.find(&newest)?.rows {
    ///     println!("{} {:?}", row.name, row.key);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn find(&self, find: &Find) -> Result<Page, Error> {
        Page::read(self.read_index(find, Wanted::Rows)?)
    }

    /// Returns one page of the values that the next attribute has among the rows of a search.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn distinct(&self, find: &Find) -> Result<ValuePage, Error> {
        ValuePage::read(self.read_index(find, Wanted::Distinct)?)
    }

    /// Like [`Client::distinct`], with the number of rows for each value. The page ends early if its
    /// values have over 100,000 rows.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn distinct_counts(&self, find: &Find) -> Result<CountPage, Error> {
        let partial = PartialCounts::read(find, self.read_index(find, Wanted::Counts)?)?;
        let rest = match &partial.rest {
            Some(rest) => self.add_up(rest, Wanted::RestOfCount)?,
            None => 0,
        };
        Ok(partial.complete(rest))
    }

    /// Returns how many rows all pages of a search have. Beyond 100,000, it makes several requests.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn count(&self, find: &Find) -> Result<u64, Error> {
        self.add_up(find, Wanted::Count)
    }

    /// Repeats a request that counts until all rows are counted.
    fn add_up(&self, find: &Find, wanted: Wanted) -> Result<u64, Error> {
        let (mut rest, mut total) = (find.clone(), 0);
        loop {
            let counted = self.read_index(&rest, wanted)?;
            total += rest.advance(counted)?;
            if rest.after.is_none() {
                return Ok(total);
            }
        }
    }

    fn read_index(&self, find: &Find, wanted: Wanted) -> Result<Value, Error> {
        let (options, arguments) = find.to_call(wanted);
        self.call_operation(&options, Operation::Find, &arguments)
    }
}

fn items(sequence: Value) -> Result<Vec<Value>, Error> {
    if let Value::List(items) | Value::Tuple(items) = sequence {
        Ok(items)
    } else {
        Err(malformed())
    }
}

fn fields<const N: usize>(sequence: Value) -> Result<[Value; N], Error> {
    items(sequence)?.try_into().map_err(|_| malformed())
}

fn malformed() -> Error {
    Error::Decode(ValueError::Malformed("the result of a search was expected".into()))
}
