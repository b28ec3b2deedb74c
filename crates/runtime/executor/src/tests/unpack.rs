//! Tests for unpacking input archives, including malicious ones.

use std::io::Cursor;

use muster_proto::outcome::{ArchiveFault, Resource};
use tar::{Builder, EntryType, Header};

use super::*;

/// Builds a tar archive without validating its entries.
struct RawArchive(Builder<Vec<u8>>);

impl RawArchive {
    fn new() -> Self {
        RawArchive(Builder::new(Vec::new()))
    }

    fn entry(mut self, name: &str, kind: EntryType, link: &str, contents: &[u8]) -> Self {
        let mut header = Header::new_gnu();
        header.as_mut_bytes()[..name.len()].copy_from_slice(name.as_bytes());
        // The link target starts at byte 157 of a tar header.
        header.as_mut_bytes()[157..157 + link.len()].copy_from_slice(link.as_bytes());
        header.set_entry_type(kind);
        header.set_size(contents.len() as u64);
        header.set_mode(0o6755);
        header.set_cksum();
        self.0.append(&header, contents).expect("writing to a Vec succeeds");
        self
    }

    fn file(self, name: &str, contents: &str) -> Self {
        self.entry(name, EntryType::Regular, "", contents.as_bytes())
    }

    fn symlink(self, name: &str, target: &str) -> Self {
        self.entry(name, EntryType::Symlink, target, b"")
    }

    fn finish(self) -> Vec<u8> {
        self.0.into_inner().expect("writing to a Vec succeeds")
    }
}

fn gzipped(bytes: &[u8]) -> Vec<u8> {
    let mut packed = Vec::new();
    let mut encoder = flate2::read::GzEncoder::new(Cursor::new(bytes), flate2::Compression::best());
    encoder.read_to_end(&mut packed).expect("writing to a Vec succeeds");
    packed
}

#[test]
fn an_archive_is_unpacked_into_its_directory() {
    let world = World::new("unpack");
    let mut supervisor = world.supervisor(0);
    let contents = RawArchive::new()
        .entry("./", EntryType::Directory, "", b"")
        .entry("bin/", EntryType::Directory, "", b"")
        .entry("bin/tool", EntryType::Regular, "", b"#!/bin/sh\necho tool\n")
        .file("deep/er/data", "data")
        .symlink("bin/also", "tool")
        .symlink("deep/up", "../bin/tool")
        .entry("twin", EntryType::Link, "deep/er/data", b"")
        .file("deep/er/data", "newer")
        .finish();
    let script =
        "dir/bin/tool; dir/bin/also; dir/deep/up; cat dir/deep/er/data dir/twin; cat dir/own";
    // `data` has its newer contents, but the hard link `twin` keeps the older contents, "data".
    let expected = "tool\ntool\ntool\nnewerdataown";
    for contents in [contents.clone(), gzipped(&contents)] {
        let mut execution = sh(script);
        execution.inputs = vec![archive(&world, "dir", &contents), world.input("dir/own", "own")];
        let finished = supervisor.run(&execution);
        assert_eq!(finished.reason, ExitReason::Exited(0), "{}", text(&finished.stderr));
        assert_eq!(text(&finished.stdout), expected);
    }
    assert_eq!(supervisor.sh("ls -A").stdout, CapturedStream::default());
    world.close();
}

#[test]
fn a_hostile_archive_is_refused_and_changes_nothing_outside() {
    let world = World::new("unpack-hostile");
    let mut supervisor = world.supervisor(0);
    fs::write(world.root.join("protected"), "protected").expect("a file");
    let cases = [
        (ArchiveFault::LeadsOut, escaping_name_cases()),
        (ArchiveFault::LeadsOut, escaping_link_cases()),
        (ArchiveFault::Irregular, unsupported_entry_cases()),
        (ArchiveFault::Malformed, malformed_cases()),
    ];
    let cases = cases
        .into_iter()
        .flat_map(|(fault, cases)| cases.into_iter().map(move |case| (fault, case)));
    for (fault, (description, contents)) in cases {
        let mut execution = sh("true");
        execution.inputs = vec![archive(&world, "dir", &contents)];
        let reason = supervisor.run(&execution).reason;
        let name = rel_path("dir");
        assert_eq!(reason, ExitReason::BadArchive { name, fault }, "{description}");
        assert_eq!(supervisor.sh("ls -A").stdout, CapturedStream::default(), "{description}");
        let protected = fs::read_to_string(world.root.join("protected"));
        assert_eq!(protected.expect("the file still exists"), "protected", "{description}");
    }
    world.close();
}

#[test]
fn symlinks_may_point_outside_but_are_never_written_through() {
    let world = World::new("unpack-links");
    let mut supervisor = world.supervisor(0);
    let outside = world.root.join("o");
    fs::create_dir_all(outside.join("sub")).expect("directories");
    fs::write(outside.join("file"), "protected").expect("a file");
    let list_outside = || {
        let mut find = Command::new("find");
        find.arg(&outside).args(["-printf", "%p %m %n %s %T@ %C@\n"]);
        String::from_utf8(find.output().expect("find").stdout).expect("text")
    };
    let before = list_outside();
    // Unpack each archive as the input `e`, and then as a software environment. In both, the links
    // `d` and `f` point to the outside directory `o` and to the file in it.
    for (is_software, path_to_root) in [(false, "../../../.."), (true, "../..")] {
        let target = format!("{path_to_root}/o");
        let links = || {
            RawArchive::new()
                .symlink("sh", "/bin/sh")
                .symlink("d", &target)
                .symlink("f", &format!("{target}/file"))
        };
        let directory =
            |builder: RawArchive, name| builder.entry(name, EntryType::Directory, "", b"");
        let hard_link = |target| links().entry("h", EntryType::Link, target, b"");
        let escape_fault = Some(ArchiveFault::LeadsOut);
        let cases = [
            // Each archive, and the reason for which it must be rejected, if any.
            (links(), None),
            (links().file("f", "replaces the link"), None),
            (hard_link("f").file("h", "replaces the link"), None),
            (links().file("d/file", "x"), escape_fault),
            (links().symlink("d/new", "x"), escape_fault),
            (directory(links(), "d/"), escape_fault),
            (directory(links(), "d/sub/"), escape_fault),
            (hard_link("d/file"), escape_fault),
            (directory(links(), "x/").symlink("x", &target), Some(ArchiveFault::Malformed)),
        ];
        for (number, (builder, fault)) in cases.into_iter().enumerate() {
            // Enter the unpacked archive, which is `e` or the environment at the front of `PATH`.
            // Reading through its links must work.
            let script = "cd e || cd ${PATH%%/bin:*}; ./sh -c 'grep protected d/file'";
            // Declaring outputs below the link `d` must not change anything outside either.
            let mut execution = with_outputs(
                sh(script),
                &["e/d/new/out", "e/d/sub/new/out", "e/d/file", "e/d/*", "e"],
            );
            let packed = archive(&world, "e", &builder.finish());
            if is_software {
                execution.outputs.clear();
                execution.software = Some(packed);
            } else {
                execution.inputs.push(packed);
            }
            let expected = fault.map_or(ExitReason::Exited(0), |fault| ExitReason::BadArchive {
                name: rel_path("e"),
                fault,
            });
            assert_eq!(supervisor.run(&execution).reason, expected, "{is_software} {number}");
            assert_eq!(list_outside(), before, "{is_software} {number}");
        }
    }
    // A second input must not be written through the first archive's link either.
    let link = archive(&world, "e", &RawArchive::new().symlink("d", "../../../../o").finish());
    let second_archive = RawArchive::new().file("file", "x").finish();
    for input in [archive(&world, "e/d", &second_archive), world.input("e/d/file", "x")] {
        let mut execution = sh("true");
        execution.inputs = vec![link.clone(), input];
        assert!(matches!(supervisor.run(&execution).reason, ExitReason::BadArchive { .. }));
        assert_eq!(list_outside(), before);
    }
    world.close();
}

/// Archives whose entry names escape from the target directory or cannot be resolved in it.
fn escaping_name_cases() -> Vec<(&'static str, Vec<u8>)> {
    let long = "x/".repeat(3_000);
    vec![
        ("climbs", RawArchive::new().file("../protected", "x").finish()),
        ("climbs late", RawArchive::new().file("a/../../protected", "x").finish()),
        ("is absolute", RawArchive::new().file("/etc/x", "x").finish()),
        (
            // The name is 6000 bytes long.
            "a name of no end",
            RawArchive::new()
                .entry("././@LongLink", EntryType::GNULongName, "", long.as_bytes())
                .file("a", "x")
                .finish(),
        ),
        (
            "an extension that says another name",
            RawArchive::new()
                .entry("pax", EntryType::XHeader, "", b"21 path=../protected\n")
                .file("a", "x")
                .finish(),
        ),
        ("a directory where a file is", RawArchive::new().file("d", "x").file("d/f", "x").finish()),
    ]
}

/// Archives with hard links out of the target directory, or with paths through symbolic links.
fn escaping_link_cases() -> Vec<(&'static str, Vec<u8>)> {
    vec![
        (
            "writes through a link",
            RawArchive::new().symlink("l", ".").symlink("m", "l").file("m/a", "x").finish(),
        ),
        (
            "makes a directory through a link",
            RawArchive::new()
                .symlink("l", "d")
                .entry("l/e/", EntryType::Directory, "", b"")
                .finish(),
        ),
        (
            "hard-links outside",
            RawArchive::new().entry("h", EntryType::Link, "../../../protected", b"").finish(),
        ),
        (
            "hard-links through a link",
            RawArchive::new()
                .file("d/f", "x")
                .symlink("l", "d")
                .entry("h", EntryType::Link, "l/f", b"")
                .finish(),
        ),
    ]
}

/// Archives with unsupported entries, such as devices and sparse files.
fn unsupported_entry_cases() -> Vec<(&'static str, Vec<u8>)> {
    let device = |kind| RawArchive::new().entry("dev", kind, "", b"").finish();
    vec![
        (
            "an extension that says another length",
            RawArchive::new()
                .entry("pax", EntryType::XHeader, "", b"19 size=9999999999\n")
                .file("a", "x")
                .finish(),
        ),
        ("a pipe", device(EntryType::Fifo)),
        ("a device", device(EntryType::Char)),
        ("a disk", device(EntryType::Block)),
        ("holes", device(EntryType::GNUSparse)),
    ]
}

/// Data that is not an archive, or is inconsistent.
fn malformed_cases() -> Vec<(&'static str, Vec<u8>)> {
    let valid_archive = RawArchive::new().file("a", "a").finish();
    vec![
        ("hard-links nothing", RawArchive::new().entry("h", EntryType::Link, "none", b"").finish()),
        (
            // The extended header is too long.
            "an extension of no end",
            RawArchive::new()
                .entry("pax", EntryType::XHeader, "", &vec![b'x'; 100_000])
                .file("a", "x")
                .finish(),
        ),
        // The header takes 512 bytes, and the one-byte file is padded to 512 more.
        ("cut short", valid_archive[..600].to_vec()),
        ("cut within", valid_archive[..513].to_vec()),
        ("noise", vec![0xa5; 4_096]),
        ("gzipped noise", gzipped(&[0xa5; 4_096])),
        ("gzip cut short", gzipped(&valid_archive)[..20].to_vec()),
        ("a file where a directory is", RawArchive::new().file("d/f", "x").file("d", "x").finish()),
    ]
}

#[test]
fn archive_counts_towards_file_limit_but_not_disk_quota() {
    let world = World::new("unpack-bombs");
    let mut supervisor = world.supervisor(0);
    let large =
        RawArchive::new().entry("zeros", EntryType::Regular, "", &vec![0; 8 << 20]).finish();
    let many = (0..600).fold(RawArchive::new(), |builder, n| builder.file(&format!("f{n}"), ""));
    // A header that claims an enormous file, with no contents after it.
    let mut huge_size_header = Header::new_gnu();
    huge_size_header.as_mut_bytes()[..3].copy_from_slice(b"lie");
    huge_size_header.set_entry_type(EntryType::Regular);
    huge_size_header.set_size(u64::MAX >> 1);
    huge_size_header.set_mode(0o644);
    huge_size_header.set_cksum();
    let mut run_with_archive = |contents: &[u8]| {
        let mut execution = sh("true");
        execution.disk_bytes_max = Some(1 << 20);
        execution.files_max = 500;
        execution.inputs = vec![archive(&world, "dir", contents)];
        supervisor.run(&execution).reason
    };
    // The 8 MiB of input do not count against the quota of 1 MiB.
    assert_eq!(run_with_archive(&gzipped(&large)), ExitReason::Exited(0));
    let many_files_result = run_with_archive(&many.finish());
    let huge_size_result = run_with_archive(huge_size_header.as_bytes());
    let resource = Resource::Files;
    assert!(
        matches!(many_files_result, ExitReason::Exhausted { resource: found, .. } if found == resource)
    );
    assert!(matches!(huge_size_result, ExitReason::BadArchive { .. }), "{huge_size_result:?}");
    assert_eq!(supervisor.sh("ls -A").stdout, CapturedStream::default());
    world.close();
}

/// A corrupt archive is detected before the task runs, and is removed from the store (guarantee
/// X5).
#[test]
fn a_corrupt_archive_is_detected() {
    let world = World::new("unpack-rot");
    let mut supervisor = world.supervisor(0);
    let input = archive(&world, "dir", &RawArchive::new().file("a", "right").finish());
    let path = world.store.path(input.file.digest);
    let mut bytes = fs::read(&path).expect("the file still exists");
    // Change the first byte of the file's contents, which follow the 512-byte header.
    bytes[512] = b'w';
    fs::remove_file(&path).expect("the stored file is removed");
    fs::write(&path, bytes).expect("the archive is written");
    let mut execution = sh("cat dir/a");
    execution.inputs = vec![input.clone()];
    assert!(matches!(supervisor.run(&execution).reason, ExitReason::StagingFailed { .. }));
    assert_eq!(world.store.contains(input.file.digest), None);
    world.close();
}
