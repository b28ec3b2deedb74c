//! Downloads URLs with `curl`.
//!
//! The URL is passed on standard input, because it may contain a secret and every user on a host
//! can see a process's arguments.

use std::io::{self, Read, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use muster_proto::SourceUrl;

/// A running `curl` process, killed when dropped.
#[derive(Debug)]
pub struct Curl(Child);

impl Curl {
    /// Downloads a URL supplied by this process's own user, so `~/.curlrc` applies. The caller must
    /// read the output.
    ///
    /// `curl` follows redirects, takes braces and brackets literally, and gives up when nothing
    /// arrives for 30 seconds.
    ///
    /// # Errors
    /// Fails if `curl` is not installed, or cannot be started.
    pub fn for_user(url: &str) -> io::Result<(Curl, ChildStdout)> {
        Curl::start(&["--config", "-"], &build_config(url, ""))
    }

    /// Downloads a URL supplied by another user, starting at byte `from`. The file may be at most
    /// `bytes_max` long. `curl` ignores the local user's configuration, which may hold secrets, and
    /// follows redirects only to HTTP and HTTPS.
    ///
    /// # Errors
    /// See [`for_user`](Self::for_user).
    pub fn restricted(
        url: &SourceUrl,
        from: u64,
        bytes_max: u64,
    ) -> io::Result<(Curl, ChildStdout)> {
        let options = format!(
            "proto = \"=http,https\"\nproto-redir = \"=http,https\"\nmax-filesize = {bytes_max}\ncontinue-at = {from}"
        );
        // `--disable` makes `curl` ignore `~/.curlrc`, but only as the first argument.
        let arguments = ["--disable", "--config", "-"];
        Curl::start(&arguments, &build_config(url.as_str(), &options))
    }

    fn start(arguments: &[&str], config: &str) -> io::Result<(Curl, ChildStdout)> {
        let child = Command::new("curl")
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| io::Error::new(error.kind(), format!("URLs need curl: {error}")))?;
        let mut curl = Curl(child);
        let (Some(mut input), Some(output)) = (curl.0.stdin.take(), curl.0.stdout.take()) else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        input.write_all(config.as_bytes())?;
        Ok((curl, output))
    }

    /// Waits for `curl` to exit. The caller must have read all of the output.
    ///
    /// # Errors
    /// Returns the error message of `curl` if the download failed.
    pub fn finish(mut self) -> io::Result<()> {
        let mut message = Vec::new();
        if let Some(errors) = self.0.stderr.take() {
            errors.take(MESSAGE_BYTES_MAX).read_to_end(&mut message)?;
        }
        let status = self.0.wait()?;
        if status.success() {
            return Ok(());
        }
        let message = String::from_utf8_lossy(&message).trim().to_owned();
        Err(io::Error::other(match message.as_str() {
            "" => format!("curl failed with {status}"),
            _ => message,
        }))
    }
}

impl Drop for Curl {
    fn drop(&mut self) {
        // Ignore errors, which occur only if the process has already been reaped.
        let _killed = self.0.kill();
        let _status = self.0.wait();
    }
}

/// Returns whether an error from [`Curl::finish`] is worth a retry. This applies to an interrupted
/// transfer (curl exit codes 18, 52 and 56), and to an HTTP status that indicates a temporary
/// problem.
pub fn is_transient(error: &io::Error) -> bool {
    let message = error.to_string();
    let was_interrupted =
        ["(18)", "(52)", "(56)"].iter().any(|code| message.starts_with(&format!("curl: {code}")));
    was_interrupted
        || ["408", "429", "500", "502", "503", "504"]
            .iter()
            .any(|status| message.contains(&format!("returned error: {status}")))
}

fn build_config(url: &str, options: &str) -> String {
    let mut quoted = String::new();
    for character in url.chars() {
        match character {
            '\\' | '"' => quoted.extend(['\\', character]),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            _ => quoted.push(character),
        }
    }
    format!("{OPTIONS}\n{options}\nurl = \"{quoted}\"\n")
}

/// Options for every download. They abort it after 30 seconds without progress.
const OPTIONS: &str = "silent\nshow-error\nfail\nlocation\ngloboff\nconnect-timeout = 30\nspeed-limit = 1\nspeed-time = 30";
/// The maximum length of the error message read from `curl`, which is one line.
const MESSAGE_BYTES_MAX: u64 = 4 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_cannot_contain_curl_options() {
        let malicious_url = "http://a/\"\noutput = \"/etc/passwd\\";
        let config = build_config(malicious_url, "max-filesize = 5");
        let (options, url) = config.split_once("\nurl = ").expect("a URL");
        assert!(options.ends_with("\nmax-filesize = 5"));
        assert_eq!(url, "\"http://a/\\\"\\noutput = \\\"/etc/passwd\\\\\"\n");
    }

    #[test]
    fn downloads_url_and_reports_curl_errors() {
        if !muster_testkit::require_program("", "curl") {
            return;
        }
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("{a}[1-2]");
        std::fs::write(&path, "contents").expect("the file is written");
        let download = |url: &str| {
            let (curl, mut output) = Curl::for_user(url)?;
            let mut contents = String::new();
            output.read_to_string(&mut contents)?;
            curl.finish().map(|()| contents)
        };
        let existing_url = format!("file://{}", path.display());
        assert_eq!(download(&existing_url).expect("the file exists"), "contents");
        let error = download(&format!("{existing_url}c")).expect_err("the file is missing");
        // Exit code 37 means that `curl` could not read the file.
        assert!(error.to_string().contains("curl: (37)"), "{error}");
    }
}
