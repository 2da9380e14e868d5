//! A part of a file that two processes map, so that one can tell the other what it does without a
//! system call. The content outlives both processes.

use std::fs::File;
use std::io;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU64, fence};

use memmap2::{MmapOptions, MmapRaw};

const WORDS: usize = SharedPage::BYTES / 8;

/// A message that one process replaces and another one reads, and a counter beside it.
pub struct SharedPage(MmapRaw);

impl SharedPage {
    /// Its size in the file.
    pub const BYTES: usize = 4096;

    /// Maps the last [`SharedPage::BYTES`] of a file. The file must never shrink.
    ///
    /// # Errors
    /// If the file has no whole number of such parts, or can't be mapped.
    pub fn at_end_of(file: &File) -> io::Result<Self> {
        let offset = file.metadata()?.len().checked_sub(Self::BYTES as u64);
        let offset = offset.filter(|it| it.is_multiple_of(Self::BYTES as u64));
        let offset = offset.ok_or(io::ErrorKind::InvalidInput)?;
        MmapOptions::new().offset(offset).len(Self::BYTES).map_raw(file).map(Self)
    }

    #[expect(unsafe_code, reason = "Rust has no safe type for memory that processes share")]
    fn words(&self) -> &[AtomicU64; WORDS] {
        // SAFETY: the mapping has this size, is aligned, and lives as long as `self`. Any bytes are
        // valid atomics, and no other kind of reference to them exists.
        unsafe { &*self.0.as_ptr().cast() }
    }

    /// Returns the counter, which is independent of the message.
    #[must_use]
    pub fn counter(&self) -> &AtomicU64 {
        &self.words()[0]
    }

    /// Replaces the message in the shared page. A message that is too long is truncated.
    ///
    /// No byte of the former message stays in the file, since it may name an erased object.
    pub fn write(&self, message: &[u8]) {
        let [_, version, length, content @ ..] = self.words();
        // A sequence lock: the version is odd while the content is incomplete.
        let odd = version.load(Relaxed) | 1;
        version.store(odd, Relaxed);
        fence(Release);
        let former_words = length.load(Relaxed).div_ceil(8) as usize;
        length.store(message.len() as u64, Relaxed);
        let (whole, rest) = message.as_chunks();
        let last = rest.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte));
        let values = whole.iter().map(|bytes| u64::from_le_bytes(*bytes)).chain([last]);
        content.iter().zip(values).for_each(|(word, value)| word.store(value, Relaxed));
        let left_over = content.iter().take(former_words).skip(whole.len() + 1);
        left_over.for_each(|word| word.store(0, Relaxed));
        version.store(odd.wrapping_add(1), Release);
    }

    /// Returns the message; `None` while it is being replaced.
    #[must_use]
    pub fn read(&self) -> Option<Vec<u8>> {
        let [_, version, length, content @ ..] = self.words();
        let before = version.load(Acquire);
        let bytes = content.iter().flat_map(|word| word.load(Relaxed).to_le_bytes());
        let message = bytes.take(length.load(Relaxed) as usize).collect();
        fence(Acquire);
        (before.is_multiple_of(2) && version.load(Relaxed) == before).then_some(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_sees_only_whole_messages() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(SharedPage::BYTES as u64).unwrap();
        let [writer, reader] = [(); 2].map(|()| SharedPage::at_end_of(&file).unwrap());
        let lengths = (0..=u8::MAX).cycle().take(256 * 200);
        let writing = std::thread::spawn(move || {
            lengths.for_each(|length| writer.write(&vec![length; length.into()]));
        });
        while !writing.is_finished() {
            let message = reader.read().unwrap_or_default();
            assert!(message.iter().all(|byte| usize::from(*byte) == message.len()));
        }
        assert_eq!(reader.read(), Some(vec![255; 255]));
    }
}
