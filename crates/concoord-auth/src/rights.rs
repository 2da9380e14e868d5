//! What a client may do with which objects.
//!
//! # The problem
//!
//! An operator writes rights by hand, as in `--call 'hits.*'`. But the name of an object may contain
//! any character, also dots, slashes and asterisks. A pattern must not mean more than its author
//! thinks.
//!
//! # The syntax
//!
//! A pattern is `[CLASS/]NAME[.METHOD]`, in which `*` stands for any text:
//!
//! | pattern | meaning |
//! | --- | --- |
//! | `*` | all objects |
//! | `hits`, `hits.*` | all methods of the objects called `hits`, of any class |
//! | `hits.get*` | their methods that start with `get` |
//! | `Lock/*` | all objects of the class that the short name `Lock` means |
//! | `*Lock/*` | all objects of classes whose short names end with `Lock`, in any module |
//! | `booking.Booking/*` | all objects of this class |
//! | `.increment` | this method of the default object, whose name is empty |
//! | `user%2E42` | the object `user.42` |
//!
//! In a name, write whitespace and the characters `/.*%;'` as in URLs: `%` and two hexadecimal
//! digits for each byte. So `/`, `.` and `*` in a pattern always have the meaning above.

use std::fmt;
use std::str::FromStr;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use thiserror::Error;

/// The characters that [`quote`] encodes. The others have no meaning in patterns and shells.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-').remove(b':');

/// What a client may do with an object. Of the first three, each includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Right {
    /// Call read-only methods, and watch the object.
    Read,
    /// Call all public methods.
    Call,
    /// Initialize the object again, and delete it.
    Admin,
    /// Use attributes, properties, operators, generators and methods in C, as far as another right allows
    /// reading or calling. It allows nothing by itself.
    Attributes,
    /// Replace any value in the state of the object, and see the old value. No other right includes
    /// this one, and it includes no other.
    Edit,
}

impl Right {
    const ALL: [Self; 5] = [Self::Read, Self::Call, Self::Admin, Self::Attributes, Self::Edit];

    /// The name, as in texts of tokens and as an option of `concoord key client`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Call => "call",
            Self::Admin => "admin",
            Self::Attributes => "attributes",
            Self::Edit => "edit",
        }
    }

    fn includes(self, other: Self) -> bool {
        match self {
            Self::Read | Self::Call | Self::Admin => self >= other,
            Self::Attributes | Self::Edit => other == self,
        }
    }

    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|right| right.name() == name)
    }
}

/// A present or former name of the class whose objects a client wants to use.
#[derive(Clone, Copy, Debug)]
pub struct NamedClass<'a> {
    /// The dotted name, also for the default object.
    pub dotted: &'a str,
    /// Whether the last part of that name means this class in the cluster, and not another one.
    pub has_short_name: bool,
}

impl<'a> NamedClass<'a> {
    /// Returns a class that shares its short name with no other class.
    pub(crate) const fn unique(dotted: &'a str) -> Self {
        Self { dotted, has_short_name: true }
    }

    /// Returns the text for this class in a pattern. A short name could later mean another class.
    pub(crate) fn in_pattern(self) -> String {
        Vec::from_iter(self.dotted.split('.').map(quote)).join(".")
    }

    fn short(self) -> &'a str {
        self.dotted.rsplit('.').next().unwrap_or(self.dotted)
    }
}

/// Several objects or methods of one class, which a single request reads.
#[derive(Clone, Copy, Debug)]
pub struct Scope<'a> {
    /// The class of the objects.
    pub class: NamedClass<'a>,
    /// The name of one object; `None` for all objects.
    pub object: Option<&'a str>,
    /// The name of one method or attribute; `None` for all of them.
    pub method: Option<&'a str>,
}

/// The rights of a client. It has no others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rights(Vec<(Right, Pattern)>);

impl Rights {
    /// Adds a right to all objects and methods that match the pattern.
    #[must_use]
    pub fn with(mut self, right: Right, pattern: Pattern) -> Self {
        self.0.push((right, pattern));
        self
    }

    /// Returns whether it has this very right, for any object.
    #[must_use]
    pub fn has_any(&self, right: Right) -> bool {
        self.0.iter().any(|(granted, _)| *granted == right)
    }

    /// Returns whether a client with these rights may call the method.
    #[must_use]
    pub fn allows(&self, right: Right, class: NamedClass<'_>, object: &str, method: &str) -> bool {
        let mut granted = self.0.iter().filter(|(granted, _)| granted.includes(right));
        granted.any(|(_, pattern)| pattern.matches(class, object, method))
    }

    /// Returns the least text with which a name after `after` must start, for a client to read it
    /// with this method. Returns `None` if there is no such name.
    #[must_use]
    pub fn next_start(
        &self,
        class: NamedClass<'_>,
        after: Option<&str>,
        method: &str,
    ) -> Option<&str> {
        let patterns = self.readable().filter(|pattern| pattern.covers(class, method));
        let starts = patterns.filter_map(|pattern| {
            let (start, rest) = pattern.object.0.split_first()?;
            let is_within = |after: &str| !rest.is_empty() && after.starts_with(start);
            after
                .is_none_or(|after| after < start.as_str() || is_within(after))
                .then_some(start.as_str())
        });
        starts.min()
    }

    /// Returns the prefixes of the keys of etcd's API for which a client has this right.
    pub fn key_prefixes(&self, right: Right) -> impl Iterator<Item = &str> {
        let granted = self.iter().filter(move |(granted, _)| granted.includes(right));
        granted.filter_map(|(_, pattern)| {
            let prefix = pattern.object.0.first()?;
            (*pattern == Pattern::of_keys(prefix)).then_some(prefix.as_str())
        })
    }

    /// Returns whether one pattern gives the right for all methods of all objects.
    pub(crate) fn allows_all(&self, right: Right) -> bool {
        self.iter().filter(|(granted, _)| granted.includes(right)).any(
            |(_, Pattern { class, object, method, .. })| {
                [class, object, method].iter().all(|wildcard| wildcard.0 == ["", ""])
            },
        )
    }

    /// Returns whether one pattern gives the right for all that `scope` covers.
    pub(crate) fn allows_scope(&self, right: Right, scope: Scope<'_>) -> bool {
        let mut granted = self.iter().filter(|(granted, _)| granted.includes(right));
        granted.any(|(_, pattern)| {
            pattern.object.matches_each(scope.object)
                && pattern.method.matches_each(scope.method)
                && pattern.covers(scope.class, scope.method.unwrap_or_default())
        })
    }

    fn readable(&self) -> impl Iterator<Item = &Pattern> {
        self.iter().filter(|(right, _)| right.includes(Right::Read)).map(|(_, pattern)| pattern)
    }

    /// All rights in the order in which they were added.
    pub fn iter(&self) -> impl Iterator<Item = (Right, &Pattern)> {
        self.0.iter().map(|(right, pattern)| (*right, pattern))
    }
}

/// A set of objects and their methods. The module `rights` explains the syntax.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pattern {
    text: String,
    class: Wildcard,
    /// Whether `class` is written without a module.
    lacks_module: bool,
    object: Wildcard,
    method: Wildcard,
}

impl Pattern {
    /// Returns the pattern for the keys of etcd's API that start with a prefix. It matches no object,
    /// since no class can have the name in it.
    #[must_use]
    pub fn of_keys(prefix: &str) -> Self {
        format!("etcd-keys/{}*", quote(prefix)).parse().expect("a quoted name is valid")
    }

    fn matches(&self, class: NamedClass<'_>, object: &str, method: &str) -> bool {
        self.object.matches(object) && self.covers(class, method)
    }

    /// Whether this matches the method of some object of the class.
    fn covers(&self, class: NamedClass<'_>, method: &str) -> bool {
        // Only a `*` may stand for several classes.
        let has_wildcard = self.class.0.len() > 1;
        let takes_short_name = self.lacks_module && (has_wildcard || class.has_short_name);
        let name = if takes_short_name { class.short() } else { class.dotted };
        self.method.matches(method) && self.class.matches(name)
    }
}

impl FromStr for Pattern {
    type Err = PatternError;

    fn from_str(text: &str) -> Result<Self, PatternError> {
        let (class, rest) = text.split_once('/').unwrap_or(("*", text));
        let (object, method) = rest.split_once('.').unwrap_or((rest, "*"));
        let error = |reason| PatternError { text: text.into(), reason };
        if text.is_empty() {
            return Err(error("write `*` for all objects, or `.*` for the default object".into()));
        }
        // Texts of tokens separate rights by semicolons and spaces, and shells end texts at quotes.
        let is_separator = |c: &char| ";'".contains(*c) || c.is_whitespace() || c.is_control();
        let separator = text.chars().find(is_separator);
        let slash = rest.contains('/').then_some('/');
        let dot = method.contains('.').then_some('.');
        if let Some(found) = separator.or(slash).or(dot) {
            let code = quote(&found.to_string());
            return Err(error(format!("write {code} for {found:?} in a name")));
        }
        let wildcard = |part| {
            Wildcard::new(part).ok_or_else(|| error("the bytes after `%` are not UTF-8".into()))
        };
        Ok(Self {
            text: text.into(),
            lacks_module: !class.contains('.'),
            class: wildcard(class)?,
            object: wildcard(object)?,
            method: wildcard(method)?,
        })
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The text is not a valid pattern.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{text:?} is not a pattern such as [CLASS/]NAME[.METHOD]: {reason}")]
pub struct PatternError {
    text: String,
    reason: String,
}

/// Writes any name as a pattern that matches only this name.
pub(crate) fn quote(name: &str) -> String {
    utf8_percent_encode(name, ENCODED).to_string()
}

/// A text with wildcards: the decoded pieces between them.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Wildcard(Vec<String>);

impl Wildcard {
    /// Returns `None` if the encoded bytes are not UTF-8.
    fn new(text: &str) -> Option<Self> {
        let decode = |piece| Some(percent_decode_str(piece).decode_utf8().ok()?.into_owned());
        text.split('*').map(decode).collect::<Option<_>>().map(Self)
    }

    /// Whether this matches a text, or for `None` every text.
    fn matches_each(&self, text: Option<&str>) -> bool {
        text.map_or_else(|| self.0 == ["", ""], |text| self.matches(text))
    }

    fn matches(&self, text: &str) -> bool {
        let [first, inner @ .., last] = self.0.as_slice() else {
            return self.0.iter().all(|only| only == text);
        };
        let outer = text.strip_prefix(first.as_str()).and_then(|it| it.strip_suffix(last.as_str()));
        let Some(mut rest) = outer else { return false };
        // If the inner pieces fit anywhere, they also fit at the first place of each.
        for piece in inner {
            let Some((_, after)) = rest.split_once(piece.as_str()) else { return false };
            rest = after;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const C: NamedClass<'_> = NamedClass::unique("C");

    fn matches(pattern: &str, class: &str, object: &str, method: &str) -> bool {
        pattern.parse::<Pattern>().unwrap().matches(NamedClass::unique(class), object, method)
    }

    #[test]
    fn pattern_selects_classes_objects_and_methods() {
        let lock = "concoord.object.lock.Lock";
        for (pattern, expected) in [
            ("*", [true, true, true, true]),
            ("hits", [true, true, false, false]),
            ("hits.*", [true, true, false, false]),
            ("hits.get", [true, false, false, false]),
            ("hits.g*t", [true, false, false, false]),
            ("*.release", [false, true, true, false]),
            ("h*s", [true, true, false, false]),
            ("Lock/*", [false, true, true, false]),
            ("concoord.object.lock.Lock/*", [false, true, true, false]),
            ("concoord.*/*", [false, true, true, false]),
            ("other.Lock/*", [false, false, false, false]),
            ("Lock/hits.release", [false, true, false, false]),
            (".*", [false, false, false, true]),
            (".get", [false, false, false, true]),
            ("Counter/", [false, false, false, true]),
        ] {
            let found = [
                matches(pattern, "counter.Counter", "hits", "get"),
                matches(pattern, lock, "hits", "release"),
                matches(pattern, lock, "misses", "release"),
                matches(pattern, "counter.Counter", "", "get"),
            ];
            assert_eq!(found, expected, "{pattern}");
        }
    }

    #[test]
    fn short_name_does_not_match_a_class_that_it_does_not_mean() {
        let class = NamedClass { dotted: "a.Lock", has_short_name: false };
        let matches = |text: &str| text.parse::<Pattern>().unwrap().matches(class, "x", "get");
        assert!(!matches("Lock/*"));
        assert!(["a.Lock/*", "*Lock/*", "x", "*"].into_iter().all(matches));
    }

    #[test]
    fn quoted_name_matches_only_itself() {
        let names =
            ["a", "a.b", "a/b", "a*b", "*", "%", "a%2Eb", "a b", "a;b", "\u{1b}[1m", "'", "ä", ""];
        for name in names {
            let pattern = format!("{}.get", quote(name));
            for other in names {
                assert_eq!(
                    matches(&pattern, "C", other, "get"),
                    name == other,
                    "{pattern}, {other}"
                );
            }
        }
        assert!(matches("a%2E*", "C", "a.b.c", "get"));
        assert!(!matches("a%2E*", "C", "ab", "get"));
    }

    #[test]
    fn wildcard_pieces_do_not_overlap() {
        assert!(matches("it*it", "C", "itit", "m"));
        assert!(!matches("it*it", "C", "it", "m"));
        assert!(matches("a*b*c*d", "C", "a-c-b-c-d", "m"));
        assert!(!matches("a*b*c*d", "C", "a-c-b-d", "m"));
    }

    #[test]
    fn ambiguous_pattern_is_refused_with_its_correction() {
        let refusal = |text: &str| text.parse::<Pattern>().unwrap_err().to_string();
        assert!(refusal("user.42.get").ends_with(": write %2E for '.' in a name"));
        assert!(refusal("Lock/jobs/eu").contains("write %2F for '/'"));
        assert!(refusal("web; admin *").contains("write %3B for ';'"));
        assert!(refusal("my counter").contains("write %20 for ' '"));
        assert!(refusal("%ff").contains("not UTF-8"));
        assert!(refusal("").contains("`*` for all objects"));
    }

    #[test]
    fn next_start_skips_names_that_no_pattern_matches() {
        let patterns = ["C/b*x", "C/d", "D/a*", "C/c*.get"];
        let rights = patterns.iter().fold(Rights::default(), |rights, pattern| {
            rights.with(Right::Read, pattern.parse().unwrap())
        });
        let found = [None, Some("a"), Some("by"), Some("c"), Some("d")]
            .map(|after| rights.next_start(C, after, "m"));
        assert_eq!(found, [Some("b"), Some("b"), Some("b"), Some("d"), None]);
    }

    #[test]
    fn only_patterns_of_keys_give_prefixes() {
        let others = ["*", "a*", "etcd-keys/b", "etcd-keys/c*d", "etcd-keys/e*.get"];
        let rights = others
            .iter()
            .fold(Rights::default(), |rights, it| rights.with(Right::Admin, it.parse().unwrap()))
            .with(Right::Read, Pattern::of_keys(""))
            .with(Right::Call, Pattern::of_keys("/a.b/*"));
        assert!(rights.key_prefixes(Right::Read).eq(["", "/a.b/*"]));
        assert!(rights.key_prefixes(Right::Call).eq(["/a.b/*"]));
    }

    #[test]
    fn greater_right_includes_lesser_ones() {
        let rights = Rights::default()
            .with(Right::Read, "*".parse().unwrap())
            .with(Right::Admin, "hits".parse().unwrap());
        let allows = |object| Right::ALL.map(|right| rights.allows(right, C, object, "m"));
        assert_eq!(allows("hits"), [true, true, true, false, false]);
        assert_eq!(allows("misses"), [true, false, false, false, false]);
    }

    #[test]
    fn right_to_edit_includes_no_other_right() {
        let rights = Rights::default().with(Right::Edit, "*".parse().unwrap());
        let allowed = Right::ALL.into_iter().filter(|it| rights.allows(*it, C, "a", "m"));
        assert!(allowed.eq([Right::Edit]));
        let whole_class = Scope { class: C, object: None, method: None };
        assert!(!rights.allows_scope(Right::Read, whole_class));
    }

    #[test]
    fn right_to_attributes_allows_nothing_by_itself() {
        let rights = Rights::default().with(Right::Attributes, "*".parse().unwrap());
        assert_eq!(
            Right::ALL.map(|it| rights.allows(it, C, "a", "m")),
            [false, false, false, true, false]
        );
        assert!(!rights.allows_all(Right::Read));
        assert!(!rights.allows_scope(Right::Read, Scope { class: C, object: None, method: None }));
        assert_eq!(rights.next_start(C, None, "m"), None);
    }
}
