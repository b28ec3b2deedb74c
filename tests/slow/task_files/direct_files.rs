//! Tests the fast path of a local, single-site `muster run`, which moves files directly instead of
//! through the content-addressed stores. A two-site run, which uses the stores, provides the
//! expected results.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::time::Duration;

use crate::fixture::{Fixture, sh};
use crate::rng::Rng;
use crate::wait::{LONG, SOON};

#[test]
fn direct_transfers_match_store_transfers() {
    for seed in 0..6 {
        let [direct, stored] = [1, 2].map(|sites| run_generated(seed, sites));

        assert_eq!(direct, stored, "seed {seed}");
    }
}

#[test]
fn output_is_renamed_instead_of_copied() {
    let fixture = Fixture::new();
    // The task prints its output's inode number, which a rename keeps and a copy does not.
    let script = sh("echo x > out; stat -c %i out");

    let result = fixture.run(format!("run -q --output out -- {script}"), SOON).ended_with(0);

    let metadata = fixture.work().join("out").metadata().expect("an output");
    assert_eq!((result.stdout.trim(), metadata.nlink()), (&*metadata.ino().to_string(), 1));
}

#[test]
fn output_inherits_the_directorys_default_acl() {
    let fixture = Fixture::new();
    let dir = fixture.work().join("shared");
    fs::create_dir(&dir).expect("a directory");
    // Linux stores an ACL as the version number 2, followed by `(tag, rwx bits, user ID)` entries.
    // These five entries are for the owner, user 4242, the group, the mask and others. `u32::MAX`
    // means that an entry has no ID.
    let entries =
        [(1, 7, u32::MAX), (2, 6, 4_242), (4, 5, u32::MAX), (16, 7, u32::MAX), (32, 0, u32::MAX)];
    let entries = entries.map(|(tag, rights, id): (u16, u16, u32)| {
        [&tag.to_le_bytes()[..], &rights.to_le_bytes(), &id.to_le_bytes()].concat()
    });
    let acl = [2_u32.to_le_bytes().to_vec(), entries.concat()].concat();
    rustix::fs::setxattr(&dir, "system.posix_acl_default", &acl, rustix::fs::XattrFlags::empty())
        .expect("a file system with access control lists");
    fixture.write("shared/mine", "x\n");

    let line = format!("run -q --output-dir shared --output out -- {}", sh("echo x > out"));
    fixture.run(line, SOON).ended_with(0);

    let [task_output, created_directly] = ["out", "mine"].map(|name| {
        let path = dir.join(name);
        let mut list = [0_u8; 256];
        let length = rustix::fs::getxattr(&path, "system.posix_acl_access", &mut list).expect(name);
        (path.metadata().expect(name).mode(), list[..length].to_vec())
    });
    assert_eq!(task_output, created_directly);
}

#[test]
fn task_does_not_see_input_changes_after_submit() {
    let fixture = Fixture::new();
    let names = ["a", "b", "c"];
    names.iter().for_each(|name| fixture.write(name, format!("{name}\n")));
    wait_for_mtime_tick();
    // Each task edits the user's `b` and deletes the user's `c`, and then prints its own input.
    let work = fixture.work().display().to_string();
    let script = sh(&format!("cd_to={work}; echo edited > $cd_to/b; rm -f $cd_to/c; cat {{}}"));

    let result =
        fixture.run(format!("run -q --sandbox -j 1 --keep-order -- {script} ::: a b c"), SOON);

    assert_eq!(result.ended_with(0).stdout, "a\nb\nc\n");
}

/// Runs randomly generated tasks that inspect, modify and copy their inputs. Returns their output,
/// and a description of each resulting file.
fn run_generated(seed: u64, sites: u32) -> (String, Vec<String>) {
    let fixture = Fixture::new();
    let mut rng = Rng::new(seed);
    let names = Vec::from_iter((0..12).map(|number| format!("d{}/f{number}", number % 3)));
    for name in &names {
        let bytes = [0, 10, 70_000, 1_200_000][rng.below(4) as usize];
        fixture.write(name, vec![rng.below(2) as u8; bytes]);
        let file = fs::File::open(fixture.work().join(name)).expect("an input");
        let mode = [0o644, 0o600, 0o755, 0o444][rng.below(4) as usize];
        file.set_permissions(fs::Permissions::from_mode(mode)).expect("a mode");
        (file.set_modified(std::time::UNIX_EPOCH + Duration::from_secs(rng.below(1 << 30))))
            .expect("a time");
    }
    wait_for_mtime_tick();
    let actions = [
        "cp {} {}.o",
        "cp -p {} {}.o",
        "mv {} {}.o",
        "ln {} {}.o",
        "cat {} > {}.o; chmod 640 {}.o; chmod u+w {}; echo more >> {}",
        "cat {} {} > {}.o; chmod +x {}.o",
    ];
    let script = format!("stat -c '%n %a %s %Y' {{}}; cksum {{}}; {}", actions[seed as usize]);
    let options = format!("-q --keep-order --sites {sites} --workers 2 --output {{}}.o");
    let line = format!("run {options} -- {} ::: {}", sh(&script), names.join(" "));
    let stdout = fixture.run(line, SOON).ended_with(0).stdout;
    let describe = |name: String| {
        let path = fixture.work().join(&name);
        let metadata = path.metadata().expect(&name);
        let contents = fs::read(&path).expect(&name);
        let sum: u64 = contents.iter().copied().map(u64::from).sum();
        format!("{name} {:o} {} {} {sum}", metadata.mode(), metadata.nlink(), metadata.len())
    };
    let all = names.iter().flat_map(|name| [name.clone(), format!("{name}.o")]);
    (stdout, all.map(describe).collect())
}

/// Waits for the file system's clock to advance. Otherwise the inputs would count as just modified,
/// and Muster would not use the fast path for them.
fn wait_for_mtime_tick() {
    crate::wait::sleep_for(Duration::from_millis(50));
}

#[test]
fn a_private_directory_stays_private_and_a_replaced_file_keeps_its_access_list() {
    if !muster_testkit::require_program("", "setfacl") {
        return;
    }
    let fixture = Fixture::new();
    let shell = |line: &str| {
        let mut command = std::process::Command::new("sh");
        command.args(["-c", line]).current_dir(fixture.work());
        crate::fixture::run_to_end(command, LONG).ended_with(0).stdout
    };
    let before = shell("echo old > a; chmod 600 a; setfacl -m u:1:rw a; getfacl -n a");

    let task = "'echo new > a; mkdir -m 700 d d/p; echo secret > d/p/f'";
    fixture.run(format!("run --output a --output d {task}"), LONG).ended_with(0);

    assert_eq!(shell("getfacl -n a"), before);
    assert_eq!(shell("cat a; stat -c %a d d/p"), "new\n700\n700\n");
}
