//! Clears the unused middle of each page of a B-tree, on its way from the WAL into the database.
//!
//! With `secure_delete`, SQLite overwrites a row that it deletes. But when it has moved rows to balance
//! the tree, their old bytes may remain there. The mark lies in such a gap, but SQLite never writes its
//! page again.

use std::cell::Cell;

/// Other pages begin with the number of a page. From this number on, its first byte looks like a type.
const AMBIGUOUS_PAGES: i32 = 2 << 24;

thread_local! {
    static IS_CLEARING: Cell<bool> = const { Cell::new(false) };
}

/// Runs a checkpoint of a database whose size in pages is `pages`.
pub(crate) fn while_clearing<T>(pages: i32, checkpoint: impl FnOnce() -> T) -> T {
    IS_CLEARING.set(pages < AMBIGUOUS_PAGES);
    let result = checkpoint();
    IS_CLEARING.set(false);
    result
}

/// The gap lies between the pointers to the cells and their content: see SQLite's file format.
pub(crate) fn clear(page: &mut [u8]) {
    let [kind @ (2 | 5 | 10 | 13), _, _, cells0, cells1, content0, content1, ..] = *page else {
        return;
    };
    let [cells, content] =
        [[cells0, cells1], [content0, content1]].map(u16::from_be_bytes).map(usize::from);
    // An interior page has a further pointer.
    let header = if kind < 10 { 12 } else { 8 };
    if let Some(gap) = page.get_mut(header + 2 * cells..content).filter(|_| IS_CLEARING.get()) {
        gap.fill(0);
    }
}
