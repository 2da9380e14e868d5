//! The stream to a peer, on which urgent messages overtake the others.
//!
//! One large entry takes seconds on a slow link. Heartbeats behind it would cause an election, and
//! keep-alives would go unconfirmed. So ordinary messages wait here rather than in the socket, and leave
//! in [pieces](PeerMessage::Piece). An urgent message waits for one piece at most.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;

use bytes::BytesMut;
use concoord_core::peer::PeerMessage;
use concoord_protocol::limits::{FRAME_BYTES_MAX, PEER_UNREAD_BYTES_MAX};
use concoord_protocol::message::{FrameError, read_message, take_frame, write_frame};
use concoord_protocol::version::Version;
use concoord_protocol::view::Member;
use tokio::sync::Notify;

use crate::net::connection::Connection;

/// The size of a piece, and the unsent bytes that a socket may hold. It takes 0.13 s at 1 Mbit/s.
pub(super) const PIECE_BYTES: usize = 16 << 10;

/// The sending end.
pub(super) struct PeerStream {
    pub(super) connection: Rc<Connection>,
    /// Earlier releases know no pieces, so nothing overtakes on streams to them.
    takes_pieces: bool,
    /// The frames of ordinary messages. The first one may have left in part.
    waiting: RefCell<BytesMut>,
    /// Notified if the socket is full while frames wait.
    blocked: Notify,
}

impl PeerStream {
    pub(super) fn new(connection: Rc<Connection>, peer: &Member) -> Self {
        connection.raise_unread_limit();
        let takes_pieces = peer.versions.max >= Version::V4;
        Self { connection, takes_pieces, waiting: RefCell::default(), blocked: Notify::new() }
    }

    /// Queues a message for the next [`PeerStream::flush`].
    pub(super) fn push(&self, message: &PeerMessage) {
        if !self.takes_pieces || message.is_urgent() {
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

    /// Writes as much as the socket takes. [`PeerStream::send_rest`] continues.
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
                // Frees the memory of large messages.
                *waiting = BytesMut::new();
            }
        }
    }

    /// Sends the waiting frames whenever the socket has room. Returns only if that fails.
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

/// The receiving end: the pieces of the next ordinary message.
#[derive(Default)]
pub(super) struct Pieces(BytesMut);

impl Pieces {
    /// Passes the messages that are complete with this frame to `deliver`.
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
    use concoord_protocol::view::ReplicaId;

    use super::*;
    use crate::net::connection::FrameBudget;

    /// Sends two large messages, a small one and an urgent one. Returns the order of their arrival.
    async fn order_of_arrival(version: Version) -> Vec<usize> {
        let (near, far) = UnixStream::pair().unwrap();
        let open = |socket: UnixStream| {
            socket.set_nonblocking(true).unwrap();
            let stream = AsyncStream::of_unix_socket(OwnedFd::from(socket).into()).unwrap();
            Connection::new(stream, Channel::default())
        };
        let ((connection, mut near), (_far, mut far)) = (open(near), open(far));
        let mut peer = Member::new(ReplicaId(1), ([127, 0, 0, 1], 1).into());
        peer.versions.max = version;
        let stream = PeerStream::new(connection, &peer);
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
        assert_eq!(order_of_arrival(Version::V4).await, [3, 0, 1, 2]);
    }

    #[tokio::test]
    async fn earlier_release_gets_all_messages_in_order() {
        assert_eq!(order_of_arrival(Version::V3).await, [0, 1, 2, 3]);
    }
}
