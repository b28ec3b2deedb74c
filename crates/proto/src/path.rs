//! Validated relative paths: the only form of file name that is sent to a peer or used in a
//! sandbox.

use std::borrow::Cow;
use std::fmt;

use serde::{Deserialize, Deserializer, Serialize};

use crate::limits::{PART_BYTES_MAX, PATH_BYTES_MAX};
use crate::os_text;

/// A relative path that stays inside the directory it is joined to.
///
/// Components are separated by single slashes, and none is empty, `.` or `..`. The path has no NUL
/// or other control character, at most [`PATH_BYTES_MAX`] bytes in total and at most
/// [`PART_BYTES_MAX`] in a component. Deserializing checks all of this, so every value is safe to
/// join. The code that opens the file must handle symbolic links.
///
/// Invalid UTF-8 and control characters are escaped as described in [`os_text`].
///
/// Some inputs lie outside their task's directory, such as `../shared.dat`. Each leading `..` is
/// then stored as [`PARENT`], which the file system treats as an ordinary name, so joining stays
/// safe. Code that wants the real `..` must decode the path, for example with `as_bytes`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(transparent)]
pub struct RelPath(Box<str>);

/// The reason why a text is not a [`RelPath`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPath {
    #[error("the name is empty")]
    Empty,
    #[error("the name is longer than {PATH_BYTES_MAX} bytes")]
    Long,
    #[error("the name has a component longer than {PART_BYTES_MAX} bytes")]
    LongPart,
    #[error("the name is absolute; names in a sandbox are relative")]
    Absolute,
    #[error("the name has an empty, '.' or '..' component")]
    Component,
    #[error("the name has a control character")]
    Control,
}

/// The escaped form of `..`.
pub const PARENT: &str = "\u{ef2e}\u{ef2e}";
/// The escaped form of `.`, the directory itself.
pub const HERE: &str = "\u{ef2e}";

impl RelPath {
    /// Creates a path from the bytes of a file name, which may begin with `..`.
    ///
    /// # Errors
    /// Returns the rule that the name violates.
    pub fn of_bytes(bytes: &[u8]) -> Result<Self, InvalidPath> {
        let levels = bytes.split(|byte| *byte == b'/').take_while(|part| *part == b"..").count();
        // Each leading `../` takes three bytes.
        let rest = bytes.get(levels * 3..).unwrap_or_default();
        let rest = os_text::encode_except(rest, char::is_control);
        match levels {
            0 => Self::new(&rest),
            _ => Self::new(&format!("{}{rest}", format!("{PARENT}/").repeat(levels))),
        }
    }

    /// Validates `text` as a relative path.
    ///
    /// # Errors
    /// Returns the rule that the name violates.
    pub fn new(text: &str) -> Result<Self, InvalidPath> {
        match text {
            "" => return Err(InvalidPath::Empty),
            _ if text.len() > PATH_BYTES_MAX => return Err(InvalidPath::Long),
            _ if text.starts_with('/') => return Err(InvalidPath::Absolute),
            _ if text.chars().any(char::is_control) => return Err(InvalidPath::Control),
            _ => {}
        }
        if text.split('/').any(|part| matches!(part, "" | "." | "..")) {
            return Err(InvalidPath::Component);
        }
        if text == HERE {
            return Ok(Self(text.into()));
        }
        // Check the decoded components too, because an escape could hide a dot or a slash.
        let mut only_parents_so_far = true;
        for part in text.split('/') {
            if only_parents_so_far && part == PARENT {
                continue;
            }
            only_parents_so_far = false;
            let name = os_text::decode(part);
            if name.len() > PART_BYTES_MAX {
                return Err(InvalidPath::LongPart);
            }
            if matches!(&*name, b"." | b"..") || name.contains(&b'/') {
                return Err(InvalidPath::Component);
            }
        }
        if only_parents_so_far { Err(InvalidPath::Component) } else { Ok(Self(text.into())) }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the rest of this path after `ancestor`: for example, `/b` for `a/b` below `a`, or an
    /// empty string if they are equal. Returns `None` if the path is not at or below `ancestor`.
    pub fn below(&self, ancestor: &RelPath) -> Option<&str> {
        let rest = self.0.strip_prefix(ancestor.as_str())?;
        (rest.is_empty() || rest.starts_with('/')).then_some(rest)
    }

    /// Returns this path after `from` was renamed to `to`; `None` if it is not at or below `from`,
    /// or would be too long.
    pub fn moved(&self, from: &RelPath, to: &RelPath) -> Option<RelPath> {
        RelPath::new(&format!("{}{}", to.as_str(), self.below(from)?)).ok()
    }

    /// Iterates over the path's components, outermost first. There is at least one.
    pub fn parts(&self) -> impl Iterator<Item = &str> {
        self.0.split('/')
    }

    /// Returns the number of leading `..` components.
    pub fn levels_up(&self) -> usize {
        self.parts().take_while(|part| *part == PARENT).count()
    }

    /// Returns the path's bytes for the file system, with each leading [`PARENT`] decoded to `..`.
    pub fn as_bytes(&self) -> Cow<'_, [u8]> {
        os_text::decode(&self.0)
    }
}

impl fmt::Display for RelPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl AsRef<std::path::Path> for RelPath {
    fn as_ref(&self) -> &std::path::Path {
        std::path::Path::new(&*self.0)
    }
}

impl<'de> Deserialize<'de> for RelPath {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = &*crate::os_text::deserialize(deserializer)?;
        RelPath::new(text).map_err(serde::de::Error::custom)
    }
}

/// Splits a name into its directory, which may be empty, and its last component.
pub fn split_name(name: &str) -> (&str, &str) {
    name.rsplit_once('/').unwrap_or(("", name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hostile_names_are_refused() {
        let long = "a/".repeat(PATH_BYTES_MAX) + "a";
        let long_part = format!("a/{}", "b".repeat(PART_BYTES_MAX + 1));
        for hostile in [
            "",
            "/",
            "/etc/passwd",
            "..",
            "../x",
            "a/../b",
            "a/..",
            "./a",
            "a/./b",
            "a//b",
            "a/",
            "a\0b",
            "a\nb",
            "\u{1b}[2J",
            long.as_str(),
            long_part.as_str(),
        ] {
            assert!(RelPath::new(hostile).is_err(), "{hostile:?}");
            let bytes = postcard::to_vec(hostile).expect("a string");
            assert!(postcard::from_bytes::<RelPath>(&bytes).is_err(), "{hostile:?} on the wire");
        }
    }

    #[test]
    fn unusual_file_names_round_trip() {
        for name in [&b"caf\xe9"[..], b"line\nbreak", b"../shared.dat", b"../../a/b\x07"] {
            let path = RelPath::of_bytes(name).expect("a name");
            assert_eq!(&*path.as_bytes(), name, "{path}");
            assert!(!path.as_str().contains(char::is_control));
        }
        assert_eq!(RelPath::of_bytes(b"../../a").map(|path| path.levels_up()), Ok(2));
        // U+EF2F is an escaped `/`, and U+EF2E is an escaped `.`.
        let hostile = ["\u{ef2f}", "a/\u{ef2e}", "a/\u{ef2e}\u{ef2e}/b", "\u{ef2e}.", PARENT];
        for hostile in hostile {
            assert!(RelPath::new(hostile).is_err(), "{hostile:?}");
        }
        assert!(RelPath::of_bytes(b"..").is_err() && RelPath::of_bytes(b"a/../b").is_err());
    }

    #[test]
    fn names_are_read_from_json_text_and_values() {
        let path = RelPath::new("a \"b\"/c").expect("a name");
        let text = serde_json::to_string(&path).expect("JSON");
        assert_eq!(serde_json::from_str::<RelPath>(&text).ok().as_ref(), Some(&path));
        assert_eq!(serde_json::from_value::<RelPath>(path.as_str().into()).ok(), Some(path));
    }

    #[test]
    fn ordinary_names_pass() {
        for name in ["a", "a b", "-rf", "..a", "a..", ".hidden", "out/*.dat", "größe/日本"] {
            let path = RelPath::new(name).expect(name);
            let bytes = postcard::to_vec(&path).expect("a path");
            assert_eq!(postcard::from_bytes::<RelPath>(&bytes), Ok(path));
        }
    }
}
