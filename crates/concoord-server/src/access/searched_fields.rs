//! Reads which attributes a search asks for with `fields`, so that their rights can be checked.
//!
//! A path such as `data.cents` needs the rights for its first attribute, `data`. A client with only
//! those rights can read `data` only if the whole value can be sent. The client must get no more
//! through a path. So the server marks the search as *restricted*, and the worker then follows a
//! path only through what the client would get as the value of `data`.
//!
//! The right `admin` shows stored values, but no constants of a class. If a client has only that
//! right, the server marks its call, and the worker then refuses to give a default of the class.

use concoord_protocol::call::Call;
use concoord_protocol::operation::Operation;
use concoord_protocol::value::{Collection, EncodedArguments, SizeLimit, Value, ValueWriter};

/// The names of fields of `Search` in `_base/search.py`.
const FIELDS: &str = "fields";
pub(super) const IS_RESTRICTED: &str = "is_restricted";
pub(super) const HIDES_DEFAULTS: &str = "hides_defaults";

/// A longer list of paths is not decoded here. Such a list needs the rights for all attributes.
const PATHS_BYTES_MAX: usize = 16 << 10;

/// The attributes that a search reads.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SearchedFields {
    /// The first attribute of each path.
    Named(Vec<String>),
    /// All public attributes. Any argument that is no list of paths counts as this.
    All,
}

impl SearchedFields {
    /// Returns `None` unless the call is a search with `fields`.
    pub(super) fn of(call: &Call) -> Option<Self> {
        if call.method != Operation::Find.method() {
            return None;
        }
        // The worker refuses arguments that can't be split.
        let arguments = EncodedArguments::split(&call.arguments).ok()?;
        let mut given = arguments.keyword.iter().filter(|(name, _)| *name == FIELDS);
        let (_, paths) = given.next()?;
        if given.next().is_some() {
            return Some(Self::All);
        }
        Some(first_attributes(paths).map_or(Self::All, Self::Named))
    }
}

/// Sets the argument `flag` of a call to true, whatever the client has said about that.
pub(super) fn mark(call: &mut Call, flag: &str) {
    let Ok(EncodedArguments { mut keyword, .. }) = EncodedArguments::split(&call.arguments) else {
        return;
    };
    keyword.retain(|(name, _)| *name != flag);
    // The replica checks the size of the arguments afterwards. Such a call has no positional ones.
    let mut to = ValueWriter::new(SizeLimit::of(usize::MAX));
    to.begin(Collection::List, 2);
    to.begin(Collection::List, 0);
    to.begin_map(keyword.len() + 1);
    for (name, value) in keyword {
        to.str(name);
        to.copy(value, 1).expect("`split` has checked the value");
    }
    to.str(flag);
    to.value(&Value::Bool(true), 1).expect("it is flat");
    call.arguments = to.finish().expect("the writer has no limit");
}

fn first_attributes(encoded: &[u8]) -> Option<Vec<String>> {
    if encoded.len() > PATHS_BYTES_MAX {
        return None;
    }
    let (Value::List(paths) | Value::Tuple(paths)) = Value::decode(encoded).ok()? else {
        return None;
    };
    let first = |path: &Value| {
        let Value::Str(path) = path else { return None };
        path.split('.').next().map(str::to_owned)
    };
    paths.iter().map(first).collect()
}

#[cfg(test)]
mod tests {
    use concoord_protocol::value::Arguments;

    use super::*;

    fn search(keyword: &[(&str, Value)]) -> Call {
        let keyword = keyword.iter().map(|(name, value)| ((*name).into(), value.clone())).collect();
        let arguments = Arguments { positional: Vec::new(), keyword }.encode().unwrap();
        Call { method: Operation::Find.method().into(), arguments, ..Call::default() }
    }

    fn paths(paths: &[&str]) -> Value {
        Value::List(paths.iter().map(|path| (*path).into()).collect())
    }

    #[test]
    fn path_needs_the_rights_for_its_first_attribute() {
        let call = search(&[(FIELDS, paths(&["owner", "data.cents"]))]);
        let expected = SearchedFields::Named(vec!["owner".into(), "data".into()]);
        assert_eq!(SearchedFields::of(&call), Some(expected));
        assert_eq!(SearchedFields::of(&search(&[("limit", Value::Int(1))])), None);
    }

    #[test]
    fn anything_but_one_short_list_of_paths_needs_the_rights_for_all_attributes() {
        for keyword in [
            vec![(FIELDS, Value::Bool(true))],
            vec![(FIELDS, "owner".into())],
            vec![(FIELDS, Value::List(vec!["owner".into(), Value::Int(1)]))],
            vec![(FIELDS, paths(&["owner"; PATHS_BYTES_MAX]))],
            vec![(FIELDS, paths(&["owner"])), (FIELDS, paths(&["secret"]))],
        ] {
            assert_eq!(SearchedFields::of(&search(&keyword)), Some(SearchedFields::All));
        }
    }

    #[test]
    fn client_can_not_lift_the_restriction() {
        let fields = (FIELDS, paths(&["data.cents"]));
        let mut call = search(&[(IS_RESTRICTED, Value::Bool(false)), fields.clone()]);
        mark(&mut call, IS_RESTRICTED);
        assert_eq!(call.arguments, search(&[fields, (IS_RESTRICTED, Value::Bool(true))]).arguments);
    }
}
