//! Checks that all replicas produce the same history, and takes the notes of a simulated worker.
//!
//! One node keeps no history. So the comparisons of digests show that it changes no result.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use concoord_protocol::call::SessionId;
use concoord_protocol::history::{
    Act, Batch, Kind, Note, Position, Record, append_part, encode, split,
};
use concoord_protocol::message::{HostedCall, StepProgress};
use concoord_protocol::view::ClusterId;

use super::World;

/// The port of the node without a history.
pub(super) const UNRECORDED_PORT: u16 = 14_003;

/// What the replicas of each cluster have produced so far.
pub(super) type Histories = BTreeMap<ClusterId, Produced>;

#[derive(Default)]
pub(super) struct Produced {
    records: BTreeMap<Position, Bytes>,
    /// The ranges that each incarnation of a node has covered, in order.
    ranges: BTreeMap<(usize, u64), Vec<Range<Position>>>,
    /// No replica has told a reader a position from here on.
    settled: Option<Position>,
    /// The position of each call, by its session and its number.
    calls: BTreeMap<(SessionId, u64), Position>,
}

impl World {
    /// Checks that a batch has exactly the records that other replicas have in its range.
    pub(super) fn check_batch(&mut self, node: usize, cluster: ClusterId, batch: &Batch) {
        let (range, process) = (batch.from..batch.until, (node, self.nodes[node].incarnation));
        self.trace(node, || {
            format!("history of {range:?}: {} records", split(&batch.records).count())
        });
        let known = self.histories.entry(cluster).or_default();
        let replica = self.nodes[node].replica.as_ref();
        let mut events = Vec::new();
        let (mut own, mut last) = (0, None);
        for bytes in split(&batch.records) {
            let record @ Record { position, act, .. } = Record::decode(bytes).unwrap();
            assert!(range.contains(&position) && last.replace(position) < Some(position));
            own += 1;
            if let Some(other) = known.records.get(&position) {
                let other = certain(Record::decode(other).unwrap());
                assert_eq!(certain(record), other, "the history of node {node} differs");
                let is_replay = known.ranges.iter().any(|((of, _), ranges)| {
                    *of == node && ranges.iter().any(|it| it.contains(&position))
                });
                events.push(if is_replay { "record replayed" } else { "record compared" });
                continue;
            }
            // A replica that continues alone may lack empty entries at the end of the others' log.
            let is_open = known.settled.is_none_or(|settled| settled <= position);
            let view = || replica?.status_without_digest().view;
            for (other, ranges) in &known.ranges {
                if ranges.iter().any(|it| it.contains(&position)) {
                    let is_alone =
                        view().is_some_and(|it| self.checks.has_earlier_epoch(*other, &it));
                    assert!(
                        is_open && is_alone,
                        "histories differ: only node {node} has {record:?}"
                    );
                    events.push("record in the place of an empty entry");
                }
            }
            known.records.insert(position, batch.records.slice_ref(bytes));
            // The calls of a transaction share its number.
            if let (Kind::Call, Some(caller), None) = (act.kind, act.caller, record.parent) {
                let first = known.calls.insert((caller.session, caller.sequence), position);
                assert_eq!(first, None, "{record:?} is recorded again");
            }
        }
        let all = known.records.range(range.clone()).count();
        assert_eq!(own, all, "histories differ: node {node} lacks records of {range:?}");
        let settled = replica.map(|it| it.history_settled().min(range.end));
        known.settled = known.settled.max(settled);
        let ranges = known.ranges.entry(process).or_default();
        match ranges.last_mut() {
            Some(last) if last.end == range.start => last.end = range.end,
            last => {
                assert!(last.is_none_or(|last| last.end < range.start), "{range:?} comes again");
                ranges.push(range);
            }
        }
        events.into_iter().for_each(|event| self.record(event));
    }
}

/// Returns a record without what a replica may not know after it has loaded a state.
fn certain(mut record: Record<'_>) -> Record<'_> {
    if matches!(record.act.kind, Kind::WaitEnd | Kind::Timeout) {
        record.act.method = "";
    }
    record
}

/// Returns notes for some steps: a timer before the step, and an inner call.
pub(super) fn notes_of(call: &HostedCall) -> Option<StepProgress> {
    (call.wants_notes && call.first_token.is_multiple_of(3)).then(|| {
        let name = call.first_token.to_string();
        let act = |depth, kind| Note::Act(depth, Act { kind, name: &name, ..Act::default() });
        let own = Note::Own { hides_arguments: true, hides_outcome: false };
        let mut bytes = Vec::new();
        for note in [act(0, Kind::Timer), own, act(1, Kind::InnerCall)] {
            append_part(&mut bytes, |to| encode(&note, to));
        }
        StepProgress::Noted(call.number, bytes.into())
    })
}
