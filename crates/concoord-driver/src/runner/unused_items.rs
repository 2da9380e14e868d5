//! Keeps atomic methods from copying items of a `SortedDict` that they don't use.
//!
//! An item that a method has fetched stays *open* (in memory) until the object's outermost method
//! ends. Each atomic method copies all open items of its object for a possible undo. So a loop that
//! calls an atomic method for each item would take quadratic time.
//!
//! But a method can change an item only if it has a reference to the item, or fetches it again. So
//! the open items without any reference are *put away* on a shelf, where savepoints ignore them.
//! When a method fetches such an item again, the item is *taken out*, and only then copied.
//!
//! No result may depend on which items are put away. Replicas can differ in that, because garbage
//! that one worker has not collected yet may still refer to an item.

use std::sync::Arc;

use bytes::Bytes;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use super::Runner;
use super::before_image::ItemImage;
use crate::base::classes::Key;
use crate::base::shelf::Shelved;
use crate::objects::pairs::Pair;

/// With at most this many open items (the `SortedDict` items that running methods have fetched),
/// copying all of them is faster than checking which ones are unused.
const OPEN_MAX: usize = 8;

/// Moves the fetched `SortedDict` items of an object to which no code refers any more onto the
/// object's shelf of unused items. Savepoints then don't copy these items.
pub(crate) fn put_away(py: Python<'_>, runner: &Runner, owner: &Key) -> PyResult<()> {
    let Some(open) = runner.frames().open_items(py, owner) else { return Ok(()) };
    if open.len() <= OPEN_MAX || !runner.rules().puts_items_away {
        return Ok(());
    }
    for key in open.keys() {
        let pair = open.as_any().get_item(&key)?;
        // An unused item has exactly two references: one from the dict `open`, and one from the
        // variable `pair`.
        if Pair::new(&runner.objects, &pair)?.has_only_references(2)? {
            open.del_item(&key)?;
            let key = Bytes::copy_from_slice(key.cast::<PyBytes>()?.as_bytes());
            let pair = pair.unbind();
            runner.frames().with_shelf(owner, |shelf| shelf.put(key, pair));
        }
    }
    Ok(())
}

/// Moves an item from the shelf of unused items back to the open items (which methods may change in
/// place), if it is on the shelf. Savepoints that have left the item out get a copy of it now.
pub(crate) fn take_out(py: Python<'_>, runner: &Runner, owner: &Key, key: &[u8]) -> PyResult<()> {
    let shelved = runner.frames().with_shelf(owner, |shelf| shelf.take(key));
    let Some(Shelved { pair, number }) = shelved.flatten() else { return Ok(()) };
    let key = PyBytes::new(py, key);
    let open = runner.frames().open_items(py, owner).expect("the item was among them");
    open.set_item(&key, &pair)?;
    if runner.savepoints.lack_item(owner, number) {
        let image = ItemImage::take(py, &runner.objects, key.unbind(), pair)?;
        runner.savepoints.add_item(owner, number, &Arc::new(image));
    }
    Ok(())
}

/// Calls [`take_out`] for each item on the object's shelf of unused items whose record key begins
/// with `prefix`.
pub(crate) fn take_all_out(
    py: Python<'_>,
    runner: &Runner,
    owner: &Key,
    prefix: &[u8],
) -> PyResult<()> {
    let keys = runner.frames().with_shelf(owner, |shelf| shelf.keys_with(prefix));
    keys.iter().flatten().try_for_each(|key| take_out(py, runner, owner, key))
}
