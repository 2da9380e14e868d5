//! Repairs the header `:authority` of etcd's Go client 3.5.0, which CoreDNS 1.8 contains.
//!
//! That client sends `#initially=[…]`, which is no host name, so the HTTP/2 library would reset each
//! request. The header has no meaning here. It is replaced by as many letters, since both ends of
//! HPACK's compression count its length. Other connections pass unread after their first request.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The greatest length of a frame that the server accepts, without its head.
const FRAME_BYTES_MAX: usize = 16 << 10;

/// The type of a frame with headers, and its flags that put other bytes before them.
const HEADERS: u8 = 1;
const PADDED_OR_PRIORITY: u8 = 0x28;

/// In HPACK: a new entry of the table, with the name `:authority`.
const NEW_AUTHORITY: u8 = 0x41;

/// How many symbols of HPACK's Huffman code have 1 to 15 bits. That covers all of a URL.
const SYMBOLS_BY_LENGTH: [u32; 15] = [0, 0, 0, 0, 10, 26, 32, 6, 0, 5, 3, 2, 6, 2, 3];

pub(super) struct WithValidAuthority<S> {
    stream: S,
    filter: Filter,
}

#[derive(Default)]
struct Filter {
    input: BytesMut,
    output: BytesMut,
    phase: Phase,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Preface,
    BeforeFirstRequest,
    Repairing,
    Passing,
}

impl<S> WithValidAuthority<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream, filter: Filter::default() }
    }
}

impl Filter {
    /// Moves the next complete part of the input to the output; `None` if there is none.
    fn step(&mut self) -> Option<()> {
        if self.phase == Phase::Preface && self.input.starts_with(PREFACE) {
            self.output.unsplit(self.input.split_to(PREFACE.len()));
            self.phase = Phase::BeforeFirstRequest;
        } else if self.phase == Phase::Preface {
            self.phase = (!PREFACE.starts_with(&self.input)).then_some(Phase::Passing)?;
        } else if self.phase == Phase::Passing {
            self.output.unsplit(self.input.split());
            return None;
        } else {
            self.frame()?;
        }
        Some(())
    }

    fn frame(&mut self) -> Option<()> {
        let (head @ [high, middle, low, kind, flags, ..], rest) =
            self.input.split_first_chunk::<9>()?;
        let length = u32::from_be_bytes([0, *high, *middle, *low]) as usize;
        if length > FRAME_BYTES_MAX {
            self.phase = Phase::Passing;
            return Some(());
        }
        let (old, is_request) = (rest.get(..length)?, *kind == HEADERS);
        let new = (is_request && flags & PADDED_OR_PRIORITY == 0).then(|| repaired(old)).flatten();
        if is_request && self.phase == Phase::BeforeFirstRequest {
            self.phase = if new.is_some() { Phase::Repairing } else { Phase::Passing };
        }
        let payload = new.as_deref().unwrap_or(old);
        let [_, new_length @ ..] = (payload.len() as u32).to_be_bytes();
        self.output.extend_from_slice(&[&new_length, head.split_at(3).1, payload].concat());
        self.input.advance(9 + length);
        Some(())
    }
}

/// Returns a block of headers with another authority, if it has one that begins with `#`.
fn repaired(block: &[u8]) -> Option<Vec<u8>> {
    let mut rest = block;
    loop {
        let first = *rest.first()?;
        let (bits, has_value) = match first {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        if integer(&mut rest, bits)? == 0 && has_value {
            string(&mut rest)?;
        }
        let before = block.split_at(block.len() - rest.len()).0;
        let value = if has_value { string(&mut rest)? } else { continue };
        let length = match value {
            _ if first != NEW_AUTHORITY => continue,
            (false, text @ [b'#', ..]) => text.len(),
            (true, code @ [0xff, 0xa0..=0xaf, ..]) => count_symbols(code),
            _ => return None,
        };
        let mut new = before.to_vec();
        new.push(length.min(0x7f) as u8);
        if let Some(more) = length.checked_sub(0x7f) {
            prost::encoding::encode_varint(more as u64, &mut new);
        }
        new.extend(std::iter::repeat_n(b'a', length).chain(rest.iter().copied()));
        return Some(new);
    }
}

/// Reads a number that begins in the last bits of a byte.
fn integer(bytes: &mut &[u8], bits: u32) -> Option<usize> {
    let mask = (1 << bits) - 1;
    let first = bytes.split_off_first()? & mask;
    let more = if first == mask { prost::encoding::decode_varint(bytes).ok()? } else { 0 };
    usize::try_from(more).ok()?.checked_add(first.into())
}

/// Reads a string, and whether it is in the Huffman code.
fn string<'a>(bytes: &mut &'a [u8]) -> Option<(bool, &'a [u8])> {
    let is_coded = *bytes.first()? >= 0x80;
    let length = integer(bytes, 7)?;
    Some((is_coded, bytes.split_off(..length)?))
}

/// The code is canonical: among the words of each length, the symbols come first.
fn count_symbols(code: &[u8]) -> usize {
    let bits = code.iter().flat_map(|byte| (0..8).rev().map(move |nth| u32::from(byte >> nth & 1)));
    let (mut count, mut rank, mut lengths) = (0, 0, SYMBOLS_BY_LENGTH.iter());
    for bit in bits {
        rank = 2 * rank + bit;
        match lengths.next().and_then(|symbols| rank.checked_sub(*symbols)) {
            Some(among_longer) => rank = among_longer,
            None => (count, rank, lengths) = (count + 1, 0, SYMBOLS_BY_LENGTH.iter()),
        }
    }
    count
}

impl<S: AsyncRead + Unpin> AsyncRead for WithValidAuthority<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, filter } = &mut *self;
        while filter.output.is_empty() {
            let before = to.filled().len();
            ready!(Pin::new(&mut *stream).poll_read(context, to))?;
            if filter.phase == Phase::Passing || to.filled().len() == before {
                return Poll::Ready(Ok(()));
            }
            filter.input.extend_from_slice(to.filled().split_at(before).1);
            to.set_filled(before);
            while filter.step().is_some() {}
        }
        to.put_slice(&filter.output.split_to(filter.output.len().min(to.remaining())));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WithValidAuthority<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// Passes the frames of a connection through the filter, for the fuzz target.
pub(super) fn filter_for_fuzzing(frames: &[u8]) {
    let mut filter = Filter { input: frames.into(), phase: Phase::Repairing, ..Filter::default() };
    while filter.step().is_some() {}
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filtered(bytes: &[u8]) -> BytesMut {
        let mut filter = Filter::default();
        for byte in bytes {
            filter.input.extend([byte]);
            while filter.step().is_some() {}
        }
        filter.output
    }

    /// Returns a connection with two requests.
    fn requests(authority: &[u8]) -> Vec<u8> {
        let block = [b"\x83\x04\x02/a\x40\x01b\x01c\x41", authority, b"\x86"].concat();
        let frame = [&[0, 0, block.len() as u8, HEADERS, 4, 0, 0, 0, 1], &block[..]].concat();
        [PREFACE, &frame, &frame].concat()
    }

    #[test]
    fn only_an_authority_with_a_number_sign_is_replaced() {
        // "#a=[": 12, 5, 6 and 13 bits.
        for invalid in [&b"\x04#a=["[..], b"\x85\xff\xa1\xc1\xff\xbf"] {
            assert_eq!(filtered(&requests(invalid)), requests(b"\x04aaaa"));
        }
        for valid in [requests(b"\x03a:1"), b"POST /v3/watch HTTP/1.1\r\n".into()] {
            assert_eq!(filtered(&valid), valid);
        }
    }
}
