use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use concoord_auth::{Right, Rights};
use concoord_protocol::call::{CallId, EncodedOrigin, ObjectName, Origin};
use concoord_protocol::classes::Interfaces;
use concoord_protocol::history::{Act, Batch, Caller, Kept, Position, Record};
use concoord_protocol::history_query::{Page, Query};
use concoord_protocol::retention::Erasure;

use super::handle::History;
use super::scanner::{Selection, stop_before};

const LIMIT: u64 = 1 << 20;

fn start(folder: Option<&Path>) -> History {
    History::start(folder.map(|it| it.join("history")), Some(LIMIT), None, ()).unwrap().unwrap()
}

fn position(index: u64) -> Position {
    Position { index, number: 0 }
}

/// Appends one record for each entry. Its time and the name of its object are the index.
fn append(history: &History, entries: Range<u64>) {
    let origins = ["even", "odd"].map(|name| {
        EncodedOrigin::new(&Origin { client_name: Some(name.into()), ..Origin::default() })
    });
    for index in entries {
        let name = index.to_string();
        let origin = &origins[index as usize % 2];
        let act = Act {
            class: if index < 100 { "old.Name" } else { "new.Name" },
            name: &name,
            caller: Some(Caller::new(CallId::default(), origin.as_bytes())),
            arguments: Kept::Whole(&[0; 100]),
            ..Act::default()
        };
        let mut records = Vec::new();
        Record { position: position(index), time_ms: index, parent: None, act }
            .append_to(&mut records);
        let (from, until) = (position(index), position(index + 1));
        history.append(&Batch { from, until, records: records.into() });
    }
}

/// Returns the entries of all records for a query, and its last page with `is_lost` of any page.
async fn read_as(history: &History, mut query: Query, rights: Option<Rights>) -> (Vec<u64>, Page) {
    let (mut entries, mut is_lost) = (Vec::new(), false);
    loop {
        let renamed = [("old.Name".into(), "new.Name".into())].into();
        let classes = Interfaces { renamed, ..Interfaces::default() };
        let selection = Selection { query: query.clone(), classes, rights: rights.clone() };
        let page = history.read(selection).await.unwrap();
        assert!(page.records().all(|it| it.act.class == "new.Name"));
        entries.extend(page.records().map(|it| it.position.index));
        is_lost |= page.is_lost;
        if !query.advance(&page) {
            return (entries, Page { is_lost, ..page });
        }
    }
}

async fn read(history: &History, query: Query) -> (Vec<u64>, Page) {
    read_as(history, query, None).await
}

fn after(index: u64) -> Query {
    Query { after: Some(position(index)), ..Query::default() }
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(folder.join("history")).unwrap();
    let mut files: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    files.sort_by_key(|path| path.file_name().unwrap().to_str().unwrap().parse::<u64>().unwrap());
    files
}

fn change(file: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(file).unwrap();
    change(&mut bytes);
    fs::write(file, bytes).unwrap();
}

fn all(entries: Range<u64>) -> Vec<u64> {
    entries.collect()
}

#[tokio::test]
async fn starts_of_a_folder_share_a_file_also_after_a_torn_write() {
    let folder = tempfile::tempdir().unwrap();
    for first in [1, 11, 21] {
        let (running, ended) = std::sync::mpsc::channel::<()>();
        let path = Some(folder.path().join("history"));
        let history = History::start(path, Some(LIMIT), None, running).unwrap().unwrap();
        history.continue_last_file();
        append(&history, first..first + 10);
        history.stop();
        ended.recv().expect_err("the thread ends without a message");
        let [file] = &files(folder.path())[..] else { panic!("{:?}", files(folder.path())) };
        change(file, |bytes| bytes.extend_from_slice(b"hst1 and no more"));
    }
    let (entries, page) = read(&start(Some(folder.path())), after(0)).await;
    assert_eq!(entries, all(1..31));
    assert!(!page.is_lost);
}

#[tokio::test]
async fn queries_select_by_object_class_token_time_and_position() {
    let history = start(None);
    append(&history, 1..3000);
    let text = |text: &str| Some(text.to_owned());
    let class = Query { class: text("new.Name"), limit: Some(700), ..Query::default() };
    let newest_first: Vec<_> = (1..3000).rev().collect();
    for (query, expected) in [
        (class.clone(), newest_first),
        (Query { after: Some(Position::default()), ..class.clone() }, all(1..3000)),
        (Query { name: text("7"), ..class.clone() }, vec![7]),
        (Query { name: text("2999"), ..class.clone() }, vec![2999]),
        (Query { class: text("other.Name"), ..class.clone() }, vec![]),
        (
            Query { token: text("odd"), since_ms: Some(2995), ..class.clone() },
            vec![2999, 2997, 2995],
        ),
        (Query { since_ms: Some(500), until_ms: Some(900), ..after(0) }, all(500..900)),
        (Query { before: Some(position(3)), ..class.clone() }, vec![2, 1]),
        (class.at(position(1500)), vec![1500]),
    ] {
        let (entries, page) = read(&history, query.clone()).await;
        assert_eq!(entries, expected, "{query:?}");
        assert_eq!(
            (page.is_lost, page.complete_from, page.complete_since_ms),
            (false, position(1), 1)
        );
    }
}

#[tokio::test]
async fn client_sees_only_objects_for_which_it_is_admin_under_any_name_of_the_class() {
    let history = start(None);
    append(&history, 1..300);
    let rights = [(Right::Admin, "old.Name/25*"), (Right::Call, "*"), (Right::Admin, "7.other")];
    let rights = rights
        .into_iter()
        .fold(Rights::default(), |all, (right, pattern)| all.with(right, pattern.parse().unwrap()));
    let (entries, _) = read_as(&history, after(0), Some(rights)).await;
    assert_eq!(entries, [vec![25], all(250..260)].concat());
}

#[tokio::test]
async fn history_stays_within_its_limit_while_ten_times_as_much_is_written() {
    let folder = tempfile::tempdir().unwrap();
    for folder in [None, Some(folder.path())] {
        let history = start(folder);
        // Each record has more than 128 bytes.
        let (step, end) = (2048, 1 + 10 * LIMIT / 128);
        for first in (1..end).step_by(step) {
            append(&history, first..first + step as u64);
            read(&history, Query::default().at(position(first))).await;
            let sizes =
                folder.into_iter().flat_map(files).map(|it| fs::metadata(it).unwrap().len());
            let on_disk: u64 = sizes.map(|size| size.next_multiple_of(4096)).sum();
            let bytes = history.usage().bytes;
            assert!(on_disk <= bytes && bytes <= LIMIT, "{on_disk} on disk, {bytes} in all");
        }
        let (entries, page) = read(&history, after(1)).await;
        assert!(page.is_lost, "the first records are deleted");
        assert_eq!(entries, all(page.complete_from.index..end));
        assert!(entries.len() as u64 * 140 > LIMIT * 3 / 4, "only {} are kept", entries.len());
        assert_eq!(history.usage().complete_since_ms, page.complete_from.index);
    }
}

#[tokio::test]
async fn torn_end_is_restored_from_the_log_without_duplicates() {
    for cut in [1, 200, 20_000] {
        let folder = tempfile::tempdir().unwrap();
        let history = start(Some(folder.path()));
        append(&history, 1..1300);
        history.stop();
        // A power loss may leave zeros in place of what was not synced.
        change(files(folder.path()).last().unwrap(), |bytes| {
            bytes.iter_mut().rev().take(cut).for_each(|byte| *byte ^= 1);
        });
        let history = start(Some(folder.path()));
        append(&history, 500..2000);
        let (entries, page) = read(&history, after(0)).await;
        assert_eq!((entries, page.is_lost, page.complete_from), (all(1..2000), false, position(1)));
    }
}

#[tokio::test]
async fn gap_is_reported_also_after_a_restart_and_older_records_stay() {
    let folder = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let history = start(Some(folder.path()));
        append(&history, 1..10);
        append(&history, 20..30);
        let (entries, page) = read(&history, after(5)).await;
        assert_eq!(entries, [all(6..10), all(20..30)].concat());
        assert_eq!(
            (page.is_lost, page.complete_from, page.complete_since_ms),
            (true, position(20), 20)
        );
        assert!(!read(&history, after(20)).await.1.is_lost);
        assert!(read(&history, after(40)).await.1.is_lost, "this position is of another cluster");
        history.stop();
    }
}

#[tokio::test]
async fn any_damage_shows_as_a_gap() {
    // In a header, in a filter, and in records.
    for at in [20, 70, 5000] {
        let folder = tempfile::tempdir().unwrap();
        let history = start(Some(folder.path()));
        append(&history, 1..3000);
        history.stop();
        change(&files(folder.path())[1], |bytes| bytes[at] ^= 1);
        let history = start(Some(folder.path()));
        append(&history, 3000..3001);
        let (entries, page) = read(&history, after(0)).await;
        let complete = all(page.complete_from.index..3001);
        assert!(page.is_lost && entries.ends_with(&complete), "byte {at}");
        assert!(entries.starts_with(&all(1..100)) && entries.len() < 3000 && complete.len() > 1000);
    }
}

#[tokio::test]
async fn folder_that_cannot_be_written_only_loses_records() {
    let folder = tempfile::tempdir().unwrap();
    let blocker = folder.path().join("history");
    fs::write(&blocker, "").unwrap();
    let history = start(Some(folder.path()));
    append(&history, 1..1000);
    assert!(read(&history, after(1)).await.1.is_lost && history.usage().failures > 0);
    fs::remove_file(blocker).unwrap();
    append(&history, 1000..2000);
    let (entries, page) = read(&history, after(1000)).await;
    assert_eq!((entries, page.is_lost), (all(1001..2000), false));
}

#[test]
fn no_folder_is_created_before_the_first_record() {
    let folder = tempfile::tempdir().unwrap();
    let history = start(Some(folder.path()));
    for index in [0, 5] {
        let (from, until) = (position(index), position(index + 1));
        history.append(&Batch { from, until, ..Batch::default() });
    }
    history.stop();
    assert!(!folder.path().join("history").exists());
}

#[tokio::test]
async fn gap_counts_only_within_the_times_of_the_query() {
    let history = start(None);
    append(&history, 1..10);
    append(&history, 20..30);
    for (since, until, is_lost) in [(15, 40, true), (5, 15, true), (2, 8, false), (21, 40, false)] {
        let query = Query { since_ms: Some(since), until_ms: Some(until), ..after(0) };
        assert_eq!(read(&history, query).await.1.is_lost, is_lost, "{since}..{until}");
    }
}

#[tokio::test]
async fn page_ends_at_a_gap_and_the_next_one_reports_it() {
    let history = start(None);
    // A joining replica begins with this range, which is no gap.
    history.append(&Batch { until: position(1), ..Batch::default() });
    for entries in [5..10, 20..30, 40..50] {
        append(&history, entries);
    }
    let mut query = after(0);
    for (entries, is_lost) in [(5..10, false), (20..30, true), (40..50, true)] {
        let selection = Selection { query: query.clone(), ..Selection::default() };
        let page = history.read(selection).await.unwrap();
        let found: Vec<_> = page.records().map(|it| it.position.index).collect();
        assert_eq!(query.advance(&page), entries.end < 50);
        assert_eq!((found, page.is_lost), (all(entries), is_lost));
    }
}

#[tokio::test]
async fn file_that_cannot_be_opened_is_kept_for_a_later_start() {
    let folder = tempfile::tempdir().unwrap();
    let history = start(Some(folder.path()));
    append(&history, 1..3000);
    history.stop();
    // Nobody can open a link to itself, not even root.
    let (file, aside) = (files(folder.path()).remove(1), folder.path().join("aside"));
    fs::rename(&file, &aside).unwrap();
    std::os::unix::fs::symlink(&file, &file).unwrap();
    for is_lost in [true, false] {
        let history = start(Some(folder.path()));
        append(&history, 2999..3000);
        let (entries, page) = read(&history, after(0)).await;
        assert_eq!((entries == all(1..3000), page.is_lost), (!is_lost, is_lost));
        history.stop();
        if is_lost {
            assert!(file.is_symlink());
            fs::rename(&aside, &file).unwrap();
        }
    }
}

#[tokio::test]
async fn slow_clock_claims_no_time_of_deleted_records() {
    let (history, ahead) = (start(None), crate::date::wall_ms() + 3_600_000);
    append(&history, ahead..ahead + 2 * LIMIT / 128);
    let (entries, page) = read(&history, after(0)).await;
    assert!(entries[0] > ahead && page.complete_since_ms + 1 >= entries[0]);
}

#[tokio::test]
async fn replica_that_continues_alone_replaces_the_records_of_lost_entries() {
    let folder = tempfile::tempdir().unwrap();
    let history = start(Some(folder.path()));
    append(&history, 1..3000);
    history.stop();
    for must_rewind in [true, false] {
        let history = start(Some(folder.path()));
        append(&history, 900..1001);
        if must_rewind {
            let bytes = || -> u64 {
                let files = fs::read_dir(folder.path().join("history")).unwrap();
                files.map(|it| it.unwrap().metadata().unwrap().len()).sum()
            };
            let before = bytes();
            history.rewind(Position::after_entry(1000));
            assert!(bytes() < before / 2, "a crash at this moment must not keep the records");
        }
        // These entries have no records now.
        history.append(&Batch { from: position(1001), until: position(2000), ..Batch::default() });
        append(&history, 2000..2100);
        let (entries, page) = read(&history, after(0)).await;
        assert_eq!(entries, [all(1..1001), all(2000..2100)].concat());
        assert_eq!((page.is_lost, page.complete_from), (false, position(1)));
        history.stop();
    }
}

#[tokio::test]
async fn page_says_where_the_records_for_its_query_begin() {
    let history = start(None);
    append(&history, 10..100);
    append(&history, 200..300);
    for (query, expected) in [
        (Query::default(), 10),
        (after(150), 200),
        (Query { before: Some(position(50)), ..Query::default() }, 10),
    ] {
        let page = history.read(Selection { query, ..Selection::default() }).await.unwrap();
        assert_eq!((page.kept_from, page.complete_from), (position(expected), position(200)));
    }
    assert_eq!(history.usage().complete_from, position(200));
}

#[test]
fn filter_rarely_claims_another_object() {
    use concoord_core::format::history_block::{FilterKey, OpenBlock};

    let mut block = OpenBlock::new(Position::default(), 0);
    for name in 0..500 {
        let act = Act { class: "a.B", name: &name.to_string(), ..Act::default() };
        block.push(&Record { position: position(1), time_ms: 0, parent: None, act }, &[]);
    }
    let (index, class) = (block.index(), FilterKey::class("a.B"));
    let claimed = (500..100_500).filter(|it| index.may_have(class.object(&it.to_string()))).count();
    assert!(claimed < 200, "{claimed} of 100,000");
}

#[tokio::test]
async fn erasure_covers_written_and_held_records_and_only_a_missed_one_deletes_others() {
    let folder = tempfile::tempdir().unwrap();
    let history = start(Some(folder.path()));
    append(&history, 100..2000);
    history.flush();
    let names = ["150", "1999", "2005", "2050"];
    let objects = names.map(|name| ObjectName { class: "new.Name".into(), name: name.into() });
    history.erase(Erasure { number: 1, until: position(2010), names: Some(objects.into()) });
    history.syncer()();
    append(&history, 2000..2100);
    history.stop();

    let history = start(Some(folder.path()));
    history.erase(Erasure { number: 1, until: position(2100), names: None });
    assert_eq!(read(&history, after(0)).await.0, Vec::from_iter(100..2100));
    let erased =
        Query { class: Some("new.Name".into()), name: Some("(erased)".into()), ..after(0) };
    assert_eq!(read(&history, erased).await.0, [150, 1999, 2005]);

    history.erase(Erasure { number: 2, until: position(3000), names: None });
    assert!(read(&history, after(0)).await.0.is_empty());
}

#[tokio::test]
async fn late_report_of_a_cascade_leaves_a_later_erasure_in_force() {
    let folder = tempfile::tempdir().unwrap();
    let history = start(Some(folder.path()));
    let named = |name: &str| Some(vec![ObjectName { class: "new.Name".into(), name: name.into() }]);
    append(&history, 100..120);
    history.erase(Erasure { number: 1, until: position(200), names: named("150") });
    history.erase(Erasure { number: 2, until: position(120), names: named("150") });
    history.erase(Erasure { number: 3, until: position(120), names: named("110") });
    history.syncer()();
    append(&history, 120..200);
    let erased =
        Query { class: Some("new.Name".into()), name: Some("(erased)".into()), ..after(0) };
    assert_eq!(read(&history, erased).await.0, [110, 150]);
}

#[tokio::test]
async fn reader_gets_the_records_that_another_replica_has_in_the_place_of_an_empty_entry() {
    let elected = start(None);
    append(&elected, 1..4);
    elected.append(&Batch { from: position(4), until: position(5), ..Batch::default() });
    let (_, mut page) = read(&elected, after(2)).await;
    stop_before(position(4), Some(position(2)), &mut page);

    let alone = start(None);
    append(&alone, 1..6);
    let (entries, page) = read(&alone, Query { after: page.next, ..Query::default() }).await;
    assert_eq!(entries, [4, 5]);
    assert!(!page.is_lost);
}
