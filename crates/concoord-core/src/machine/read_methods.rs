//! The read-only methods of hosted classes that have run at this replica.
//!
//! A read that fills a cache changes only the copy at which it runs, and leaves no trace in the log.
//! So the report of a difference names these methods. They are no part of the replicated state.

use std::collections::BTreeMap;

/// At most this many methods of a class are kept: those that have run most recently.
const METHODS_MAX: usize = 8;

/// The methods of each class, the most recent first.
#[derive(Default)]
pub(super) struct ReadMethods(BTreeMap<String, Vec<String>>);

impl ReadMethods {
    pub(super) fn note(&mut self, class: &str, method: &str) {
        let Some(methods) = self.0.get_mut(class) else {
            self.0.insert(class.into(), vec![method.into()]);
            return;
        };
        let known = methods.iter().position(|known| known == method);
        let method = known.map_or_else(|| method.into(), |at| methods.remove(at));
        methods.insert(0, method);
        methods.truncate(METHODS_MAX);
    }

    pub(super) fn of(&self, class: &str) -> &[String] {
        self.0.get(class).map_or(&[], Vec::as_slice)
    }
}
