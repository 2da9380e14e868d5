use bytes::Bytes;
use concoord_protocol::limits::SEGMENT_BYTES;

use super::layout::{BATCH_HEADER, Start};
use super::*;
use crate::format::durable::{Record, RecordKind};

const FOLDER: Folder = Folder { replica: ReplicaId(0x1234), data: 0xfeed_beef };

/// A simulated disk.
struct Disk {
    writer: WalWriter,
    /// The numbers of the segments, with their bytes.
    segments: Vec<(u64, Vec<u8>)>,
    /// For each batch, its position, its bytes, and the number of records up to its end.
    batches: Vec<(Position, Vec<u8>, usize)>,
    records: Vec<Record>,
}

impl Disk {
    fn new() -> Self {
        Self {
            writer: WalWriter::new(FOLDER, &Log::default()),
            segments: Vec::new(),
            batches: Vec::new(),
            records: Vec::new(),
        }
    }

    /// Starts a segment of the given number of blocks, which is smaller than [`SEGMENT_BYTES`].
    fn begin(&mut self, blocks: usize) {
        self.writer.begin((blocks * BLOCK) as u64);
        self.segments.push((self.writer.segment(), vec![0; blocks * BLOCK]));
    }

    fn write(&mut self, records: &[Record]) {
        if self.writer.needs(records).is_some() {
            let body: usize = records.iter().map(|record| record.payload.len() + 24).sum();
            self.begin(4 + body.div_ceil(BLOCK));
        }
        let carried = self.writer.start_is_due().then(|| self.writer.latest_hard_state()).flatten();
        let mut bytes = Vec::new();
        let at = self.writer.write(records, &mut bytes);
        self.put(at, &bytes);
        self.records.extend(carried.into_iter().chain(records.iter().cloned()));
        self.batches.push((at, bytes, self.records.len()));
    }

    fn put(&mut self, at: Position, bytes: &[u8]) {
        let segment = self.segments.iter_mut().find(|(number, _)| *number == at.segment);
        let offset = usize::try_from(at.offset).unwrap();
        segment.unwrap().1[offset..offset + bytes.len()].copy_from_slice(bytes);
    }

    fn scan(&self) -> Result<Log, ScanError> {
        scan(&self.segments)
    }
}

fn scan(segments: &[(u64, Vec<u8>)]) -> Result<Log, ScanError> {
    let mut scan = Scan::new(FOLDER);
    for (number, bytes) in segments {
        scan.segment(*number, bytes)?;
    }
    Ok(scan.finish())
}

/// A seeded random number generator (`SplitMix64`).
struct SeededRandom(u64);

impl SeededRandom {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((z ^ (z >> 31)) % bound.max(1) as u64).unwrap()
    }
}

fn entry(index: u64, bytes: usize) -> Record {
    let payload = vec![u8::try_from(index % 255).unwrap() + 1; bytes].into();
    Record { kind: RecordKind::Entry, index, term: 1, payload }
}

fn record(kind: RecordKind, index: u64, term: u64) -> Record {
    Record { kind, index, term, payload: Bytes::from_static(&[7; 8]) }
}

/// Writes a random log: records of several kinds and sizes, in several batches and segments.
fn random_log(random: &mut SeededRandom) -> Disk {
    let mut disk = Disk::new();
    let mut index = 0;
    for _ in 0..1 + random.below(8) {
        let mut batch = Vec::new();
        for _ in 0..random.below(4) {
            index += 1;
            batch.push(match random.below(6) {
                0 => record(RecordKind::HardState, index, index),
                1 => record(RecordKind::Alone, index, index),
                _ => entry(index, random.below(2 * BLOCK)),
            });
        }
        disk.write(&batch);
    }
    disk
}

const SEEDS: u64 = 300;

#[test]
fn written_records_are_read_back() {
    for seed in 0..SEEDS {
        let disk = random_log(&mut SeededRandom(seed));
        let log = disk.scan().unwrap();
        assert_eq!(log.records, disk.records, "seed {seed}");
        assert_eq!(log.segments.len(), disk.segments.len());
        assert_eq!(log.end.unwrap().torn, 0);
    }
}

/// Each batch is followed by another one, which proves that it was persisted.
#[test]
fn flipped_bit_in_persisted_batch_is_damage() {
    for seed in 0..40 {
        let mut random = SeededRandom(seed);
        let mut disk = random_log(&mut random);
        disk.write(&[]);
        let (mark, ..) = *disk.batches.last().unwrap();
        for (at, bytes, _) in &disk.batches {
            // No batch follows the mark. If it starts a segment, the first block has no proof
            // either.
            if *at == mark {
                continue;
            }
            for _ in 0..40 {
                let (byte, bit) = (random.below(bytes.len()), random.below(8));
                let mut segments = disk.segments.clone();
                let segment = segments.iter_mut().find(|(number, _)| *number == at.segment);
                segment.unwrap().1[usize::try_from(at.offset).unwrap() + byte] ^= 1 << bit;
                let found = scan(&segments);
                assert!(found.is_err(), "seed {seed}, {at}+{byte}, bit {bit}: {found:?}");
            }
        }
    }
}

/// A crash during the last write leaves any mixture of old and new sectors. The records before it
/// are read, and either all or none of the last batch.
#[test]
fn torn_write_loses_only_last_batch() {
    for seed in 0..SEEDS {
        let mut random = SeededRandom(seed);
        let mut disk = random_log(&mut random);
        let (at, bytes, records) = disk.batches.pop().unwrap();
        let persisted = disk.batches.last().map_or(0, |(.., records)| *records);
        let mut torn = bytes.clone();
        for sector in torn.chunks_mut(512) {
            match random.below(3) {
                0 => sector.fill(0),
                1 => sector
                    .iter_mut()
                    .for_each(|byte| *byte = byte.wrapping_add(random.below(2) as u8)),
                _ => {}
            }
        }
        disk.put(at, &torn);
        let log = disk.scan().unwrap();
        let whole = torn == bytes;
        let found = log.records.len();
        assert!(
            found == persisted || whole && found == records,
            "seed {seed}: {found} of {records}"
        );
        assert_eq!(log.records, disk.records[..found]);
        assert_continues(disk, &log, seed);
    }
}

/// Continues the log after a crash, and asserts that the torn tail is never read as records.
fn assert_continues(mut disk: Disk, log: &Log, seed: u64) {
    let void: Vec<_> = log.void.iter().map(|void| void.segment).collect();
    disk.segments.retain(|(number, _)| !void.contains(number));
    disk.records.truncate(log.records.len());
    disk.writer = WalWriter::new(FOLDER, log);
    disk.write(&[entry(1000, 10)]);
    disk.write(&[entry(1001, 10)]);
    assert_eq!(disk.scan().unwrap().records, disk.records, "seed {seed}");
}

/// A crash persists only the first block of a segment, not the first batch, which repeats the hard
/// state. The previous segment must not be deleted before another first batch was persisted.
#[test]
fn hard_state_survives_crash_while_segment_is_started() {
    let mut disk = Disk::new();
    disk.begin(4);
    disk.write(&[record(RecordKind::HardState, 1, 1)]);
    disk.begin(8);
    disk.write(&[entry(1, 10)]);
    let (at, bytes, _) = disk.batches.pop().unwrap();
    disk.put(at, &[&bytes[..BLOCK], &vec![0; bytes.len() - BLOCK]].concat());
    disk.records.truncate(1);

    let log = disk.scan().unwrap();
    assert_eq!(log.void.iter().map(|void| void.segment).collect::<Vec<_>>(), [2]);
    disk.segments.pop();
    disk.writer = WalWriter::new(FOLDER, &log);
    assert_eq!(disk.writer.cut(5), [0; 0]);
    disk.begin(8);
    disk.write(&[entry(1, 10)]);
    assert_eq!(disk.writer.cut(5), [1]);
    disk.segments.remove(0);
    assert_eq!(disk.scan().unwrap().records, [record(RecordKind::HardState, 1, 1), entry(1, 10)]);
    disk.segments[0].1[BLOCK] ^= 1;
    assert!(
        matches!(disk.scan(), Err(ScanError::Damaged { .. })),
        "it was persisted, since 1 was deleted"
    );
}

#[test]
fn log_continues_in_new_segment_after_torn_tail() {
    let mut disk = Disk::new();
    disk.begin(16);
    disk.write(&[entry(1, 10)]);
    disk.write(&[entry(2, 5000)]);
    let (torn, ..) = disk.batches[1];
    disk.segments[0].1[usize::try_from(torn.offset).unwrap() + BLOCK] ^= 1;
    let log = disk.scan().unwrap();
    assert_eq!(log.records, [entry(1, 10)]);
    assert_eq!(log.end.unwrap().at, torn);
    assert!(log.end.unwrap().torn > BLOCK as u64);

    disk.writer = WalWriter::new(FOLDER, &log);
    let next = disk.writer.needs(&[]).unwrap();
    assert_eq!(next, Next { segment: 2, bytes: SEGMENT_BYTES });
    disk.write(&[entry(2, 20)]);
    // Even if the bit flips back and the batch is valid again, its records are ignored.
    disk.segments[0].1[usize::try_from(torn.offset).unwrap() + BLOCK] ^= 1;
    assert_eq!(disk.scan().unwrap().records, [entry(1, 10), entry(2, 20)]);
}

#[test]
fn log_without_torn_tail_continues_in_same_segment() {
    let mut disk = Disk::new();
    disk.begin(16);
    disk.write(&[entry(1, 10)]);
    let log = disk.scan().unwrap();
    disk.writer = WalWriter::new(FOLDER, &log);
    disk.write(&[entry(2, 10)]);
    assert_eq!(disk.segments.len(), 1);
    assert_eq!(disk.scan().unwrap().records, disk.records);
}

#[test]
fn created_segment_without_batches_is_blank() {
    let mut disk = Disk::new();
    disk.write(&[entry(1, 10)]);
    disk.segments.push((2, vec![0; 8 * BLOCK]));
    let log = disk.scan().unwrap();
    assert_eq!(log.void, [Void { segment: 2, size: 8 * BLOCK as u64, blank: true }]);
    assert_eq!(log.records, [entry(1, 10)]);
}

#[test]
fn batches_from_other_positions_and_folders_are_ignored() {
    let mut disk = Disk::new();
    disk.begin(16);
    disk.write(&[entry(1, 10)]);
    disk.write(&[entry(2, 10)]);
    let second = disk.batches[1].1.clone();
    // Copy the second batch to the position of the third.
    let at = Position { segment: 1, offset: 3 * BLOCK as u64 };
    disk.put(at, &second);
    let log = disk.scan().unwrap();
    assert_eq!((log.records.len(), log.end.unwrap().at), (2, at));
    // Copy it to the same position in a segment with another number, and in one of another folder.
    for (folder, number) in [(FOLDER, 2), (Folder { data: 1, ..FOLDER }, 1)] {
        let mut other = Vec::new();
        Start::new(folder, number, 8 * BLOCK as u64, None).write(&mut other);
        other.resize(8 * BLOCK, 0);
        other[BLOCK..2 * BLOCK].copy_from_slice(&disk.batches[0].1[BLOCK..]);
        let mut scan = Scan::new(folder);
        scan.segment(number, &other).unwrap();
        assert_eq!(scan.finish().records, []);
    }
}

/// A client can't forge a batch in the arguments of a call, since it does not know the random
/// number of the folder.
#[test]
fn forged_batch_in_payload_is_ignored() {
    let mut forged = Vec::new();
    let mut other = WalWriter::new(Folder { data: 0, ..FOLDER }, &Log::default());
    other.begin(8 * BLOCK as u64);
    other.write(&[entry(1, 1)], &mut forged);
    let mut disk = Disk::new();
    disk.begin(16);
    let mut payload = vec![0; BLOCK - BATCH_HEADER - 24];
    payload.extend(&forged[BLOCK..]);
    let carrier = Record { payload: payload.into(), ..entry(1, 0) };
    disk.write(&[carrier]);
    disk.segments[0].1[BLOCK] ^= 1;
    assert_eq!(disk.scan().unwrap().records, []);
}

#[test]
fn log_of_zeros_is_empty() {
    let log = scan(&[(1, vec![0; 8 * BLOCK])]).unwrap();
    assert_eq!((log.records.len(), log.end), (0, None));
    assert!(log.void[0].blank);
}

#[test]
fn missing_renamed_short_and_newer_segments_are_refused() {
    let mut disk = Disk::new();
    for index in 1..=3 {
        disk.begin(4);
        disk.write(&[entry(index, 10)]);
    }
    let mut segments = disk.segments.clone();
    segments.remove(1);
    assert_eq!(scan(&segments), Err(ScanError::Missing(2)));

    // A blank segment does not hide that earlier ones are missing.
    let blank = vec![0; 4 * BLOCK];
    assert_eq!(scan(&[(4, blank.clone())]), Err(ScanError::Missing(1)));
    let mut segments = disk.segments.clone();
    segments.push((5, blank));
    assert_eq!(scan(&segments), Err(ScanError::Missing(4)));

    let mut segments = disk.segments.clone();
    segments[2].0 = 4;
    assert_eq!(scan(&segments), Err(ScanError::Foreign(4)));

    let mut segments = disk.segments.clone();
    segments[1].1.truncate(3 * BLOCK);
    assert!(matches!(scan(&segments), Err(ScanError::Damaged { .. })));

    let mut bytes = Vec::new();
    let start = Start::new(FOLDER, 1, BLOCK as u64, None);
    Start { version: 2, ..start }.write(&mut bytes);
    assert_eq!(scan(&[(1, bytes)]), Err(ScanError::Newer { segment: 1, version: 2 }));
}

#[test]
fn batch_missing_before_next_segment_is_damage() {
    let mut disk = Disk::new();
    disk.begin(4);
    disk.write(&[entry(1, 10)]);
    disk.begin(4);
    disk.write(&[entry(2, 10)]);
    disk.segments[0].1[BLOCK..].fill(0);
    let at = Position { segment: 1, offset: BLOCK as u64 };
    assert!(matches!(disk.scan(), Err(ScanError::Damaged { at: found, .. }) if found == at));
}

#[test]
fn reading_random_bytes_does_not_panic() {
    for seed in 0..SEEDS {
        let mut random = SeededRandom(seed);
        let mut disk = random_log(&mut random);
        for (_, bytes) in &mut disk.segments {
            for _ in 0..random.below(4) {
                let from = random.below(bytes.len());
                let to = (from + random.below(2 * BLOCK)).min(bytes.len());
                for byte in &mut bytes[from..to] {
                    *byte = random.below(256) as u8;
                }
            }
        }
        drop(disk.scan());
    }
}

#[test]
fn segments_replaced_by_snapshot_are_returned_in_order() {
    let mut disk = Disk::new();
    for index in 1..=4 {
        disk.begin(4);
        disk.write(&[entry(index, 10)]);
    }
    assert_eq!(disk.writer.cut(0), [0; 0]);
    assert_eq!(disk.writer.cut(2), [1, 2]);
    // The last segment is never returned: the log continues there.
    assert_eq!(disk.writer.cut(9), [3]);
    assert_eq!(disk.writer.cut(9), [0; 0]);
}

#[test]
fn overwritten_entries_do_not_keep_segment() {
    let mut disk = Disk::new();
    disk.begin(4);
    disk.write(&[entry(9, 10)]);
    disk.begin(4);
    disk.write(&[entry(5, 10)]);
    assert_eq!(disk.writer.cut(3), [0; 0]);
    assert_eq!(disk.writer.cut(4), [1]);
}

#[test]
fn restored_log_needs_no_earlier_segments() {
    let mut disk = Disk::new();
    disk.begin(4);
    disk.write(&[entry(9, 10)]);
    disk.begin(4);
    disk.write(&[record(RecordKind::Restored, 20, 2)]);
    assert_eq!(disk.writer.cut(20), [1]);
}

#[test]
fn segment_with_recovery_is_kept_until_snapshot_includes_it() {
    let mut disk = Disk::new();
    disk.begin(4);
    disk.write(&[entry(5, 10), record(RecordKind::Alone, 5, 2)]);
    disk.begin(4);
    disk.write(&[entry(6, 10)]);
    disk.begin(4);
    disk.write(&[entry(7, 10)]);
    // A snapshot at 5 may have been taken before the replica continued alone.
    assert_eq!(disk.writer.cut(5), [0; 0]);
    assert_eq!(disk.writer.cut(6), [1, 2]);
}

#[test]
fn hard_state_is_repeated_in_next_segment() {
    let mut disk = Disk::new();
    let hard_state = record(RecordKind::HardState, 1, 8);
    disk.begin(4);
    disk.write(&[hard_state.clone(), entry(1, 10)]);
    disk.begin(4);
    disk.write(&[entry(2, 10)]);
    assert_eq!(disk.writer.cut(1), [1]);
    disk.segments.remove(0);
    let log = disk.scan().unwrap();
    assert_eq!(log.records, [hard_state, entry(2, 10)]);
    // A restarted writer repeats the hard state, too. `Alone` also changes the hard state.
    disk.writer = WalWriter::new(FOLDER, &log);
    disk.write(&[record(RecordKind::Alone, 2, 9)]);
    disk.begin(4);
    disk.write(&[]);
    let last = disk.scan().unwrap().records.pop().unwrap();
    let latest_hard_state = Bytes::from_static(&[0; 8]);
    assert_eq!(
        last,
        Record { kind: RecordKind::HardState, index: 2, term: 9, payload: latest_hard_state }
    );
}

#[test]
fn scan_reports_mark_at_end_of_log() {
    let mut disk = Disk::new();
    disk.write(&[entry(1, 10)]);
    assert!(!disk.scan().unwrap().end.unwrap().marked);
    disk.write(&[]);
    assert!(disk.scan().unwrap().end.unwrap().marked);
}

#[test]
fn large_batch_gets_larger_segment() {
    let mut disk = Disk::new();
    let large = entry(1, usize::try_from(SEGMENT_BYTES).unwrap());
    let next = disk.writer.needs(std::slice::from_ref(&large)).unwrap();
    assert!(next.bytes > SEGMENT_BYTES);
    disk.writer.begin(next.bytes);
    disk.segments.push((1, vec![0; usize::try_from(next.bytes).unwrap()]));
    disk.write(std::slice::from_ref(&large));
    assert_eq!(disk.scan().unwrap().records, [large]);
}

/// Data folders of users contain version 1, so its encoding must not change.
#[test]
fn encoding_of_version_1_is_stable() {
    let mut disk = Disk::new();
    disk.begin(3);
    disk.write(&[entry(1, 2), record(RecordKind::HardState, 1, 2)]);
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let bytes = &disk.segments[0].1;
    assert_eq!(
        hex(&bytes[..64]),
        "434352444c4f470a01000000dcdb20693412000000000000efbeedfe00000000\
         0100000000000000003000000000000000000000000000000000000000000000"
    );
    assert_eq!(
        hex(&bytes[BLOCK..BLOCK + 74]),
        "627463681c25c6283a0000000b756c72\
         0200000001000000010000000000000001000000000000000202\
         080000000200000001000000000000000200000000000000\
         0707070707070707"
    );
    assert!(bytes[64..BLOCK].iter().chain(&bytes[BLOCK + 74..]).all(|byte| *byte == 0));
}

/// The first crash interrupts the start of a segment, the second one happens before the next write.
#[test]
fn hard_state_survives_two_crashes_while_segment_is_started() {
    let mut disk = Disk::new();
    disk.begin(4);
    disk.write(&[record(RecordKind::HardState, 1, 9), entry(1, 10)]);
    disk.begin(4);
    let mut bytes = Vec::new();
    let at = disk.writer.write(&[entry(2, 10)], &mut bytes);
    disk.put(at, &bytes[..BLOCK]);
    let log = disk.scan().unwrap();
    let gone = WalWriter::new(FOLDER, &log).cut(1);
    disk.segments.retain(|(number, _)| !gone.contains(number));
    let log = disk.scan().unwrap();
    assert!(log.records.iter().any(|record| record.kind == RecordKind::HardState), "{log:?}");
}
