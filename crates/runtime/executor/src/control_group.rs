//! Manages one cgroup per worker slot, to limit task memory and to divide CPU time among slots. The
//! slot's supervisor process joins the cgroup, and the tasks that it starts inherit it.
//!
//! With cgroup v1, the slots' cgroups are children of the worker's cgroup, in each controller's
//! hierarchy. With v2, the worker first moves into a child cgroup, `muster-worker`, and the slots'
//! cgroups become siblings of that child.
//!
//! A slot gets a cgroup only if this user may create one. Otherwise memory use is polled, and CPU
//! time is not controlled.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use procfs::ProcessCGroups;
use procfs::process::{MountInfos, Process};

/// A slot's cgroup. Each controller may be unavailable.
#[derive(Debug, Default)]
pub(super) struct ControlGroup {
    name: String,
    /// The parent of the slots' cgroups in cgroup v2. It is looked up before this process moves
    /// into its slot's cgroup.
    v2_parent: Option<PathBuf>,
    /// Set up for the first task with a memory limit, because memory accounting slows tiny tasks by
    /// a few percent.
    memory: Option<MemoryControl>,
    has_tried_memory_setup: bool,
    cpu: Option<CpuControl>,
}

#[derive(Debug)]
struct MemoryControl {
    limit: File,
    /// The control file with the `oom_kill` counter.
    events: File,
    version: Version,
    bytes_max: Option<u64>,
    /// The `oom_kill` counter before the current task started.
    kills_before: u64,
}

#[derive(Debug)]
struct CpuControl {
    weight: File,
    version: Version,
    cores_milli: u32,
}

/// The cgroup API version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    V1,
    V2,
}

impl ControlGroup {
    /// Creates a slot's cgroup, and moves this process into it.
    pub fn join(slot_dir: &str) -> Self {
        let hash = blake3::hash(slot_dir.as_bytes()).to_hex();
        let name = format!("{PREFIX}{}", &hash[..12]);
        let v2_parent = find_v2_parent();
        let joined = enter_slot_group(&name, "cpu", v2_parent.as_deref());
        if let Some((group, Version::V2)) = &joined {
            // Clear the memory limit, because a previous supervisor may have left one behind.
            let _ = fs::write(group.join("memory.max"), Version::V2.unlimited());
        }
        Self {
            name,
            v2_parent,
            cpu: joined.and_then(|(group, version)| CpuControl::open(&group, version).ok()),
            ..Self::default()
        }
    }

    /// Sets the slot's CPU share, in thousandths of a core. The slot may use more while other slots
    /// are idle.
    pub fn set_cores(&mut self, cores_milli: u32) {
        if let Some(control) = &mut self.cpu
            && control.cores_milli != cores_milli
        {
            control.cores_milli = cores_milli;
            // If the write fails, run the task with the previous share.
            let _ = write(&control.weight, &control.version.weight(cores_milli).to_string());
        }
    }

    /// Limits the memory of the next task. Returns whether the kernel enforces the limit.
    pub fn limit_memory(&mut self, bytes_max: Option<u64>) -> bool {
        if bytes_max.is_some() && !std::mem::replace(&mut self.has_tried_memory_setup, true) {
            let joined = enter_slot_group(&self.name, "memory", self.v2_parent.as_deref());
            self.memory =
                joined.and_then(|(group, version)| MemoryControl::open(&group, version).ok());
        }
        let Some(control) = &mut self.memory else {
            return false;
        };
        if control.bytes_max != bytes_max {
            let limit = bytes_max.map(|bytes| bytes.saturating_add(SUPERVISOR_BYTES).to_string());
            let limit = limit.unwrap_or_else(|| control.version.unlimited().to_owned());
            if write(&control.limit, &limit).is_err() {
                return false;
            }
            control.bytes_max = bytes_max;
        }
        if bytes_max.is_some() {
            control.kills_before = control.read_oom_kills();
        }
        bytes_max.is_some()
    }

    /// Returns the cgroup's memory limit in bytes if the kernel has OOM-killed a process of the
    /// current task.
    pub fn exceeded_memory(&self) -> Option<u64> {
        let control = self.memory.as_ref()?;
        let bytes_max = control.bytes_max?;
        (control.read_oom_kills() > control.kills_before)
            .then(|| bytes_max.saturating_add(SUPERVISOR_BYTES))
    }
}

impl MemoryControl {
    fn open(group: &Path, version: Version) -> io::Result<Self> {
        let (limit, events, swap) = match version {
            Version::V1 => ("memory.limit_in_bytes", "memory.oom_control", "memory.swappiness"),
            Version::V2 => ("memory.max", "memory.events", "memory.swap.max"),
        };
        // Disable swap, because a swapping task slows down the others. Kernels without swap lack
        // this file.
        let _ =
            File::options().write(true).open(group.join(swap)).and_then(|file| write(&file, "0"));
        Ok(Self {
            limit: File::options().write(true).open(group.join(limit))?,
            events: File::open(group.join(events))?,
            version,
            bytes_max: None,
            kills_before: 0,
        })
    }

    fn read_oom_kills(&self) -> u64 {
        let mut buffer = [0; 512];
        let length = self.events.read_at(&mut buffer, 0).unwrap_or(0);
        let text = String::from_utf8_lossy(&buffer[..length]);
        let mut lines = text.lines();
        let kills = lines.find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse().ok());
        kills.unwrap_or(0)
    }
}

impl CpuControl {
    fn open(group: &Path, version: Version) -> io::Result<Self> {
        let weight = match version {
            Version::V1 => "cpu.shares",
            Version::V2 => "cpu.weight",
        };
        Ok(Self {
            weight: File::options().write(true).open(group.join(weight))?,
            version,
            cores_milli: 0,
        })
    }
}

impl Version {
    /// Returns the CPU weight for this many cores. One core gets the kernel's default weight: 1024
    /// in v1, and 100 in v2. The result is clamped to the range that the kernel accepts.
    fn weight(self, cores_milli: u32) -> u64 {
        let cores_milli = u64::from(cores_milli);
        match self {
            Version::V1 => (cores_milli * 1_024 / 1_000).clamp(2, 262_144),
            Version::V2 => (cores_milli / 10).clamp(1, 10_000),
        }
    }

    fn unlimited(self) -> &'static str {
        match self {
            Version::V1 => "-1",
            Version::V2 => "max",
        }
    }
}

/// Removes the cgroups of slots whose processes have exited. With cgroup v2, also prepares the
/// parent cgroup for having children.
pub(super) fn clean_up_groups() {
    prepare_v2_parent();
    let v2_parent = find_v2_parent();
    let find = |controller| find_parent(controller, v2_parent.as_deref());
    for (parent, _) in ["memory", "cpu"].into_iter().filter_map(find) {
        let entries = fs::read_dir(parent).into_iter().flatten().flatten();
        for entry in entries.take(ENTRIES_MAX) {
            if entry.file_name().to_string_lossy().starts_with(PREFIX) {
                // Cgroups that are still in use are safe, because the kernel refuses to remove
                // them.
                let _ = fs::remove_dir(entry.path());
            }
        }
    }
}

/// Moves all processes of the current cgroup into a child cgroup, because cgroup v2 allows no
/// processes in a cgroup that enables controllers for its children.
///
/// Does nothing unless the cgroup is delegated to Muster, for example by `systemd-run --scope -p
/// Delegate=yes`. A cgroup counts as delegated if systemd has marked it so, or if all its processes
/// run this executable.
fn prepare_v2_parent() {
    let Some(current_group) = find_v2_parent().or_else(|| current_group_directory("")) else {
        return;
    };
    let read = |name: &str| fs::read_to_string(current_group.join(name)).unwrap_or_default();
    let program = |process: &str| fs::read_link(format!("/proc/{process}/exe")).ok();
    let is_delegated = ["user.delegate", "trusted.delegate"]
        .iter()
        .any(|name| rustix::fs::getxattr(&current_group, *name, &mut [0_u8; 8][..]).is_ok());
    let is_muster_process = |process: &str| {
        process == std::process::id().to_string() || program(process) == program("self")
    };
    if !has_word(&read("cgroup.controllers"), "memory")
        || !(is_delegated || read("cgroup.procs").lines().all(is_muster_process))
    {
        return;
    }
    // Retry, because the processes may fork while they are being moved.
    for _ in 0..ATTEMPTS_MAX {
        if enter(&current_group.join(WORKER_GROUP)).is_err() {
            return;
        }
        for process in read("cgroup.procs").lines() {
            let _ = fs::write(current_group.join(WORKER_GROUP).join("cgroup.procs"), process);
        }
        let enable =
            |controller| fs::write(current_group.join("cgroup.subtree_control"), controller);
        if enable("+memory").is_ok() {
            let _ = enable("+cpu");
            return;
        }
    }
}

/// Returns whether cgroups can limit the slots' memory. Otherwise memory use is polled.
pub fn limits_memory() -> bool {
    let parent = find_parent("memory", find_v2_parent().as_deref());
    parent.is_some_and(|(parent, _)| {
        rustix::fs::access(&parent, rustix::fs::Access::WRITE_OK).is_ok()
    })
}

/// Finds the parent of the slots' cgroups in a controller's hierarchy.
fn find_parent(controller: &str, v2_parent: Option<&Path>) -> Option<(PathBuf, Version)> {
    if let Some(current_group) = current_group_directory(controller) {
        return Some((current_group, Version::V1));
    }
    let parent = v2_parent?;
    let controllers = fs::read_to_string(parent.join("cgroup.subtree_control")).ok()?;
    has_word(&controllers, controller).then(|| (parent.to_owned(), Version::V2))
}

/// Finds the parent of the slots' cgroups in cgroup v2. Returns `None` unless this process is in
/// `WORKER_GROUP`.
fn find_v2_parent() -> Option<PathBuf> {
    let current_group = current_group_directory("")
        .filter(|current_group| current_group.ends_with(WORKER_GROUP))?;
    current_group.parent().map(Path::to_owned)
}

/// Moves this process into its slot's cgroup for `controller`. Returns the cgroup's directory.
fn enter_slot_group(
    name: &str,
    controller: &str,
    v2_parent: Option<&Path>,
) -> Option<(PathBuf, Version)> {
    let (parent, version) = find_parent(controller, v2_parent)?;
    let group = parent.join(name);
    // Retry, because another worker may remove the cgroup while it is empty.
    let mut tries = (0..ATTEMPTS_MAX).map(|_| enter(&group));
    tries.find_map(Result::ok).map(|()| (group, version))
}

/// Creates a cgroup if necessary, and moves this process into it.
fn enter(group: &Path) -> io::Result<()> {
    match fs::create_dir(group) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        Ok(()) | Err(_) => {}
    }
    // PID 0 means the writing process.
    fs::write(group.join("cgroup.procs"), "0")
}

/// Finds this process's cgroup directory for `controller`. An empty name selects cgroup v2.
fn current_group_directory(controller: &str) -> Option<PathBuf> {
    let process = Process::myself().ok()?;
    find_directory(&process.cgroups().ok()?, &process.mountinfo().ok()?, controller)
}

fn find_directory(
    groups: &ProcessCGroups,
    mounts: &MountInfos,
    controller: &str,
) -> Option<PathBuf> {
    let current_group = groups.0.iter().find(|group| match controller {
        "" => group.controllers.is_empty(),
        _named => group.controllers.iter().any(|name| name == controller),
    })?;
    mounts.0.iter().find_map(|mount| {
        let is_wanted = match controller {
            "" => mount.fs_type == "cgroup2",
            _named => mount.fs_type == "cgroup" && mount.super_options.contains_key(controller),
        };
        let relative_path = Path::new(&current_group.pathname).strip_prefix(&mount.root).ok()?;
        is_wanted.then(|| mount.mount_point.join(relative_path))
    })
}

fn has_word(text: &str, word: &str) -> bool {
    text.split_whitespace().any(|candidate| candidate == word)
}

/// Replaces the value of a control file.
fn write(file: &File, value: &str) -> io::Result<()> {
    file.write_all_at(value.as_bytes(), 0)
}

/// The name prefix of the slots' cgroups.
const PREFIX: &str = "muster-slot-";
/// The cgroup of the worker's own processes, in cgroup v2.
const WORKER_GROUP: &str = "muster-worker";
/// The maximum number of attempts to enter a cgroup.
const ATTEMPTS_MAX: usize = 3;
/// Added to each memory limit for the supervisor, which shares the task's cgroup.
const SUPERVISOR_BYTES: u64 = 8 << 20;
/// The maximum number of directory entries that `clean_up_groups` inspects.
const ENTRIES_MAX: usize = 10_000;

#[cfg(test)]
mod tests {
    use procfs::FromRead;

    use super::*;

    const MOUNTS: &str = "\
30 24 0:26 / /sys/fs/cgroup rw - tmpfs tmpfs rw,mode=755
31 30 0:27 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw
35 30 0:30 /docker/1f /sys/fs/cgroup/memory ro,nosuid - cgroup cgroup rw,memory
36 30 0:31 / /sys/fs/cgroup/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct";

    #[test]
    fn finds_cgroup_below_its_mount_point() {
        let mounts = MountInfos::from_read(MOUNTS.as_bytes()).unwrap();
        let parse = |text: &str| ProcessCGroups::from_read(text.as_bytes()).unwrap();
        let groups = parse("5:memory:/docker/1f/job\n4:cpu,cpuacct:/user\n0::/user.slice/a");
        let find = |controller| find_directory(&groups, &mounts, controller);
        assert_eq!(find("memory"), Some("/sys/fs/cgroup/memory/job".into()));
        assert_eq!(find("cpu"), Some("/sys/fs/cgroup/cpu,cpuacct/user".into()));
        assert_eq!(find(""), Some("/sys/fs/cgroup/unified/user.slice/a".into()));
        assert_eq!(find("pids"), None);
        // The group of another container is not mounted here.
        assert_eq!(find_directory(&parse("5:memory:/docker/2e"), &mounts, "memory"), None);
    }

    #[test]
    fn cpu_weight_scales_with_cores() {
        assert_eq!([500, 1_000, 8_000].map(|cores| Version::V1.weight(cores)), [512, 1_024, 8_192]);
        assert_eq!([500, 1_000, 8_000].map(|cores| Version::V2.weight(cores)), [50, 100, 800]);
        assert_eq!((Version::V1.weight(0), Version::V2.weight(0)), (2, 1));
    }

    /// Uses plain files in place of a cgroup, so the kernel's enforcement is not tested.
    #[test]
    fn both_cgroup_versions_set_limits_and_report_oom_kills() {
        for (version, limit, events) in [
            (Version::V1, "memory.limit_in_bytes", "memory.oom_control"),
            (Version::V2, "memory.max", "memory.events"),
        ] {
            let group = tempfile::tempdir().expect("a temporary directory is created");
            fs::write(group.path().join(limit), "").expect("the control file is written");
            fs::write(group.path().join(events), "low 0\noom_kill 3\n")
                .expect("the control file is written");
            let memory =
                MemoryControl::open(group.path(), version).expect("the control files open");
            let mut slot = ControlGroup {
                memory: Some(memory),
                has_tried_memory_setup: true,
                ..ControlGroup::default()
            };
            assert!(slot.limit_memory(Some(200 << 20)));
            let written_limit = fs::read_to_string(group.path().join(limit)).expect("read");
            // The task's 200 MiB, plus 8 MiB for the supervisor.
            assert_eq!(written_limit, (208_u64 << 20).to_string());
            assert_eq!(slot.exceeded_memory(), None, "OOM kills of earlier tasks are ignored");
            fs::write(group.path().join(events), "low 0\noom_kill 4\n")
                .expect("the control file is written");
            assert_eq!(slot.exceeded_memory(), Some(208 << 20));
        }
    }
}
