//! The arguments and the result of [`Operation::ListObjects`](crate::operation::Operation).
//!
//! The result is a *page*: a list of pairs of class and name. The default class comes first, then the
//! others in order, each with its names in the order of their bytes. Only an empty page marks the
//! end.

use crate::call::ObjectName;
use crate::limits::NAME_BYTES_MAX;
use crate::value::{Arguments, Value};

/// Maximum names in one page.
pub const PAGE_NAMES_MAX: usize = 1000;

/// A search for objects, and how far it has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Search {
    /// The class, by any of its names. Empty for all classes.
    pub class: String,
    /// Only names that start with this.
    pub prefix: String,
    /// Only the name that equals the prefix. The search then needs the right for that object.
    pub is_exact: bool,
    /// Only objects after this one.
    pub after: Option<ObjectName>,
    /// How many more objects are wanted. It is 0 once the search has ended.
    pub limit: usize,
}

impl Search {
    /// Starts a search for all names with that prefix. `after` is a name of that class.
    #[must_use]
    pub fn new(class: &str, prefix: &str, after: Option<&str>) -> Self {
        let after = after.map(|name| ObjectName { class: class.into(), name: name.into() });
        Self {
            class: class.into(),
            prefix: prefix.into(),
            is_exact: false,
            after,
            limit: usize::MAX,
        }
    }

    /// Starts a search for one object.
    #[must_use]
    pub fn exact(class: &str, name: &str) -> Self {
        Self { is_exact: true, limit: 1, ..Self::new(class, name, None) }
    }

    /// Returns the arguments of the call for the next page.
    #[must_use]
    pub fn to_arguments(&self) -> Arguments {
        let positional = vec![
            self.class.as_str().into(),
            self.after.clone().map_or(Value::None, pair),
            self.prefix.as_str().into(),
            self.limit.min(PAGE_NAMES_MAX).into(),
            self.is_exact.into(),
        ];
        Arguments { positional, keyword: Vec::new() }
    }

    /// Returns the search for one page. Arguments that are missing or invalid don't restrict it.
    #[must_use]
    pub fn from_arguments(arguments: &Arguments) -> Self {
        let at = |index| arguments.positional.get(index);
        let limit =
            if let Some(Value::Int(limit)) = at(3) { usize::try_from(*limit).ok() } else { None };
        Self {
            class: text(at(0)),
            after: at(1).and_then(name_of),
            prefix: text(at(2)),
            limit: limit.map_or(PAGE_NAMES_MAX, |limit| limit.min(PAGE_NAMES_MAX)),
            is_exact: at(4) == Some(&Value::Bool(true)),
        }
    }

    /// Continues after a page, and returns its objects as far as they are wanted. Returns `None` if
    /// the value is no page.
    pub fn advance(&mut self, page: &Value) -> Option<Vec<ObjectName>> {
        let Value::List(pairs) = page else { return None };
        let mut objects: Vec<_> = pairs.iter().map(name_of).collect::<Option<_>>()?;
        let last = objects.last().cloned();
        objects.retain(|object| self.matches(&object.name));
        objects.truncate(self.limit);
        self.limit -= objects.len();
        let is_past = |name: &str| name > self.prefix.as_str() && !self.matches(name);
        if last.as_ref().is_none_or(|last| !self.class.is_empty() && is_past(&last.name)) {
            self.limit = 0;
        }
        self.after = last;
        Some(objects)
    }

    /// Returns the class that the search has reached, and the last name there. The class is empty
    /// for the default class.
    #[must_use]
    pub fn position(&self) -> (&str, Option<&str>) {
        self.after.as_ref().map_or((&self.class, None), |it| (&it.class, Some(&it.name)))
    }

    /// Skips most names of the present class that come before `start`; all names for `None`.
    pub fn skip_before(&mut self, start: Option<&str>) {
        let after_all = || char::MAX.to_string().repeat(NAME_BYTES_MAX / char::MAX.len_utf8() + 1);
        if let Some(name) = start.map_or_else(|| Some(after_all()), before) {
            self.skip_to(name);
        }
    }

    fn skip_to(&mut self, name: String) {
        let (class, last) = self.position();
        if last < Some(&name) {
            self.after = Some(ObjectName { class: class.into(), name });
        }
    }

    fn matches(&self, name: &str) -> bool {
        if self.is_exact { name == self.prefix } else { name.starts_with(&self.prefix) }
    }
}

/// Returns the page with these objects.
pub fn page(objects: impl IntoIterator<Item = ObjectName>) -> Value {
    Value::List(objects.into_iter().map(pair).collect())
}

fn pair(ObjectName { class, name }: ObjectName) -> Value {
    Value::Tuple(vec![class.into(), name.into()])
}

fn name_of(pair: &Value) -> Option<ObjectName> {
    let (Value::List(pair) | Value::Tuple(pair)) = pair else { return None };
    Some(ObjectName { class: text(pair.first()), name: text(pair.get(1)) })
}

fn text(value: Option<&Value>) -> String {
    if let Some(Value::Str(text)) = value { text.clone() } else { String::new() }
}

/// Returns a text just before this one: only names with the character U+10FFFF lie between them.
fn before(text: &str) -> Option<String> {
    let mut before = text.to_owned();
    if let Some(previous) = ('\0'..before.pop()?).next_back() {
        before.extend([previous, char::MAX]);
    }
    Some(before)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: [&str; 11] = [
        "",
        "\0",
        "a",
        "a\0",
        "a\u{10ffff}",
        "a\u{10ffff}b",
        "b",
        "bx",
        "c",
        "\u{d7ff}",
        "\u{e000}",
    ];

    /// Runs a search whose pages have two names, also such that are not wanted.
    fn found(mut search: Search) -> Vec<String> {
        let mut found = Vec::new();
        while search.limit > 0 {
            let sent = Search::from_arguments(&search.to_arguments());
            let names = NAMES.into_iter().filter(|name| Some(*name) > sent.position().1).take(2);
            let page = page(names.map(|name| ObjectName { class: "C".into(), name: name.into() }));
            found.extend(search.advance(&page).unwrap().into_iter().map(|it| it.name));
        }
        found
    }

    #[test]
    fn search_keeps_only_the_wanted_names_of_its_pages() {
        for prefix in NAMES.into_iter().chain(["ab", "z"]) {
            for after in NAMES.map(Some).into_iter().chain([None]) {
                let mut expected = NAMES.to_vec();
                expected.retain(|name| name.starts_with(prefix) && Some(*name) > after);
                let search = Search::new("C", prefix, after);
                assert_eq!(found(search.clone()), expected);
                expected.truncate(3);
                assert_eq!(found(Search { limit: 3, ..search }), expected);
            }
            let expected = Vec::from_iter(NAMES.into_iter().find(|name| *name == prefix));
            assert_eq!(found(Search::exact("C", prefix)), expected);
        }
    }
}
