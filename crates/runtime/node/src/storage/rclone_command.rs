//! Runs the `rclone` program, and explains its failures without revealing credentials.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::AtomicBool;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Signal, set_parent_process_death_signal};

use super::check_abort;
use muster_proto::text::secrets::is_secret;

pub(super) fn rclone() -> Command {
    let mut command = Command::new("rclone");
    // Retry little, because the master retries failed writes itself. Disable progress output, which
    // would be mixed into the file contents.
    command.args([
        "--ask-password=false",
        "--retries=1",
        "--low-level-retries=4",
        "--progress=false",
    ]);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    // Stop rclone when this process dies, so that no upload outlives it.
    // SAFETY: the closure only makes one system call.
    unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::TERM))?)) };
    command
}

pub(super) fn capture_output(command: &mut Command, abort: &AtomicBool) -> io::Result<Vec<u8>> {
    let mut stdout = Vec::new();
    run(command, abort, &mut |chunk| io::Write::write_all(&mut stdout, chunk))?;
    Ok(stdout)
}

/// A callback that receives chunks of rclone's standard output.
type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<()>;

/// Runs rclone until it exits or the request is aborted.
pub(super) fn run(command: &mut Command, abort: &AtomicBool, sink: Sink<'_>) -> io::Result<()> {
    let messages = File::from(rustix::fs::memfd_create("rclone", rustix::fs::MemfdFlags::CLOEXEC)?);
    let mut child = command
        .stderr(messages.try_clone()?)
        .spawn()
        .map_err(|error| io::Error::other(format!("cannot run rclone: {error}")))?;
    let read_result = read_all(&mut child, abort, sink);
    if read_result.is_err() {
        // Use SIGTERM, which lets rclone remove its partial upload.
        rustix::process::kill_process(rustix::process::Pid::from_child(&child), Signal::TERM).ok();
    }
    let status = child.wait()?;
    read_result?;
    match status.code() {
        Some(0) => Ok(()),
        Some(DIRECTORY_NOT_FOUND | FILE_NOT_FOUND) => Err(io::ErrorKind::NotFound.into()),
        Some(NOTHING_TRANSFERRED) => Err(io::ErrorKind::AlreadyExists.into()),
        Some(_) | None => {
            let args = command
                .get_args()
                .filter(|argument| !argument.as_encoded_bytes().starts_with(b"--"));
            let line = Vec::from_iter(args.map(|argument| format!("{argument:?}"))).join(" ");
            Err(io::Error::other(format!(
                "`rclone {line}` has failed ({status}): {}",
                last_error_line(messages)?
            )))
        }
    }
}

/// Returns the last line of rclone's standard error, with secrets redacted.
fn last_error_line(mut messages: File) -> io::Result<String> {
    let start = messages.metadata()?.len().saturating_sub(MESSAGE_BYTES_MAX);
    let mut tail = Vec::new();
    messages.seek(SeekFrom::Start(start))?;
    messages.read_to_end(&mut tail)?;
    let tail = String::from_utf8_lossy(&tail);
    // Skip a truncated first line, which may start in the middle of a secret that would then not be
    // redacted.
    let last = tail.trim_end().lines().skip(usize::from(start > 0)).last();
    Ok(redact(last.unwrap_or("no message"), &known_secrets()?))
}

/// Returns the credentials in rclone's configuration and in the environment.
fn known_secrets() -> io::Result<Vec<String>> {
    let dump = rclone().args(["config", "dump"]).output()?.stdout;
    let remotes: BTreeMap<String, BTreeMap<String, String>> =
        serde_json::from_slice(&dump).unwrap_or_default();
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let settings = remotes.into_values().flatten().chain(variables);
    // Skip short values such as "true", because redacting them would hide ordinary words.
    Ok(settings
        .filter(|(name, value)| value.len() > 4 && is_secret(name, value))
        .map(|(_, value)| value)
        .collect())
}

/// Redacts `secrets` from `line`. Also redacts all URLs, because they may be signed.
fn redact(line: &str, secrets: &[String]) -> String {
    let words = line.split(' ').map(|word| if word.contains("://") { "[URL]" } else { word });
    let line = Vec::from_iter(words).join(" ").replace(char::is_control, "?");
    let mut secrets = Vec::from_iter(secrets);
    // Replace the longest secrets first, because one secret may contain another.
    secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    secrets.into_iter().fold(line, |line, secret| line.replace(secret, "[secret]"))
}

fn read_all(child: &mut Child, abort: &AtomicBool, sink: Sink<'_>) -> io::Result<()> {
    let mut stdout = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let mut chunk = vec![0; muster_transfer::CHUNK_BYTES];
    loop {
        check_abort(abort)?;
        if poll(&mut [PollFd::new(&stdout, PollFlags::IN)], Some(&ABORT_INTERVAL)).unwrap_or(0) > 0
        {
            match stdout.read(&mut chunk)? {
                0 => return Ok(()),
                count => sink(&chunk[..count])?,
            }
        }
    }
}

// Exit statuses of rclone.
const DIRECTORY_NOT_FOUND: i32 = 3;
const FILE_NOT_FOUND: i32 = 4;
const NOTHING_TRANSFERRED: i32 = 9;

/// How often the `abort` flag is checked while rclone prints nothing.
const ABORT_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
/// How much of the end of rclone's standard error is searched for the cause of a failure.
const MESSAGE_BYTES_MAX: u64 = 16 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redact_hides_urls_and_credentials() {
        let line = r#"Get "https://me:pw@host/key?Signature=abc": key AKIA17 is unknown"#;

        assert_eq!(redact(line, &["AKIA17".to_owned()]), "Get [URL] key [secret] is unknown");
    }
}
