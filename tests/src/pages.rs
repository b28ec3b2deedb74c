//! Starts `muster web` and reads its pages.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use crate::fixture::Running;
use crate::wait::{SOON, until};

/// A running `muster web`.
pub struct Pages {
    pub address: String,
    _web: Running,
}

impl Pages {
    /// Starts the command, and waits until it prints its URL.
    pub fn serve(mut web: Command) -> Pages {
        let stdout_file = tempfile::NamedTempFile::new().expect("a file");
        web.env("MUSTER_WEB_TOKEN", TOKEN);
        web.stdout(stdout_file.reopen().expect("a file"));
        let _web = Running::start_without_capture(web);
        let address = until("muster web prints its URL", SOON, || {
            let link = fs::read_to_string(stdout_file.path()).ok()?;
            Some(link.strip_prefix("http://")?.split_once('/')?.0.to_owned())
        });
        Pages { address, _web }
    }

    /// Fetches a page, and returns the raw HTTP response.
    pub fn get(&self, path: &str) -> String {
        get(&self.address, path)
    }
}

/// The bearer token for `muster web`.
pub const TOKEN: &str = "0123456789abcdef";

/// Requests a page with the token.
pub fn get(address: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("the pages are served");
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {address}\r\nAuthorization: Bearer {TOKEN}\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).expect("the request is sent");
    let mut reply = String::new();
    stream.read_to_string(&mut reply).expect("a text");
    reply
}
