//! Finds the largest hosted objects in the store. That reads all of them, so it happens only while somebody
//! asks, in the background, and for a small share of the time.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use concoord_protocol::call::ObjectName;
use concoord_protocol::message::OBJECT_KEY;
use concoord_store::StoreError;
use tokio::sync::oneshot::{Receiver, channel};

use super::record_service::WorkerTables;

const COUNT: usize = 10;

/// The pause after a search for the largest objects is this many times the duration of that search.
const PAUSE_FACTOR: u32 = 50;
const PAUSE_MIN: Duration = Duration::from_millis(500);

type Sizes = Vec<(ObjectName, u64)>;

#[derive(Default)]
pub(crate) struct LargestObjects {
    /// The tables of the current worker, in which the search looks for the largest objects.
    pub(super) tables: Option<WorkerTables>,
    /// The last result, and when it is outdated.
    found: Option<(Sizes, Instant)>,
    search: Option<Receiver<(Sizes, Instant)>>,
}

impl LargestObjects {
    /// Returns the last result, and begins a new search if that is outdated.
    pub(crate) fn get(&mut self) -> Option<Sizes> {
        let Some(tables) = self.tables.clone() else { return Some(Vec::new()) };
        if let Some(found) = self.search.as_mut().and_then(|search| search.try_recv().ok()) {
            (self.found, self.search) = (Some(found), None);
        }
        if self.search.is_none() && self.found.as_ref().is_none_or(|(_, end)| *end < Instant::now())
        {
            let ((found_tx, found_rx), start) = (channel(), Instant::now());
            let thread =
                std::thread::Builder::new().name("largest-objects".into()).spawn(move || {
                    // The check of the store reports damaged records.
                    let sizes = search(&tables, || found_tx.is_closed()).unwrap_or_default();
                    drop(
                        found_tx
                            .send((sizes, start + PAUSE_MIN.max(start.elapsed() * PAUSE_FACTOR))),
                    );
                });
            self.search = thread.is_ok().then_some(found_rx);
        }
        self.found.as_ref().map(|(sizes, _)| sizes.clone())
    }
}

/// Ends early if `is_abandoned`, since the open store keeps the data folder locked.
fn search(tables: &WorkerTables, is_abandoned: impl Fn() -> bool) -> Result<Sizes, StoreError> {
    let (store, mut largest) = (tables.store().store, Sizes::new());
    for (class, table) in tables.all() {
        let mut start = Vec::new();
        while !is_abandoned()
            && let page @ [.., (last, _)] = &*store.reader()?.page(&table, OBJECT_KEY, &start)?
        {
            largest.extend(page.iter().map(|(key, record)| {
                let name = String::from_utf8_lossy(&key.slice(OBJECT_KEY.len()..)).into();
                (ObjectName { class: class.clone(), name }, record.value.len() as u64)
            }));
            largest.sort_by_key(|(_, bytes)| Reverse(*bytes));
            largest.truncate(COUNT);
            start = [last, &[0][..]].concat();
        }
    }
    Ok(largest)
}
