//! Tests for key and identity files: permissions, concurrent creation, damage and persistence.
//!
//! Each federation has one certificate authority. `authority.key` holds its private key and its
//! certificate, and `authority.pem` holds only the certificate. `identity.pem` holds the
//! credentials that the authority issued to one peer.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use muster_proto::{Peer, Role};
use tempfile::TempDir;

use super::{Authority, Credentials, IdentityError};

#[test]
fn key_files_are_private() {
    let home = TempDir::new().unwrap();
    let dir = home.path().join("config/muster");
    let authority = Authority::open_or_create(&dir).unwrap();
    authority.issue(&worker()).unwrap().save(&dir.join("w1")).unwrap();

    for (path, mode) in [
        ("", 0o700),
        ("w1", 0o700),
        ("authority.key", 0o600),
        ("authority.pem", 0o600),
        ("w1/identity.pem", 0o600),
    ] {
        assert_eq!(mode_of(&dir.join(path)), mode, "{path}");
    }
    assert_eq!(
        names_in(&dir),
        ["authority.key", "authority.pem", "w1"],
        "no temporary files remain"
    );
    assert_eq!(names_in(&dir.join("w1")), ["identity.pem"]);
    assert!(!fs::read_to_string(dir.join("authority.pem")).unwrap().contains("PRIVATE"));
    assert!(
        !format!("{authority:?} {:?}", authority.issue(&worker()).unwrap()).contains("PRIVATE")
    );
}

#[test]
fn same_secret_derives_the_same_authority() {
    let home = TempDir::new().unwrap();
    let from_secret = |name: &str, secret: u8| {
        Authority::from_secret(&home.path().join(name), &[secret; 32]).unwrap()
    };
    let first = from_secret("one", 7);
    let same_secret = from_secret("other", 7);
    assert_eq!(first.federation(), same_secret.federation());
    let key =
        |authority: &Authority| super::credentials::public_key_of(&authority.certificate).unwrap();
    assert_eq!(key(&first), key(&same_secret));
    assert_eq!(first.issue(&worker()).unwrap().peer(), &worker());
    assert_ne!(from_secret("third", 8).federation(), first.federation());
    assert_ne!(key(&from_secret("third", 8)), key(&first));
    assert_eq!(
        from_secret("one", 8).federation(),
        first.federation(),
        "a different secret does not replace an existing authority"
    );
    let reopened = Authority::open_or_create(&home.path().join("one")).unwrap();
    assert_eq!(key(&reopened), key(&first));
}

#[test]
fn open_key_directory_is_made_private() {
    for mode in [0o755, 0o710, 0o702] {
        let fixture = TempAuthority::new();
        fs::set_permissions(fixture.dir(), Permissions::from_mode(mode)).unwrap();

        Authority::open_or_create(fixture.dir()).unwrap();

        assert_eq!(fs::metadata(fixture.dir()).unwrap().permissions().mode() & 0o777, 0o700);
    }
}

#[test]
fn exposed_keys_are_refused_with_a_chmod_hint() {
    for (path, mode) in [("authority.key", 0o640), ("authority.key", 0o604)] {
        let fixture = TempAuthority::new();
        let exposed = fixture.dir().join(path);
        fs::set_permissions(&exposed, Permissions::from_mode(mode)).unwrap();
        let error = Authority::open_or_create(fixture.dir()).unwrap_err();
        assert!(
            matches!(error, IdentityError::Exposed { mode: found, .. } if found == mode),
            "{path} {mode:o}"
        );
        assert!(error.to_string().contains("chmod go-rwx"), "{error}");
        assert_eq!(mode_of(&exposed), mode, "the permissions are left unchanged");
    }

    let fixture = TempAuthority::new();
    fixture.credentials(&worker()).save(fixture.dir()).unwrap();
    fs::set_permissions(fixture.dir().join("identity.pem"), Permissions::from_mode(0o644)).unwrap();
    assert!(matches!(Credentials::load(fixture.dir()), Err(IdentityError::Exposed { .. })));
}

#[test]
fn concurrent_creation_yields_one_authority() {
    let home = TempDir::new().unwrap();
    let dir = home.path().join("muster");
    let federations: BTreeSet<String> = std::thread::scope(|scope| {
        let open = || Authority::open_or_create(&dir).unwrap().federation().to_owned();
        let threads: Vec<_> = (0..16).map(|_| scope.spawn(open)).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    assert_eq!(federations.len(), 1, "{federations:?}");
    assert_eq!(names_in(&dir), ["authority.key", "authority.pem"]);
    assert_ne!(
        Authority::ephemeral().unwrap().federation(),
        Authority::ephemeral().unwrap().federation()
    );
}

#[test]
fn damaged_key_is_refused_and_missing_certificate_is_recreated() {
    let fixture = TempAuthority::new();
    let key = fixture.dir().join("authority.key");
    let certificate_path = fixture.dir().join("authority.pem");
    let key_text = fs::read_to_string(&key).unwrap();
    let certificate_text = fs::read_to_string(&certificate_path).unwrap();
    let other = TempAuthority::new();
    let other_text = fs::read_to_string(other.dir().join("authority.key")).unwrap();
    let other_key = &other_text[..other_text.find("-----BEGIN CERTIFICATE").unwrap()];

    for damaged in [
        "",
        "rubbish",
        &key_text[..key_text.len() / 2],
        &certificate_text,
        other_key,
        &(other_key.to_owned() + &certificate_text),
    ] {
        fs::write(&key, damaged).unwrap();
        let error = Authority::open_or_create(fixture.dir()).unwrap_err();
        assert!(matches!(error, IdentityError::Damaged { .. }), "{damaged:?}: {error}");
    }

    // The key is missing, but its certificate remains.
    fs::remove_file(&key).unwrap();
    let error = Authority::open_or_create(fixture.dir()).unwrap_err();
    assert!(error.to_string().contains("the private key is gone"), "{error}");
    assert!(!key.exists(), "no new authority takes the place of a lost one");

    // The key belongs to another authority.
    fs::write(&key, &other_text).unwrap();
    fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
    let error = Authority::open_or_create(fixture.dir()).unwrap_err();
    assert!(error.to_string().contains("do not belong together"), "{error}");

    // The key is intact, so the missing certificate can be recreated.
    fs::write(&key, &key_text).unwrap();
    fs::remove_file(&certificate_path).unwrap();
    assert_eq!(
        Authority::open_or_create(fixture.dir()).unwrap().federation(),
        fixture.authority.federation()
    );
    assert_eq!(fs::read_to_string(&certificate_path).unwrap(), certificate_text);

    fs::rename(&key, fixture.dir().join("elsewhere")).unwrap();
    std::os::unix::fs::symlink("elsewhere", &key).unwrap();
    assert!(
        matches!(Authority::open_or_create(fixture.dir()), Err(IdentityError::Disk { .. })),
        "a key file that is a symbolic link is refused"
    );
}

#[test]
fn invalid_names_get_no_certificate() {
    let authority = Authority::ephemeral().unwrap();
    for bad in ["", "-w", ".w", "a/b", "a b", "a\n", "ä", "a%2f", &"x".repeat(65)] {
        for identity in [peer(Role::Worker, bad, "w1"), peer(Role::Worker, "cern", bad)] {
            assert!(
                matches!(authority.issue(&identity), Err(IdentityError::BadName { .. })),
                "{identity:?}"
            );
        }
    }
    let longest = "x".repeat(64);
    let identity = peer(Role::Worker, &longest, &longest);
    assert_eq!(authority.issue(&identity).unwrap().peer(), &identity);
}

#[test]
fn saved_credentials_can_be_loaded_and_replaced() {
    let fixture = TempAuthority::new();
    let state = fixture.dir().join("state");
    assert!(Credentials::load(&state).unwrap().is_none(), "no credentials are saved yet");
    let first = fixture.credentials(&worker());
    first.save(&state).unwrap();
    let reopened = Credentials::load(&state).unwrap().unwrap();
    assert_eq!(
        (reopened.peer(), reopened.federation(), reopened.to_pem()),
        (&worker(), first.federation(), first.to_pem())
    );

    fixture.credentials(&foreman()).save(&state).unwrap();
    assert_eq!(
        Credentials::load(&state).unwrap().unwrap().peer(),
        &foreman(),
        "a new identity replaces the old"
    );
    assert_eq!(names_in(&state), ["identity.pem"]);

    fs::write(state.join("identity.pem"), &first.to_pem()[..300]).unwrap();
    assert!(matches!(Credentials::load(&state), Err(IdentityError::Damaged { .. })));
}

/// A certificate authority in a temporary directory.
struct TempAuthority {
    _home: TempDir,
    dir: PathBuf,
    authority: Authority,
}

impl TempAuthority {
    fn new() -> TempAuthority {
        let home = TempDir::new().expect("a temporary directory");
        let dir = home.path().join("muster");
        let authority = Authority::open_or_create(&dir).expect("a new authority");
        TempAuthority { _home: home, dir, authority }
    }

    fn dir(&self) -> &Path {
        &self.dir
    }

    fn credentials(&self, identity: &Peer) -> Credentials {
        self.authority.issue(identity).expect("the peer's name is valid")
    }
}

fn peer(role: Role, site: &str, name: &str) -> Peer {
    Peer { role, site: site.into(), name: name.into() }
}

fn worker() -> Peer {
    peer(Role::Worker, "cern", "w1")
}

fn foreman() -> Peer {
    peer(Role::Foreman, "cern", "f1")
}

fn mode_of(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

fn names_in(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let names: BTreeSet<String> =
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.into_iter().collect()
}
