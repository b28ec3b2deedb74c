//! Site storage backed by an object store, accessed through `rclone`. Each written object gets a
//! mark.
//!
//! rclone retries failed requests and verifies uploads by hash. In a bucket, an object only becomes
//! visible when it is complete; on SFTP and FTP, rclone uploads to a temporary name and renames the
//! file.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::atomic::AtomicBool;

use data_encoding::BASE64URL_NOPAD;
use muster_proto::Digest;
use muster_proto::task::FileRef;
use muster_proto::wire::{DataUnavailable, StorageKind};
use muster_store::ContentStore;
use serde::Deserialize;

use super::rclone_command::{capture_output, rclone, run};
use super::{Backend, ExistingFile, ListedFile, Mark, NewFile};

/// A configured rclone remote and a path in it, written as `REMOTE:BUCKET/PATH`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remote {
    name: String,
    path: String,
}

impl FromStr for Remote {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Remote, Self::Err> {
        let (name, path) = text.split_once(':').ok_or("write it as NAME=REMOTE:BUCKET/PATH")?;
        if name.is_empty() || name.starts_with('-') || name.contains([',', '/']) {
            return Err(
                "name a remote of `rclone config`: other users of this host can read the settings in a command line",
            );
        }
        let path = if path == "/" { path } else { path.trim_end_matches('/') };
        Ok(Remote { name: name.to_owned(), path: path.to_owned() })
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.name, self.path)
    }
}

/// Checks that rclone knows all `remotes`.
///
/// # Errors
/// Fails if rclone cannot be run, or does not know one of the remotes.
pub fn check_remotes<'a>(remotes: impl Iterator<Item = &'a Remote>) -> io::Result<()> {
    let listed = capture_output(rclone().arg("listremotes"), &AtomicBool::new(false))?;
    let configured = String::from_utf8_lossy(&listed);
    for Remote { name, .. } in remotes {
        if !configured
            .lines()
            .any(|line| line.trim().trim_end_matches(':').eq_ignore_ascii_case(name))
        {
            return Err(io::Error::other(format!(
                "rclone has no remote {name}; `rclone config` adds it"
            )));
        }
    }
    Ok(())
}

/// An object as `rclone lsjson` prints it.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedObject {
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
        let to_unavailable = |error: io::Error| {
            tracing::warn!(?path, %error, "cannot read an object");
            if muster_store::is_full(&error) {
                DataUnavailable::NoRoom
            } else {
                DataUnavailable::Storage
            }
        };
        // `rclone cat` succeeds even if `path` is missing, or is a directory (whose objects it
        // concatenates). To detect both cases, get the object's size and compare it afterwards.
        let bytes = match expected {
            Some(file) => file.bytes,
            None => {
                self.find(path, abort)
                    .map_err(to_unavailable)?
                    .ok_or(DataUnavailable::NoFile)?
                    .bytes
            }
        };
        let copy = || {
            let mut writer = store.writer(bytes)?;
            let mut received = 0;
            run(rclone().arg("cat").arg(self.object_path(path)), abort, &mut |chunk| {
                received += chunk.len() as u64;
                Ok(writer.write_all(chunk)?)
            })?;
            if received != bytes {
                return Err(io::Error::other("the object does not have the expected size"));
            }
            let (digest, bytes) = writer.finish(expected.map(|file| file.digest))?;
            Ok(FileRef { digest, bytes })
        };
        copy().map_err(to_unavailable)
    }

    fn find(&self, path: &Path, abort: &AtomicBool) -> io::Result<Option<ExistingFile>> {
        Ok(self.stat(path, abort)?.map(|entry| {
            let json = entry
                .metadata
                .get(MARK_KEY)
                .and_then(|encoded| BASE64URL_NOPAD.decode(encoded.as_bytes()).ok());
            let mark = json.and_then(|json| serde_json::from_slice::<Mark>(&json).ok());
            ExistingFile {
                bytes: entry.size,
                stamp: format!("{} {}", entry.size, entry.mod_time),
                mark: mark.filter(|mark| mark.version.file.bytes == entry.size),
            }
        }))
    }

    fn read(&self, path: &Path, out: &mut dyn io::Write, abort: &AtomicBool) -> io::Result<()> {
        run(rclone().arg("cat").arg(self.object_path(path)), abort, &mut |chunk| {
            out.write_all(chunk)
        })
    }

    fn list(&self, dir: &Path, abort: &AtomicBool) -> io::Result<BTreeMap<PathBuf, ListedFile>> {
        // Leave out times, MIME types and modes, each of which would cost one request per object.
        let args = ["lsjson", "--recursive", "--files-only", "--no-modtime", "--no-mimetype"];
        let stdout = capture_output(rclone().args(args).arg(self.object_path(dir)), abort)?;
        let files = serde_json::from_slice::<Vec<ListedObject>>(&stdout)?.into_iter();
        Ok(files
            .map(|file| (file.path, ListedFile { bytes: file.size, is_executable: None }))
            .collect())
    }

    fn is_executable(&self, path: &Path, abort: &AtomicBool) -> io::Result<bool> {
        let mode = self
            .stat(path, abort)?
            .and_then(|entry| u32::from_str_radix(entry.metadata.get("mode")?, 8).ok());
        Ok(mode.is_some_and(|mode| mode & 0o100 != 0))
    }

    fn download(&self, dir: &Path, target: &Path, abort: &AtomicBool) -> io::Result<()> {
        let mut command = rclone();
        command
            .args(["copy", "--transfers=16", "--use-server-modtime", "--metadata"])
            // `--metadata` preserves the objects' modes. It would also restore their owners, which
            // only root may do, so set the owner to the current user.
            .arg(format!("--metadata-set=uid={}", rustix::process::geteuid().as_raw()))
            .arg(format!("--metadata-set=gid={}", rustix::process::getegid().as_raw()))
            .env("RCLONE_DISABLE", "ReadDirMetadata,WriteDirMetadata")
            .arg(self.object_path(dir))
            .arg(std::path::absolute(target)?);
        run(&mut command, abort, &mut |_| Ok(()))
    }

    fn write(&self, path: &Path, new: &NewFile<'_>, abort: &AtomicBool) -> io::Result<()> {
        let mark = BASE64URL_NOPAD.encode(&serde_json::to_vec(new.mark)?);
        let mut command = rclone();
        command
            .args(["copyto", "--error-on-no-transfer", "--metadata"])
            .envs(NO_NEW_BUCKETS.map(|name| (name, "true")))
            .arg(format!("--metadata-set={MARK_KEY}={mark}"))
            .arg(format!("--metadata-set=mode=100{:03o}", new.mode.as_raw_mode()))
            // When replacing, force the upload, because rclone would skip an object with the same
            // size and time. Otherwise never overwrite.
            .arg(new.replaces.map_or("--ignore-existing", |_| "--ignore-times"))
            .arg(std::path::absolute(new.source)?)
            .arg(self.object_path(path));
        run(&mut command, abort, &mut |_| Ok(()))
    }
}

impl Remote {
    /// Checks that the remote answers a metadata request. Gives up after a few seconds.
    ///
    /// # Errors
    /// Fails if rclone is too old, or if the store refuses the credentials or cannot be reached.
    pub fn probe(&self) -> io::Result<()> {
        let mut command = rclone();
        command
            .args([
                "lsjson",
                "--stat",
                "--metadata",
                "--contimeout=2s",
                "--timeout=2s",
                "--low-level-retries=1",
            ])
            .arg(self.to_string());
        capture_output(&mut command, &AtomicBool::new(false)).map(drop)
    }

    fn stat(&self, path: &Path, abort: &AtomicBool) -> io::Result<Option<ListedObject>> {
        let args = ["lsjson", "--stat", "--files-only", "--metadata"];
        let stdout = match capture_output(rclone().args(args).arg(self.object_path(path)), abort) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            stdout => stdout?,
        };
        Ok(serde_json::from_slice(&stdout)?)
    }

    fn object_path(&self, path: &Path) -> OsString {
        let mut object = OsString::from(format!("{}:", self.name));
        object.push(Path::new(&self.path).join(path));
        object
    }
}

/// Settings that disable rclone's bucket check. Otherwise rclone creates a bucket whose name is
/// mistyped, or fails if the credentials cannot create buckets. They are environment variables
/// because an older rclone rejects unknown options.
const NO_NEW_BUCKETS: [&str; 3] = [
    "RCLONE_S3_NO_CHECK_BUCKET",
    "RCLONE_GCS_NO_CHECK_BUCKET",
    "RCLONE_AZUREBLOB_NO_CHECK_CONTAINER",
];
/// The metadata key for the mark. Azure allows no hyphens in keys.
const MARK_KEY: &str = "muster";
