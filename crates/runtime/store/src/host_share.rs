//! Shares files between the content stores on one host, so that each file is fetched only once.
//!
//! Batch systems start many workers on one host, each with its own store. Every store is registered
//! in a per-host directory. A worker that needs a large file first searches the other workers'
//! stores. If no worker has the file, the worker *claims* it, and the other workers wait. The
//! claim's holder then copies the file from a foreman or master on the host, or else fetches it. A
//! claim is a file lock, so it is released when its process dies.
//!
//! To "copy" a file here often means to hard-link it, so that the host stores it only once. Tasks
//! have no write permission for linked files. If a task grants itself permission and modifies a
//! file, the next reader in any store detects the change. Long-lived stores follow these rules:
//!
//! - A worker links files from other workers and from a foreman. If it runs as root, it makes real
//!   copies of large files, because root ignores permissions.
//! - A foreman makes real copies of large files. It may hold the only copy of a result, which no
//!   task must be able to modify.
//! - A master's files are never linked.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, Timespec, Timestamps, UTIME_NOW, flock, futimens};

use crate::content::{ContentError, ContentStore, HashTree, LinkPolicy};
use crate::dirfd::DirFd;

/// A store's registration in the per-host directory. Dropping it removes the registration.
#[derive(Debug)]
pub struct HostShare {
    dir: PathBuf,
    /// A symbolic link in `dir` that points to the store.
    registration: PathBuf,
    owner: StoreOwner,
    /// The device number of the store's file system. It is a `PathBuf` because other processes read
    /// it as the target of a symbolic link; see `device_marker_path`.
    device: PathBuf,
    /// Whether the registered stores exist only for the duration of one `muster` command.
    is_temporary: bool,
}

/// The role of the process that owns a store, which determines the files that may be hard-linked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreOwner {
    /// A master, which may hold the only copy of a file.
    Master,
    /// A foreman, which may temporarily hold the only copy of a result.
    Foreman,
    /// A worker. It can fetch its inputs again, and keeps each result until its parent has fetched
    /// the result.
    Worker,
}

impl StoreOwner {
    const ALL: [Self; 3] = [Self::Master, Self::Foreman, Self::Worker];

    /// The prefix of the names of this role's registrations.
    fn registration_prefix(self) -> &'static str {
        match self {
            Self::Master => "originals-",
            Self::Foreman => "deliveries-",
            Self::Worker => "copies-",
        }
    }

    /// Parses the owner from an entry name. Returns `None` if the entry is not a store
    /// registration.
    fn from_entry(entry: &str) -> Option<Self> {
        let mut owners = Self::ALL.into_iter();
        owners.find(|owner| entry.starts_with(owner.registration_prefix()))
    }

    /// Returns which files this role may hard-link from the store of `other`, if the stores are not
    /// temporary.
    fn link_policy(self, other: Self) -> LinkPolicy {
        match (self, other) {
            (Self::Master, _) | (_, Self::Master) => LinkPolicy::Never,
            (Self::Worker, Self::Worker | Self::Foreman) => LinkPolicy::AllFiles,
            // Copy large files, because the only copy of a result must not be a file that a task
            // could write to.
            (Self::Foreman, Self::Worker | Self::Foreman) => LinkPolicy::SmallFiles,
        }
    }
}

/// The result of [`HostShare::copy_or_claim`].
#[derive(Debug)]
pub enum ShareResult {
    /// Another store had the file, which is now in the caller's store.
    Stored,
    /// No store has the file and no other process is fetching it, so the caller fetches it for the
    /// whole host.
    Claimed(FetchClaim),
    /// Another process is fetching the file. The value is when it last renewed its claim, as a Unix
    /// time in milliseconds.
    InProgress(u64),
}

/// Options for searching the other stores.
#[derive(Clone, Copy)]
struct SearchScope<'a> {
    only_workers: bool,
    /// A claim to keep renewing during the copy.
    claim: Option<&'a FetchClaim>,
}

/// The exclusive right to fetch a file for all stores on the host. Released on drop.
#[derive(Debug)]
pub struct FetchClaim {
    file: File,
    dir: DirFd,
    name: String,
}

impl HostShare {
    /// Registers `store` in `dir` under `name`, which must be unique. Creates `dir` with mode 700
    /// if necessary.
    ///
    /// # Errors
    /// Fails if the directory belongs to another user, is accessible to others, or cannot be used.
    pub fn register(
        dir: &Path,
        store: &ContentStore,
        name: &str,
        owner: StoreOwner,
    ) -> io::Result<Self> {
        crate::private_dir::create_missing(dir)?;
        check_private(dir)?;
        let entry = dir.join(format!("{}{name}", owner.registration_prefix()));
        let target = fs::canonicalize(store.root())?;
        match fs::remove_file(&entry) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        let device = PathBuf::from(target.metadata()?.dev().to_string());
        fs::remove_file(device_marker_path(&entry)).ok();
        if store.file_system().is_remote() {
            std::os::unix::fs::symlink(&device, device_marker_path(&entry))?;
        }
        std::os::unix::fs::symlink(target, &entry)?;
        // Tell the store where the host's other stores are registered. Ignore errors, so that a
        // daemon can start on a full disk.
        store.set_neighbours(dir).ok();
        Ok(Self {
            is_temporary: dir.join(TEMPORARY_MARK).exists(),
            dir: dir.to_owned(),
            registration: entry,
            device,
            owner,
        })
    }

    /// Creates a directory for stores that last only as long as one user command. These stores
    /// share all files through hard links.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn create_temporary(dir: &Path) -> io::Result<()> {
        crate::private_dir::create_missing(dir)?;
        File::create(dir.join(TEMPORARY_MARK)).map(drop)
    }

    /// Returns whether the store registered as `entry` is on a network file system that our own
    /// store does not use. It is then skipped, so that a stalled server cannot block this process.
    fn is_on_other_server(&self, entry: &Path) -> bool {
        fs::read_link(device_marker_path(entry)).is_ok_and(|device| device != self.device)
    }

    fn link_policy(&self, other: StoreOwner) -> LinkPolicy {
        if self.is_temporary { LinkPolicy::Always } else { self.owner.link_policy(other) }
    }

    /// Opens the master's store that is registered in `dir` as `name`, for a process without a store.
    ///
    /// # Errors
    /// Fails if there is no such store, or the directory belongs to another user or is accessible
    /// to others.
    pub fn open_master_store(dir: &Path, name: &str) -> Result<ContentStore, ContentError> {
        check_private(dir)?;
        let prefix = StoreOwner::Master.registration_prefix();
        let store = fs::canonicalize(dir.join(format!("{prefix}{name}")))?;
        ContentStore::open(&store)
    }

    /// Copies a file from any store that has it, or else claims the right to fetch it.
    ///
    /// # Errors
    /// Fails if this process's store reports an error, or the claim files cannot be used.
    pub fn copy_or_claim(
        &self,
        store: &ContentStore,
        wanted: HashTree,
    ) -> Result<ShareResult, ContentError> {
        let dir = DirFd::open(&self.dir)?;
        let scope = SearchScope {
            // Without the claim, a worker searches only other workers' stores. This way, only one
            // worker copies the file from a foreman or master.
            only_workers: self.owner == StoreOwner::Worker,
            claim: None,
        };
        if self.copy_from_any(&dir, store, wanted, scope)? {
            return Ok(ShareResult::Stored);
        }
        let name = format!("{CLAIM_PREFIX}{}", wanted.digest);
        let file = dir.open_private(&name)?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(rustix::io::Errno::WOULDBLOCK) => {
                let metadata = file.metadata()?;
                let renewed_ms = metadata.mtime() * 1_000 + metadata.mtime_nsec() / 1_000_000;
                return Ok(ShareResult::InProgress(renewed_ms.max(0) as u64));
            }
            Err(errno) => return Err(io::Error::from(errno).into()),
        }
        let claim = FetchClaim { file, dir, name };
        claim.renew()?;
        // Search again, now in all stores, because another process may have finished fetching
        // before we got the lock.
        let scope = SearchScope { only_workers: false, claim: Some(&claim) };
        if self.copy_from_any(&claim.dir, store, wanted, scope)? {
            return Ok(ShareResult::Stored);
        }
        Ok(ShareResult::Claimed(claim))
    }

    /// Copies a file from the store registered as `name`. Returns whether that store had the
    /// complete file.
    ///
    /// Local disk errors are ignored here, because they recur when the file is fetched another way.
    pub fn copy_from(&self, name: &str, store: &ContentStore, wanted: HashTree) -> bool {
        StoreOwner::ALL.into_iter().any(|other| {
            let entry = self.dir.join(format!("{}{name}", other.registration_prefix()));
            let policy = self.link_policy(other);
            !self.is_on_other_server(&entry)
                && store.copy_from(&entry, wanted, policy, &|| ()).is_ok()
        })
    }

    /// Copies the file from the first store that has it, trying workers' stores first. Returns
    /// whether it succeeded.
    fn copy_from_any(
        &self,
        dir: &DirFd,
        store: &ContentStore,
        wanted: HashTree,
        scope: SearchScope<'_>,
    ) -> io::Result<bool> {
        // Renewing the claim tells waiting workers that the copy is making progress. If the renewal
        // fails, they fetch the file themselves.
        let on_progress = || drop(scope.claim.map(FetchClaim::renew));
        let entries = fs::read_dir(dir.path())?.take(ENTRIES_MAX);
        let entries = entries.map(|entry| Ok(entry?.path()));
        let mut entries = entries.collect::<io::Result<Vec<PathBuf>>>()?;
        // Sorting puts workers' stores first, because their prefix is `copies-`.
        entries.sort_unstable();
        for path in entries {
            let name = path.file_name();
            let other = StoreOwner::from_entry(&name.unwrap_or_default().to_string_lossy());
            let is_searched = |other: &StoreOwner| {
                let has_wanted_role = !scope.only_workers || *other == StoreOwner::Worker;
                has_wanted_role
                    && name != self.registration.file_name()
                    && !self.is_on_other_server(&path)
            };
            let Some(other) = other.filter(is_searched) else {
                continue;
            };
            match store.copy_from(&path, wanted, self.link_policy(other), &on_progress) {
                Ok(()) => return Ok(true),
                Err(ContentError::Absent { .. }) if fs::metadata(&path).is_err() => {
                    // Remove the stale registration. Ignore errors, because another process may
                    // have removed it already.
                    let _ = fs::remove_file(&path);
                }
                // Ignore other errors. The other store's owner will detect a corrupt or unreadable
                // file. An error of our own disk occurs again when the file is fetched.
                Err(_) => {}
            }
        }
        Ok(false)
    }
}

/// Returns the path of a registration's device marker: a symbolic link whose target is the store's
/// device number. Only stores on file servers have one.
fn device_marker_path(entry: &Path) -> PathBuf {
    entry.with_file_name(format!("server-{}", entry.file_name().unwrap_or_default().display()))
}

/// Fails unless `dir` is a directory that only this user can access.
fn check_private(dir: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(dir)?;
    let owner = rustix::process::geteuid().as_raw();
    if metadata.is_dir() && metadata.uid() == owner && metadata.mode() & 0o077 == 0 {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{} must be a directory that this user owns and that other users cannot access",
        dir.display()
    )))
}

impl Drop for HostShare {
    fn drop(&mut self) {
        // Ignore errors, because searches remove stale entries too.
        let _ = fs::remove_file(&self.registration);
        let _ = fs::remove_file(device_marker_path(&self.registration));
        // Remove the directory if this was the last registration.
        let _ = fs::remove_dir(&self.dir);
    }
}

impl FetchClaim {
    /// Tells waiting processes that the file is still being fetched.
    ///
    /// # Errors
    /// Fails if the lock file cannot be updated.
    pub fn renew(&self) -> io::Result<()> {
        let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
        let times = Timestamps { last_access: now, last_modification: now };
        Ok(futimens(&self.file, &times)?)
    }
}

impl Drop for FetchClaim {
    fn drop(&mut self) {
        // A process that has already opened the claim file may still lock it and fetch the contents
        // a second time, which is harmless.
        let _ = self.dir.remove(&self.name);
    }
}

/// The name of the empty file that marks a directory of temporary stores.
const TEMPORARY_MARK: &str = "temporary";
const CLAIM_PREFIX: &str = "claim-";
/// The maximum number of entries searched, far above the number of workers on a host.
const ENTRIES_MAX: usize = 4_096;

#[cfg(test)]
mod hostile;

#[cfg(test)]
mod tests {
    use muster_proto::Digest;

    use super::*;

    /// Two worker stores on the same host, registered as `a` (index 0) and `b` (index 1).
    struct Host {
        dir: tempfile::TempDir,
        stores: [ContentStore; 2],
        host_share: [HostShare; 2],
    }

    impl Host {
        fn new() -> Host {
            let dir = tempfile::tempdir().unwrap();
            let stores = ["a", "b"].map(|name| ContentStore::open(&dir.path().join(name)).unwrap());
            let shared = dir.path().join("shared");
            let [a, b] = &stores;
            let host_share = [(a, "a"), (b, "b")].map(|(store, name)| {
                HostShare::register(&shared, store, name, StoreOwner::Worker).unwrap()
            });
            Host { dir, stores, host_share }
        }

        fn copy_or_claim(&self, index: usize, digest: Digest) -> ShareResult {
            let bytes = b"contents".len() as u64;
            self.host_share[index]
                .copy_or_claim(&self.stores[index], HashTree { digest, bytes })
                .unwrap()
        }

        fn put(&self, index: usize, contents: &[u8]) -> Digest {
            let mut writer = self.stores[index].writer(contents.len() as u64).unwrap();
            writer.write_all(contents).unwrap();
            writer.finish(None).unwrap().0
        }
    }

    #[test]
    fn contents_are_copied_from_another_store() {
        let host = Host::new();
        let digest = host.put(0, b"contents");
        assert!(matches!(host.copy_or_claim(1, digest), ShareResult::Stored));
        assert_eq!(fs::read(host.stores[1].path(digest)).unwrap(), b"contents");
        assert!(
            fs::read_dir(host.dir.path().join("shared")).unwrap().count() == 2,
            "only the two registrations remain"
        );
    }

    #[test]
    fn contents_are_copied_from_a_store_by_its_name() {
        let host = Host::new();
        let digest = host.put(0, b"contents");
        let copy_from_store = |name: &str, bytes: u64| {
            host.host_share[1].copy_from(name, &host.stores[1], HashTree { digest, bytes })
        };
        // Store `c` does not exist, 7 is the wrong length, and store `b` lacks the file.
        assert!(!copy_from_store("c", 8) && !copy_from_store("a", 7) && !copy_from_store("b", 8));
        assert!(copy_from_store("a", 8));
        assert_eq!(fs::read(host.stores[1].path(digest)).unwrap(), b"contents");
    }

    #[test]
    fn only_workers_share_files_by_hard_links() {
        let host = Host::new();
        let shared = host.dir.path().join("shared");
        let master_store = ContentStore::open(&host.dir.path().join("home")).unwrap();
        let _registration =
            HostShare::register(&shared, &master_store, "home", StoreOwner::Master).unwrap();
        let inode_of =
            |store: &ContentStore, digest| fs::metadata(store.path(digest)).unwrap().ino();
        let small = host.put(0, b"contents");
        let large = host.put(0, &[7; 100_000]);
        let imported_digest = master_store.import(&host.stores[0].path(small)).unwrap().0;
        assert_eq!(imported_digest, small);
        let copy_from_store = |name: &str, digest, bytes| {
            let is_copied =
                host.host_share[1].copy_from(name, &host.stores[1], HashTree { digest, bytes });
            assert!(is_copied);
            inode_of(&host.stores[1], digest)
        };
        assert_ne!(copy_from_store("home", small, 8), inode_of(&master_store, small));
        assert_eq!(copy_from_store("a", small, 8), inode_of(&host.stores[0], small));
        assert_eq!(
            copy_from_store("a", small, 8),
            inode_of(&host.stores[0], small),
            "a repeated copy is still a hard link"
        );
        let is_root = muster_testkit::require_root("root copies large files");
        let is_linked = copy_from_store("a", large, 100_000) == inode_of(&host.stores[0], large);
        assert_eq!(is_linked, !is_root, "only root copies large files");
        let foreman = ContentStore::open(&host.dir.path().join("foreman")).unwrap();
        let foreman_share =
            HostShare::register(&shared, &foreman, "f", StoreOwner::Foreman).unwrap();
        for (digest, bytes, expect_link) in [(small, 8, true), (large, 100_000, false)] {
            assert!(foreman_share.copy_from("a", &foreman, HashTree { digest, bytes }));
            let is_linked = inode_of(&foreman, digest) == inode_of(&host.stores[0], digest);
            assert_eq!(is_linked, expect_link, "{bytes}");
        }
        let is_linked = copy_from_store("f", large, 100_000) == inode_of(&foreman, large);
        assert_eq!(is_linked, !is_root, "a non-root worker links a foreman's file");
        assert_eq!(host.stores[1].remove_leftovers().unwrap(), 0, "no temporary file is left");
        let reopened = HostShare::open_master_store(&shared, "home").unwrap();
        assert_eq!(reopened.contains(small), Some(8));
        assert!(
            HostShare::open_master_store(&shared, "a").is_err(),
            "a worker's store cannot be opened as a master's store"
        );
    }

    #[test]
    fn contents_that_no_store_has_are_claimed_by_one_process() {
        let host = Host::new();
        let digest = Digest(*blake3::hash(b"contents").as_bytes());
        let ShareResult::Claimed(claim) = host.copy_or_claim(0, digest) else {
            panic!("expected a claim, because no store has the file");
        };
        assert!(matches!(host.copy_or_claim(1, digest), ShareResult::InProgress(_)));
        host.put(0, b"contents");
        drop(claim);
        assert!(matches!(host.copy_or_claim(1, digest), ShareResult::Stored));
    }

    #[test]
    fn one_worker_copies_from_the_foreman_for_all() {
        let host = Host::new();
        let foreman = ContentStore::open(&host.dir.path().join("foreman")).unwrap();
        let shared = host.dir.path().join("shared");
        let _registration =
            HostShare::register(&shared, &foreman, "f", StoreOwner::Foreman).unwrap();
        let digest = Digest(*blake3::hash(b"contents").as_bytes());
        let ShareResult::Claimed(claim) = host.copy_or_claim(0, digest) else {
            panic!("expected a claim, because no store has the file");
        };
        let mut writer = foreman.writer(8).unwrap();
        writer.write_all(b"contents").unwrap();
        writer.finish(None).unwrap();
        // The foreman now has the file, but worker 1 must wait while worker 0 holds the claim.
        assert!(matches!(host.copy_or_claim(1, digest), ShareResult::InProgress(_)));
        drop(claim);
        assert!(matches!(host.copy_or_claim(1, digest), ShareResult::Stored));
        assert!(host.stores[1].contains(digest).is_some());
    }

    #[test]
    fn abandoned_claim_can_be_taken_by_another_process() {
        let host = Host::new();
        let digest = Digest([7; 32]);
        drop(host.copy_or_claim(0, digest));
        assert!(matches!(host.copy_or_claim(1, digest), ShareResult::Claimed(_)));
    }

    #[test]
    fn corrupt_contents_of_another_store_are_not_copied() {
        let host = Host::new();
        let digest = host.put(0, b"contents");
        let path = host.stores[0].path(digest);
        fs::remove_file(&path).unwrap();
        fs::write(&path, b"c0ntents").unwrap();
        assert!(matches!(host.copy_or_claim(1, digest), ShareResult::Claimed(_)));
        assert_eq!(host.stores[1].contains(digest), None);
    }

    #[test]
    fn entries_of_removed_stores_are_removed() {
        let host = Host::new();
        fs::remove_dir_all(host.stores[0].root()).unwrap();
        assert!(matches!(host.copy_or_claim(1, Digest([7; 32])), ShareResult::Claimed(_)));
        let entries = fs::read_dir(host.dir.path().join("shared")).unwrap();
        assert_eq!(entries.count(), 1);
    }

    #[test]
    fn a_directory_that_other_users_can_access_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let store = ContentStore::open(&dir.path().join("a")).unwrap();
        let open = dir.path().join("open");
        fs::create_dir(&open).unwrap();
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        fs::set_permissions(&open, mode).unwrap();
        assert!(HostShare::register(&open, &store, "a", StoreOwner::Master).is_err());
    }
}
