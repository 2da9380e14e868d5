//! Frames: the length and the checksum of each message.

use std::convert::Infallible;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use postcard::ser_flavors::Flavor;
use serde::{Deserialize, Serialize};

/// Bytes of the header of a frame.
pub const HEADER_BYTES: usize = 12;

/// An invalid frame. The connection can't be used any more.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame is longer than allowed.
    #[error("a frame has {bytes} bytes, but the maximum is {max}")]
    TooLong {
        /// The length in the header.
        bytes: usize,
        /// The maximum.
        max: usize,
    },
    /// The checksum differs.
    #[error("a frame is damaged: its checksum differs")]
    Damaged,
    /// The message can't be decoded.
    #[error("a frame contains no valid message: {0}")]
    Malformed(String),
}

/// Appends a message to `to` as a frame.
///
/// # Panics
/// If the message is too large for the length field. Senders keep to the limits.
pub fn write_frame<M: Serialize>(message: &M, to: &mut BytesMut) {
    let start = to.len();
    to.put_bytes(0, HEADER_BYTES);
    postcard::serialize_with_flavor(message, Appender(to))
        .expect("all message types can be encoded, and encoding into memory can't fail");
    let (header, body) = to.split_at_mut(start).1.split_at_mut(HEADER_BYTES);
    let length = u32::try_from(body.len()).expect("messages stay within the limits").to_le_bytes();
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&length), body).to_le_bytes();
    for (to, from) in header.iter_mut().zip(length.into_iter().chain(checksum)) {
        *to = from;
    }
}

/// Lets postcard append to a buffer.
struct Appender<'a>(&'a mut BytesMut);

impl Flavor for Appender<'_> {
    type Output = ();
    type PushError = Infallible;
    type FinalizeError = Infallible;

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.0.extend_from_slice(&[byte]);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        // Most parts of a message are so short that a call of `memcpy` would dominate.
        match *bytes {
            [] => {}
            [byte] => self.0.extend_from_slice(&[byte]),
            _ => self.0.extend_from_slice(bytes),
        }
        Ok(())
    }

    fn finalize(self) -> Result<(), Infallible> {
        Ok(())
    }
}

/// Removes the first frame from `from` and returns the bytes of its message. Returns `None` if the
/// frame is not complete.
///
/// # Errors
/// [`FrameError::TooLong`] as soon as the header is complete, or [`FrameError::Damaged`].
pub fn take_frame(from: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, FrameError> {
    let Some((mut header, rest)) = from.split_at_checked(HEADER_BYTES) else { return Ok(None) };
    let (length, checksum) = (header.get_u32_le(), header.get_u32_le());
    let bytes = length as usize;
    if bytes > bytes_max {
        return Err(FrameError::TooLong { bytes, max: bytes_max });
    }
    if header.get_u32_le() != 0 {
        return Err(FrameError::Damaged);
    }
    let Some(body) = rest.get(..bytes) else { return Ok(None) };
    if crc32c::crc32c_append(crc32c::crc32c(&length.to_le_bytes()), body) != checksum {
        return Err(FrameError::Damaged);
    }
    from.advance(HEADER_BYTES);
    Ok(Some(from.split_to(bytes).freeze()))
}

/// Returns the length of the message in the first frame of `from`; `None` if its header is not
/// complete.
#[must_use]
pub fn announced(from: &[u8]) -> Option<usize> {
    let header = from.first_chunk::<HEADER_BYTES>()?;
    Some(header.as_slice().get_u32_le() as usize)
}

/// Decodes a message.
///
/// # Errors
/// [`FrameError::Malformed`].
pub fn read_message<'a, M: Deserialize<'a>>(bytes: &'a [u8]) -> Result<M, FrameError> {
    postcard::from_bytes(bytes).map_err(|error| FrameError::Malformed(format!("{error:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::SessionId;
    use crate::message::Request;

    #[test]
    fn frames_are_decoded_however_their_bytes_arrive() {
        let mut bytes = BytesMut::new();
        write_frame(&Request::KeepAlive(SessionId(7)), &mut bytes);
        write_frame(&Request::Status, &mut bytes);
        let mut arriving = BytesMut::new();
        let mut messages = Vec::new();
        for byte in bytes {
            arriving.put_u8(byte);
            while let Some(frame) = take_frame(&mut arriving, 1024).unwrap() {
                messages.push(read_message::<Request>(&frame).unwrap());
            }
        }
        assert_eq!(messages, [Request::KeepAlive(SessionId(7)), Request::Status]);
    }

    #[test]
    fn too_long_frame_is_refused_by_its_header_alone() {
        let mut bytes = BytesMut::from(&[0xff; HEADER_BYTES][..]);
        assert_eq!(announced(&bytes), Some(u32::MAX as usize));
        assert_eq!(announced(&bytes[1..]), None);
        assert!(matches!(take_frame(&mut bytes, 1024), Err(FrameError::TooLong { .. })));
    }

    #[test]
    fn flipped_bit_is_detected() {
        let mut whole = BytesMut::new();
        write_frame(&Request::KeepAlive(SessionId(7)), &mut whole);
        for at in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            assert!(!matches!(take_frame(&mut damaged, 1024), Ok(Some(_))), "byte {at}");
        }
    }
}
