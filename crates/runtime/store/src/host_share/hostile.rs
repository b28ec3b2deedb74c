//! Tests that file sharing between a host's stores is safe against malicious entries, such as
//! symbolic links and pipes.
//!
//! Each worker registers its store with a symbolic link, `copies-NAME`, in a shared registry
//! directory. `copy_or_claim` copies a file from a registered store. If no store has the file, it
//! creates a *claim* in the registry: a lock file that grants the right to fetch the file.
//!
//! The tests plant malicious entries in place of registrations, stored files and claims. Most must
//! simply be ignored or replaced, so the usual result is `Claimed`. Malicious links point into a
//! `ProtectedTree`, an unrelated directory with the file `precious` and the FIFO `pipe`, which must
//! stay unchanged. `crates/dev/testkit/hostile-cases.md` lists the cases.

use std::os::unix::fs::{PermissionsExt, symlink};

use muster_proto::Digest;
use muster_testkit::{ProtectedTree, assert_listed, require_root};
use rustix::fs::{CWD, FileType, Mode};

use super::*;

/// A case's name, a function that plants the entry, and the expected result of `copy_or_claim`.
type Case = (&'static str, fn(&Host), LookupResult);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LookupResult {
    Stored,
    Claimed,
    Refused,
}

#[test]
fn hostile_entries_are_harmless_and_do_not_hide_valid_stores() {
    let cases: Vec<Case> =
        [registration_entry_cases(), stored_file_cases(), claim_file_cases()].concat();
    for (case, plant, expected) in &cases {
        let needs_root = case.ends_with("another-user") || case.ends_with("device");
        if needs_root && !require_root(case) {
            continue;
        }
        let host = Host::new();
        plant(&host);
        let lookup_result = match host.host_share.copy_or_claim(&host.local_store, requested_file())
        {
            Ok(ShareResult::Stored) => LookupResult::Stored,
            Ok(ShareResult::Claimed(claim)) => {
                claim.renew().unwrap();
                LookupResult::Claimed
            }
            Ok(ShareResult::InProgress(_)) => panic!("{case}: there is no claim"),
            Err(_) => LookupResult::Refused,
        };
        assert_eq!(lookup_result, *expected, "{case}");
        let stored_length = host.local_store.contains(requested_file().digest);
        assert_eq!(stored_length.is_some(), lookup_result == LookupResult::Stored, "{case}");
        host.protected.assert_untouched(case);
        // The planted entry must not prevent finding the file in an honest store.
        if lookup_result == LookupResult::Claimed {
            let honest = host.store("honest", CONTENTS);
            let _registration =
                HostShare::register(&host.registry_dir, &honest, "honest", StoreOwner::Worker)
                    .unwrap();
            let shared =
                host.host_share.copy_or_claim(&host.local_store, requested_file()).unwrap();
            assert!(matches!(shared, ShareResult::Stored), "{case}");
        }
        drop(host.host_share);
        host.protected.assert_untouched(case);
    }
    assert_unsafe_directories_are_rejected();
    let registration_cases =
        ["share/directory-is-a-link", "share/directory-is-open", "share/directory-of-another-user"];
    assert_listed("share", cases.iter().map(|(case, ..)| *case).chain(registration_cases));
}

/// Checks that registration fails if the directory is a symbolic link, is accessible to others, or
/// belongs to another user.
fn assert_unsafe_directories_are_rejected() {
    let host = Host::new();
    let private_dir = host.dir.path().join("alone");
    fs::create_dir(&private_dir).unwrap();
    for (case, link_target) in
        [("a link", host.protected.path()), ("a link to a good one", &private_dir)]
    {
        let link = host.dir.path().join("link");
        symlink(link_target, &link).unwrap();
        assert!(
            HostShare::register(&link, &host.local_store, "x", StoreOwner::Worker).is_err(),
            "{case}"
        );
        fs::remove_file(link).unwrap();
    }
    for mode in [0o755, 0o710, 0o1777] {
        fs::set_permissions(&private_dir, fs::Permissions::from_mode(mode)).unwrap();
        assert!(
            HostShare::register(&private_dir, &host.local_store, "x", StoreOwner::Worker).is_err(),
            "{mode:o}"
        );
    }
    fs::set_permissions(&private_dir, fs::Permissions::from_mode(0o700)).unwrap();
    if require_root("share/directory-of-another-user") {
        std::os::unix::fs::chown(&private_dir, Some(12_345), None).unwrap();
        assert!(
            HostShare::register(&private_dir, &host.local_store, "x", StoreOwner::Worker).is_err()
        );
    }
    host.protected.assert_untouched("a directory to be joined");
}

fn registration_entry_cases() -> Vec<Case> {
    let claimed = LookupResult::Claimed;
    vec![
        ("share/entry-is-a-pipe", |host| create_fifo(&host.registry_dir.join("copies-x")), claimed),
        (
            "share/entry-is-a-file",
            |host| fs::write(host.registry_dir.join("copies-x"), "x").unwrap(),
            claimed,
        ),
        (
            "share/entry-is-an-empty-directory",
            |host| fs::create_dir(host.registry_dir.join("copies-x")).unwrap(),
            claimed,
        ),
        (
            "share/entry-leads-nowhere",
            |host| symlink("nowhere", host.registry_dir.join("copies-x")).unwrap(),
            claimed,
        ),
        (
            "share/entry-leads-to-itself",
            |host| symlink("copies-x", host.registry_dir.join("copies-x")).unwrap(),
            claimed,
        ),
        (
            "share/entry-leads-to-what-is-no-store",
            |host| host.register_path(host.protected.path()),
            claimed,
        ),
        (
            "share/entry-leads-to-a-file",
            |host| host.register_path(&host.protected.path().join("precious")),
            claimed,
        ),
        (
            "share/entry-leads-to-a-pipe",
            |host| host.register_path(&host.protected.path().join("pipe")),
            claimed,
        ),
    ]
}

fn stored_file_cases() -> Vec<Case> {
    let claimed = LookupResult::Claimed;
    vec![
        (
            "share/contents-are-a-link",
            |host| {
                host.register_tampered_store(|path| {
                    symlink(host.protected.path().join("precious"), path).unwrap()
                })
            },
            claimed,
        ),
        (
            "share/contents-are-a-link-to-them",
            |host| {
                let right = host.dir.path().join("right");
                fs::write(&right, CONTENTS).unwrap();
                host.register_tampered_store(|path| symlink(&right, path).unwrap());
            },
            claimed,
        ),
        ("share/contents-are-a-pipe", |host| host.register_tampered_store(create_fifo), claimed),
        (
            "share/contents-are-a-directory",
            |host| host.register_tampered_store(|path| fs::create_dir(path).unwrap()),
            claimed,
        ),
        (
            "share/contents-are-wrong",
            |host| host.register_tampered_store(|path| fs::write(path, "c0ntents").unwrap()),
            claimed,
        ),
        (
            "share/contents-are-shorter",
            |host| host.register_tampered_store(|path| fs::write(path, "c").unwrap()),
            claimed,
        ),
        (
            "share/contents-are-all-hole",
            |host| {
                host.register_tampered_store(|path| {
                    File::create(path).unwrap().set_len(1 << 43).unwrap();
                })
            },
            claimed,
        ),
        (
            "share/contents-of-another-user",
            |host| {
                host.register_tampered_store(|path| {
                    fs::write(path, CONTENTS).unwrap();
                    std::os::unix::fs::chown(path, Some(12_345), Some(12_345)).unwrap();
                })
            },
            // The contents are correct, so the file's owner does not matter.
            LookupResult::Stored,
        ),
    ]
}

fn claim_file_cases() -> Vec<Case> {
    let claimed = LookupResult::Claimed;
    vec![
        (
            "share/claim-is-a-link",
            |host| symlink(host.protected.path().join("precious"), host.claim_path()).unwrap(),
            claimed,
        ),
        (
            "share/claim-is-a-dangling-link",
            |host| symlink(host.protected.path().join("new"), host.claim_path()).unwrap(),
            claimed,
        ),
        (
            "share/claim-has-another-name",
            |host| {
                fs::hard_link(host.protected.path().join("precious"), host.claim_path()).unwrap()
            },
            claimed,
        ),
        ("share/claim-is-a-pipe", |host| create_fifo(&host.claim_path()), claimed),
        (
            "share/claim-is-a-device",
            |host| {
                let null = rustix::fs::makedev(1, 3);
                rustix::fs::mknodat(
                    CWD,
                    host.claim_path(),
                    FileType::CharacterDevice,
                    Mode::RUSR,
                    null,
                )
                .unwrap();
            },
            claimed,
        ),
        (
            "share/claim-is-a-directory",
            |host| fs::create_dir(host.claim_path()).unwrap(),
            LookupResult::Refused,
        ),
        (
            "share/directory-becomes-a-link",
            |host| {
                fs::rename(&host.registry_dir, host.dir.path().join("moved")).unwrap();
                symlink(host.protected.path(), &host.registry_dir).unwrap();
            },
            LookupResult::Refused,
        ),
    ]
}

/// A registered store, the registration directory, and a protected tree.
struct Host {
    dir: tempfile::TempDir,
    registry_dir: PathBuf,
    local_store: ContentStore,
    host_share: HostShare,
    protected: ProtectedTree,
}

impl Host {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let registry_dir = dir.path().join("shared");
        let local_store = ContentStore::open(&dir.path().join("own")).unwrap();
        let host_share =
            HostShare::register(&registry_dir, &local_store, "own", StoreOwner::Worker).unwrap();
        let protected = ProtectedTree::create(&dir.path().join("protected"));
        Self { dir, registry_dir, local_store, host_share, protected }
    }

    /// Creates a store that holds `contents`.
    fn store(&self, name: &str, contents: &[u8]) -> ContentStore {
        let store = ContentStore::open(&self.dir.path().join(name)).unwrap();
        let mut writer = store.writer(contents.len() as u64).unwrap();
        writer.write_all(contents).unwrap();
        writer.finish(None).unwrap();
        store
    }

    fn register_path(&self, path: &Path) {
        symlink(path, self.registry_dir.join("copies-x")).unwrap();
    }

    /// Registers another store, in which `plant` has replaced the requested file.
    fn register_tampered_store(&self, plant: impl Fn(&Path)) {
        let store = self.store("rotten", CONTENTS);
        let path = store.path(requested_file().digest);
        fs::remove_file(&path).unwrap();
        plant(&path);
        self.register_path(store.root());
    }

    fn claim_path(&self) -> PathBuf {
        self.registry_dir.join(format!("{CLAIM_PREFIX}{}", requested_file().digest))
    }
}

fn requested_file() -> HashTree {
    HashTree { digest: Digest(*blake3::hash(CONTENTS).as_bytes()), bytes: CONTENTS.len() as u64 }
}

fn create_fifo(path: &Path) {
    rustix::fs::mkfifoat(CWD, path, Mode::RUSR | Mode::WUSR).unwrap();
}

const CONTENTS: &[u8] = b"contents";
