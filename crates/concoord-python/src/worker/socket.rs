//! Receives the requests of the replica, with their descriptors.

use std::collections::VecDeque;
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use bytes::BytesMut;
use rustix::cmsg_space;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{FdFlags, fcntl_setfd, retry_on_intr};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

use super::saving::Snapshot;

/// Limit for one read from the socket, in bytes.
pub(super) const READ_BYTES: usize = 64 << 10;

/// Waits for data from the replica or a snapshot process, and reads it. Returns false once the
/// replica has closed the connection.
pub(super) fn receive(
    socket: &UnixStream,
    incoming: &mut BytesMut,
    pipes: &mut VecDeque<OwnedFd>,
    snapshots: &mut [Snapshot],
    buffer: &mut [u8],
) -> io::Result<bool> {
    // Even for the socket alone: a blocked read also wakes whenever the replica reads an answer.
    let mut ready = vec![PollFd::new(socket, PollFlags::IN)];
    ready.extend(snapshots.iter().map(|snapshot| PollFd::new(&snapshot.pipe, PollFlags::IN)));
    retry_on_intr(|| poll(&mut ready, None))?;
    let ready: Vec<bool> = ready.iter().map(|each| !each.revents().is_empty()).collect();
    let (socket_ready, snapshots_ready) = ready.split_first().expect("the socket is the first");
    for (snapshot, _) in snapshots.iter_mut().zip(snapshots_ready).filter(|(_, ready)| **ready) {
        snapshot.read_status()?;
    }
    if !socket_ready {
        return Ok(true);
    }
    let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(1))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let into = &mut [IoSliceMut::new(buffer)];
    // The kernel never combines the data of two messages with descriptors in one read.
    let count = recvmsg(socket, into, &mut ancillary, RecvFlags::empty())?.bytes;
    for message in ancillary.drain() {
        if let RecvAncillaryMessage::ScmRights(descriptors) = message {
            for pipe in descriptors {
                fcntl_setfd(&pipe, FdFlags::CLOEXEC)?;
                pipes.push_back(pipe);
            }
        }
    }
    incoming.extend_from_slice(buffer.get(..count).unwrap_or_default());
    Ok(count > 0)
}

pub(super) fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
}
