//! The body of a request of etcd's API, as JSON and as Protocol Buffers. What is accepted stays the
//! same on its way through JSON.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| concoord_etcd::decode_for_fuzzing(data));
