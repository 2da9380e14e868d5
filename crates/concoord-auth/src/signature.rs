//! Signatures of backups.
//!
//! # The problem
//!
//! A backup contains pickled objects, so its author can run code on the replicas that restore it.
//! The checksums in the file show only damage: anybody can compute them.
//!
//! # The signature
//!
//! It stands at the end of the file. The MAC covers all bytes before it, with a secret that is
//! derived from the cluster key:
//!
//! ```text
//! backup │ magic 8 bytes · id of the cluster key 8 · HMAC-SHA-256 32
//! ```

use std::io::{self, Read, Seek, SeekFrom, Write};

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::hmac::{self, Context};

use crate::key::{ClusterKey, KeyRing};

const MAGIC: [u8; 8] = *b"CCRDSIGN";
const ID_BYTES: usize = 8;
const MAC_BYTES: usize = 32;
const BYTES: usize = MAGIC.len() + ID_BYTES + MAC_BYTES;

/// The signature of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signature([u8; BYTES]);

impl Signature {
    /// Bytes of a signature in the file.
    pub const BYTES: u64 = BYTES as u64;

    /// Reads the signature at the end of a file; `None` if the file is not signed. Rewinds the file
    /// in both cases.
    ///
    /// # Errors
    /// If the file can't be read.
    pub fn read(file: &mut (impl Read + Seek)) -> io::Result<Option<Self>> {
        let mut signature = [0; BYTES];
        let is_long_enough = file.seek(SeekFrom::End(0))? >= BYTES as u64;
        if is_long_enough {
            file.seek_relative(-(BYTES as i64))?;
            file.read_exact(&mut signature)?;
        }
        file.rewind()?;
        Ok(signature.starts_with(&MAGIC).then_some(Self(signature)))
    }

    /// Returns the key that the file claims to be signed with, if it is one of these.
    #[must_use]
    pub fn key<'a>(&self, keys: &'a KeyRing) -> Option<&'a ClusterKey> {
        keys.keys().find(|key| self.0.get(MAGIC.len()..BYTES - MAC_BYTES) == Some(&id(key)))
    }
}

/// Wraps a reader or writer, and computes the MAC of its bytes. Without a key it computes none.
pub struct Signed<T> {
    inner: T,
    signer: Option<Signer>,
}

struct Signer {
    id: [u8; ID_BYTES],
    mac: Context,
}

impl Signer {
    fn end(self) -> Signature {
        let mac = self.mac.sign();
        let parts = MAGIC.iter().chain(&self.id).chain(mac.as_ref());
        let mut signature = [0; BYTES];
        signature.iter_mut().zip(parts).for_each(|(to, from)| *to = *from);
        Signature(signature)
    }
}

impl<T> Signed<T> {
    /// Starts a signature with this key.
    pub fn new(key: Option<&ClusterKey>, inner: T) -> Self {
        let signer = key.map(|key| {
            let secret = hmac::Key::new(hmac::HMAC_SHA256, &*key.derive("backup"));
            Signer { id: id(key), mac: Context::with_key(&secret) }
        });
        Self { inner, signer }
    }

    /// Whether this is the signature of everything that was read.
    pub fn is_genuine(self, signature: &Signature) -> bool {
        let computed = self.signer.map(Signer::end);
        computed.is_some_and(|computed| verify_slices_are_equal(&computed.0, &signature.0).is_ok())
    }

    fn update(&mut self, bytes: Option<&[u8]>) {
        if let Some(signer) = &mut self.signer {
            signer.mac.update(bytes.unwrap_or_default());
        }
    }
}

impl<W: Write> Signed<W> {
    /// Writes the signature after everything that was written.
    ///
    /// # Errors
    /// If it can't be written.
    pub fn finish(mut self) -> io::Result<W> {
        if let Some(signer) = self.signer {
            self.inner.write_all(&signer.end().0)?;
        }
        Ok(self.inner)
    }
}

impl<W: Write> Write for Signed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.update(bytes.get(..written));
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<R: Read> Read for Signed<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(to)?;
        self.update(to.get(..read));
        Ok(read)
    }
}

fn id(key: &ClusterKey) -> [u8; ID_BYTES] {
    key.public().id().as_bytes().try_into().expect("an id has 8 digits")
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    /// Whether a file is signed with one of these keys.
    fn is_genuine(file: &[u8], keys: &KeyRing) -> bool {
        let mut file = Cursor::new(file);
        let Some(signature) = Signature::read(&mut file).unwrap() else { return false };
        let Some(key) = signature.key(keys) else { return false };
        let content = file.get_ref().len() as u64 - Signature::BYTES;
        let mut signed = Signed::new(Some(key), file.take(content));
        io::copy(&mut signed, &mut io::sink()).unwrap();
        signed.is_genuine(&signature)
    }

    #[test]
    fn changed_file_is_not_genuine() {
        let key = ClusterKey::generate();
        let mut signed = Signed::new(Some(&key), Vec::new());
        signed.write_all(b"a backup").unwrap();
        let file = signed.finish().unwrap();
        let keys = KeyRing::new(ClusterKey::generate(), vec![key]);
        assert!(is_genuine(&file, &keys));
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert!(!is_genuine(&changed, &keys), "byte {at}");
            assert!(!is_genuine(&file[..at], &keys), "cut at {at}");
        }
        assert!(!is_genuine(&file, &KeyRing::new(ClusterKey::generate(), vec![])), "another key");
        assert!(!is_genuine(b"a backup", &keys), "not signed");
    }
}
