//! Access control. A request must carry the token, use this server's own host name, and not be a
//! cross-site request.

use std::io;
use std::net::{IpAddr, SocketAddr};

use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, COOKIE, HOST, ORIGIN};
use muster_node::runtime::SystemError;
use muster_transport::host::host_name;

/// The access token, and the host names that the server accepts.
#[derive(Debug)]
pub struct Access {
    token: String,
    /// The name of the cookie that holds the token.
    cookie: String,
    address: SocketAddr,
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
    /// Creates the access rules for a project's pages. Generates a token if none is given.
    ///
    /// # Errors
    /// Fails if the system provides no random numbers.
    pub fn new(
        project: &str,
        address: SocketAddr,
        token: Option<String>,
    ) -> Result<Access, SystemError> {
        let token = match token {
            Some(token) => token,
            None => random_token().map_err(SystemError)?,
        };
        let sanitized_name = project
            .chars()
            .map(|character| if character.is_ascii_alphanumeric() { character } else { '-' });
        Ok(Access {
            token,
            cookie: format!("muster-{}", sanitized_name.collect::<String>()),
            address,
        })
    }

    /// Returns the login URL, which contains the token.
    pub fn link(&self) -> String {
        format!("http://{}/?token={}", self.address, self.token)
    }

    /// Returns the header value that stores the token in a browser cookie.
    pub fn cookie(&self) -> String {
        format!("{}={}; Path=/; HttpOnly; SameSite=Strict", self.cookie, self.token)
    }

    /// Returns whether a URL's query string contains the correct token.
    pub fn has_token_in_query(&self, query: Option<&str>) -> bool {
        let mut parts = query.unwrap_or_default().split('&');
        parts.any(|part| part.strip_prefix("token=").is_some_and(|token| self.is_token(token)))
    }

    /// Checks the headers of a request.
    ///
    /// # Errors
    /// Fails if the request is not authorized.
    pub fn check(&self, headers: &HeaderMap) -> Result<(), AccessRefusal> {
        let header = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let host = header(HOST).unwrap_or_default();
        let origin = header(ORIGIN).map(|origin| origin.trim_start_matches("http://"));
        if !self.is_server_name(host) || origin.is_some_and(|origin| origin != host) {
            return Err(AccessRefusal::Alien);
        }
        let bearer = header(AUTHORIZATION).and_then(|value| value.strip_prefix("Bearer "));
        let mut cookies = headers.get_all(COOKIE).iter().filter_map(|value| value.to_str().ok());
        let has_cookie = cookies.any(|cookies| {
            let mut cookies = cookies.split(';').filter_map(|cookie| cookie.trim().split_once('='));
            cookies.any(|(name, value)| name == self.cookie && self.is_token(value))
        });
        if has_cookie || bearer.is_some_and(|bearer| self.is_token(bearer.trim())) {
            Ok(())
        } else {
            Err(AccessRefusal::NoToken)
        }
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
    rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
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

    fn check(listen: &str, headers: &[(&'static str, &str)]) -> Result<(), AccessRefusal> {
        let address = listen.parse().expect("an address");
        let access = Access::new("p.1", address, Some(TOKEN.to_owned()))
            .expect("`Access::new` succeeds when it is given a token");
        let headers = headers.iter().map(|(name, value)| {
            let name = hyper::header::HeaderName::from_static(name);
            (name, value.parse().expect("the header value is valid"))
        });
        access.check(&headers.collect())
    }

    #[test]
    fn requests_need_the_token_and_a_matching_host() {
        let cookie = ("cookie", "a=b; muster-p-1=0123456789abcdef");
        let local_host = ("host", "127.0.0.1:80");
        assert_eq!(check("127.0.0.1:80", &[local_host, cookie]), Ok(()));
        assert_eq!(
            check(
                "127.0.0.1:80",
                &[("host", "localhost:80"), ("authorization", "Bearer 0123456789abcdef")]
            ),
            Ok(())
        );
        assert_eq!(check("127.0.0.1:80", &[local_host]), Err(AccessRefusal::NoToken));
        assert_eq!(
            check("127.0.0.1:80", &[local_host, ("cookie", "muster-p-1=0123456789abcdee")]),
            Err(AccessRefusal::NoToken)
        );
        for host in ["127.0.0.1:9000", "localhost", "[::1]", "[::1]:9000"] {
            assert_eq!(check("127.0.0.1:80", &[("host", host), cookie]), Ok(()), "{host}");
        }
        for host in ["evil.example:80", "10.0.0.1:80", ""] {
            assert_eq!(
                check("127.0.0.1:80", &[("host", host), cookie]),
                Err(AccessRefusal::Alien),
                "{host}"
            );
        }
        assert_eq!(
            check("127.0.0.1:80", &[local_host, cookie, ("origin", "http://evil.example")]),
            Err(AccessRefusal::Alien)
        );
        assert_eq!(check("0.0.0.0:80", &[("host", "10.0.0.1:80"), cookie]), Ok(()));
    }
}
