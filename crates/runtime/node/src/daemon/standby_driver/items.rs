//! Framing for the stream that carries a master's state to a standby or into a backup.
//!
//! The stream is a sequence of `CopyItem`s, such as journal records and file chunks, each followed
//! by a payload. Both the item and the payload are prefixed with their length, as a little-endian
//! `u32`. A backup ends with a checksum of all items.

use std::io::{self, Read, Write};

use muster_proto::Digest;
use muster_proto::tagged;
use muster_proto::wire::copies::{self, CopyItem, MESSAGE_BYTES_MAX};
use muster_store::journal::RECORD_BYTES_MAX;

pub(super) struct ItemWriter<W> {
    pub output: W,
    /// Running hash of the items written. Only used for backups.
    hasher: Option<blake3::Hasher>,
}

impl<W: Write> ItemWriter<W> {
    pub fn new(output: W) -> Self {
        ItemWriter { output, hasher: None }
    }

    /// Creates a writer that hashes its items, so that `finish` can append their checksum.
    pub fn hashing(output: W) -> Self {
        ItemWriter { output, hasher: Some(blake3::Hasher::new()) }
    }

    pub fn write(&mut self, item: &CopyItem, payload: &[u8]) -> io::Result<()> {
        let length = u32::try_from(payload.len()).map_err(io::Error::other)?.to_le_bytes();
        // `encode` adds the item's own length prefix.
        for part in [&copies::encode(item)[..], &length, payload] {
            if let Some(hasher) = &mut self.hasher {
                hasher.update(part);
            }
            self.output.write_all(part)?;
        }
        Ok(())
    }

    /// Writes the checksum and flushes the output.
    pub fn finish(mut self) -> io::Result<()> {
        let hash = self.hasher.take().unwrap_or_default().finalize();
        self.write(&CopyItem::End(Digest(*hash.as_bytes())), &[])?;
        self.output.flush()
    }
}

/// Reads items, checking each length against a limit before allocating.
pub(super) struct ItemReader<R> {
    pub input: R,
    hasher: Option<blake3::Hasher>,
}

impl<R: Read> ItemReader<R> {
    pub fn new(input: R) -> Self {
        ItemReader { input, hasher: None }
    }

    /// Creates a reader that checks the checksum of [`CopyItem::End`].
    pub fn hashing(input: R) -> Self {
        ItemReader { input, hasher: Some(blake3::Hasher::new()) }
    }

    /// Returns the next item with its payload.
    pub fn next(&mut self) -> io::Result<(CopyItem, Vec<u8>)> {
        let bytes = self.read_framed(MESSAGE_BYTES_MAX)?;
        let item = tagged::read(&bytes).ok().ok_or_else(|| malformed("an item is malformed"))?;
        let payload = self.read_framed(RECORD_BYTES_MAX as usize)?;
        match (&item, &mut self.hasher) {
            (CopyItem::End(checksum), Some(hasher))
                if *hasher.finalize().as_bytes() != checksum.0 =>
            {
                return Err(malformed("the checksum does not match"));
            }
            (_, Some(hasher)) => {
                for part in [&bytes, &payload] {
                    hasher.update(&(part.len() as u32).to_le_bytes()).update(part);
                }
            }
            (_, None) => {}
        }
        Ok((item, payload))
    }

    fn read_framed(&mut self, bytes_max: usize) -> io::Result<Vec<u8>> {
        let mut length = [0; 4];
        self.input.read_exact(&mut length)?;
        let length = u32::from_le_bytes(length) as usize;
        if length > bytes_max {
            return Err(malformed("an item is too long"));
        }
        let mut bytes = vec![0; length];
        self.input.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads the `remaining` bytes of content that follow a [`CopyItem::File`], and passes each
    /// chunk to `on_chunk`.
    pub fn read_file(
        &mut self,
        mut remaining: u64,
        mut on_chunk: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        while remaining > 0 {
            let (item, part) = self.next()?;
            let rest =
                remaining.checked_sub(part.len() as u64).filter(|_| item == CopyItem::FilePart);
            remaining = rest.ok_or_else(|| malformed("a file is incomplete"))?;
            on_chunk(&part)?;
        }
        Ok(())
    }
}

/// Returns the error for an invalid item.
pub(super) fn malformed(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}
