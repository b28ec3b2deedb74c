//! Tests with tasks that leave a malicious directory entry where an output is expected. Each case
//! has a name, a script and a list of declared outputs. `$PROTECTED` holds the files `precious` and
//! `twin` (which has a second hard link). A script exits with status 77 to skip its case.
//!
//! The sandbox starts with the input `in` and the parent directories of the outputs, which is why
//! some scripts begin with `rmdir`. An output that cannot be collected is reported as *missing*. A
//! link or special file that is only found through a pattern or a directory is *dropped*.

use super::MissingReason::{Absent, BadName, Link, SpecialFile, Unreadable};
use super::Needs::{Mounts, OrdinaryUser, Root};
use super::*;

#[test]
fn only_regular_files_inside_sandbox_are_collected() {
    let cases: Vec<Case> = [
        link_cases(),
        file_type_cases(),
        permission_cases(),
        size_cases(),
        unusual_name_cases(),
        mount_cases(),
    ]
    .into_iter()
    .flatten()
    .collect();
    run_cases("output", &cases);
}

/// The process that collects outputs has no privileges here: it runs as an ordinary user, without
/// a user namespace. Unlike in `permission_cases`, file permissions therefore apply to it.
#[test]
fn inaccessible_output_is_reported_as_unreadable() {
    let cases = [
        case("closed/mode-0", "echo 1 > out; chmod 0 out", &["out"])
            .expect_missing("out", Unreadable),
        case("closed/directory-of-mode-0", "mkdir d; echo 1 > d/x; chmod 0 d", &["d/x"])
            .expect_missing("d/x", Unreadable),
        case(
            "closed/directory-without-x",
            "mkdir d; echo 1 > d/x; chmod 600 d",
            // Both declarations cover `d/x`, so it is reported twice.
            &["d/x", "d"],
        )
        .expect_pack()
        .expect_missing("d/x", Unreadable)
        .expect_missing("d/x", Unreadable),
        case("closed/directory-without-w", "mkdir d; echo 1 > d/x; chmod 500 d", &["d/x"])
            .expect_output("d/x", "1\n"),
        case("closed/sandbox", "echo 1 > out; chmod 0 . ", &["out"])
            .expect_missing("out", Unreadable),
        case("closed/slot", "echo 1 > out; chmod 0 ..", &["out"]).expect_output("out", "1\n"),
        case("closed/streams", "chmod 0 ../.stdout ../.stderr; seq 10", &[]),
    ]
    .map(|case| case.needs(OrdinaryUser));
    run_cases_in(Fixture::confined("closed", Confinement::Subreaper), "closed", &cases);
}

fn link_cases() -> Vec<Case> {
    vec![
        case("output/link-to-file", "ln -s $PROTECTED/precious out", &["out"])
            .expect_missing("out", Link),
        case("output/link-upwards", "ln -s ../../../protected/precious out", &["out"])
            .expect_missing("out", Link),
        case("output/link-to-directory", "ln -s $PROTECTED out", &["out"])
            .expect_missing("out", Link),
        case("output/link-to-passwords", "ln -s /etc/passwd out", &["out"])
            .expect_missing("out", Link),
        case("output/link-to-nothing", "ln -s nowhere out", &["out"]).expect_missing("out", Link),
        case("output/link-to-itself", "ln -s out out", &["out"]).expect_missing("out", Link),
        case("output/links-in-a-circle", "rmdir b; ln -s b a; ln -s a b", &["a", "b/c"])
            .expect_missing("b/c", Link)
            .expect_missing("a", Link),
        case("output/link-to-descriptor", "ln -s /proc/self/fd/1 out", &["out"])
            .expect_missing("out", Link),
        case("output/link-to-device", "ln -s /dev/zero out", &["out"]).expect_missing("out", Link),
        // This link is collected, because it leads to a regular file inside the sandbox.
        case("output/link-to-own-input", "ln -s in out", &["out"])
            .expect_output("out", SMALL_CONTENTS),
        case(
            "output/link-to-store",
            "rmdir out; ln -s ../../../store/objects out",
            &["out", "out/*"],
        )
        .expect_missing("out/*", Link)
        .expect_missing("out", Link),
        case("output/parent-is-a-link", "rmdir out; ln -s $PROTECTED out", &["out/precious"])
            .expect_missing("out/precious", Link),
        case(
            "output/grandparent-is-a-link",
            "rm -r a/b; ln -s $PROTECTED a/b",
            &["a/b/inner/kept"],
        )
        .expect_missing("a/b/inner/kept", Link),
        case(
            "output/parent-replaced-by-link",
            "echo mine > d/precious; mv d e; ln -s $PROTECTED d",
            &["d/precious", "e"],
        )
        .expect_output("e/precious", "mine\n")
        .expect_missing("d/precious", Link),
        case("output/root-by-proc", "rm -r out; ln -s /proc/1/root out", &["out/etc/passwd"])
            .expect_missing("out/etc/passwd", Link),
        case(
            "output/pattern-matches-links",
            "ln -s $PROTECTED/precious a; ln -s $PROTECTED b; echo c > c",
            &["[abc]"],
        )
        .expect_output("c", "c\n")
        .expect_dropped("a")
        .expect_dropped("b"),
        case("output/pattern-behind-link", "rmdir d; ln -s $PROTECTED d", &["d/*"])
            .expect_missing("d/*", Link),
        case("output/pattern-names-directory", "ln -s $PROTECTED link", &["l*k/precious"])
            .expect_dropped("link")
            .expect_missing("l*k/precious", Absent),
        case(
            "output/links-in-directory",
            "mkdir d; echo a > d/a; ln -s $PROTECTED d/b; ln -s $PROTECTED/precious d/c",
            &["d"],
        )
        .expect_output("d/a", "a\n")
        .expect_dropped("d/b")
        .expect_dropped("d/c"),
        // A hard link is a regular file inside the sandbox, so it is collected.
        case("output/hard-link-to-file", "ln $PROTECTED/precious out", &["out"])
            .expect_output("out", muster_testkit::PRECIOUS),
        case("output/hard-link-with-twin", "ln $PROTECTED/twin out", &["out"])
            .expect_output("out", "two names"),
        case("output/hard-link-to-input", "ln in out", &["out", "in"])
            .expect_output("out", SMALL_CONTENTS)
            .expect_output("in", SMALL_CONTENTS),
    ]
}

fn file_type_cases() -> Vec<Case> {
    vec![
        case("output/pipe", "mkfifo out", &["out"]).expect_missing("out", SpecialFile),
        case("output/pipe-by-pattern", "mkfifo out", &["o?t"]).expect_dropped("out"),
        case("output/pipe-in-directory", "mkdir d; mkfifo d/p; echo a > d/a", &["d"])
            .expect_output("d/a", "a\n")
            .expect_dropped("d/p"),
        case("output/pipe-with-writer", "mkfifo out; (setsid sh -c 'exec 3<>out; echo x >&3; touch here; sleep 1000' &); until [ -e here ]; do :; done", &["out"])
            .expect_missing("out", SpecialFile),
        case("output/socket", "perl -MSocket -e 'socket(S, AF_UNIX, SOCK_STREAM, 0) && bind(S, sockaddr_un(q(out)))' || exit 77", &["out"])
            .expect_missing("out", SpecialFile),
        case("output/device-zero", "mknod out c 1 5 || exit 77", &["out"]).needs(Root).expect_missing("out", SpecialFile),
        case("output/device-null", "mknod out c 1 3 || exit 77", &["out"]).needs(Root).expect_missing("out", SpecialFile),
        case("output/device-of-blocks", "mknod out b 7 0 || exit 77", &["out"]).needs(Root).expect_missing("out", SpecialFile),
        case("output/directory-for-file", "mkdir out; echo 1 > out/in", &["out"]).expect_output("out/in", "1\n"),
        case("output/file-for-directory", "rmdir out; echo 1 > out", &["out/in"]).expect_missing("out/in", Absent),
    ]
}

fn permission_cases() -> Vec<Case> {
    vec![
        case("output/set-id-bits", "echo '#!/bin/sh' > out; chmod 6755 out", &["out"])
            .expect_output("out", "#!/bin/sh\n"),
        case("output/writable-by-all", "echo 1 > out; chmod 7777 out", &["out"])
            .expect_output("out", "1\n"),
        case("output/owned-by-another", "echo 1 > out; chown 12345:12345 out", &["out"])
            .needs(Root)
            .expect_output("out", "1\n"),
        case("output/mode-0", "echo 1 > out; chmod 0 out", &["out"]).expect_output("out", "1\n"),
        case("output/directory-of-mode-0", "mkdir d; echo 1 > d/x; chmod 0 d", &["d/x"])
            .expect_output("d/x", "1\n"),
        case("output/attributes", "echo 1 > out; setfattr -n user.x -v y out || exit 77", &["out"])
            .expect_output("out", "1\n"),
    ]
}

fn size_cases() -> Vec<Case> {
    vec![
        case(
            "output/all-hole",
            "truncate -s 4E out 2>/dev/null || truncate -s 8T out || exit 77",
            &["out"],
        )
        .expect_exit(ExitReason::TooMuchOutput),
        case("output/holes-together", "for i in 1 2 3; do truncate -s 500K h$i; done", &["h*"])
            .with_output_limit(1 << 20)
            .expect_exit(ExitReason::TooMuchOutput),
        case("output/one-too-many-bytes", "echo 123456789 > out", &["out"])
            .with_output_limit(9)
            .expect_exit(ExitReason::TooMuchOutput),
        case(
            "output/deeper-than-names",
            "mkdir -p a/$(printf 'd/%.0s' $(seq 1100)); echo 1 > a/x",
            &["a"],
        )
        .expect_output("a/x", "1\n")
        .expect_missing(format!("a{}", "/d".repeat(1024)), BadName),
    ]
}

/// In a collected name, a control or non-UTF-8 byte `0xNN` becomes the character U+EFNN.
fn unusual_name_cases() -> Vec<Case> {
    vec![
        case("output/name-with-newline", "mkdir d; touch \"$(printf 'd/a\\nb')\"", &["d"])
            .expect_output("d/a\u{ef0a}b", ""),
        case("output/name-with-escape", "mkdir d; touch $(printf 'd/a\\033b')", &["d"])
            .expect_output("d/a\u{ef1b}b", ""),
        case("output/name-not-text", "mkdir d; touch $(printf 'd/a\\377')", &["d"])
            .expect_output("d/a\u{efff}", ""),
        case(
            "output/name-not-text-and-its-likeness",
            "mkdir d; touch $(printf 'd/a\\377'); echo 1 > $(printf 'd/a\\357\\277\\275')",
            &["d"],
        )
        .expect_output("d/a\u{efff}", "")
        .expect_output("d/a\u{fffd}", "1\n"),
        case("output/name-with-dash", "echo 1 > -rf; echo 2 > --help", &["-*"])
            .expect_output("--help", "2\n")
            .expect_output("-rf", "1\n"),
    ]
}

/// Like a symbolic link, a mount point is not followed, and is reported as `Link`.
fn mount_cases() -> Vec<Case> {
    vec![
        case(
            "output/mounted-directory",
            "mkdir d; mount --bind $PROTECTED d || exit 77",
            &["d", "d/precious", "d/*"],
        )
        .needs(Mounts)
        .expect_missing("d", Link)
        .expect_missing("d/precious", Link)
        .expect_missing("d/*", Link),
        case(
            "output/mounted-file",
            "touch out; mount --bind $PROTECTED/precious out || exit 77",
            &["out"],
        )
        .needs(Mounts)
        .expect_missing("out", Link),
        case(
            "output/mounted-file-with-twin",
            "touch out; mount --bind $PROTECTED/twin out || exit 77",
            &["out"],
        )
        .needs(Mounts)
        .expect_missing("out", Link),
        case(
            "output/mounted-file-system",
            "mkdir d; mount -t tmpfs none d || exit 77; echo 1 > d/x",
            &["d/x"],
        )
        .needs(Mounts)
        .expect_missing("d/x", Link),
        case(
            "output/sandbox-mounted-over",
            "mount --bind $PROTECTED ../box || exit 77",
            &["precious"],
        )
        .needs(Mounts)
        .expect_missing("precious", Absent),
    ]
}
