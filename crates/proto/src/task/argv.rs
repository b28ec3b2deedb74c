//! A task's command line.

use arcstr::ArcStr;
use serde::{Deserialize, Deserializer, Serialize};

use crate::limits::{WORD_BYTES_MAX, WORDS_BYTES_MAX};

/// A program and its arguments in one string, separated by NUL.
///
/// NUL is a safe separator, because no program can receive an argument that contains it. The string
/// is a single allocation, which clones share.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Argv(ArcStr);

/// The reason why arguments cannot form a command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidArgv {
    #[error("an argument has a NUL character")]
    Nul,
    /// The arguments together exceed [`WORDS_BYTES_MAX`].
    #[error("the command line is longer than the limit of {WORDS_BYTES_MAX} bytes")]
    Long,
}

impl Argv {
    /// Creates a command line from a program and its arguments.
    ///
    /// # Errors
    /// Fails if an argument contains a NUL byte, or the arguments together are too long.
    pub fn new<S: AsRef<str>>(args: &[S]) -> Result<Self, InvalidArgv> {
        let mut text = String::new();
        for (i, arg) in args.iter().enumerate() {
            if arg.as_ref().contains('\0') {
                return Err(InvalidArgv::Nul);
            }
            if i > 0 {
                text.push('\0');
            }
            text.push_str(arg.as_ref());
        }
        if text.len() > WORDS_BYTES_MAX {
            return Err(InvalidArgv::Long);
        }
        Ok(Self(text.into()))
    }

    /// Returns the command line for listings, shortened to the size limit of a single argument
    /// ([`WORD_BYTES_MAX`]).
    pub fn shortened(&self) -> Argv {
        if self.0.len() <= WORD_BYTES_MAX {
            return self.clone();
        }
        // Leave four bytes for the NUL separator and the `...`.
        let mut ends = (0..=WORD_BYTES_MAX - 4).rev();
        let end = ends.find(|offset| self.0.is_char_boundary(*offset)).unwrap_or(0);
        Self(format!("{}\0...", &self.0[..end]).into())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the arguments as one string, separated by NUL.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The program and its arguments.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.split('\0').filter(|_| !self.0.is_empty())
    }
}

impl<'de> Deserialize<'de> for Argv {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = &*crate::os_text::deserialize(deserializer)?;
        if text.len() > WORDS_BYTES_MAX {
            return Err(serde::de::Error::custom(InvalidArgv::Long));
        }
        Ok(Self(text.into()))
    }
}
