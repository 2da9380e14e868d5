//! Names the tables and columns, and decides which tables a query needs.
//!
//! SQL ignores the case of ASCII letters in names, even in quoted ones. This module does the same.

use std::collections::{BTreeSet, HashSet};

use concoord_protocol::classes::{Interfaces, is_of_concoord};
use concoord_protocol::interface::Interface;

/// Stands for the column `object_name` among the attributes of a row. An attribute may have the name
/// `object_name` too, but the export lets no attribute begin with `$`.
pub(super) const NAME_COLUMN: &str = "$object_name";

/// A class, and the name of its table.
pub(super) struct ClassName {
    pub(super) class: String,
    pub(super) table: String,
}

/// The words of a query. A table is copied if its name is one of them.
pub(super) enum Words {
    /// Stands for the names of all tables.
    All,
    /// The words in lower case.
    Listed(BTreeSet<String>),
}

impl Words {
    pub(super) fn of(query: &str) -> Self {
        // Without this, each sorted query would copy the class `Order`.
        let query = query.to_ascii_lowercase().replace("order by ", " ").replace("group by ", " ");
        Self::Listed(query.split(|it| !is_part_of_word(it)).map(str::to_owned).collect())
    }

    pub(super) fn has(&self, name: &str) -> bool {
        let Self::Listed(words) = self else { return true };
        words.contains(&name.to_ascii_lowercase())
    }

    /// Returns whether a word is this name, or begins with the name and `_`. Such a word may be the
    /// name with a suffix, or the table of a `SortedDict`.
    pub(super) fn may_have(&self, name: &str) -> bool {
        let Self::Listed(words) = self else { return true };
        let start = format!("{}_", name.to_ascii_lowercase());
        let next = words.range(start.clone()..).next();
        self.has(name) || next.is_some_and(|word| word.starts_with(&start))
    }

    /// Returns the classes that have a table which the words may name.
    pub(super) fn classes(&self, interfaces: &Interfaces) -> Vec<ClassName> {
        let mut classes = class_names(interfaces);
        classes.retain(|it| self.may_have(&it.table));
        classes
    }
}

/// Returns all classes. The user's classes get their names first. A short name that two of them have
/// names no table, so these classes get their full names, such as `shop_Item`.
pub(super) fn class_names(interfaces: &Interfaces) -> Vec<ClassName> {
    let is_ambiguous =
        |it: &Interface| !is_of_concoord(&it.class) && !interfaces.has_short_name(&it.class);
    let mut classes = Vec::from_iter(interfaces.all());
    classes.sort_by_key(|it| is_of_concoord(&it.class));
    let ambiguous = classes.iter().filter(|it| is_ambiguous(it));
    let reserved = BTreeSet::from_iter(ambiguous.map(|it| it.class_name()));
    let wanted =
        classes.iter().map(|it| if is_ambiguous(it) { &*it.class } else { it.class_name() });
    let names = distinct(reserved.iter().copied().chain(wanted).map(as_word).collect());
    let named = classes.iter().zip(names.into_iter().skip(reserved.len()));
    named.map(|(it, table)| ClassName { class: it.class.clone(), table }).collect()
}

/// Replaces each character that would end a word, such as a dot, by `_`.
pub(super) fn as_word(name: &str) -> String {
    name.replace(|it| !is_part_of_word(it), "_")
}

const fn is_part_of_word(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_' || !character.is_ascii()
}

/// Returns a name that SQL accepts in quotes: it is not empty, and has no NUL.
pub(super) fn as_column(attribute: &str) -> String {
    match attribute {
        NAME_COLUMN => "object_name".into(),
        "" => "_".into(),
        _ => attribute.replace('\0', "_"),
    }
}

/// Adds a suffix such as `_2` to each name that equals an earlier one. All other names stay.
pub(super) fn distinct(mut names: Vec<String>) -> Vec<String> {
    let mut taken = HashSet::new();
    let is_repeated = |name: &&mut String| !taken.insert(name.to_ascii_lowercase());
    let repeated: Vec<_> = names.iter_mut().filter(is_repeated).collect();
    for name in repeated {
        let mut candidates = (2_u64..).map(|number| format!("{name}_{number}"));
        let free = candidates.find(|it| taken.insert(it.to_ascii_lowercase()));
        *name = free.expect("there are more numbers than names");
    }
    names
}

/// Returns a name as a quoted identifier.
pub(super) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suffix_never_takes_the_name_of_another_column() {
        let names = ["a", "A", "a_2", "a", "é", "É"].map(String::from);
        assert_eq!(distinct(names.into()), ["a", "A_3", "a_2", "a_4", "é", "É"]);
    }

    #[test]
    fn query_names_a_table_in_any_case_but_not_by_order_by() {
        let words = Words::of("SELECT * FROM \"customer_Notes\", Größe g ORDER BY g.users");
        assert!(words.has("Customer_notes") && words.has("größe"));
        assert!(words.may_have("Customer") && !words.has("Customer"));
        assert!(!words.may_have("Order") && !words.may_have("User"));
        assert!(Words::of("FROM \"Order\" ORDER BY 1").has("Order"));
    }
}
