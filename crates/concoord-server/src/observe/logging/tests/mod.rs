use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::time::Instant;

use concoord_test::ReservedPort;
use serde_json::Value;
use tracing::subscriber::with_default;

use super::*;

struct Lines(BufReader<TcpStream>);

impl Lines {
    fn accept(listener: &TcpListener) -> Self {
        let (stream, _) = listener.accept().unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        Self(BufReader::new(stream))
    }

    fn next(&mut self) -> Value {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        assert_eq!(escape::lines(&line), line, "`concoord logger` would spoil the JSON");
        serde_json::from_str(&line).unwrap()
    }
}

fn bound() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

/// Runs `log` with a logger at that address, then waits a moment until queued records are sent.
fn logging_to(address: String, log: impl FnOnce()) {
    let (layer, _guard) = to_logger(address, "127.0.0.1:14000".into()).unwrap();
    with_default(Registry::default().with(layer), log);
}

#[test]
fn record_is_a_json_line_that_names_its_replica() {
    let (listener, address) = bound();
    logging_to(address, || {
        tracing::warn!(members = 3, text = "x\ny\u{9b}\u{202e}", "the view changed");
    });
    let record = Lines::accept(&listener).next();
    assert_eq!(record["replica"], "127.0.0.1:14000");
    assert_eq!(record["level"], "WARN");
    assert_eq!(record["message"], "the view changed");
    assert_eq!(record["members"], 3);
    assert_eq!(record["text"], "x\ny\u{9b}\u{202e}");
    assert!(record["timestamp"].as_str().unwrap().ends_with('Z'));
    assert_eq!(record["target"], module_path!());
}

#[test]
fn absent_logger_never_blocks_and_later_gets_the_number_of_dropped_records() {
    let port = ReservedPort::pick();
    let address = port.on_localhost().to_string();
    let records = QUEUE_RECORDS_MAX as u64 + 100;
    logging_to(address.clone(), || {
        let start = Instant::now();
        for number in 0..records {
            tracing::info!(number, "on and on");
        }
        assert!(start.elapsed() < Duration::from_secs(10), "{:?}", start.elapsed());
    });
    let mut lines = Lines::accept(&TcpListener::bind(address).unwrap());
    let first = lines.next();
    let dropped = first["dropped"].as_u64().unwrap();
    // The thread may have taken one record out of the queue already.
    assert!((99..=100).contains(&dropped), "{dropped}");
    assert_eq!(first["number"], 0);
    for number in 1..records - dropped {
        assert_eq!(lines.next()["number"], number);
    }
}

#[test]
fn restarted_logger_gets_the_next_record() {
    let (listener, address) = bound();
    logging_to(address, || {
        tracing::info!("first");
        let mut lines = Lines::accept(&listener);
        assert_eq!(lines.next()["message"], "first");
        drop(lines);
        tracing::info!("second");
        assert_eq!(Lines::accept(&listener).next()["message"], "second");
    });
}

#[test]
fn no_spelling_of_a_level_turns_the_log_off() {
    for (text, default, unknown) in [
        ("", Some(LevelFilter::INFO), 0),
        ("WARNING", Some(LevelFilter::WARN), 0),
        ("Critical, worker=WARNING", Some(LevelFilter::ERROR), 0),
        ("debug # for now", Some(LevelFilter::DEBUG), 0),
        ("verbose", Some(LevelFilter::INFO), 1),
        ("concoord_core", None, 0),
        ("worker=debug", None, 0),
    ] {
        let (filter, words) = filter(false, text).unwrap();
        assert_eq!((filter.default_level(), words.len()), (default, unknown), "{text}");
    }
    assert!(filter(false, "worker=verbose").is_err());
}
