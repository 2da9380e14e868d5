//! HTTP requests of another host. No answer reveals the class or a metric.
//!
//! This target is not in `concoord-test`, since the tests of the core would then build the server.

#![no_main]

use std::sync::LazyLock;

use concoord_protocol::message::Status;
use concoord_server::observe::http_endpoints::{HttpClient, serve};
use tokio::io::{AsyncReadExt, join, repeat};
use tokio::runtime::{Builder, Runtime};

static STATUS: LazyLock<Status> = LazyLock::new(concoord_test::fuzz::hello::status);
static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().enable_time().build().unwrap());

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let mut answers = Vec::new();
    // The server does not answer the last request if the stream ends right after it.
    let stream = join(data.chain(repeat(0).take(1)), &mut answers);
    let metrics = || "concoord_ready 1".into();
    RUNTIME.block_on(serve(stream, HttpClient::OtherHost, || STATUS.clone(), metrics));
    let answers = str::from_utf8(&answers).unwrap();
    assert!(!answers.contains("concoord"), "{answers}");
    assert!(data != b"GET /livez HTTP/1.1\r\n\r\n" || answers.starts_with("HTTP/1.1 200"));
});
