//! Tests for the wrapper that starts test programs. Under root, it runs a program as the user
//! `nobody`, and then reruns as root the tests that ask for root.

use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

use muster_testkit::{require_root, skip};

use super::unprivileged::{Account, shared_temp_dir};
use super::*;

#[test]
fn test_user_sees_only_toolchains_in_private_directory() {
    if !require_root("changing the user") {
        return;
    }
    if !shell("unshare --mount true").status().unwrap().success() {
        return skip("private directories", "mount namespaces are refused");
    }
    let base = TempDir::new_in(shared_temp_dir()).unwrap();
    let setup_script = "umask 022; mkdir -p a/tool private linked; ln -s linked link
        touch a/tool/file a/secret private/file linked/file; chmod 700 private";
    assert!(shell(setup_script).current_dir(&base).status().unwrap().success());
    fs::set_permissions(&base, Permissions::from_mode(0o700)).unwrap();
    let toolchains =
        toolchains_with(&["a/tool", "private", "link"].map(|name| base.path().join(name)));

    // The user can read the three toolchain directories and write to its home, but cannot see
    // `a/secret`. It is `nobody` (65534), without other groups or capabilities.
    let mut check = shell(
        "cd \"$0\"; cat a/tool/file private/file link/file; test ! -e a/secret; touch ~/file
        test \"$(id -u) $(id -G)\" = '65534 65534'; grep -qx 'CapEff:.0*' /proc/self/status",
    );
    let account = Account::create().unwrap();
    let status = account.spawn(check.arg(base.path()), &toolchains).unwrap().wait();

    assert!(status.unwrap().success());
    assert_eq!(fs::metadata(&base).unwrap().mode() & 0o777, 0o700);
    assert!(
        base.path().join("a/secret").exists(),
        "the mounts hide nothing from the parent process"
    );
}

#[test]
fn reruns_as_root_only_on_request_and_reports_either_failure() {
    if !require_root("changing the user") {
        return;
    }
    let log = tempfile::NamedTempFile::new().unwrap();
    // Logs that the test `disks::full` needs root, as `require_root` would.
    let request_root = r#"printf 'needs-root\tdisks::full\tcase\t\n' >> "$MUSTER_SKIP_LOG""#;
    for (user_script, root_script, expected_code) in [
        ("true", "exit 3", 0),
        (request_root, r#"test "$0 $*" = '--exact disks::full'"#, 0),
        (request_root, "exit 3", 3),
        (&format!("{request_root}; exit 4"), "true", 4),
    ] {
        let script = format!("if [ $(id -u) = 0 ]; then {root_script}; else {user_script}; fi");
        let status =
            run_as_both_users(&toolchains_with(&["/".into()]), || shell(&script), &[], log.path());
        assert_eq!(status.unwrap().0.code(), Some(expected_code), "{script}");
    }
    // Three of the four cases logged a request for root.
    assert_eq!(fs::read_to_string(&log).unwrap().lines().count(), 3);
}

fn toolchains_with(directories: &[PathBuf]) -> Toolchains {
    Toolchains { directories: env::join_paths(directories).unwrap(), search_path: "/bin".into() }
}

fn shell(script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir("/");
    command
}
