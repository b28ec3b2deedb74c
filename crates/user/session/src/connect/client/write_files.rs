//! Writes files atomically into a user's directory, following the user's symbolic links.
//!
//! Each file is written under a temporary name and then *published*: flushed and renamed.
//! `ResultPlaces` picks another name if the file would overwrite a user's edit or another result.

mod direct_outputs;
mod link_target;
mod replaced_access;
mod resumable;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use muster_plan::parallel_files;
use muster_proto::outcome::OutputModes;
use muster_proto::task::FileAttributes;
use muster_proto::{Digest, RelPath, TaskId, os_text};
use muster_store::FileSystem;
use muster_store::publish::{self, Draft, Durability};
use rustix::fs::{
    AtFlags, CWD, Mode, OFlags, Timespec, Timestamps, mkdirat, openat, renameat, unlinkat,
};
use rustix::io::Errno;

use crate::places::{DownloadTarget, ResultFile, ResultPlaces, temporary_files};

/// A directory for downloaded files. Symbolic links in its path and inside it are followed, because
/// the user controls them.
#[derive(Debug)]
pub(crate) struct DownloadDir {
    path: PathBuf,
    dir: OwnedFd,
    /// Whether the directory is on a network file system.
    is_remote: bool,
    places: Arc<ResultPlaces>,
    durability: Durability,
}

/// A file under a temporary name. Dropping it removes the file, unless [`publish_all`] has renamed
/// it or `keep_on_drop` is set. A direct output that was moved here is moved back instead.
#[derive(Debug)]
pub(crate) struct TempFile {
    dir: File,
    durability: Durability,
    file: File,
    temp_name: String,
    is_renamed: AtomicBool,
    is_flushed: bool,
    /// Whether the file stays when this value is dropped, so that a later download continues it.
    pub(super) keep_on_drop: bool,
    /// The file's final name within `dir`.
    name: OsString,
    contents: WrittenContents,
    /// The original path, if the file is a direct output.
    origin: Option<PathBuf>,
    /// The length so far, including the skipped regions of a sparse file.
    bytes: u64,
    task: TaskId,
    attributes: Option<FileAttributes>,
    /// The mode that the task has chosen, if any.
    chosen_mode: Option<u32>,
    places: Arc<ResultPlaces>,
    /// The requested path: the download directory joined with the result's name.
    path: PathBuf,
}

/// Where the digest of a temporary file comes from.
#[derive(Debug)]
enum WrittenContents {
    /// The bytes are hashed as they are written.
    Hashed(Box<blake3::Hasher>),
    /// The file is a direct output that was moved here. It has the digest that the worker computed.
    Moved(Digest),
}

impl WrittenContents {
    fn digest(&self) -> Digest {
        match self {
            Self::Hashed(hasher) => Digest(*hasher.finalize().as_bytes()),
            Self::Moved(digest) => *digest,
        }
    }
}

impl ResultFile {
    pub(super) fn digest(&self) -> Digest {
        self.target.file.digest
    }

    pub(super) fn bytes(&self) -> u64 {
        self.target.file.bytes
    }

    /// A file that belongs to no task and gets the permissions of a new file.
    pub(crate) fn plain(target: &DownloadTarget) -> ResultFile {
        ResultFile {
            target: target.clone(),
            task: TaskId(0),
            attributes: None,
            modes: OutputModes::default(),
            direct_path: None,
        }
    }

    /// Returns the file's mode, unless any new file would get that mode. In that case the mode of a
    /// replaced file and the directory's default ACL apply, as they do for a shell's `>`.
    fn chosen_mode(&self) -> Option<u32> {
        let mode = self.attributes?.mode;
        (!self.modes.is_default(mode, *UMASK)).then_some(mode.into())
    }

    /// Returns the mode with which to create the file, before the umask is applied.
    fn creation_mode(&self) -> u32 {
        match self.chosen_mode() {
            Some(_) => 0o600,
            None if self.target.executable => 0o777,
            None => 0o666,
        }
    }
}

impl DownloadDir {
    /// Opens `path` and creates it if missing.
    pub(crate) fn open(
        path: &Path,
        places: &Arc<ResultPlaces>,
        durability: Durability,
    ) -> io::Result<DownloadDir> {
        let open = || open_directory(CWD, path.as_os_str());
        let dir =
            open().or_else(|_| publish::create_dirs(path, durability).and_then(|()| open()))?;
        Ok(DownloadDir {
            is_remote: FileSystem::of(&dir).is_ok_and(FileSystem::is_remote),
            path: path.to_owned(),
            dir,
            places: Arc::clone(places),
            durability,
        })
    }

    /// Creates a file under a temporary name, and its directories if missing.
    pub(crate) fn create_file(&self, file: &ResultFile) -> io::Result<TempFile> {
        let name = &file.target.name;
        let (dir, file_name) = self.locate(name)?;
        let (temp, temp_name) = create_temp_file(&dir, file.task, file.creation_mode())?;
        Ok(TempFile {
            dir: dir.into(),
            durability: self.durability,
            file: temp,
            temp_name,
            is_renamed: AtomicBool::new(false),
            is_flushed: false,
            keep_on_drop: false,
            name: file_name,
            contents: WrittenContents::Hashed(Box::default()),
            origin: None,
            bytes: 0,
            task: file.task,
            attributes: file.attributes,
            chosen_mode: file.chosen_mode(),
            places: Arc::clone(&self.places),
            path: self.path.join(path_of(name)),
        })
    }

    /// On a network file system, warms the kernel's cache by looking up the target names in
    /// parallel. Otherwise each lookup would happen while its file is created, which locks the
    /// directory, so the lookups would run one at a time.
    pub(crate) fn prefetch_names<'a>(&self, files: impl Iterator<Item = &'a ResultFile>) {
        if self.is_remote {
            let paths = Vec::from_iter(files.map(|file| path_of(&file.target.name)));
            parallel_files::map(&paths, |path| {
                rustix::fs::statat(&self.dir, path, AtFlags::SYMLINK_NOFOLLOW).is_ok()
            });
        }
    }

    /// On a network file system, flushes a complete file now. The flush then overlaps with the
    /// other threads' creation of files, which the kernel runs one at a time per directory. On a
    /// local disk it is faster to let [`publish_all`] sync all files together.
    pub(crate) fn flush_early(&self, mut file: TempFile) -> io::Result<TempFile> {
        if self.is_remote {
            publish::flush(&file.file, self.durability)?;
            file.is_flushed = true;
        }
        Ok(file)
    }

    /// Closes published files. On a network file system, also refreshes the cached attributes of
    /// large files in parallel, because the command later reads them one by one for fingerprints.
    pub(crate) fn close(&self, files: Vec<TempFile>) {
        if self.is_remote {
            parallel_files::map_owned(files, |file| {
                let large_path = file.is_large().then(|| file.path.clone());
                drop(file);
                large_path.is_some_and(|path| path.symlink_metadata().is_ok())
            });
        }
    }

    /// Creates a directory that is part of a task's output.
    pub(crate) fn create_directory(&self, directory: &ResultFile) -> io::Result<()> {
        let dir = self.open_or_create_dir(directory.target.name.as_str())?;
        if let Some(mode) = directory.chosen_mode() {
            // Keep the set-group-ID bit, as `chmod` does.
            let special_bits = rustix::fs::fstat(&dir)?.st_mode & 0o7000;
            rustix::fs::fchmod(&dir, Mode::from_raw_mode(mode | special_bits))?;
        }
        Ok(())
    }

    /// Creates a symbolic link that is part of a task's output. Later results may be written
    /// through the link, so it must not point outside this directory.
    pub(crate) fn create_link(
        &self,
        name: &RelPath,
        target: &[u8],
        task: TaskId,
    ) -> io::Result<()> {
        let (parent, file_name) = split_name(name)?;
        let dir = self.open_or_create_dir(parent)?;
        if !link_target::stays_inside(&self.path, &path_of(name), target) {
            return Err(io::Error::other("it leads out of the directory"));
        }
        let file_name = os_text::decode(file_name);
        if rustix::fs::readlinkat(&dir, &*file_name, Vec::new())
            .is_ok_and(|existing_target| existing_target.as_bytes() == target)
        {
            return Ok(());
        }
        let path = self.path.join(path_of(name));
        let digest = Digest(*blake3::hash(target).as_bytes());
        let chosen_name = self.places.choose(dir.as_fd(), &file_name, &path, task, digest)?;
        let temp_name = temporary_files::new_name(task);
        rustix::fs::symlinkat(target, &dir, &temp_name)?;
        let renamed = renameat(&dir, &temp_name, &dir, &*chosen_name);
        if renamed.is_err() {
            unlinkat(&dir, &temp_name, AtFlags::empty())?;
        }
        renamed?;
        self.sync_directory(&dir)
    }

    /// Syncs a directory's entries to disk, if durability is required.
    fn sync_directory(&self, dir: &OwnedFd) -> io::Result<()> {
        if self.durability == Durability::Synced {
            publish::sync(&dir.try_clone()?.into())
        } else {
            Ok(())
        }
    }

    /// Returns the directory and name under which a file is written, following the user's symbolic
    /// links.
    fn locate(&self, name: &RelPath) -> io::Result<(OwnedFd, OsString)> {
        let (parent, file_name) = split_name(name)?;
        let mut dir = self.open_or_create_dir(parent)?;
        let mut file_name = OsString::from_vec(os_text::decode(file_name).into_owned());
        for _ in 0..LINKS_MAX {
            let Ok(target) = rustix::fs::readlinkat(&dir, &file_name, Vec::new()) else {
                return Ok((dir, file_name));
            };
            let target = PathBuf::from(OsString::from_vec(target.into_bytes()));
            let (Some(parent), Some(name)) = (target.parent(), target.file_name()) else {
                return Err(io::ErrorKind::IsADirectory.into());
            };
            if !parent.as_os_str().is_empty() {
                dir = open_directory(dir.as_fd(), parent.as_os_str())?;
            }
            file_name = name.to_owned();
        }
        Err(Errno::LOOP.into())
    }

    /// Opens the directory `name`, and creates missing components.
    fn open_or_create_dir(&self, name: &str) -> io::Result<OwnedFd> {
        let mut dir = self.dir.try_clone()?;
        for part in name.split('/').filter(|part| !part.is_empty()) {
            let part = os_text::decode(part);
            if let Ok(existing) = open_directory(dir.as_fd(), OsStr::from_bytes(&part)) {
                dir = existing;
                continue;
            }
            match mkdirat(&dir, &*part, Mode::from_raw_mode(0o777)) {
                Ok(()) => self.sync_directory(&dir)?,
                Err(Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
            dir = open_directory(dir.as_fd(), OsStr::from_bytes(&part))?;
        }
        Ok(dir)
    }
}

impl TempFile {
    /// Appends `bytes`, seeking over long runs of zeros to make the file sparse.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let WrittenContents::Hashed(hasher) = &mut self.contents {
            hasher.update(bytes);
        }
        for piece in bytes.chunks(HOLE_BYTES_MIN) {
            if piece.len() == HOLE_BYTES_MIN && piece.iter().all(|byte| *byte == 0) {
                self.file.seek(SeekFrom::Current(piece.len() as i64))?;
            } else {
                self.file.write_all(piece)?;
            }
        }
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    pub(crate) fn written_bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether the file is too large to be fingerprinted by its digest.
    fn is_large(&self) -> bool {
        self.bytes > muster_study::fingerprint::CONTENTS_BYTES_MAX
    }

    /// Whether the written bytes have this digest.
    pub(crate) fn matches(&self, digest: Digest) -> bool {
        self.contents.digest() == digest
    }

    /// Sets the file's length, permissions and modification time, in preparation for
    /// [`publish_all`].
    pub(crate) fn complete(self) -> io::Result<TempFile> {
        if self.bytes >= HOLE_BYTES_MIN as u64
            && matches!(self.contents, WrittenContents::Hashed(_))
        {
            // `write` may have skipped trailing zeros, and seeking alone does not extend a file.
            self.file.set_len(self.bytes)?;
        }
        let existing = rustix::fs::statat(&self.dir, &self.name, AtFlags::SYMLINK_NOFOLLOW).ok();
        if let Some(attributes) = self.attributes {
            let replaced_mode = existing.map(|existing| self.preserve_access(&existing));
            self.set_attributes(attributes, replaced_mode)?;
        }
        Ok(self)
    }

    /// Sets the permissions and modification time. Keeps the mode of the replaced file, unless the
    /// task has chosen a mode.
    fn set_attributes(
        &self,
        attributes: FileAttributes,
        replaced_mode: Option<u32>,
    ) -> io::Result<()> {
        let mode = match replaced_mode {
            _ if self.chosen_mode.is_some() => self.chosen_mode,
            // Add an execute bit for each read bit.
            Some(replaced_mode) if attributes.is_executable() => {
                Some(replaced_mode | (replaced_mode & 0o444) >> 2)
            }
            replaced_mode => replaced_mode,
        };
        if let Some(mode) = mode {
            rustix::fs::fchmod(&self.file, Mode::from_raw_mode(mode))?;
        }
        let times = Timestamps {
            last_access: Timespec { tv_sec: 0, tv_nsec: rustix::fs::UTIME_OMIT },
            last_modification: Timespec {
                tv_sec: attributes.modified_ns.div_euclid(1_000_000_000),
                tv_nsec: attributes.modified_ns.rem_euclid(1_000_000_000),
            },
        };
        Ok(rustix::fs::futimens(&self.file, &times)?)
    }
}

impl Draft for TempFile {
    fn file(&self) -> &File {
        &self.file
    }

    fn directory(&self) -> &File {
        &self.dir
    }

    fn is_flushed(&self) -> bool {
        self.is_flushed
    }

    fn rename(&self) -> io::Result<()> {
        let digest = self.contents.digest();
        let name = self.places.choose(
            self.dir.as_fd(),
            self.name.as_bytes(),
            &self.path,
            self.task,
            digest,
        )?;
        renameat(&self.dir, &self.temp_name, &self.dir, &*name)?;
        self.is_renamed.store(true, Ordering::Relaxed);
        self.places.set_last_file_bytes(self.task, self.bytes);
        Ok(())
    }
}

/// Renames complete files to their final names, in order, and returns a result for each.
pub(crate) fn publish_all(files: &[TempFile]) -> Vec<io::Result<()>> {
    publish::publish(files, files.first().map(|file| file.durability).unwrap_or_default())
}

/// Returns the prefix of `files` to publish together. A batch is limited in files and bytes, and
/// contains no path below an earlier path: `a/b` starts a new batch after `a`.
pub(super) fn next_batch(files: &[ResultFile]) -> &[ResultFile] {
    let is_not_nested = |(index, file): &(usize, &ResultFile)| {
        files[..*index].iter().all(|earlier| file.target.name.below(&earlier.target.name).is_none())
    };
    let mut bytes = 0_u64;
    let fits_in_batch = |(_, file): &(usize, &ResultFile)| {
        let bytes_before = bytes;
        bytes = bytes.saturating_add(file.bytes());
        bytes_before < BATCH_BYTES
    };
    &files[..files
        .iter()
        .enumerate()
        .take(BATCH_FILES_MAX)
        .take_while(is_not_nested)
        .take_while(fits_in_batch)
        .count()]
}

impl Drop for TempFile {
    fn drop(&mut self) {
        if *self.is_renamed.get_mut() || self.keep_on_drop && self.bytes > 0 {
            return;
        }
        // Move a direct output back to its origin, and delete any other file. If that fails, the
        // temporary file is left behind.
        match (&self.contents, &self.origin) {
            (WrittenContents::Moved(_), Some(origin)) => {
                renameat(&self.dir, &self.temp_name, CWD, origin).ok()
            }
            _ => unlinkat(&self.dir, &self.temp_name, AtFlags::empty()).ok(),
        };
    }
}

/// Splits a result's name into its directory and its last part. Refuses the names of temporary
/// files, because a later delivery would remove the result.
fn split_name(name: &RelPath) -> io::Result<(&str, &str)> {
    let (parent, file_name) = name.as_str().rsplit_once('/').unwrap_or(("", name.as_str()));
    if publish::is_temporary_name(file_name.as_bytes()) {
        return Err(io::Error::other("Muster uses this name for its temporary files"));
    }
    Ok((parent, file_name))
}

/// Decodes a `RelPath` into a file system path.
pub(crate) fn path_of(name: &RelPath) -> PathBuf {
    OsString::from_vec(name.as_bytes().into_owned()).into()
}

fn open_directory(base: impl AsFd, path: &OsStr) -> io::Result<OwnedFd> {
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(openat(base, path, flags, Mode::empty())?)
}

fn create_temp_file(dir: &OwnedFd, task: TaskId, permissions: u32) -> io::Result<(File, String)> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    loop {
        let name = temporary_files::new_name(task);
        match openat(dir, &name, flags, Mode::from_raw_mode(permissions)) {
            Ok(file) => return Ok((file.into(), name)),
            // Retry with another name.
            Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

static UMASK: LazyLock<u16> = LazyLock::new(muster_plan::in_place::umask);

/// Maximum number of files synced together. Each holds two file descriptors until the sync.
pub(crate) const BATCH_FILES_MAX: usize = 32;

/// Size limit of a batch. The old and new files both use disk space until the batch is published.
const BATCH_BYTES: u64 = 8 << 20;

/// The longest chain of symbolic links to follow, as in the kernel.
const LINKS_MAX: usize = 40;
/// The shortest run of zeros that is written sparsely. Shorter runs would fragment the file.
const HOLE_BYTES_MIN: usize = 64 << 10;

#[cfg(test)]
/// Whether the written bytes match the digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteResult {
    /// The digest matches, and the file has its final name.
    Written,
    /// The digest differs, and the file was removed.
    DigestMismatch,
}

#[cfg(test)]
impl TempFile {
    /// Publishes one file if it matches `digest`, as a download does.
    fn finish(self, digest: Digest) -> io::Result<WriteResult> {
        if !self.matches(digest) {
            return Ok(WriteResult::DigestMismatch);
        }
        publish_all(&[self.complete()?]).remove(0).map(|()| WriteResult::Written)
    }
}

#[cfg(test)]
mod hostile;

#[cfg(test)]
mod tests {
    use std::fs;

    use std::os::unix::fs::{MetadataExt, symlink};

    use muster_proto::task::FileRef;

    use super::*;

    fn digest(bytes: &[u8]) -> Digest {
        Digest(*blake3::hash(bytes).as_bytes())
    }

    fn result(name: &str, executable: bool) -> ResultFile {
        let digest = digest(b"");
        let bytes = 0;
        ResultFile::plain(&DownloadTarget {
            name: RelPath::new(name).expect("a name"),
            file: FileRef { digest, bytes },
            executable,
        })
    }

    fn open(root: &Path) -> io::Result<DownloadDir> {
        DownloadDir::open(root, &Arc::default(), muster_store::Durability::Synced)
    }

    fn place(root: &Path, name: &str, bytes: &[u8], executable: bool) -> io::Result<WriteResult> {
        let mut file = open(root)?.create_file(&result(name, executable))?;
        file.write(bytes)?;
        file.finish(digest(bytes))
    }

    #[test]
    fn publishing_creates_parents_and_sets_executable_bit() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path().join("results");
        assert_eq!(
            place(&root, "a/b/run", b"#!", true).expect("the file is written"),
            WriteResult::Written
        );
        assert_eq!(
            place(&root, "a/data", b"1", false).expect("the file is written"),
            WriteResult::Written
        );
        assert_eq!(fs::read(root.join("a/b/run")).expect("a file"), b"#!");
        let mode = |name| fs::metadata(root.join(name)).expect("a file").mode() & 0o100;
        assert_eq!((mode("a/b/run"), mode("a/data")), (0o100, 0));
        assert_eq!(
            fs::read_dir(root.join("a/b")).expect("a directory").count(),
            1,
            "no temporary file is left"
        );
    }

    #[test]
    fn digest_mismatch_keeps_the_existing_file() {
        let dir = tempfile::tempdir().expect("a directory");
        place(dir.path(), "out", b"old", false).expect("the file is written");
        let root = open(dir.path()).expect("a root");
        let mut file = root.create_file(&result("out", false)).expect("a temporary file");
        file.write(b"forged").expect("written");
        assert_eq!(
            file.finish(digest(b"true")).expect("the digest is checked"),
            WriteResult::DigestMismatch
        );
        drop(root.create_file(&result("out", false)).expect("an abandoned file"));
        assert_eq!(fs::read(dir.path().join("out")).expect("a file"), b"old");
        assert_eq!(fs::read_dir(dir.path()).expect("a directory").count(), 1);
    }

    #[test]
    fn user_symlinks_are_followed_and_preserved() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path().join("root");
        let scratch = dir.path().join("scratch");
        fs::create_dir_all(&root).expect("a directory");
        fs::create_dir_all(&scratch).expect("a directory");
        symlink("../scratch/file", root.join("file")).expect("a link");
        symlink(&scratch, root.join("dir")).expect("a link");
        for (name, target_name) in [("file", "file"), ("dir/other", "other")] {
            let placed = place(&root, name, b"new", false).expect("the file is written");
            assert_eq!(placed, WriteResult::Written);
            assert_eq!(fs::read(scratch.join(target_name)).expect("a file"), b"new");
        }
        assert!(root.join("file").is_symlink() && root.join("dir").is_symlink());
    }

    #[test]
    fn task_symlinks_cannot_leave_the_directory() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = open(&dir.path().join("root")).expect("a root");
        let link = |name: &str, target: &[u8]| {
            let name = RelPath::new(name).expect("a name");
            root.create_link(&name, target, TaskId(1))
        };
        for (name, target) in [("a", &b"b"[..]), ("d/up", b"../b"), ("d/self", b".")] {
            link(name, target).expect("a link");
            let found = fs::read_link(dir.path().join("root").join(name)).expect("a link");
            assert_eq!(found.as_os_str().as_bytes(), target);
        }
        for (name, target) in [("x", &b"/etc/passwd"[..]), ("x", b"../x"), ("d/x", b"self/../../x")]
        {
            assert!(link(name, target).is_err(), "{name}");
        }
    }

    #[test]
    fn task_symlinks_cannot_leave_the_directory_through_other_links() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = open(&dir.path().join("root")).expect("a root");
        let link = |name: &str, target: &[u8]| {
            root.create_link(&RelPath::new(name).expect("a name"), target, TaskId(1))
        };
        link("here", b".").expect("a link");
        assert!(link("here/up", b"..").is_err());
        assert!(link("here/d/up", b"../../new").is_err());
        link("here/d/up", b"../new").expect("a link that stays inside");

        // The user keeps both `in` and `out` on another disk, so the link still finds its target.
        for name in ["in", "out"] {
            let elsewhere = dir.path().join("scratch").join(name);
            fs::create_dir_all(&elsewhere).expect("a directory");
            symlink(elsewhere, dir.path().join("root").join(name)).expect("a link");
        }
        link("out/x", b"../in/x").expect("a link between the user's directories");
        assert!(link("out/up", b"..").is_err());
    }

    #[test]
    fn long_runs_of_zeros_make_a_sparse_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut bytes = vec![0; 4 << 20];
        bytes[2 << 20] = 1;
        place(dir.path(), "sparse", &bytes, false).expect("the file is written");
        let metadata = fs::metadata(dir.path().join("sparse")).expect("a file");
        assert_eq!(metadata.len(), bytes.len() as u64);
        assert!(metadata.blocks() * 512 < 1 << 20, "{} blocks", metadata.blocks());
        assert_eq!(fs::read(dir.path().join("sparse")).expect("a file"), bytes);
    }
}
