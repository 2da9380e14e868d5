//! Spares atomic methods the copy of open items that they don't touch.
//!
//! A before image has all open items of its object, so a loop of atomic methods would take quadratic time.
//! But a method can change an item only through a reference, or after a fetch. So the items without any
//! reference are *put away*, and join the images only when they are *taken out* again.
//!
//! No result may depend on this: garbage that a worker has not collected yet may refer to an item.

use std::sync::Arc;

use bytes::Bytes;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use super::Runner;
use super::before_image::ItemImage;
use crate::base::classes::Key;
use crate::base::shelf::Shelved;
use crate::objects::pairs::Pair;

/// So few open items are copied more quickly than they are put away.
const OPEN_MAX: usize = 8;

/// Puts away the open items of an object that only a fetch can reach.
pub(crate) fn put_away(py: Python<'_>, runner: &Runner, owner: &Key) -> PyResult<()> {
    let Some(open) = runner.frames().open_items(py, owner) else { return Ok(()) };
    if open.len() <= OPEN_MAX || !runner.rules().puts_items_away {
        return Ok(());
    }
    for key in open.keys() {
        let pair = open.as_any().get_item(&key)?;
        // The dict refers to it, and so does `pair`.
        if Pair::new(&runner.objects, &pair)?.has_only_references(2)? {
            open.del_item(&key)?;
            let key = Bytes::copy_from_slice(key.cast::<PyBytes>()?.as_bytes());
            let pair = pair.unbind();
            runner.frames().with_shelf(owner, |shelf| shelf.put(key, pair));
        }
    }
    Ok(())
}

/// Returns an item to the open ones, if it was put away.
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

/// Does so for all items whose keys have a prefix.
pub(crate) fn take_all_out(
    py: Python<'_>,
    runner: &Runner,
    owner: &Key,
    prefix: &[u8],
) -> PyResult<()> {
    let keys = runner.frames().with_shelf(owner, |shelf| shelf.keys_with(prefix));
    keys.iter().flatten().try_for_each(|key| take_out(py, runner, owner, key))
}
