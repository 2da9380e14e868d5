//! The messages between clients, replicas and workers, and their encoding.
//!
//! A connection uses TLS or a Unix socket. It starts with a token, which the server checks, and
//! [`PREAMBLE`]. Then both sides send frames. The header of a frame has
//! twelve bytes: the length of the message, a checksum, and four reserved zeros. Numbers are
//! little-endian. The message follows, one of the types below in the encoding of postcard. The
//! checksum (CRC-32C) covers the length and the message. The length is checked before memory is
//! allocated.
//!
//! The side that connects first sends a [`Hello`]. The other one answers with a [`Welcome`]. Then
//! - a client sends [`Request`]s and receives [`Answer`]s,
//! - a replica sends `PeerMessage`s, which the core defines, and receives nothing. Each replica connects to each other
//!   one, so a stream has one direction, and its messages stay in order.
//!
//! A replica and its worker exchange frames with [`ToWorker`] and [`FromWorker`] over a socket
//! pair. States are sent through separate pipes, so that calls don't wait behind them.

mod backup;
mod client;
mod event_poll;
mod frame;
mod hello;
mod worker;

pub use self::backup::*;
pub use self::client::*;
pub use self::event_poll::*;
pub use self::frame::*;
pub use self::hello::*;
pub use self::worker::*;

/// The first bytes after the token. The last one numbers the format of [`Hello`] and [`Welcome`],
/// which negotiate the [version](crate::version) of all other messages.
pub const PREAMBLE: [u8; 8] = *b"\xC0\xCDcncrd\x02";
