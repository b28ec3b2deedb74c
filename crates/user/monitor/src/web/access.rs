//! Access control. A request must carry the token, use this server's own host name, and not be a
//! cross-site request.
//!
//! A browser carries the token as the first component of each URL's path, and all links are relative.
//! A cookie would not do, because browsers send cookies to every port of a host.

use std::io;
use std::net::{IpAddr, SocketAddr};

use hyper::header::{AUTHORIZATION, HOST, ORIGIN};
use hyper::{HeaderMap, Uri};
use muster_host::machine::host_name;
use muster_node::runtime::SystemError;

/// The access token, and the host names that the server accepts.
#[derive(Debug)]
pub struct Access {
    token: String,
    address: SocketAddr,
}

/// How to answer a request that has the token.
#[derive(Debug, PartialEq, Eq)]
pub enum Admission<'a> {
    /// Serve this path, from which the token has been removed.
    Page(&'a str),
    /// Redirect to this address on the same server, whose path starts with the token.
    Redirect(String),
}

/// The reason why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessRefusal {
    /// The `Host` header names another server, or the request is cross-origin.
    Alien,
    /// The token is missing or wrong.
    NoToken,
}

impl Access {
    /// Creates the access rules for a server. Generates a token if none is given.
    ///
    /// # Errors
    /// Fails if the system provides no random numbers.
    pub fn new(address: SocketAddr, token: Option<String>) -> Result<Access, SystemError> {
        let token = match token {
            Some(token) => token,
            None => random_token().map_err(SystemError)?,
        };
        Ok(Access { token, address })
    }

    /// Returns the login URL, which contains the token.
    pub fn link(&self) -> String {
        format!("http://{}/?token={}", self.address, self.token)
    }

    /// Decides how to answer a request.
    ///
    /// # Errors
    /// Fails if the request is not authorized.
    pub fn check<'a>(
        &self,
        uri: &'a Uri,
        headers: &HeaderMap,
    ) -> Result<Admission<'a>, AccessRefusal> {
        let header = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let host = header(HOST).unwrap_or_default();
        let origin = header(ORIGIN).map(|origin| origin.trim_start_matches("http://"));
        if !self.is_server_name(host) || origin.is_some_and(|origin| origin != host) {
            return Err(AccessRefusal::Alien);
        }
        let path = uri.path();
        let components = path.strip_prefix('/').unwrap_or_default();
        let (first_component, rest) =
            components.split_at(components.find('/').unwrap_or(components.len()));
        if self.is_token(first_component) {
            // Relative links keep the token only if a slash follows it.
            return Ok(if rest.is_empty() {
                Admission::Redirect(format!("{path}/"))
            } else {
                Admission::Page(rest)
            });
        }
        let bearer = header(AUTHORIZATION).and_then(|value| value.strip_prefix("Bearer "));
        if bearer.is_some_and(|bearer| self.is_token(bearer.trim())) {
            return Ok(Admission::Page(path));
        }
        let (tokens, parameters): (Vec<&str>, Vec<&str>) =
            uri.query().unwrap_or_default().split('&').partition(|part| part.starts_with("token="));
        if !tokens.iter().any(|part| self.is_token(&part["token=".len()..])) {
            return Err(AccessRefusal::NoToken);
        }
        let separator = if parameters.is_empty() { "" } else { "?" };
        let query = parameters.join("&");
        Ok(Admission::Redirect(format!("/{}/{components}{separator}{query}", self.token)))
    }

    /// Whether a `Host` header names this server. Other names are rejected to prevent DNS
    /// rebinding. The port is ignored because it may belong to a tunnel.
    fn is_server_name(&self, host: &str) -> bool {
        let name = match host.rsplit_once(':') {
            Some((name, port)) if port.parse::<u16>().is_ok() => name,
            Some(_) | None => host,
        };
        let address: Option<IpAddr> = name.trim_matches(['[', ']']).parse().ok();
        // Match on (the header's IP address, whether the server listens only on loopback).
        match (address, self.address.ip().is_loopback()) {
            (Some(address), true) => address.is_loopback(),
            (Some(_), false) => true,
            (None, true) => name == "localhost",
            (None, false) => {
                name == "localhost"
                    || name == host_name()
                    || name.split('.').next() == Some(&host_name())
            }
        }
    }

    /// Compares `given` with the token in constant time.
    fn is_token(&self, given: &str) -> bool {
        let differences = self.token.bytes().zip(given.bytes()).map(|(a, b)| a ^ b);
        given.len() == self.token.len()
            && differences.fold(0, |all, difference| all | difference) == 0
    }
}

fn random_token() -> io::Result<String> {
    let mut bytes = [0_u8; 16];
    getrandom::fill(&mut bytes)?;
    Ok(data_encoding::HEXLOWER.encode(&bytes))
}

/// Parses a token that a user has chosen.
///
/// # Errors
/// Fails if the token is too short or cannot be used in a URL.
pub fn parse_token(text: &str) -> Result<String, String> {
    let is_alphanumeric = text.bytes().all(|byte| byte.is_ascii_alphanumeric());
    if is_alphanumeric && text.len() >= TOKEN_LENGTH_MIN {
        Ok(text.to_owned())
    } else {
        Err(format!(
            "the token must have at least {TOKEN_LENGTH_MIN} characters, all letters or digits"
        ))
    }
}

const TOKEN_LENGTH_MIN: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "0123456789abcdef";

    const BEARER: (&str, &str) = ("authorization", "Bearer 0123456789abcdef");
    const LOCAL_HOST: (&str, &str) = ("host", "127.0.0.1:80");

    #[test]
    fn token_is_accepted_in_the_path_the_query_or_a_bearer_header() {
        let access = access("127.0.0.1:80");
        let redirect = |rest| Ok(Admission::Redirect(format!("/{TOKEN}/{rest}")));
        for (address, expected) in [
            (format!("/{TOKEN}/p/x/tasks?id=1"), Ok(Admission::Page("/p/x/tasks"))),
            (format!("/{TOKEN}"), redirect("")),
            (format!("/?token={TOKEN}"), redirect("")),
            (format!("/task?token={TOKEN}&id=1"), redirect("task?id=1")),
            (format!("//other.example/?token={TOKEN}"), redirect("/other.example/")),
            (format!("/{TOKEN}0/"), Err(AccessRefusal::NoToken)),
            ("/?token=0123456789abcdee".to_owned(), Err(AccessRefusal::NoToken)),
            ("/".to_owned(), Err(AccessRefusal::NoToken)),
        ] {
            let uri: Uri = address.parse().expect("a URI");
            assert_eq!(access.check(&uri, &headers(&[LOCAL_HOST])), expected, "{address}");
        }
        assert_eq!(refusal(&access, &[LOCAL_HOST, BEARER]), None);
    }

    #[test]
    fn requests_need_a_matching_host() {
        let local = access("127.0.0.1:80");
        for host in ["127.0.0.1:9000", "localhost", "[::1]", "[::1]:9000"] {
            assert_eq!(refusal(&local, &[("host", host), BEARER]), None, "{host}");
        }
        let alien = Some(AccessRefusal::Alien);
        for host in ["evil.example:80", "10.0.0.1:80", ""] {
            assert_eq!(refusal(&local, &[("host", host), BEARER]), alien, "{host}");
        }
        assert_eq!(
            refusal(&local, &[LOCAL_HOST, BEARER, ("origin", "http://evil.example")]),
            alien
        );
        assert_eq!(refusal(&access("0.0.0.0:80"), &[("host", "10.0.0.1:80"), BEARER]), None);
    }

    fn access(listen: &str) -> Access {
        Access::new(listen.parse().expect("an address"), Some(TOKEN.to_owned()))
            .expect("`Access::new` succeeds when it is given a token")
    }

    fn refusal(access: &Access, pairs: &[(&'static str, &str)]) -> Option<AccessRefusal> {
        access.check(&Uri::from_static("/metrics"), &headers(pairs)).err()
    }

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let headers = pairs.iter().map(|(name, value)| {
            let name = hyper::header::HeaderName::from_static(name);
            (name, value.parse().expect("the header value is valid"))
        });
        headers.collect()
    }
}
