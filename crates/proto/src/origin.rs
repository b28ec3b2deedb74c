//! The URL that an input file was downloaded from. A foreman or worker can fetch the file from this
//! URL instead of from its parent.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize};

use crate::limits::URL_BYTES_MAX;

/// An `http` or `https` URL that is safe to send to peers.
///
/// The URL has a host, neither spaces nor control characters, at most [`URL_BYTES_MAX`] bytes, and
/// no user name or password, because credentials must stay secret. Deserializing checks all of
/// this.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct SourceUrl(Box<str>);

impl SourceUrl {
    /// Validates `url`. Returns `None` if it must not be sent to peers.
    pub fn new(url: &str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://")?;
        let is_http = ["http", "https"]
            .iter()
            .any(|allowed_scheme| scheme.eq_ignore_ascii_case(allowed_scheme));
        let host = rest.split(['/', '?', '#']).next().unwrap_or_default();
        // Reject backslashes, because URL parsers disagree on their meaning.
        let is_plain = |byte: u8| byte.is_ascii_graphic() && byte != b'\\';
        let is_plain = url.len() <= URL_BYTES_MAX && url.bytes().all(is_plain);
        (is_http && is_plain && !host.is_empty() && !host.contains('@')).then(|| Self(url.into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl<'de> Deserialize<'de> for SourceUrl {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = &*crate::os_text::deserialize(deserializer)?;
        SourceUrl::new(text).ok_or_else(|| serde::de::Error::custom("not a URL that is passed on"))
    }
}

/// Omits the query and fragment, which may contain an access key.
impl fmt::Display for SourceUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.0.split(['?', '#']).next().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_http_urls_without_credentials_are_accepted() {
        for url in [
            "http://data.example/a",
            "HTTPS://data.example:8443/a%20b?key=1#part",
            "http://[2001:db8::1]/a@b",
            "https://data.example",
        ] {
            assert_eq!(SourceUrl::new(url).expect(url).as_str(), url);
        }
        let long = format!("http://data.example/{}", "a".repeat(URL_BYTES_MAX));
        for url in [
            "",
            "data.example/a",
            "file:///etc/passwd",
            "ftp://data.example/a",
            "http://",
            "http:///a",
            "http://me:secret@data.example/a",
            "http://me@data.example",
            "http://data.example\\@other.example/",
            "http://data.example/a b",
            "http://data.example/a\nurl = file:///etc/passwd",
            "http://data.example/ä",
            &long,
        ] {
            assert_eq!(SourceUrl::new(url), None, "{url}");
        }
    }

    #[test]
    fn display_omits_the_query() {
        let origin = SourceUrl::new("https://data.example/a?key=secret").expect("a URL");
        assert_eq!(origin.to_string(), "https://data.example/a");
    }
}
