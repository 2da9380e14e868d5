//! Copies what a worker prints to the log, and keeps its last lines for the report of a crash.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use tokio::io::AsyncRead;

use crate::net::connection::Reader;

/// Number of the last lines of standard error that an error message quotes.
const TAIL_LINES: usize = 12;

/// An older line hardly explains a crash.
const TAIL_AGE_MAX: Duration = Duration::from_mins(1);

/// Maximum length of a line of output, in bytes. A longer line is split.
const LINE_BYTES_MAX: usize = 4 << 10;

/// The last lines of standard error, each with its time.
#[derive(Default)]
pub(super) struct Tail(RefCell<VecDeque<(Instant, String)>>);

impl Tail {
    fn push(&self, line: String) {
        let mut lines = self.0.borrow_mut();
        if lines.len() == TAIL_LINES {
            lines.pop_front();
        }
        lines.push_back((Instant::now(), line));
    }

    /// Appends the recent lines to the description of the worker's end.
    pub(super) fn append_to(&self, ended: String) -> String {
        let lines = self.0.borrow();
        let recent = lines.iter().filter(|(at, _)| at.elapsed() < TAIL_AGE_MAX);
        let text = recent.map(|(_, line)| line.as_str()).collect::<Vec<_>>().join("\n");
        if text.is_empty() { ended } else { format!("{ended}; its last output: {text}") }
    }
}

/// Copies the output of a worker to the log, line by line, and the last lines to `tail`.
pub(super) async fn log(pipe: impl AsyncRead + Unpin, tail: Option<Rc<Tail>>) {
    let mut reader = Reader::new(pipe);
    loop {
        let ended = reader.fill().await.is_err();
        while let Some(line) = take_line(&mut reader.pending, ended) {
            // The worker gives the lines of Python's `logging` these prefixes.
            match line
                .split_once(':')
                .map(|(level, text)| (level, text.strip_prefix(' ').unwrap_or(text)))
            {
                Some(("ERROR", text)) => tracing::error!(target: "worker", "{text}"),
                Some(("WARNING", text)) => tracing::warn!(target: "worker", "{text}"),
                Some(("INFO", text)) => tracing::info!(target: "worker", "{text}"),
                Some(_) | None => tracing::info!(target: "worker", "{line}"),
            }
            if let Some(tail) = &tail {
                tail.push(line);
            }
        }
        if ended {
            return;
        }
    }
}

fn take_line(from: &mut BytesMut, ended: bool) -> Option<String> {
    let end = from.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n');
    let line = match end {
        Some(end) => from.split_to(end + 1),
        None if from.len() >= LINE_BYTES_MAX => from.split_to(LINE_BYTES_MAX),
        None if ended && !from.is_empty() => from.split(),
        None => return None,
    };
    Some(String::from_utf8_lossy(&line).trim_end().to_owned())
}
