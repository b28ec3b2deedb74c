//! A postcard decoder for untrusted input, which never allocates based on a declared length.

use std::convert::Infallible;

use postcard::de_flavors::{Flavor, Slice};
use postcard::{Deserializer, DeserializerError, UnexpectedEnd};
use serde::Deserialize;

/// Decodes a value from the start of a peer's bytes; returns it and how many bytes are left over.
pub(crate) fn take<'de, T: Deserialize<'de>>(
    bytes: &'de [u8],
) -> Result<(T, usize), DeserializerError<UnexpectedEnd, Infallible>> {
    let mut deserializer = Deserializer::from_flavor(PeerBytes(Slice::new(bytes)));
    let value = T::deserialize(&mut deserializer)?;
    Ok((value, deserializer.finalize()?.len()))
}

/// A postcard input source that stops sequences from preallocating their declared length. Otherwise
/// a tiny message could reserve a mebibyte at each level of nesting.
///
/// Sequences grow as their elements are decoded instead. Even a long sequence needs only about a
/// dozen reallocations.
struct PeerBytes<'de>(Slice<'de>);

impl<'de> Flavor<'de> for PeerBytes<'de> {
    type Remainder = &'de [u8];
    type PopError = UnexpectedEnd;
    type FinalizeError = Infallible;

    #[inline]
    fn pop(&mut self) -> Result<u8, UnexpectedEnd> {
        self.0.pop()
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        // Claim that no input is left, so that postcard does not trust any declared length.
        Some(0)
    }

    #[inline]
    fn try_take_n(&mut self, count: usize) -> Result<&'de [u8], UnexpectedEnd> {
        self.0.try_take_n(count)
    }

    fn finalize(self) -> Result<&'de [u8], Infallible> {
        self.0.finalize()
    }
}
