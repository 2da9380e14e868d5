//! The pickles of a backup, as an export reads them. Each gives valid JSON, or is refused.
//!
//! The bytes are the pickle, and also the source of the module `m`.

#![no_main]

use concoord_json::pickle::{ClassForms, Pickle, Tree};
use concoord_json::to_complete_json;
use concoord_protocol::code::Sources;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let forms = ClassForms::of(&Sources::from([("m.py".into(), data.to_vec().into())]));
    let Ok(pickle) = Pickle::read(data) else { return };
    let mut tree = Tree::new(&pickle, &forms);
    let state = tree.state(pickle.root());
    for json in [state].into_iter().chain(tree.into_references()).map(to_complete_json) {
        serde_json::from_str::<serde::de::IgnoredAny>(&json).expect("it is JSON");
    }
});
