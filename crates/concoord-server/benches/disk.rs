//! Measures how long the disk takes for a small batch, with different ways to write it, and how
//! much time the log adds.
//!
//! Run it with `cargo bench -p concoord-server --bench disk [FOLDER]`. It only prints figures.
#![expect(
    clippy::print_stdout,
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a benchmark prints, and panics on errors"
)]

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use concoord_core::format::durable::{Persist, Record, RecordKind};
use concoord_server::storage::{FolderOwner, Storage, StorageEvent};
use rustix::fs::OFlags;
use tokio::runtime::Builder;

const BLOCK: usize = 4096;

/// Number of turns of each method. They alternate, so that other load affects all methods equally.
const TURNS: usize = 40;
/// Number of batches in each turn.
const BATCHES: usize = 50;

/// Writes the batch with that number.
type Method = Box<dyn FnMut(usize)>;

fn main() {
    let argument = std::env::args().skip(1).find(|argument| !argument.starts_with('-'));
    let parent = argument.map_or_else(|| PathBuf::from(env!("CARGO_TARGET_TMPDIR")), PathBuf::from);
    let folder = tempfile::tempdir_in(parent).unwrap();
    let raw = |name: &str, zeroed, flags, sync| -> Method {
        let file = file(&folder.path().join(name), zeroed, flags);
        Box::new(move |number| write(&file, number, sync))
    };
    let (none, direct) = (OFlags::empty(), OFlags::DIRECT);
    let mut methods = [
        ("growing file, write + fdatasync", raw("1", false, none, true)),
        ("zeroed file, write + fdatasync", raw("2", true, none, true)),
        ("zeroed file, O_DSYNC", raw("3", true, OFlags::DSYNC, false)),
        ("zeroed file, O_DIRECT + fdatasync", raw("4", true, direct, true)),
        ("zeroed file, O_DIRECT | O_DSYNC", raw("5", true, direct | OFlags::DSYNC, false)),
        ("through the log", through_the_log(&folder.path().join("data"))),
    ];
    let mut times = methods.each_ref().map(|_| Vec::<Duration>::new());
    for turn in 0..TURNS {
        for ((_, method), times) in methods.iter_mut().zip(&mut times) {
            for number in turn * BATCHES..(turn + 1) * BATCHES {
                let start = Instant::now();
                method(number);
                times.push(start.elapsed());
            }
        }
    }
    println!("batches of one block, one after another, µs    p10      p50      p99");
    for ((name, _), times) in methods.iter().zip(&mut times) {
        times.sort();
        let at = |percent: usize| times[times.len() * percent / 100].as_secs_f64() * 1e6;
        println!("{name:<40} {:>8.1} {:>8.1} {:>8.1}", at(10), at(50), at(99));
    }
}

fn file(path: &Path, zeroed: bool, flags: OFlags) -> File {
    let file = OpenOptions::new().write(true).create(true).truncate(true).open(path).unwrap();
    if zeroed {
        file.write_all_at(&vec![0; TURNS * BATCHES * BLOCK], 0).unwrap();
        file.sync_all().unwrap();
    }
    let flags = i32::try_from(flags.bits()).unwrap();
    OpenOptions::new().write(true).custom_flags(flags).open(path).unwrap()
}

fn write(file: &File, number: usize, sync: bool) {
    let mut bytes = vec![0; 2 * BLOCK];
    let start = bytes.as_ptr().align_offset(BLOCK);
    let block = &mut bytes[start..start + BLOCK];
    block.fill(u8::try_from(number % 251).unwrap() + 1);
    file.write_all_at(block, (number * BLOCK) as u64).unwrap();
    if sync {
        file.sync_data().unwrap();
    }
}

/// Writes each batch with [`Storage`] and waits until it is persisted, as a single call does.
fn through_the_log(folder: &Path) -> Method {
    let owner = FolderOwner { class: "a.B".into(), witness: false };
    let (mut storage, _) = Storage::open(folder, owner).unwrap();
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let mut last = 0;
    let mut persist = move || {
        last += 1;
        let payload = Bytes::from_static(&[7; 100]);
        let records = vec![Record { kind: RecordKind::Entry, index: last, term: 1, payload }];
        storage.persist(Persist { number: last, snapshot: None, records });
        assert_eq!(runtime.block_on(storage.next()), StorageEvent::Persisted(last));
    };
    // The first write also prepares the folder. Don't measure this.
    persist();
    std::thread::sleep(Duration::from_millis(500));
    Box::new(move |_| persist())
}
