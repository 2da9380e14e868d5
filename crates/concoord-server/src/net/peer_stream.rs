//! The stream of messages to another replica, on which urgent messages overtake ordinary ones.
//!
//! On a slow link, one large log entry takes seconds to send. If heartbeats waited behind it, the
//! peer would start an election, and the keep-alives of sessions would not be confirmed. So
//! ordinary messages wait in a queue here instead of in the socket, and are sent in small
//! [pieces](PeerMessage::Piece). An urgent message then waits for at most one piece.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;

use bytes::BytesMut;
use concoord_core::peer::PeerMessage;
use concoord_protocol::limits::{FRAME_BYTES_MAX, PEER_UNREAD_BYTES_MAX};
use concoord_protocol::message::{FrameError, read_message, take_frame, write_frame};
use tokio::sync::Notify;

use crate::net::connection::Connection;

/// Ordinary messages are sent in pieces of at most this size, and the socket holds at most this
/// many unsent bytes. This bounds the delay of an urgent message: a piece takes 0.13 s at 1 Mbit/s.
pub(super) const PIECE_BYTES: usize = 16 << 10;

/// The sending end of the stream to another replica.
pub(super) struct PeerStream {
    pub(super) connection: Rc<Connection>,
    /// The encoded messages that are not urgent and wait to be sent. The beginning of the first
    /// message may have been sent already.
    waiting: RefCell<BytesMut>,
    /// Wakes [`PeerStream::send_rest`] when the socket is full while messages still wait.
    blocked: Notify,
}

impl PeerStream {
    pub(super) fn new(connection: Rc<Connection>) -> Self {
        connection.raise_unread_limit();
        Self { connection, waiting: RefCell::default(), blocked: Notify::new() }
    }

    /// Queues a message for the next [`PeerStream::flush`].
    pub(super) fn push(&self, message: &PeerMessage) {
        if message.is_urgent() {
            self.connection.push(message);
            return;
        }
        let mut waiting = self.waiting.borrow_mut();
        let is_first = waiting.is_empty();
        write_frame(message, &mut waiting);
        if is_first && self.connection.unread_bytes() + waiting.len() <= PIECE_BYTES {
            self.connection.push_bytes(&waiting);
            waiting.clear();
        } else if waiting.len() > PEER_UNREAD_BYTES_MAX {
            tracing::debug!("a stream is closed: {} bytes wait for it", waiting.len());
            self.connection.close();
        }
    }

    /// Writes queued messages until the socket is full. [`PeerStream::send_rest`] sends the
    /// remaining messages later.
    pub(super) fn flush(&self) {
        if self.connection.unread_bytes() > 0 {
            self.connection.flush();
        }
        let mut waiting = self.waiting.borrow_mut();
        while !waiting.is_empty() {
            if self.connection.unread_bytes() > 0 {
                return self.blocked.notify_one();
            }
            let bytes = waiting.len().min(PIECE_BYTES);
            self.connection.send(&PeerMessage::Piece(waiting.split_to(bytes).freeze()));
            if waiting.is_empty() {
                // Replace the empty buffer, to free the memory that large messages have needed.
                *waiting = BytesMut::new();
            }
        }
    }

    /// Runs in the background, and sends the waiting messages whenever the socket has room again.
    /// Returns only when the connection fails.
    pub(super) async fn send_rest(&self) -> io::Error {
        loop {
            self.blocked.notified().await;
            if let Err(error) = self.connection.drained().await {
                return error;
            }
            self.flush();
        }
    }
}

/// The receiving end of the stream from another replica. It collects the pieces of a message until
/// the message is complete.
#[derive(Default)]
pub(super) struct Pieces(BytesMut);

impl Pieces {
    /// Handles one received frame, which is either a whole message or a piece. Calls `deliver` for
    /// each message that is now complete.
    pub(super) fn receive(
        &mut self,
        frame: &[u8],
        mut deliver: impl FnMut(PeerMessage),
    ) -> Result<(), FrameError> {
        let message = read_message(frame)?;
        let PeerMessage::Piece(piece) = message else {
            deliver(message);
            return Ok(());
        };
        self.0.extend_from_slice(&piece);
        while let Some(joined) = take_frame(&mut self.0, FRAME_BYTES_MAX)? {
            deliver(read_message(&joined)?);
        }
        if self.0.is_empty() {
            self.0 = BytesMut::new();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;

    use concoord::transport::AsyncStream;
    use concoord_auth::Channel;
    use concoord_protocol::call::SessionId;
    use concoord_protocol::message::AdminRequest;

    use super::*;
    use crate::net::connection::FrameBudget;

    /// Sends two large messages, a small one and an urgent one, in this order. Returns their
    /// positions in that list (0 to 3), in the order in which the messages have arrived.
    async fn order_of_arrival() -> Vec<usize> {
        let (near, far) = UnixStream::pair().unwrap();
        let open = |socket: UnixStream| {
            socket.set_nonblocking(true).unwrap();
            let stream = AsyncStream::of_unix_socket(OwnedFd::from(socket).into()).unwrap();
            Connection::new(stream, Channel::default())
        };
        let ((connection, mut near), (_far, mut far)) = (open(near), open(far));
        let stream = PeerStream::new(connection);
        let large =
            |text: &str| PeerMessage::AdminRefused(AdminRequest::ForceSolo, text.repeat(3 << 20));
        let urgent = PeerMessage::ActiveSessions(vec![SessionId(1)]);
        let sent = [large("a"), large("b"), PeerMessage::Leave, urgent];
        for message in &sent {
            stream.push(message);
            stream.flush();
        }

        far.accept_large_frames(&FrameBudget::new(FRAME_BYTES_MAX));
        let receive = async {
            let (mut pieces, mut order) = (Pieces::default(), Vec::new());
            while order.len() < sent.len() {
                let frame = far.frame(FRAME_BYTES_MAX).await.unwrap();
                let note = |message| order.push(sent.iter().position(|it| *it == message).unwrap());
                pieces.receive(&frame, note).unwrap();
            }
            order
        };
        tokio::select! {
            order = receive => order,
            error = stream.send_rest() => panic!("{error}"),
            ended = stream.connection.carry(&mut near, 0, |_| Ok(())) => panic!("{ended:?}"),
        }
    }

    #[tokio::test]
    async fn only_urgent_messages_overtake() {
        assert_eq!(order_of_arrival().await, [3, 0, 1, 2]);
    }
}
