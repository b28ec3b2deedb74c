//! Losslessly encodes file names, arguments and environment values as UTF-8.
//!
//! Linux allows any byte except NUL in these strings, but frames, journals and JSON need valid
//! text. A byte `b` that cannot be stored directly is encoded as the private-use character U+EF00 +
//! `b`.
//!
//! For example, `caf\xe9` becomes `caf` followed by U+EFE9. A name that really contains U+EFE9
//! would then be ambiguous, so each UTF-8 byte of such a character is escaped too. U+EE00 is
//! escaped in the same way, because Muster reserves it as the placeholder [`SLOT_MARK`].

use std::borrow::Cow;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

use serde::{Deserialize as _, Deserializer};

use crate::task::SLOT_MARK;
use crate::text::escape::escape_control;

/// Encodes `bytes` as text.
pub fn encode(bytes: &[u8]) -> Cow<'_, str> {
    encode_except(bytes, |_| false)
}

/// Like `encode`, except that the `special` characters are escaped too, byte by byte.
pub fn encode_except(bytes: &[u8], special: impl Fn(char) -> bool) -> Cow<'_, str> {
    let is_reserved = |character| ESCAPES.contains(&character) || character == SLOT_MARK;
    let is_plain = |character: char| !is_reserved(character) && !special(character);
    if let Ok(text) = str::from_utf8(bytes)
        && text.chars().all(is_plain)
    {
        return Cow::Borrowed(text);
    }
    let mut text = String::with_capacity(bytes.len() + 8);
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            if is_plain(character) {
                text.push(character);
            } else {
                let mut buffer = [0; 4];
                text.extend(character.encode_utf8(&mut buffer).bytes().map(escape));
            }
        }
        text.extend(chunk.invalid().iter().copied().map(escape));
    }
    Cow::Owned(text)
}

/// Reverses [`encode`].
pub fn decode(text: &str) -> Cow<'_, [u8]> {
    // Fast path: in UTF-8 every escape character begins with 0xEE, so text without that byte needs
    // no decoding.
    if text.is_ascii() || !text.as_bytes().contains(&0xee) {
        return Cow::Borrowed(text.as_bytes());
    }
    let mut bytes = Vec::with_capacity(text.len());
    for character in text.chars() {
        if ESCAPES.contains(&character) {
            bytes.push((u32::from(character) & 0xff) as u8);
        } else {
            bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        }
    }
    Cow::Owned(bytes)
}

/// Encodes a path, an argument or the value of a variable.
pub fn text_of(text: impl AsRef<OsStr>) -> String {
    encode(text.as_ref().as_encoded_bytes()).into_owned()
}

/// Reverses [`text_of`].
pub fn local_path(text: impl AsRef<str>) -> PathBuf {
    OsString::from_vec(decode(text.as_ref()).into_owned()).into()
}

/// Deserializes text. It is borrowed from a binary format. JSON cannot lend text that has escapes.
pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Cow<'de, str>, D::Error> {
    if deserializer.is_human_readable() {
        String::deserialize(deserializer).map(Cow::Owned)
    } else {
        <&str>::deserialize(deserializer).map(Cow::Borrowed)
    }
}

/// Returns `text` for a terminal: like [`display`], but with control characters escaped.
pub fn printable(text: &str) -> String {
    escape_control(&display(text))
}

/// Returns `text` for display, with invalid bytes replaced by U+FFFD. The result may contain
/// control characters.
pub fn display(text: &str) -> Cow<'_, str> {
    match decode(text) {
        Cow::Borrowed(_) => Cow::Borrowed(text),
        Cow::Owned(bytes) => Cow::Owned(String::from_utf8_lossy(&bytes).into_owned()),
    }
}

/// The characters that stand for bytes.
const ESCAPES: std::ops::RangeInclusive<char> = '\u{ef01}'..='\u{efff}';

fn escape(byte: u8) -> char {
    char::from_u32(0xef00 + u32::from(byte)).unwrap_or(char::REPLACEMENT_CHARACTER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip() {
        for bytes in [
            &b""[..],
            b"plain",
            "größe".as_bytes(),
            b"caf\xe9",
            b"\xff\xfe\x80",
            b"half \xe6\x97 of a character",
            "\u{ef41} \u{efff} \u{ee00}".as_bytes(),
            b"line\nbreak",
        ] {
            let text = encode(bytes);
            assert_eq!(&*decode(&text), bytes, "{text:?}");
            let name = encode_except(bytes, char::is_control);
            assert!(!name.contains(char::is_control));
            assert_eq!(&*decode(&name), bytes, "{name:?}");
        }
        assert!(!encode("\u{ee00}".as_bytes()).contains(SLOT_MARK));
        assert_eq!(encode(b"caf\xe9"), "caf\u{efe9}");
        assert_eq!(display("caf\u{efe9}"), "caf\u{fffd}");
    }
}
