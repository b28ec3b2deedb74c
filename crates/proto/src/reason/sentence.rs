//! Status messages, which are sent as typed values and formatted by their reader.

use std::fmt::{self, Display};

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::limits::{EXPLAINED_BYTES_MAX, KIND_BYTES_MAX};
use crate::tagged;

/// A human-readable line. In JSON, it is its text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sentence<T> {
    /// A typed value, whose `Display` output is the text.
    Typed(Box<T>),
    /// Plain text: a line of JSON, or the shortened text of a value that was too large to send.
    Text(String),
}

/// The form of a [`Sentence`] in a frame.
#[derive(Serialize, Deserialize)]
enum Encoded<'a> {
    /// The encoded value, with at most [`KIND_BYTES_MAX`] bytes.
    Typed(&'a [u8]),
    Text(&'a str),
}

impl<T> Sentence<T> {
    /// Returns the sentence's typed value, unless it is plain text.
    pub fn typed(&self) -> Option<&T> {
        match self {
            Sentence::Typed(value) => Some(value),
            Sentence::Text(_) => None,
        }
    }

    /// Truncates the sentence's text to the limit for forwarded messages.
    #[must_use]
    pub fn cut(self) -> Sentence<T> {
        match self {
            Sentence::Typed(_) => self,
            Sentence::Text(text) => Sentence::cut_text(&text),
        }
    }

    /// Creates a plain-text sentence, truncated to one line of at most [`EXPLAINED_BYTES_MAX`]
    /// bytes.
    pub fn cut_text(text: &str) -> Sentence<T> {
        Sentence::Text(truncate_to_line(text))
    }
}

impl<T: Display> Sentence<T> {
    /// Returns the text, with that of a typed value truncated to one line.
    pub fn to_sent_text(&self) -> String {
        match self {
            Sentence::Typed(value) => truncate_to_line(&value.to_string()),
            Sentence::Text(text) => text.clone(),
        }
    }
}

impl<T: Display + Serialize> Sentence<T> {
    /// Returns an upper bound on the encoded size in bytes.
    pub(crate) fn weight(&self) -> usize {
        self.encode_typed_value().map_or_else(|| self.to_sent_text().len(), |bytes| bytes.len()) + 8
    }

    /// Encodes the typed value. Returns `None` for plain text, and for a value that a peer would
    /// refuse because it is too large or contains control characters.
    fn encode_typed_value(&self) -> Option<Vec<u8>> {
        let value = self.typed().filter(|value| !value.to_string().contains(char::is_control))?;
        let mut bytes = Vec::new();
        tagged::append(value, &mut bytes);
        (bytes.len() <= KIND_BYTES_MAX).then_some(bytes)
    }
}

impl<T> From<T> for Sentence<T> {
    fn from(value: T) -> Sentence<T> {
        Sentence::Typed(Box::new(value))
    }
}

impl<T: Display> Display for Sentence<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Sentence::Typed(value) => value.fmt(f),
            Sentence::Text(text) => f.write_str(text),
        }
    }
}

impl<T: Display + Serialize> Serialize for Sentence<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return serializer.serialize_str(&self.to_sent_text());
        }
        match self.encode_typed_value() {
            Some(bytes) => Encoded::Typed(&bytes).serialize(serializer),
            None => Encoded::Text(&self.to_sent_text()).serialize(serializer),
        }
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Sentence<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Encoded::deserialize(deserializer)? {
            Encoded::Typed(bytes) if bytes.len() > KIND_BYTES_MAX => {
                Err(D::Error::custom("an oversized reason"))
            }
            Encoded::Typed(bytes) => tagged::read(bytes)
                .map(Sentence::Typed)
                .map_err(|_| D::Error::custom("a malformed reason")),
            Encoded::Text(text) => Ok(Sentence::Text(text.to_owned())),
        }
    }
}

fn truncate_to_line(text: &str) -> String {
    let mut line = text.replace(char::is_control, " ");
    while line.len() > EXPLAINED_BYTES_MAX {
        line.pop();
    }
    line
}
