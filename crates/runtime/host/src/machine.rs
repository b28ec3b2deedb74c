//! Facts about this host that both daemons and clients need: its name, and the resources that this
//! process may use.

mod grant;

use std::path::Path;
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;
use std::{env, fs};

use procfs::process::Process;
use procfs::{ProcessCGroup, ProcessCGroups};
use rustix::process::{Resource, getrlimit};

use crate::runtime::limits::spawn_thread;

pub use grant::Grant;

/// Returns this host's name, shortened to a valid Muster name.
pub fn host_name() -> String {
    let uname = rustix::system::uname();
    short_host_name(&uname.nodename().to_string_lossy())
}

/// Shortens a host's name to a valid Muster name.
pub fn short_host_name(name: &str) -> String {
    let short: String = name.chars().take(48).collect();
    if muster_proto::peer::is_name(&short) { short } else { "host".to_owned() }
}

/// Returns the number of cores that this process may use.
pub fn cores() -> u32 {
    Grant::current().usable_cores()
}

/// Returns the memory in bytes that this process may use.
pub fn memory_bytes() -> u64 {
    Grant::current().usable_memory_bytes()
}

/// Runs a command and returns its standard output, or `None` if it cannot start or takes longer
/// than `timeout`.
pub fn read_output(mut command: Command, timeout: Duration) -> Option<String> {
    let (sender, answer) = mpsc::sync_channel(1);
    spawn_thread(move || sender.send(command.output().ok()?.stdout).ok());
    Some(String::from_utf8_lossy(&answer.recv_timeout(timeout).ok()?).into_owned())
}

/// Returns the memory that the host, the cgroups and the resource limits allow.
fn memory_limit_bytes() -> u64 {
    let info = rustix::system::sysinfo();
    let host = info.totalram.saturating_mul(u64::from(info.mem_unit));
    let groups = Process::myself().and_then(|process| process.cgroups());
    let limits = [
        groups.ok().and_then(|groups| cgroup_memory_bytes(Path::new("/sys/fs/cgroup"), &groups)),
        getrlimit(Resource::As).current,
    ];
    limits.into_iter().flatten().fold(host, u64::min)
}

pub fn variable(name: &str) -> Option<String> {
    env::var(name).ok()
}

/// Like [`variable`], but an empty variable counts as unset.
pub fn non_empty_variable(name: &str) -> Option<String> {
    variable(name).filter(|value| !value.is_empty())
}

/// Returns the number at the start of a text such as `4(x2)`.
pub fn first_number(text: &str) -> Option<u64> {
    let end = text.find(|digit: char| !digit.is_ascii_digit());
    text[..end.unwrap_or(text.len())].parse().ok()
}

/// Returns the lowest memory limit among a process's cgroups and their ancestors.
fn cgroup_memory_bytes(root: &Path, groups: &ProcessCGroups) -> Option<u64> {
    let limit = |group: &ProcessCGroup| {
        let file = match &group.controllers[..] {
            [] => "memory.max",
            // cgroup v1 has a separate hierarchy for each set of controllers.
            names if names.iter().any(|name| name == "memory") => "memory.limit_in_bytes",
            _ => return None,
        };
        let group = root.join(group.controllers.join(",")).join(group.pathname.strip_prefix('/')?);
        let dirs = group.ancestors().take_while(|dir| dir.starts_with(root));
        dirs.filter_map(|dir| first_number(&fs::read_to_string(dir.join(file)).ok()?)).min()
    };
    groups.0.iter().filter_map(limit).min()
}

/// Returns the number of the host's online CPUs, whether or not this process may use them.
fn online_count() -> u32 {
    let list = fs::read_to_string("/sys/devices/system/cpu/online").unwrap_or_default();
    let count = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some(first_number(last)?.checked_sub(first_number(first)?)? as u32 + 1)
    };
    list.split(',').filter_map(count).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_limit_is_read_from_cgroups_of_both_versions() {
        let root = tempfile::tempdir().expect("a directory");
        for (dir, file, limit) in [
            ("job", "memory.max", "7\n"),
            ("job/step", "memory.max", "max\n"),
            ("memory/job", "memory.limit_in_bytes", "9\n"),
        ] {
            fs::create_dir_all(root.path().join(dir)).expect("a directory");
            fs::write(root.path().join(dir).join(file), limit).expect("a file");
        }

        let parse = |text: &str| procfs::FromRead::from_read(text.as_bytes()).unwrap();
        assert_eq!(cgroup_memory_bytes(root.path(), &parse("0::/job/step")), Some(7));
        assert_eq!(
            cgroup_memory_bytes(root.path(), &parse("5:cpu:/job\n4:memory:/job/step\n0::/")),
            Some(9)
        );
    }
}
