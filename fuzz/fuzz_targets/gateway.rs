//! HTTP requests to a gateway without a valid token, and JSON arguments.
//!
//! No request gets a result, and no arguments cause a panic.

#![no_main]

use std::time::Duration;

use concoord_gateway::{GatewayConfig, serve_stream};
use concoord_json as json;
use concoord_protocol::value::Value;
use tokio::io::{AsyncReadExt, join, repeat};
use tokio::runtime::{Builder, Runtime};

thread_local! {
    static RUNTIME: Runtime =
        Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    if let Ok(Ok(arguments)) = str::from_utf8(data).map(json::arguments) {
        drop(arguments.encode());
        drop(json::to_json(&Value::List(arguments.positional)));
    }

    let config = GatewayConfig {
        bootstrap: "127.0.0.1:1".parse().unwrap(),
        certificate: None,
        hosts: Vec::new(),
        origins: vec!["http://localhost:5173".parse().unwrap()],
        timeout: Duration::from_secs(1),
        idle_timeout: Duration::from_secs(1),
        faults: None,
    };
    let mut answers = Vec::new();
    // The server does not answer the last request if the stream ends right after it.
    let stream = join(data.chain(repeat(0).take(1)), &mut answers);
    RUNTIME.with(|runtime| runtime.block_on(serve_stream(stream, config)));
    let answers = str::from_utf8(&answers).unwrap();
    assert!(!answers.contains("content-type: application/json"), "{answers}");
    let is_seed = data == b"GET /v1/status HTTP/1.1\r\nHost: localhost\r\n\r\n";
    assert!(!is_seed || answers.starts_with("HTTP/1.1 401"));
});
