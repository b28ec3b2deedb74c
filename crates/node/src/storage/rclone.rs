//! An object store as a site's storage, through the `rclone` program.
//!
//! rclone repeats failed requests and checks uploads by their hashes. Buckets show an object only
//! when it is whole; on SFTP and FTP rclone renames a partial file. Its messages may hold signed
//! URLs and names of keys, so only its exit codes reach the log.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::io::{self, Read as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::str::FromStr;
use std::sync::atomic::AtomicBool;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use muster_proto::Digest;
use muster_proto::task::FileRef;
use muster_proto::wire::{DataUnavailable, StorageKind};
use muster_store::ContentStore;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Signal, set_parent_process_death_signal};
use serde::Deserialize;

use super::{Backend, ExistingFile, Mark, NewFile, check_abort};

/// A remote of rclone's configuration, and a path there: `REMOTE:BUCKET/PATH`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remote {
    name: String,
    path: String,
}

impl FromStr for Remote {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Remote, Self::Err> {
        let (name, path) = text
            .split_once(':')
            .ok_or("write it as NAME=REMOTE:BUCKET/PATH")?;
        if name.is_empty() || name.starts_with('-') || name.contains([',', '/']) {
            return Err(
                "name a remote of `rclone config`: other users of this host can read the settings in a command line",
            );
        }
        let path = if path == "/" {
            path
        } else {
            path.trim_end_matches('/')
        };
        Ok(Remote {
            name: name.to_owned(),
            path: path.to_owned(),
        })
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.name, self.path)
    }
}

/// Returns the file of rclone's configuration.
///
/// # Errors
/// rclone cannot be run, or does not know one of the remotes.
pub fn rclone_configuration<'a>(
    remotes: impl Iterator<Item = &'a Remote>,
) -> io::Result<Option<PathBuf>> {
    let text = |words: &[&str]| {
        let printed = output_of(rclone().args(words), &AtomicBool::new(false))?;
        io::Result::Ok(String::from_utf8_lossy(&printed).into_owned())
    };
    let known = text(&["listremotes"])?;
    for Remote { name, .. } in remotes {
        if !known
            .lines()
            .any(|line| line.trim().trim_end_matches(':').eq_ignore_ascii_case(name))
        {
            return Err(io::Error::other(format!(
                "rclone has no remote {name}; `rclone config` adds it"
            )));
        }
    }
    Ok(text(&["config", "file"])?
        .lines()
        .last()
        .map(PathBuf::from)
        .filter(|it| it.is_file()))
}

/// An object as `rclone lsjson` prints it.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    path: PathBuf,
    size: u64,
    mod_time: String,
    #[serde(default)]
    metadata: BTreeMap<String, String>,
}

impl Backend for Remote {
    fn kind(&self) -> StorageKind {
        StorageKind::Bucket(Digest(*blake3::hash(self.path.as_bytes()).as_bytes()))
    }

    fn import(
        &self,
        path: &Path,
        store: &ContentStore,
        expected: Option<FileRef>,
        abort: &AtomicBool,
    ) -> Result<FileRef, DataUnavailable> {
        let failed = |error: io::Error| {
            tracing::warn!(?path, %error, "cannot read an object");
            if muster_store::is_full(&error) {
                DataUnavailable::NoRoom
            } else {
                DataUnavailable::Storage
            }
        };
        // `rclone cat` succeeds for a missing object, and prints all objects below a directory.
        let bytes = match expected {
            Some(file) => file.bytes,
            None => {
                self.find(path, abort)
                    .map_err(failed)?
                    .ok_or(DataUnavailable::NoFile)?
                    .bytes
            }
        };
        let copy = || {
            let (mut writer, mut received) = (store.writer(bytes)?, 0);
            run(
                rclone().arg("cat").arg(self.object(path)),
                abort,
                &mut |chunk| {
                    received += chunk.len() as u64;
                    Ok(writer.write_all(chunk)?)
                },
            )?;
            if received != bytes {
                return Err(io::Error::other(
                    "the object has another length than expected",
                ));
            }
            let (digest, bytes) = writer.finish(expected.map(|file| file.digest))?;
            Ok(FileRef { digest, bytes })
        };
        copy().map_err(failed)
    }

    fn find(&self, path: &Path, abort: &AtomicBool) -> io::Result<Option<ExistingFile>> {
        let words = ["lsjson", "--stat", "--files-only", "--metadata"];
        let printed = match output_of(rclone().args(words).arg(self.object(path)), abort) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            printed => printed?,
        };
        Ok(
            serde_json::from_slice::<Option<Listed>>(&printed)?.map(|listed| {
                let json = listed
                    .metadata
                    .get(MARK_KEY)
                    .and_then(|it| URL_SAFE_NO_PAD.decode(it).ok());
                let mark = json.and_then(|it| serde_json::from_slice::<Mark>(&it).ok());
                ExistingFile {
                    bytes: listed.size,
                    stamp: format!("{} {}", listed.size, listed.mod_time),
                    mark: mark.filter(|it| it.version.file.bytes == listed.size),
                }
            }),
        )
    }

    fn read(&self, path: &Path, out: &mut dyn io::Write, abort: &AtomicBool) -> io::Result<()> {
        run(
            rclone().arg("cat").arg(self.object(path)),
            abort,
            &mut |chunk| out.write_all(chunk),
        )
    }

    fn list(&self, dir: &Path, abort: &AtomicBool) -> io::Result<BTreeMap<PathBuf, bool>> {
        let words = ["lsjson", "--recursive", "--files-only", "--metadata"];
        let printed = output_of(rclone().args(words).arg(self.object(dir)), abort)?;
        let files = serde_json::from_slice::<Vec<Listed>>(&printed)?.into_iter();
        let is_executable =
            |mode: &String| u32::from_str_radix(mode, 8).is_ok_and(|it| it & 0o100 != 0);
        Ok(files
            .map(|it| (it.path, it.metadata.get("mode").is_some_and(is_executable)))
            .collect())
    }

    fn write(&self, path: &Path, new: &NewFile<'_>, abort: &AtomicBool) -> io::Result<()> {
        let mark = URL_SAFE_NO_PAD.encode(serde_json::to_vec(new.mark)?);
        let mut command = rclone();
        command
            .args(["copyto", "--error-on-no-transfer", "--metadata"])
            .envs(NO_NEW_BUCKETS.map(|name| (name, "true")))
            .arg(format!("--metadata-set={MARK_KEY}={mark}"))
            .arg(format!(
                "--metadata-set=mode={}",
                if new.executable { "100755" } else { "100644" }
            ))
            // By itself rclone skips an object of the same size and time.
            .arg(
                new.replaces
                    .map_or("--ignore-existing", |_| "--ignore-times"),
            )
            .arg(std::path::absolute(new.source)?)
            .arg(self.object(path));
        run(&mut command, abort, &mut |_| Ok(()))
    }
}

impl Remote {
    fn object(&self, path: &Path) -> OsString {
        let mut object = OsString::from(format!("{}:", self.name));
        object.push(Path::new(&self.path).join(path));
        object
    }
}

fn rclone() -> Command {
    let mut command = Command::new("rclone");
    // The master repeats a write that fails. Progress would be printed among the contents.
    command.args([
        "--ask-password=false",
        "--retries=1",
        "--low-level-retries=4",
        "--progress=false",
    ]);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    // SAFETY: the closure makes one system call. An upload must not outlive its foreman.
    unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::TERM))?)) };
    command
}

fn output_of(command: &mut Command, abort: &AtomicBool) -> io::Result<Vec<u8>> {
    let mut printed = Vec::new();
    run(command, abort, &mut |chunk| {
        io::Write::write_all(&mut printed, chunk)
    })?;
    Ok(printed)
}

/// Takes a chunk of what rclone prints.
type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<()>;

/// Runs rclone to its end, unless the request is given up.
fn run(command: &mut Command, abort: &AtomicBool, sink: Sink<'_>) -> io::Result<()> {
    let mut child = command
        .spawn()
        .map_err(|error| io::Error::other(format!("cannot run rclone: {error}")))?;
    let read = read_all(&mut child, abort, sink);
    if read.is_err() {
        // After SIGTERM rclone removes its partial upload.
        rustix::process::kill_process(rustix::process::Pid::from_child(&child), Signal::TERM).ok();
    }
    let status = child.wait()?;
    read?;
    match status.code() {
        Some(0) => Ok(()),
        Some(DIRECTORY_NOT_FOUND | FILE_NOT_FOUND) => Err(io::ErrorKind::NotFound.into()),
        Some(NOTHING_TRANSFERRED) => Err(io::ErrorKind::AlreadyExists.into()),
        Some(_) | None => {
            let words = command
                .get_args()
                .filter(|it| !it.as_encoded_bytes().starts_with(b"--"));
            let line = Vec::from_iter(words.map(|it| format!("{it:?}"))).join(" ");
            Err(io::Error::other(format!(
                "`rclone {line}` has failed ({status}); run it to see why"
            )))
        }
    }
}

fn read_all(child: &mut Child, abort: &AtomicBool, sink: Sink<'_>) -> io::Result<()> {
    let mut stdout = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let mut chunk = vec![0; muster_transfer::CHUNK_BYTES];
    loop {
        check_abort(abort)?;
        if poll(
            &mut [PollFd::new(&stdout, PollFlags::IN)],
            Some(&ABORT_INTERVAL),
        )
        .unwrap_or(0)
            > 0
        {
            match stdout.read(&mut chunk)? {
                0 => return Ok(()),
                count => sink(&chunk[..count])?,
            }
        }
    }
}

/// Without these, rclone creates a bucket whose name is mistyped, and fails with keys that may create
/// none. They are variables because an older rclone refuses options that it does not know.
const NO_NEW_BUCKETS: [&str; 3] = [
    "RCLONE_S3_NO_CHECK_BUCKET",
    "RCLONE_GCS_NO_CHECK_BUCKET",
    "RCLONE_AZUREBLOB_NO_CHECK_CONTAINER",
];
/// The key of an object's metadata. Azure allows no hyphen there.
const MARK_KEY: &str = "muster";
const DIRECTORY_NOT_FOUND: i32 = 3;
const FILE_NOT_FOUND: i32 = 4;
const NOTHING_TRANSFERRED: i32 = 9;
const ABORT_INTERVAL: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 100_000_000,
};
