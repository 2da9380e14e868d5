//! Reads the arguments of ranges, writes and transactions, and checks all that needs no state.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use concoord_protocol::value::{Exception, FromValue, Value};

use super::key_versions::At;
use super::{KeyRange, KeyspaceError};
use crate::object::BoundCall;

/// Maximum bytes of a key and its value together. It is etcd's limit for a request.
pub const ENTRY_BYTES_MAX: usize = 1536 << 10;

/// Maximum number of comparisons and requests in a transaction and all that it contains.
pub const REQUESTS_MAX: usize = 4096;

/// Maximum number of transactions around a request.
pub const NESTING_MAX: usize = 16;

/// Maximum length of each list of a transaction. A nested one gets what the outer ones leave.
const LIST_MAX: usize = 128;

pub(super) enum Request {
    Range(Range),
    Put(Put),
    Delete(Delete),
    Txn(Txn),
}

pub(super) struct Range {
    pub(super) keys: KeyRange,
    pub(super) revision: i64,
    pub(super) limit: usize,
    pub(super) has_values: bool,
    pub(super) sort_by: EntryPart,
    pub(super) is_descending: bool,
    /// The least and the greatest revision of a key. 0 is no bound.
    pub(super) created: [i64; 2],
    pub(super) modified: [i64; 2],
    pub(super) rest: Option<Rest>,
}

/// Where a result continues that did not fit into a reply.
pub(super) struct Rest {
    pub(super) at: At,
    pub(super) after: Option<Vec<u8>>,
}

/// `None` keeps what the key has.
pub(super) struct Put {
    pub(super) key: Vec<u8>,
    pub(super) value: Option<Vec<u8>>,
    pub(super) lease: Option<i64>,
    pub(super) wants_previous: bool,
    pub(super) within: Option<Vec<KeyRange>>,
}

pub(super) struct Delete {
    pub(super) keys: KeyRange,
    pub(super) wants_previous: bool,
}

pub(super) struct Txn {
    pub(super) compare: Vec<Compare>,
    pub(super) success: Vec<Request>,
    pub(super) failure: Vec<Request>,
}

pub(super) struct Compare {
    pub(super) keys: KeyRange,
    pub(super) target: EntryPart,
    pub(super) holds: fn(Ordering) -> bool,
    /// The operand of the comparison is `bytes` or `number`. Only the field that suits the target is
    /// set.
    pub(super) bytes: Vec<u8>,
    pub(super) number: i64,
}

/// A part of an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EntryPart {
    Key,
    Value,
    CreateRevision,
    ModRevision,
    Version,
    Lease,
}

/// A key or a value in an argument.
#[derive(Default)]
pub(super) struct Blob(pub(super) Vec<u8>);

impl FromValue<'_> for Blob {
    fn expected() -> String {
        "bytes or a str".into()
    }

    fn from_value(value: &Value) -> Option<Self> {
        value.to().or_else(|| value.to().map(str::as_bytes)).map(|it| Self(it.to_vec()))
    }
}

impl FromValue<'_> for EntryPart {
    fn expected() -> String {
        "'key', 'value', 'create_revision', 'mod_revision', 'version' or 'lease'".into()
    }

    fn from_value(value: &Value) -> Option<Self> {
        Some(match value.to::<&str>()? {
            "key" => Self::Key,
            "value" => Self::Value,
            "create_revision" => Self::CreateRevision,
            "mod_revision" => Self::ModRevision,
            "version" => Self::Version,
            "lease" => Self::Lease,
            _ => return None,
        })
    }
}

impl FromValue<'_> for Rest {
    fn expected() -> String {
        "the `rest` of a result".into()
    }

    fn from_value(value: &Value) -> Option<Self> {
        let [revision, position, after] = *value.to::<Vec<&Value>>()? else { return None };
        let at = At { revision: revision.to()?, position: position.to()? };
        Some(Self { at, after: after.to::<Option<Blob>>()?.map(|key| key.0) })
    }
}

impl From<Rest> for Value {
    fn from(Rest { at, after }: Rest) -> Self {
        Self::Tuple(vec![at.revision.into(), at.position.into(), after.map(Self::Bytes).into()])
    }
}

impl Range {
    pub(super) fn needs_sorting(&self) -> bool {
        self.sort_by != EntryPart::Key
    }

    /// Returns the request for all entries of a range, or only for their number.
    pub(super) const fn plain(keys: KeyRange, has_entries: bool) -> Self {
        Self {
            keys,
            revision: 0,
            limit: if has_entries { usize::MAX } else { 0 },
            has_values: true,
            sort_by: EntryPart::Key,
            is_descending: false,
            created: [0; 2],
            modified: [0; 2],
            rest: None,
        }
    }
}

impl Request {
    pub(super) fn of(call: &BoundCall<'_>) -> Result<Self, Exception> {
        let kinds: &[&str] = match call.method() {
            "reading_txn" => &["range", "txn"],
            "deleting_txn" => &["range", "delete", "txn"],
            _ => &["range", "put", "delete", "txn"],
        };
        let request = Reader { kinds, left: REQUESTS_MAX }.request(call, LIST_MAX, 0)?;
        changed_keys(std::slice::from_ref(&request))?;
        Ok(request)
    }
}

/// Reads the requests of one call.
struct Reader<'a> {
    /// The methods that a transaction may contain.
    kinds: &'a [&'a str],
    /// How many more comparisons and requests may follow.
    left: usize,
}

impl Reader<'_> {
    fn request(
        &mut self,
        call: &BoundCall<'_>,
        list_max: usize,
        depth: usize,
    ) -> Result<Request, Exception> {
        match call.method() {
            "range" => return range(call).map(Request::Range),
            "put" => return put(call).map(Request::Put),
            "delete" => {
                let (keys, wants_previous) = (keys(call)?, or_default(call, "previous")?);
                return Ok(Request::Delete(Delete { keys, wants_previous }));
            }
            _ => {}
        }
        let list = |name| or_default::<Vec<&Value>>(call, name);
        let (compare, success, failure) = (list("compare")?, list("success")?, list("failure")?);
        let longest = compare.len().max(success.len()).max(failure.len());
        let count = compare.len() + success.len() + failure.len();
        if longest > list_max || count > self.left || depth >= NESTING_MAX {
            return Err(KeyspaceError::TooManyOperations.into());
        }
        self.left -= count;
        let compare = compare.into_iter().map(comparison).collect::<Result<_, _>>()?;
        let mut branch = |requests: Vec<&Value>| {
            let read = |it| self.request(&self.inner(call, it)?, list_max - longest, depth + 1);
            requests.into_iter().map(read).collect::<Result<_, Exception>>()
        };
        Ok(Request::Txn(Txn { compare, success: branch(success)?, failure: branch(failure)? }))
    }

    fn inner<'v>(
        &self,
        outer: &BoundCall<'_>,
        pair: &'v Value,
    ) -> Result<BoundCall<'v>, Exception> {
        if let Some([Value::Str(method), arguments]) = pair.to::<Vec<&Value>>().as_deref()
            && self.kinds.contains(&method.as_str())
            && let Some(arguments) = arguments.to()
        {
            return outer.inner(method, arguments);
        }
        let (method, kinds) = (outer.method(), self.kinds.join(", "));
        let words =
            format!("a request of {method}() is a method ({kinds}) and a dict of arguments");
        Err(Exception::builtin("TypeError", words))
    }
}

/// Returns the argument `within`.
pub(super) fn within(call: &BoundCall<'_>) -> Result<Option<Vec<KeyRange>>, Exception> {
    let prefixes = call.get::<Option<Vec<Blob>>>("within")?;
    Ok(prefixes.map(|all| all.iter().map(|Blob(prefix)| KeyRange::prefix(prefix)).collect()))
}

/// Returns the arguments `key`, `end` and `prefix`.
pub(super) fn keys(call: &BoundCall<'_>) -> Result<KeyRange, Exception> {
    let (Blob(key), Blob(end)) = (call.get("key")?, or_default(call, "end")?);
    match or_default(call, "prefix")? {
        true if end.is_empty() => Ok(KeyRange::prefix(&key)),
        true => Err(Exception::builtin("ValueError", "give either `end` or `prefix`")),
        false if key.is_empty() => Err(KeyspaceError::EmptyKey.into()),
        false => Ok(KeyRange::new(&key, &end)),
    }
}

pub(super) fn or_default<'a, T: FromValue<'a> + Default>(
    call: &'a BoundCall<'_>,
    parameter: &str,
) -> Result<T, Exception> {
    call.get::<Option<T>>(parameter).map(Option::unwrap_or_default)
}

fn range(call: &BoundCall<'_>) -> Result<Range, Exception> {
    let number = |name| or_default::<i64>(call, name);
    let all = Range::plain(keys(call)?, !or_default::<bool>(call, "count_only")?);
    let limit = usize::try_from(number("limit")?).ok().filter(|limit| *limit > 0);
    Ok(Range {
        revision: number("revision")?,
        limit: all.limit.min(limit.unwrap_or(usize::MAX)),
        has_values: !or_default::<bool>(call, "keys_only")?,
        sort_by: call.get::<Option<_>>("sort_by")?.unwrap_or(EntryPart::Key),
        is_descending: or_default(call, "descending")?,
        created: [number("min_create_revision")?, number("max_create_revision")?],
        modified: [number("min_mod_revision")?, number("max_mod_revision")?],
        rest: call.get("rest")?,
        keys: all.keys,
    })
}

fn put(call: &BoundCall<'_>) -> Result<Put, Exception> {
    let (Blob(key), Blob(value)) = (call.get("key")?, or_default(call, "value")?);
    let lease = or_default(call, "lease")?;
    let (keeps_value, keeps_lease) =
        (or_default::<bool>(call, "keep_value")?, or_default::<bool>(call, "keep_lease")?);
    let flaws = [
        (key.is_empty(), KeyspaceError::EmptyKey),
        (keeps_value && !value.is_empty(), KeyspaceError::ValueProvided),
        (keeps_lease && lease != 0, KeyspaceError::LeaseProvided),
        (key.len() + value.len() > ENTRY_BYTES_MAX, KeyspaceError::TooLarge),
    ];
    if let Some((_, error)) = flaws.into_iter().find(|(applies, _)| *applies) {
        return Err(error.into());
    }
    Ok(Put {
        key,
        value: (!keeps_value).then_some(value),
        lease: (!keeps_lease).then_some(lease),
        wants_previous: or_default(call, "previous")?,
        within: within(call)?,
    })
}

fn comparison(value: &Value) -> Result<Compare, Exception> {
    let read = || {
        let parts: Vec<&Value> = value.to()?;
        let ([key, target, operator, operand], end) = parts.split_first_chunk()?;
        let (Blob(key), target) = (key.to()?, target.to()?);
        let Blob(end) =
            if let [end] = end { end.to()? } else { end.is_empty().then(Blob::default)? };
        let holds = match operator.to::<&str>()? {
            "==" => Ordering::is_eq,
            "!=" => Ordering::is_ne,
            "<" => Ordering::is_lt,
            ">" => Ordering::is_gt,
            _ => return None,
        };
        let (Blob(bytes), number) = match target {
            EntryPart::Key => return None,
            EntryPart::Value => (operand.to()?, 0),
            EntryPart::CreateRevision
            | EntryPart::ModRevision
            | EntryPart::Version
            | EntryPart::Lease => (Blob::default(), operand.to()?),
        };
        let compare = Compare { keys: KeyRange::new(&key, &end), target, holds, bytes, number };
        Some(if key.is_empty() { Err(KeyspaceError::EmptyKey.into()) } else { Ok(compare) })
    };
    read().unwrap_or_else(|| {
        let words = "a comparison is a key, a field, one of == != < >, a value, and optionally an \
                     end, such as ('a', 'version', '==', 0)";
        Err(Exception::builtin("TypeError", words))
    })
}

/// Returns the keys that these requests may put, and the ranges that they may delete. Fails if a key
/// is put twice, or is put and deleted.
///
/// Like etcd, it overlooks two kinds of deletions: those without an end, and those in a later nested
/// transaction than the put.
fn changed_keys(requests: &[Request]) -> Result<(BTreeSet<&[u8]>, Vec<&KeyRange>), KeyspaceError> {
    let (mut puts, mut deleted, mut own, mut nested) = (BTreeSet::new(), vec![], vec![], vec![]);
    for request in requests {
        match request {
            Request::Put(put) => own.push(&*put.key),
            Request::Delete(delete) if delete.keys.end().is_some() => deleted.push(&delete.keys),
            Request::Txn(txn) => nested.push(txn),
            Request::Range(_) | Request::Delete(_) => {}
        }
    }
    let mut add = |key, deleted: &[&KeyRange]| {
        let is_new = puts.insert(key) && !deleted.iter().any(|range| range.contains(key));
        is_new.then_some(()).ok_or(KeyspaceError::DuplicateKey)
    };
    for Txn { success, failure, .. } in nested {
        let (success, failure) = (changed_keys(success)?, changed_keys(failure)?);
        success.0.union(&failure.0).try_for_each(|key| add(*key, &deleted))?;
        deleted.extend(success.1.into_iter().chain(failure.1));
    }
    own.into_iter().try_for_each(|key| add(key, &deleted))?;
    Ok((puts, deleted))
}
