//! A patched record. It is refused or becomes a pickle, and the reader of exports survives that.

#![no_main]

use concoord_json::pickle::{Pickle, patched};

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let compacted = patched::compact(data);
    let Ok(whole) = patched::whole(data) else { return };
    // Compaction also removes a root that the record has released.
    if let Ok(compacted) = compacted
        && let Ok(again) = patched::whole(&compacted)
    {
        assert_eq!(again, whole, "compaction keeps the value");
    }
    assert!(!patched::is_patched(&whole), "one pass applies all patches");
    drop(Pickle::read(&whole));
});
