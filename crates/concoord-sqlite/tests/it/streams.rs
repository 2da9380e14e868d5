//! Exports and imports.

use concoord_store::{Checkpoint, Export, Import, ImportError, Store, View};
use fastrand::Rng;

use crate::support::{Place, change, fill, head, next_checkpoint, read, seeds, verify};

with_each_backend! {
    import_has_the_state_at_the_start_of_the_export,
    export_resumes_at_any_offset,
    stream_of_another_length_is_refused,
    stream_with_any_changed_byte_is_refused,
}

/// Returns a store with two empty tables, a table with random records, and a table with `records`
/// records.
fn source(place: Place, random: &mut Rng, records: u32, bytes: usize) -> Store {
    let store = place.store();
    fill(&store, 0..records, bytes).unwrap();
    let mut checkpoint = next_checkpoint(&store).unwrap();
    checkpoint.tables.extend(["a", "r", "z"].map(|name| (name.into(), Default::default())));
    if records > 10 {
        change(random, checkpoint.changes.of("r"), &mut Default::default());
    }
    store.commit(&checkpoint).unwrap();
    store
}

fn small_stream(place: Place) -> Vec<u8> {
    let store = source(place, &mut Rng::with_seed(1), 3, 5);
    stream(&mut Export::new(head(&store)))
}

fn stream(export: &mut Export) -> Vec<u8> {
    let mut stream = Vec::new();
    while let next = export.read(stream.len() as u64).unwrap()
        && !next.is_empty()
    {
        stream.extend_from_slice(&next);
    }
    assert_eq!(stream.len() as u64, export.size());
    stream
}

fn import(store: &Store, stream: &[u8]) -> Result<View, ImportError> {
    let mut import = Import::new(store.clone());
    import.push(stream)?;
    import.finish()
}

fn import_has_the_state_at_the_start_of_the_export(place: Place) {
    seeds(2, |random| {
        let from = source(place, random, 2000, 1200);
        let (state, mut export) = (read(&head(&from)), Export::new(head(&from)));
        fill(&from, 1900..2100, 3).unwrap();
        let to = place.store();
        fill(&to, [7], 7).unwrap();
        let (before, mut import) = (read(&head(&to)), Import::new(to.clone()));
        let stream = stream(&mut export);
        let mut rest = &stream[..];
        while !rest.is_empty() {
            let length = if random.bool() { random.usize(..20) } else { random.usize(..50_000) };
            import.push(rest.split_off(..length.min(rest.len())).unwrap()).unwrap();
            assert!(!to.delete_unused().unwrap());
        }
        let tables = import.finish().unwrap().tables().clone();
        assert_eq!(read(&head(&to)), before);
        to.commit(&Checkpoint { tables, ..next_checkpoint(&to).unwrap() }).unwrap();
        assert!(read(&head(&to)) == state);
        verify(&to).unwrap();
    });
}

fn export_resumes_at_any_offset(place: Place) {
    let mut random = Rng::with_seed(1);
    for (records, step) in [(3, 1), (2500, 1999)] {
        let store = source(place, &mut random, records, 5);
        let stream = stream(&mut Export::new(head(&store)));
        let mut offsets: Vec<_> = (0..=stream.len()).rev().step_by(step).collect();
        random.shuffle(&mut offsets);
        let mut used = Export::new(head(&store));
        for offset in offsets {
            for export in [&mut used, &mut Export::new(head(&store))] {
                let next = export.read(offset as u64).unwrap();
                assert!(stream[offset..].starts_with(&next), "{offset}");
                assert_eq!(next.is_empty(), offset == stream.len());
            }
        }
        assert!(used.read(u64::MAX).unwrap().is_empty());
    }
}

fn stream_of_another_length_is_refused(place: Place) {
    let (stream, to) = (small_stream(place), place.store());
    let longer = [&stream[..], &[0; 40]].concat();
    for length in 0..longer.len() {
        match import(&to, &longer[..length]) {
            Ok(_) => assert_eq!(length, stream.len()),
            Err(error) => assert!(matches!(error, ImportError::Invalid) && length != stream.len()),
        }
    }
}

fn stream_with_any_changed_byte_is_refused(place: Place) {
    let (stream, to) = (small_stream(place), place.store());
    for (at, bit) in (0..stream.len()).flat_map(|at| [(at, 1), (at, 0x80)]) {
        let mut changed = stream.clone();
        changed[at] ^= bit;
        assert!(matches!(import(&to, &changed), Err(ImportError::Invalid)), "byte {at}");
    }
}
