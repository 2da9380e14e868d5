//! The fingerprint of the code of hosted Python objects. It must match on all replicas, since
//! other code may return other results.
//!
//! The worker creates it after it has imported the classes (`concoord/_host/code/fingerprint.py`). It
//! lists Python's minor version, a digest of each local file that the import loaded, and the
//! version of each installed package. File names are relative, so replicas may keep the same code
//! in different folders. A replica uses a worker only if its fingerprint matches that in the
//! replicated [`Code`](crate::code::Code). Built-in objects have an empty one.
//!
//! The fingerprint also records the [`PackageRule`], which decides what matches. So
//! [`Fingerprint::differing`] tells whether code may run in place of other code, and `==` only
//! whether a replica has the very same record.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;

use serde::{Deserialize, Serialize};

use crate::facet::name_in_python;
use crate::limits::FINGERPRINT_BYTES_MAX;
use crate::package_rule::PackageRule;

/// The name of the entry for the [`PackageRule`]. The exact rule has none, as in release 2.0.
pub const RULE: &str = "rule for packages";

/// Begins the name of an entry that lists the unrecorded methods of a class; its value is `*` for
/// all methods. `Code` can't get a field for them, since release 2.0 decodes it. Such entries need
/// not match.
const UNRECORDED: &str = "unrecorded in ";

/// Begins the name of an entry that lists the recorded methods of a class in the same way. It also
/// lists those whose parameters have secret types, each after [`WITH_SECRETS`].
const RECORDED: &str = "recorded in ";
const WITH_SECRETS: char = '?';
const ALL: &str = "*";

/// Maximum number of differences that a message names.
const NAMED_MAX: usize = 3;

/// Maximum length in characters of a name or version in a message. The peer chooses these texts.
const CHARS_MAX: usize = 100;

/// Returns the class of an entry that lists recorded or unrecorded methods, and `None` for others.
#[must_use]
pub fn marked_class(entry: &str) -> Option<&str> {
    entry.strip_prefix(UNRECORDED).or_else(|| entry.strip_prefix(RECORDED))
}

/// Files and packages by name, each with its digest or version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint(BTreeMap<String, String>);

impl Fingerprint {
    /// Creates the fingerprint of these files and packages. Returns `None` if they take more than
    /// [`FINGERPRINT_BYTES_MAX`].
    #[must_use]
    pub fn new(parts: BTreeMap<String, String>) -> Option<Self> {
        let bytes: usize = parts.iter().map(|(name, version)| name.len() + version.len()).sum();
        (bytes <= FINGERPRINT_BYTES_MAX).then_some(Self(parts))
    }

    /// Returns whether there is nothing to compare, as for built-in objects.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the version or the digest of that package or file.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns each file and package with its digest or version.
    pub fn parts(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, version)| (name.as_str(), version.as_str()))
    }

    /// Returns the entry for the unrecorded methods of a class. `None` means all of them.
    #[must_use]
    pub fn unrecorded_entry(class: &str, methods: Option<&BTreeSet<String>>) -> (String, String) {
        let names = methods.map(|it| Vec::from_iter(it.iter().map(String::as_str)).join(" "));
        (format!("{UNRECORDED}{class}"), names.unwrap_or_else(|| ALL.into()))
    }

    /// Returns the entry for the recorded methods of a class. `None` means all of them.
    #[must_use]
    pub fn recorded_entry(
        class: &str,
        methods: Option<BTreeSet<String>>,
        with_secrets: &BTreeSet<String>,
    ) -> (String, String) {
        let mut words = methods.map_or_else(|| vec![ALL.into()], Vec::from_iter);
        words.extend(with_secrets.iter().map(|name| format!("{WITH_SECRETS}{name}")));
        (format!("{RECORDED}{class}"), words.join(" "))
    }

    /// Returns whether the values of a hosted call stay hidden whatever marks its class has, and so do
    /// the values of the calls that it makes.
    ///
    /// That holds for a method with `@concoord.unrecorded`, and for one whose arguments may become secret
    /// types, since a caller may pass a plain text for such a type.
    #[must_use]
    pub fn is_unrecorded(&self, class: &str, method: &str) -> bool {
        let name = name_in_python(method);
        let has_secrets = |word: &str| word.strip_prefix(WITH_SECRETS) == Some(name);
        self.marks(UNRECORDED, class).any(|word| word == ALL || word == name)
            || self.marks(RECORDED, class).any(has_secrets)
    }

    /// Returns whether the history and watches may show the values of a call of a hosted class.
    #[must_use]
    pub fn is_recorded(&self, class: &str, method: &str) -> bool {
        self.marks(RECORDED, class).any(|word| word == ALL || word == name_in_python(method))
            && !self.is_unrecorded(class, method)
    }

    /// Returns the words of the entry whose name consists of `prefix` and `class`. Each hosted call
    /// needs them, so this allocates nothing.
    fn marks(&self, prefix: &str, class: &str) -> impl Iterator<Item = &str> {
        let following = self.0.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        let mut entries =
            following.map_while(|(name, words)| Some((name.strip_prefix(prefix)?, words)));
        let found = entries.find(|(name, _)| *name == class);
        found.into_iter().flat_map(|(_, words)| words.split(' '))
    }

    /// Returns whether both have the same recorded and unrecorded methods.
    #[must_use]
    pub fn has_same_marks(&self, other: &Self) -> bool {
        let mut names = self.0.keys().chain(other.0.keys());
        names.all(|name| marked_class(name).is_none() || self.get(name) == other.get(name))
    }

    /// Returns this fingerprint without the unrecorded methods, as release 2.0 computes it.
    #[must_use]
    pub fn without_unrecorded(mut self) -> Self {
        self.0.retain(|name, _| !name.starts_with(UNRECORDED));
        self
    }

    /// Returns which releases of its packages the code may run with.
    #[must_use]
    pub fn package_rule(&self) -> PackageRule {
        if self.0.contains_key(RULE) { PackageRule::Patch } else { PackageRule::Exact }
    }

    /// Returns this fingerprint with that rule. An empty one stays empty.
    #[must_use]
    pub fn with_rule(&self, rule: PackageRule) -> Self {
        let mut parts = self.0.clone();
        parts.remove(RULE);
        if rule != PackageRule::Exact && !parts.is_empty() {
            parts.insert(RULE.into(), rule.to_string());
        }
        Self(parts)
    }

    /// Returns whether this fingerprint would match `other` if both had that rule.
    #[must_use]
    pub fn matches_by(&self, rule: PackageRule, other: &Self) -> bool {
        self.with_rule(rule).differing(&other.with_rule(rule)).is_empty()
    }

    /// Returns the names of the entries that differ from `other`, by the looser of the two rules.
    /// The rule is an entry, too.
    #[must_use]
    pub fn differing<'a>(&'a self, other: &'a Self) -> BTreeSet<&'a str> {
        let names = self.0.keys().chain(other.0.keys());
        let rule = self.package_rule().max(other.package_rule());
        let matches = |name: &str| {
            self.get(name).zip(other.get(name)).is_some_and(|(own, other)| rule.accepts(own, other))
        };
        names
            .map(String::as_str)
            .filter(|name| marked_class(name).is_none() && !matches(name))
            .collect()
    }

    /// Describes the files and packages that differ from `other`; `None` if all match.
    ///
    /// `here` and `there` describe the two sides, as in "on 10.0.0.1:14000".
    #[must_use]
    pub fn difference<'a>(
        &'a self,
        here: &'a str,
        other: &'a Self,
        there: &'a str,
    ) -> Option<CodeDifference<'a>> {
        let differs = !self.differing(other).is_empty();
        differs.then_some(CodeDifference { own: self, here, other, there })
    }

    fn version(&self, name: &str) -> String {
        self.0.get(name).map_or_else(|| "absent".into(), |version| shortened(version))
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.0.iter().map(|(name, version)| format!("{name} {version}"));
        f.write_str(&parts.collect::<Vec<_>>().join(", "))
    }
}

/// Two fingerprints that differ. Its text names the first files and packages that do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CodeDifference<'a> {
    own: &'a Fingerprint,
    here: &'a str,
    other: &'a Fingerprint,
    there: &'a str,
}

impl fmt::Display for CodeDifference<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { own, here, other, there } = self;
        let mut differing = own.differing(other).into_iter();
        let mut named = Vec::new();
        for name in differing.by_ref().take(NAMED_MAX) {
            let ours = own.version(name);
            let theirs = other.version(name);
            named.push(format!("{}: {theirs} {there}, {ours} {here}", shortened(name)));
        }
        let more = differing.count();
        if more > 0 {
            named.push(format!("and {more} more"));
        }
        f.write_str(&named.join("; "))
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(parts: &[(&str, &str)]) -> Fingerprint {
        let parts = parts.iter().map(|(name, version)| ((*name).into(), (*version).into()));
        Fingerprint::new(parts.collect()).unwrap()
    }

    #[test]
    fn difference_names_file_and_says_which_side_has_what() {
        let one = of(&[("Python", "3.11"), ("rules.py", "sha256 9f3c"), ("six", "1.16.0")]);
        let other = of(&[("Python", "3.11"), ("rules.py", "sha256 12ab")]);
        let text = "rules.py: sha256 12ab on B, sha256 9f3c on A; six: absent on B, 1.16.0 on A";
        assert_eq!(one.difference("on A", &other, "on B").unwrap().to_string(), text);
        let text = "rules.py: sha256 9f3c on A, sha256 12ab on B; six: 1.16.0 on A, absent on B";
        assert_eq!(other.difference("on B", &one, "on A").unwrap().to_string(), text);
        assert_eq!(one.difference("on A", &one.clone(), "on B"), None);
    }

    #[test]
    fn difference_names_three_parts_and_counts_the_others() {
        let names = ["a", "b", "c", "d", "e"].map(|name| (name, "1"));
        let text =
            of(&names).difference("here", &Fingerprint::default(), "there").unwrap().to_string();
        assert_eq!(
            text,
            "a: absent there, 1 here; b: absent there, 1 here; c: absent there, 1 here; and 2 more"
        );
    }

    #[test]
    fn rule_for_patch_releases_hides_only_those() {
        let old = of(&[("Python", "3.11"), ("a.py", "sha256 1"), ("b", "1.0.0"), ("c", "1.0.0")]);
        let new = of(&[("Python", "3.12"), ("a.py", "sha256 2"), ("b", "1.0.1"), ("d", "1.0.0")]);
        let differing = |one: PackageRule, other: PackageRule| {
            Vec::from_iter(old.with_rule(one).differing(&new.with_rule(other))).join(", ")
        };
        assert_eq!(differing(PackageRule::Exact, PackageRule::Exact), "Python, a.py, b, c, d");
        assert_eq!(differing(PackageRule::Patch, PackageRule::Patch), "Python, a.py, c, d");
        let changed = "Python, a.py, c, d, rule for packages";
        assert_eq!(differing(PackageRule::Exact, PackageRule::Patch), changed);
        assert_eq!(differing(PackageRule::Patch, PackageRule::Exact), changed);
    }

    #[test]
    fn exact_rule_and_empty_fingerprint_have_no_entry_for_the_rule() {
        let exact = of(&[("Python", "3.11")]);
        let patch = exact.with_rule(PackageRule::Patch);
        assert_eq!(patch.package_rule(), PackageRule::Patch);
        assert_eq!(patch.with_rule(PackageRule::Exact), exact);
        assert!(Fingerprint::default().with_rule(PackageRule::Patch).is_empty());
    }

    #[test]
    fn only_marked_methods_are_recorded_and_the_marks_need_not_match() {
        let names = |names: &[&str]| names.iter().map(|it| (*it).to_owned()).collect();
        let entries = [
            Fingerprint::recorded_entry("a.All", None, &names(&["log_in"])),
            Fingerprint::unrecorded_entry("a.All", Some(&names(&["exempt"]))),
            Fingerprint::recorded_entry("a.Al", Some(names(&["pay"])), &names(&[])),
        ];
        let marks = Fingerprint::new(entries.into()).unwrap();
        let recorded = |class| {
            let all = ["pay", "exempt", "log_in"].into_iter();
            all.filter(|method| marks.is_recorded(class, method)).collect::<Vec<_>>()
        };
        assert_eq!(recorded("a.All"), ["pay"]);
        assert_eq!(recorded("a.Al"), ["pay"]);
        assert_eq!(recorded("a.A"), [""; 0]);
        assert!(marks.differing(&of(&[])).is_empty() && !marks.has_same_marks(&of(&[])));
    }

    #[test]
    fn fingerprint_above_size_limit_is_refused() {
        let large = "x".repeat(FINGERPRINT_BYTES_MAX);
        assert!(Fingerprint::new(BTreeMap::from([(large.clone(), String::new())])).is_some());
        assert!(Fingerprint::new(BTreeMap::from([(large, "1".into())])).is_none());
    }
}
