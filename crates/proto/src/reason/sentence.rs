//! Status messages that are sent both as readable text and as a typed value, so that different
//! releases understand each other.
//!
//! For example, a master sends the text "no answer from X" and the value `NoteKind::NoAnswer`. A
//! current client can match on the value, while an older client just prints the text.

use std::fmt::{self, Display};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::limits::{EXPLAINED_BYTES_MAX, KIND_BYTES_MAX, KINDS_BYTES_MAX};
use crate::tagged;

/// A human-readable line, with its typed value if this release knows the type.
///
/// A sentence serializes as its text, which is all that older peers read. The frame carries the
/// typed values separately, in an optional field: see [`Kinds`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sentence<T> {
    /// A typed value, whose `Display` output is the text.
    Typed(Box<T>),
    /// Plain text. Either the sender is an earlier release without typed values, or it is a later
    /// release whose value this release cannot decode.
    Text(String),
}

impl<T> Sentence<T> {
    /// Returns the sentence's typed value, if this release knows it.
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
    /// Returns the text as it is sent to peers.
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
        self.to_sent_text().len() + self.encode_typed_value().len() + 8
    }

    /// Encodes the typed value. Returns no bytes for plain text. Also returns none for a value that
    /// a peer would refuse, because it is too large or contains control characters.
    fn encode_typed_value(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        if let Sentence::Typed(value) = self
            && !value.to_string().contains(char::is_control)
        {
            tagged::append(value, &mut bytes);
        }
        if bytes.len() > KIND_BYTES_MAX {
            bytes.clear();
        }
        bytes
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

impl<T: Display> Serialize for Sentence<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Sentence::Typed(_) => serializer.serialize_str(&self.to_sent_text()),
            Sentence::Text(text) => serializer.serialize_str(text),
        }
    }
}

impl<'de, T> Deserialize<'de> for Sentence<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(Sentence::Text)
    }
}

/// An item that contains one sentence. Frames carry lists of these items.
pub trait HasSentence {
    /// The type of the sentence's value.
    type Kind: Display + Serialize + DeserializeOwned;

    fn sentence(&self) -> &Sentence<Self::Kind>;

    fn sentence_mut(&mut self) -> &mut Sentence<Self::Kind>;
}

impl<T: Display + Serialize + DeserializeOwned> HasSentence for Sentence<T> {
    type Kind = T;

    fn sentence(&self) -> &Sentence<T> {
        self
    }

    fn sentence_mut(&mut self) -> &mut Sentence<T> {
        self
    }
}

/// The encoded typed values (such as `NoteKind`s) of a list of sentences, in list order.
///
/// Each value is encoded separately, so that an unknown type does not prevent a reader from
/// decoding the others. A sentence without a type has no bytes.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kinds(Vec<Vec<u8>>);

impl Kinds {
    /// Encodes the typed values of a list. Sentences beyond [`KINDS_BYTES_MAX`] are sent as text
    /// only.
    pub fn of<E: HasSentence>(list: &[E]) -> Kinds {
        let encoded_values = list.iter().map(|element| element.sentence().encode_typed_value());
        let mut encoded_values: Vec<Vec<u8>> = take_within_byte_limit(encoded_values).collect();
        while encoded_values.last().is_some_and(Vec::is_empty) {
            encoded_values.pop();
        }
        Kinds(encoded_values)
    }

    /// Restores the typed values of a received list. Sentences whose value cannot be decoded stay
    /// text.
    pub fn apply_to<E: HasSentence>(self, list: &mut [E]) {
        for (element, bytes) in list.iter_mut().zip(take_within_byte_limit(self.0.into_iter())) {
            if bytes.len() <= KIND_BYTES_MAX
                && let Ok(value) = tagged::read(&bytes)
            {
                *element.sentence_mut() = Sentence::Typed(value);
            }
        }
    }
}

fn take_within_byte_limit(
    encoded_values: impl Iterator<Item = Vec<u8>>,
) -> impl Iterator<Item = Vec<u8>> {
    let mut total_bytes = 0;
    encoded_values.take_while(move |value| {
        total_bytes += value.len();
        total_bytes <= KINDS_BYTES_MAX
    })
}

fn truncate_to_line(text: &str) -> String {
    let mut line = text.replace(char::is_control, " ");
    while line.len() > EXPLAINED_BYTES_MAX {
        line.pop();
    }
    line
}
