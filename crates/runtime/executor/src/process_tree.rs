//! Lists and signals the descendants of a process, through `/proc`.
//!
//! Signals go to process groups. The kernel delivers such a signal atomically with respect to
//! `fork`, so it also reaches a child that was started after the listing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read};
use std::path::Path;
use std::sync::LazyLock;

use procfs::process::{Process, all_processes};
use rustix::process::{Pid, Signal, getpid, kill_process, kill_process_group};

use super::{job_membership, job_steps};

/// Lists the descendants of this process, parents before their children.
pub(super) fn list_descendants() -> io::Result<Vec<Pid>> {
    ProcessTable::open()?.visit_descendants(getpid(), |_| {})
}

/// Returns up to `count_max` distinct command names from among this process's descendants.
pub(super) fn list_descendant_names(count_max: usize) -> io::Result<Vec<String>> {
    let name = |process: Pid| {
        let stat = Process::new(process.as_raw_pid()).and_then(|process| process.stat()).ok()?;
        Some(stat.comm.replace(char::is_control, "?"))
    };
    // Read only children and grandchildren, because a task may start processes as fast as they are
    // listed.
    let table = ProcessTable::open()?;
    let children = table.list_children(getpid())?;
    let grandchildren = children.iter().take(count_max);
    let grandchildren =
        grandchildren.flat_map(|child| table.list_children(*child).unwrap_or_default());
    let processes = children.iter().copied().chain(grandchildren).take(NAMED_PROCESSES_MAX);
    let names: BTreeSet<String> = processes.filter_map(name).collect();
    Ok(names.into_iter().take(count_max).collect())
}

/// The maximum number of processes whose names are read.
const NAMED_PROCESSES_MAX: usize = 64;

/// Lists the children of this process.
pub(super) fn list_children() -> io::Result<Vec<Pid>> {
    ProcessTable::open()?.list_children(getpid())
}

/// Sends SIGKILL to the descendants of `root`. A process may be missed if its parent exits during
/// the call, so a subreaper should repeat the call until it has no children.
pub(super) fn kill_descendants(root: Pid) -> io::Result<()> {
    kill_trees(ProcessTable::open()?.list_children(root)?)
}

/// Sends SIGKILL to `roots` and, as [`kill_descendants`] does, to their descendants.
pub(super) fn kill_trees(roots: Vec<Pid>) -> io::Result<()> {
    // Inside a Slurm job, the processes that a task starts with `srun` are children of Slurm's
    // daemon. The signals below would miss them.
    if job_membership::is_in_job() {
        job_steps::end_steps(&ProcessTable::open()?.visit_trees(roots.clone(), |_| {}));
    }
    signal_trees(roots, Signal::KILL)
}

/// Sends `signal` to `roots`, their descendants and all of their process groups.
pub(super) fn signal_trees(roots: Vec<Pid>, signal: Signal) -> io::Result<()> {
    let mut signalled = BTreeSet::new();
    ProcessTable::open()?.visit_trees(roots, |process| {
        let target = SignalTarget::of(process);
        if signalled.insert(target.kill_argument()) {
            target.send(signal);
        }
        // Signal the process directly too, because it may have changed its group.
        SignalTarget::Process(process).send(signal);
    });
    Ok(())
}

/// Sends SIGTERM once to each descendant of this process, and resumes stopped descendants.
///
/// All processes are listed before the first signal, so a process started by a signal handler is
/// not signalled. The processes in `spared` get no signal. If `spared` is not empty, signals go to
/// single processes instead of whole groups.
pub(super) fn terminate_descendants(spared: &[Pid]) -> io::Result<()> {
    let mut seen_targets = BTreeSet::new();
    let mut targets = Vec::new();
    // List twice, to find processes that were reparented during the first listing.
    for _ in 0..2 {
        ProcessTable::open()?.visit_descendants(getpid(), |process| {
            let target = if spared.is_empty() {
                SignalTarget::of(process)
            } else {
                SignalTarget::Process(process)
            };
            if !spared.contains(&process) && seen_targets.insert(target.kill_argument()) {
                targets.push(target);
            }
        })?;
    }
    for signal in [Signal::TERM, Signal::CONT] {
        targets.iter().for_each(|target| target.send(signal));
    }
    Ok(())
}

/// Returns the process group of a task's process. Returns `None` if the process is gone, or if it
/// shares a group with Muster's own processes.
pub(super) fn find_task_group(process: Pid) -> Option<Pid> {
    // SAFETY: system calls without pointers.
    let (group, our_groups) = unsafe {
        let group = libc::getpgid(process.as_raw_pid());
        (group, [libc::getpgrp(), libc::getsid(0)])
    };
    // Exclude group 1, because `kill(-1)` would signal every process.
    if group <= 1 || our_groups.contains(&group) {
        return None;
    }
    Pid::from_raw(group).filter(|group| !job_membership::is_job_group(*group))
}

/// The receiver of a signal.
#[derive(Clone, Copy)]
enum SignalTarget {
    Group(Pid),
    Process(Pid),
}

impl SignalTarget {
    fn of(process: Pid) -> Self {
        find_task_group(process).map_or(Self::Process(process), Self::Group)
    }

    /// Returns the `pid` argument of `kill` for this target.
    fn kill_argument(self) -> i32 {
        match self {
            Self::Group(group) => -group.as_raw_pid(),
            Self::Process(process) => process.as_raw_pid(),
        }
    }

    fn send(self, signal: Signal) {
        // Ignore errors, because the target may already have exited.
        let _ = match self {
            Self::Group(group) => kill_process_group(group, signal),
            Self::Process(process) => kill_process(process, signal),
        };
    }
}

/// A way to look up a process's children.
enum ProcessTable {
    /// The files `/proc/PID/task/TID/children`.
    ChildrenFiles,
    /// A map from parent PID to children, for kernels without `CONFIG_PROC_CHILDREN`.
    Snapshot(BTreeMap<i32, Vec<Pid>>),
}

impl ProcessTable {
    fn open() -> io::Result<Self> {
        static HAS_CHILDREN_FILES: LazyLock<bool> = LazyLock::new(|| {
            Path::new(&format!("/proc/self/task/{}/children", getpid().as_raw_pid())).exists()
        });
        if *HAS_CHILDREN_FILES { Ok(Self::ChildrenFiles) } else { Self::take_snapshot() }
    }

    fn take_snapshot() -> io::Result<Self> {
        let mut children: BTreeMap<i32, Vec<Pid>> = BTreeMap::new();
        let processes = all_processes().map_err(io::Error::other)?.flatten();
        for stat in processes.flat_map(|process| process.stat()) {
            children.entry(stat.ppid).or_default().extend(Pid::from_raw(stat.pid));
        }
        Ok(Self::Snapshot(children))
    }

    fn visit_descendants(&self, root: Pid, visit: impl FnMut(Pid)) -> io::Result<Vec<Pid>> {
        Ok(self.visit_trees(self.list_children(root)?, visit))
    }

    /// Calls `visit` for `roots` and their descendants, and returns all visited processes. Each
    /// process is visited before its children are listed.
    fn visit_trees(&self, roots: Vec<Pid>, mut visit: impl FnMut(Pid)) -> Vec<Pid> {
        let mut processes = roots;
        // Visit the newest roots first. A process that forks and exits in a loop lives only
        // briefly, so it must be reached quickly.
        processes.iter().rev().copied().for_each(&mut visit);
        let mut index = 0;
        while let Some(&process) = processes.get(index) {
            // A process that has exited meanwhile has no children.
            let children = self.list_children(process).unwrap_or_default();
            children.iter().copied().for_each(&mut visit);
            processes.extend(children);
            index += 1;
        }
        processes
    }

    /// Lists the children of all threads of a process.
    fn list_children(&self, parent: Pid) -> io::Result<Vec<Pid>> {
        let parent = parent.as_raw_pid();
        if let Self::Snapshot(children) = self {
            return Ok(children.get(&parent).cloned().unwrap_or_default());
        }
        let mut children = Vec::new();
        for thread in fs::read_dir(format!("/proc/{parent}/task"))?.flatten() {
            // A thread that has exited meanwhile has no children.
            let pids = read_proc_file(thread.path().join("children"));
            children.extend(pids.split_ascii_whitespace().filter_map(parse_pid));
        }
        Ok(children)
    }
}

/// Reads a file in `/proc`, returning an empty string if the process has exited. Avoids
/// `fs::read_to_string`, which would make many small reads because `/proc` files report a length of
/// zero.
fn read_proc_file(path: impl AsRef<Path>) -> String {
    let mut text = String::with_capacity(4096);
    let result =
        fs::File::open(path).and_then(|file| file.take(u64::MAX).read_to_string(&mut text));
    result.map_or_else(|_| String::new(), |_| text)
}

fn parse_pid(text: &str) -> Option<Pid> {
    Pid::from_raw(text.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn both_tables_list_a_grandchild_after_its_parent() {
        // The inner shell prints its PID and waits for input. The trailing `:` makes the outer
        // shell fork it instead of using `exec`.
        let mut shell = Command::new("sh")
            .args(["-c", "sh -c 'echo $$; read line'; :"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("the shell starts");
        let mut lines = BufReader::new(shell.stdout.take().expect("stdout is piped")).lines();
        let grandchild =
            parse_pid(&lines.next().expect("the grandchild prints its PID").expect("text"));
        let expected = [Pid::from_child(&shell), grandchild.expect("a PID")];

        for table in [ProcessTable::open(), ProcessTable::take_snapshot()] {
            let processes = table.and_then(|table| table.visit_descendants(getpid(), |_| {}));
            let mut processes = processes.expect("the descendants are listed");
            processes.retain(|process| expected.contains(process));
            assert_eq!(processes, expected);
        }
        shell.wait().expect("the shell exits when stdin closes");
    }
}
