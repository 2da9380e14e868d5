//! Snapshot files, damaged or from an untrusted source.

use bytes::Bytes;
use concoord_core::format::durable::Snapshot;
use concoord_core::format::snapshot_file::{read, read_metadata, write};
use concoord_protocol::message::SnapshotMetadata;
use concoord_protocol::view::ClusterId;

use super::input::Input;

/// Any bytes are read without a panic. A written file is read as it was, and refused after any
/// damage.
pub fn run(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    if input.below(2) == 0 {
        let file = input.rest();
        drop(read_metadata(&mut &*file));
        if let Ok((metadata, snapshot)) = read(&mut &*file, file.len() as u64) {
            assert!(snapshot.size() < file.len(), "it holds no more than the file");
            let mut again = Vec::new();
            write(&metadata, &snapshot, &mut again).expect("memory takes all bytes");
            let back = read(&mut &*again, again.len() as u64).expect("it was just written");
            assert_eq!(back, (metadata, snapshot));
        }
    } else {
        written(&mut input);
    }
}

fn written(input: &mut Input<'_>) {
    let cluster = [None, Some(ClusterId(input.number()))][input.below(2)];
    let class = "x".repeat(input.below(300));
    let (recovery_epoch, written_ms) = (input.any_number(), input.any_number());
    let metadata = SnapshotMetadata { class, cluster, recovery_epoch, written_ms };
    let state = Bytes::from(vec![input.byte(); input.below(5000)]);
    let object = [None, Some(Bytes::from(vec![input.byte(); input.below(5000)]))];
    let [none, some] = object;
    let object = if input.below(2) == 0 { none } else { some };
    let snapshot = Snapshot {
        index: input.any_number(),
        term: input.any_number(),
        state,
        content: object.into(),
    };
    let mut file = Vec::new();
    write(&metadata, &snapshot, &mut file).expect("memory takes all bytes");
    let whole = file.clone();
    match input.below(4) {
        0 => {}
        1 => file.truncate(input.below(file.len())),
        2 => file.push(input.byte()),
        _ => {
            let at = input.below(file.len());
            file[at..].iter_mut().take(4).for_each(|byte| *byte ^= input.byte());
        }
    }
    let back = read(&mut &*file, file.len() as u64);
    if file == whole {
        assert_eq!(read_metadata(&mut &*file).expect("it is whole"), metadata);
        assert_eq!(back.expect("it is whole"), (metadata, snapshot));
    } else {
        back.expect_err("it is damaged");
    }
}
