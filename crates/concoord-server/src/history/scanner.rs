//! Finds the records of one page.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use concoord_auth::{NamedClass, Right, Rights};
use concoord_core::format::history_block::{FilterKey, Index};
use concoord_protocol::classes::Interfaces;
use concoord_protocol::history::{Act, Position, Record, split};
use concoord_protocol::history_query::{PAGE_RECORDS_MAX, Page, Query, following, previous};
use concoord_protocol::operation::Operation;
use tokio::sync::oneshot;

use super::segments::{Block, Segment, complete_part};

/// A page of a query's results ends after this many blocks were read for it, or when it has
/// [`PAGE_BYTES_MAX`] bytes.
const PAGE_BLOCKS_MAX: usize = 256;
const PAGE_BYTES_MAX: usize = 512 << 10;

/// A query, and what the replica knows about its classes and its client.
#[derive(Default)]
pub(super) struct Selection {
    /// Its class has the present dotted name.
    pub(super) query: Query,
    /// The classes of the cluster, with their former names.
    pub(super) classes: Interfaces,
    /// `None` if the client may read all records.
    pub(super) rights: Option<Rights>,
}

impl Selection {
    /// Returns the present name of a class, and then its former ones.
    fn names<'a>(&'a self, class: &'a str) -> impl Iterator<Item = &'a str> {
        std::iter::once(class).chain(self.classes.former_names(class))
    }

    /// Returns lists of keys. A block is of interest if it has a key of each list.
    fn keys(&self) -> Vec<Vec<FilterKey>> {
        let Query { class, name, token, .. } = &self.query;
        let of_object = |class: FilterKey| name.as_ref().map_or(class, |name| class.object(name));
        let objects =
            class.as_ref().map(|it| self.names(it).map(FilterKey::class).map(of_object).collect());
        objects
            .into_iter()
            .chain(token.as_ref().map(|token| vec![FilterKey::token(token)]))
            .collect()
    }

    fn positions(&self) -> Range<Position> {
        let end = Position { index: u64::MAX, number: u32::MAX };
        self.query.after.map(following).unwrap_or_default()..self.query.before.unwrap_or(end)
    }

    fn times(&self) -> Range<u64> {
        self.query.since_ms.unwrap_or_default()..self.query.until_ms.unwrap_or(u64::MAX)
    }

    /// Returns whether a block can contain records for the query: both its range of positions and
    /// its range of times must overlap the query's ranges.
    fn overlaps(&self, index: &Index) -> bool {
        let (positions, times) = (self.positions(), self.times());
        index.until > positions.start
            && index.from < positions.end
            && index.last_ms >= times.start
            && index.first_ms < times.end
    }

    /// Returns the record with the present name of its class, if the client wants and may read it.
    fn select<'a>(&'a self, record: Record<'a>) -> Option<Record<'a>> {
        let Query { class: wanted, name, token, .. } = &self.query;
        let Record { act, .. } = record;
        if name.as_ref().is_some_and(|name| name != act.name) {
            return None;
        }
        let class = self.classes.renamed.get(act.class).map_or(act.class, String::as_str);
        let allows = |rights: &Rights| {
            let method = Operation::ReadHistory.method();
            // An upgrade or a whole transaction belongs to no object.
            !class.is_empty()
                && self.names(class).any(|dotted| {
                    let has_short_name = self.classes.has_short_name(dotted);
                    let class = NamedClass { dotted, has_short_name };
                    rights.allows(Right::Admin, class, act.name, method)
                })
        };
        let is_selected = wanted.as_ref().is_none_or(|wanted| wanted == class)
            && self.positions().contains(&record.position)
            && self.times().contains(&record.time_ms)
            && token.as_ref().is_none_or(|it| act.caller.and_then(|it| it.token()) == Some(it))
            && self.rights.as_ref().is_none_or(allows);
        is_selected.then_some(Record { act: Act { class, ..act }, ..record })
    }
}

/// Keeps the positions of a page below `end`, unless its reader has passed that already. No record may
/// follow `end`.
pub(super) fn stop_before(end: Position, after: Option<Position>, page: &mut Page) {
    // Otherwise the reader would get the same gap again.
    if page.is_lost {
        return;
    }
    let last = previous(end).max(after.unwrap_or_default());
    page.latest = page.latest.min(last);
    page.next = page.next.map(|next| next.min(last));
}

/// The work for one page.
pub(super) struct Scan {
    pub(super) selection: Selection,
    pub(super) segments: Vec<Arc<Segment>>,
    pub(super) reply: oneshot::Sender<Page>,
}

impl Scan {
    pub(super) fn answer(self) {
        if !self.reply.is_closed() {
            let page = self.page();
            drop(self.reply.send(page));
        }
    }

    fn page(&self) -> Page {
        let last = self.blocks().next_back().expect("there is an open block").1;
        let latest = previous(last.index.until);
        let mut records = Vec::new();
        let (next, is_lost) = if let Some(after) = self.selection.query.after {
            let next = self.collect(self.blocks(), &mut records).break_value().unwrap_or(latest);
            let mut gaps = self.gaps(after).into_iter().filter(|gap| *gap <= next).peekable();
            // A position beyond the end is one of another cluster.
            let is_lost = gaps.next_if(|gap| *gap <= following(after)).is_some() || after > latest;
            // The page ends at any other gap, and the next one reports it.
            let next = gaps.next().map_or(next, |gap| {
                drop_from(gap, &mut records);
                previous(gap)
            });
            (Some(next), is_lost)
        } else {
            (self.collect(self.blocks().rev(), &mut records).break_value(), false)
        };
        let (complete_from, complete_since_ms) = complete_part(&self.segments);
        let encoded_records = records.into();
        Page {
            encoded_records,
            next,
            latest,
            is_lost,
            kept_from: self.kept_from().unwrap_or(complete_from),
            complete_from,
            complete_since_ms,
            ..Page::default()
        }
    }

    fn kept_from(&self) -> Option<Position> {
        let (start, start_ms) = (self.selection.positions().start, self.selection.times().start);
        let mut kept = self.blocks().filter(|(_, it)| it.is_intact()).map(|(_, it)| &it.index);
        let first =
            kept.find(|it| it.records_bytes > 0 && it.until > start && it.last_ms >= start_ms);
        first.map(|it| it.from.max(start))
    }

    fn blocks(&self) -> impl DoubleEndedIterator<Item = (&Segment, &Block)> {
        self.segments.iter().flat_map(|it| it.blocks.iter().map(move |block| (&**it, &**block)))
    }

    /// Appends the selected records of these blocks. At a limit, it returns where to continue.
    fn collect<'a>(
        &self,
        blocks: impl Iterator<Item = (&'a Segment, &'a Block)>,
        to: &mut Vec<u8>,
    ) -> ControlFlow<Position> {
        let Self { selection, .. } = self;
        let is_forward = selection.query.after.is_some();
        let mut room = selection.query.limit.unwrap_or(usize::MAX).clamp(1, PAGE_RECORDS_MAX);
        let keys = selection.keys();
        let wanted = blocks.filter(|(_, Block { index, .. })| {
            selection.overlaps(index)
                && keys.iter().all(|any| any.iter().any(|key| index.may_have(*key)))
        });
        for (count, (segment, block)) in wanted.enumerate() {
            if count == PAGE_BLOCKS_MAX {
                let Index { from, until, .. } = block.index;
                return ControlFlow::Break(if is_forward { previous(from) } else { until });
            }
            let Some(bytes) = segment.read(block) else { continue };
            let records = split(&bytes).filter_map(Record::decode);
            let mut records: Vec<_> = records.filter_map(|it| selection.select(it)).collect();
            if !is_forward {
                records.reverse();
            }
            for record in records {
                record.append_to(to);
                room -= 1;
                if room == 0 || to.len() >= PAGE_BYTES_MAX {
                    return ControlFlow::Break(record.position);
                }
            }
        }
        ControlFlow::Continue(())
    }

    /// Returns the start of each gap in the history that may have had records for the query. If the
    /// query starts before all positions, only gaps after the start of the first block count.
    fn gaps(&self, after: Position) -> Vec<Position> {
        let (positions, times) = (self.selection.positions(), self.selection.times());
        let first = self.blocks().next().filter(|_| after == Position::default());
        let mut end = first.map(|(_, block)| block.index.from).unwrap_or_default();
        let (mut gaps, mut last_ms) = (Vec::new(), 0);
        for (_, Block { index, .. }) in self.blocks().filter(|(_, block)| block.is_intact()) {
            let is_missed = end.max(positions.start) < index.from.min(positions.end);
            if is_missed && index.first_ms >= times.start && last_ms < times.end {
                gaps.push(end);
            }
            end = index.until;
            // An empty block only knows when it was written.
            if index.records_bytes > 0 {
                last_ms = index.last_ms;
            }
        }
        gaps
    }
}

/// Removes the records from a position on.
pub(super) fn drop_from(end: Position, records: &mut Vec<u8>) {
    let all = std::mem::take(records);
    for record in split(&all).filter_map(Record::decode).filter(|it| it.position < end) {
        record.append_to(records);
    }
}
