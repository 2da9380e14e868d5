//! The record of a transaction over several objects.

/// One transaction of one client. Times are in nanoseconds since the start of the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction<Request, Reply> {
    pub client: usize,
    pub request: Request,
    pub start: u64,
    /// When the reply came, or the client gave up.
    pub end: u64,
    pub outcome: Outcome<Reply>,
}

/// What the client knows about its transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome<Reply> {
    Committed(Reply),
    /// It has raised an exception, so it must have no effect.
    Aborted,
    /// It may take effect at any time after its start, or never.
    Unknown,
}
