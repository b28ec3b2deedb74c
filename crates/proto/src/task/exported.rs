//! The environment variables that a submitter's shell or script has exported.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// A snapshot of the submitter's environment, without its secrets. The worker decides which of the
/// variables apply on its host. They are no part of a sandboxed task's identity, because they
/// differ between logins.
///
/// Each entry is `NAME=VALUE`, or only `NAME` for a variable that the submitter has unset, and ends
/// with a NUL. One shared string keeps templates cheap to clone, compare and encode.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportedVariables(Option<Arc<str>>);

impl ExportedVariables {
    /// Returns whether there is no snapshot, as for the tasks of Work Queue and Makeflow.
    pub fn is_absent(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the entries as one text.
    pub fn as_str(&self) -> &str {
        self.0.as_deref().unwrap_or_default()
    }

    /// Returns each name with its value, or with `None` if the variable has been unset.
    pub fn entries(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        self.as_str().split_terminator('\0').map(|entry| match entry.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (entry, None),
        })
    }

    /// Returns the value of a variable.
    pub fn get(&self, name: &str) -> Option<&str> {
        // A search of the whole text is much faster than splitting it, and usually fails.
        if !self.as_str().contains(name) {
            return None;
        }
        self.entries().find(|(candidate, _)| *candidate == name)?.1
    }
}

impl<'a> FromIterator<(&'a str, Option<&'a str>)> for ExportedVariables {
    fn from_iter<I: IntoIterator<Item = (&'a str, Option<&'a str>)>>(entries: I) -> Self {
        let mut text = String::new();
        for (name, value) in entries {
            match value {
                Some(value) => text.extend([name, "=", value, "\0"]),
                None => text.extend([name, "\0"]),
            }
        }
        ExportedVariables(Some(text.into()))
    }
}
