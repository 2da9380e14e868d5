//! A patched record. It is refused or becomes a pickle, and the reader of exports survives that.

#![no_main]

use concoord_json::pickle::{Pickle, patched};

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let Ok(whole) = patched::whole(data) else { return };
    assert!(!patched::is_patched(&whole), "one pass applies all patches");
    drop(Pickle::read(&whole));
});
