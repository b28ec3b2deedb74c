//! Names the temporary files of downloads, and removes those that killed processes have left.
//!
//! A name such as `.muster-5f3a90c1-4711-17-9c0e.part` has the host, the process, the task and a
//! random number.

use std::fs;
use std::os::fd::BorrowedFd;
use std::sync::LazyLock;

use muster_host::clock::wall_ms;
use muster_host::random_number;
use muster_proto::TaskId;
use muster_store::publish::{is_temporary_name, temporary_name};
use muster_study::digest::short_digest;
use muster_study::file_time::{change_time, is_after};
use rustix::fs::{AtFlags, Dir, statat, unlinkat};
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

/// Returns a name that nobody can predict.
pub(crate) fn new_name(TaskId(task): TaskId) -> String {
    let random = random_number();
    temporary_name(format_args!("{}-{}-{task}-{random:x}", *HOST, std::process::id()))
}

/// Removes the temporary files in `dir` that no process is writing. `is_delivered` says whether
/// this process is delivering a task. Errors are ignored, because the results matter more.
pub(super) fn remove_leftovers(dir: BorrowedFd<'_>, is_delivered: impl Fn(TaskId) -> bool) {
    for entry in Dir::read_from(dir).into_iter().flatten().flatten() {
        let name = entry.file_name();
        if !is_temporary_name(name.to_bytes()) {
            continue;
        }
        let is_abandoned = match Vec::from_iter(name.to_string_lossy().split('-'))[..] {
            [_, host, process, _, _] if host == *HOST => (process.parse().ok())
                .and_then(Pid::from_raw)
                .is_some_and(|process| test_kill_process(process) == Err(Errno::SRCH)),
            // The processes of another host cannot be checked.
            [_, _, _, task, _] => task.parse().is_ok_and(|task| is_delivered(TaskId(task))),
            _ => false,
        };
        let is_old = || {
            statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).is_ok_and(|stat| {
                !is_after(change_time(&stat), wall_ms().saturating_sub(LIFETIME_MS))
            })
        };
        if is_abandoned || is_old() {
            unlinkat(dir, name, AtFlags::empty()).ok();
        }
    }
}

/// Identifies the space of process ids: this boot of this host, and the container.
static HOST: LazyLock<String> = LazyLock::new(|| {
    let boot = fs::read("/proc/sys/kernel/random/boot_id").ok();
    let namespace = fs::read_link("/proc/self/ns/pid").ok();
    format!("{:08x}", short_digest(&(boot, namespace)) as u32)
});

/// How long any temporary file is kept after its last change. A large download can be continued for
/// this long.
const LIFETIME_MS: u64 = 24 * 3_600_000;

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use super::*;

    #[test]
    fn only_abandoned_files_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let mut ended = std::process::Command::new("true").spawn().unwrap();
        ended.wait().unwrap();
        let files = [
            (new_name(TaskId(7)), true),
            (format!(".muster-{}-{}-8-0.part", *HOST, ended.id()), false),
            (".muster-other-1-7-0.part".to_owned(), false),
            (".muster-other-1-8-0.part".to_owned(), true),
            (".muster-0123456789abcdef.part".to_owned(), true),
            ("my-own-1-7-0.part".to_owned(), true),
        ];
        files.iter().for_each(|(name, _)| fs::write(dir.path().join(name), "").unwrap());

        remove_leftovers(fs::File::open(dir.path()).unwrap().as_fd(), |task| task == TaskId(7));

        for (name, stays) in files {
            assert_eq!(dir.path().join(&name).exists(), stays, "{name}");
        }
    }
}
