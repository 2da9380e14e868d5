//! Searches the indexes of hosted classes.

use concoord_protocol::operation::Operation;

use crate::finding::options_for;
use crate::{Arguments, CallOptions, Client, Error, ObjectName, Value, ValueError};

/// A search in an index. Begin with [`Find::new`], and set the fields that you need.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Find {
    /// The dotted name of the class.
    pub class: String,
    /// The name of its index.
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

/// What a request asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    Rows,
    Count,
    Distinct,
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

    /// Returns the call for a page. It omits the unused fields that release 2.2 lacks.
    pub(crate) fn to_call(&self, wanted: Wanted) -> (CallOptions, Arguments) {
        let counts = wanted == Wanted::Count;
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
            ("is_distinct", (wanted == Wanted::Distinct).then_some(Value::Bool(true))),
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

impl Page {
    pub(crate) fn read(page: Value) -> Result<Self, Error> {
        let [rows, next] = fields(page)?;
        let rows = items(rows)?.into_iter().map(|row| {
            let [Value::Str(name), key, result, Value::Str(cursor)] = fields(row)? else {
                return Err(malformed());
            };
            Ok(Row { name, key: items(key)?, result, cursor })
        });
        Ok(Self { rows: rows.collect::<Result<_, _>>()?, next: next.to() })
    }
}

impl ValuePage {
    pub(crate) fn read(page: Value) -> Result<Self, Error> {
        let [values, next] = fields(page)?;
        Ok(Self { values: items(values)?, next: next.to() })
    }
}

/// A dict with the four fields.
impl From<Row> for Value {
    fn from(Row { name, key, result, cursor }: Row) -> Self {
        let fields = [
            ("name", name.into()),
            ("key", Self::List(key)),
            ("result", result),
            ("cursor", cursor.into()),
        ];
        Self::Map(fields.map(|(name, value)| (name.into(), value)).into())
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

    /// Returns how many rows all pages of a search have. Beyond 100,000, it makes several requests.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn count(&self, find: &Find) -> Result<u64, Error> {
        let (mut rest, mut total) = (find.clone(), 0);
        loop {
            let counted = self.read_index(&rest, Wanted::Count)?;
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
