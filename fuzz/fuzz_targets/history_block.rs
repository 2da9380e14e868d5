#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| concoord_test::fuzz::history_block::run(data));
