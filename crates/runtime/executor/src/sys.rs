//! System calls that neither std nor rustix offers.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::path::Path;

use muster_proto::Span;
use rustix::fs::Mode;
use rustix::mount::{MountFlags, MountPropagationFlags};
use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_setaffinity};

use super::file_access::Restriction;
use super::layer::Mounts;
use super::message::Confinement;

/// Which side of [`fork_process`] the current process is on.
pub(super) enum Fork {
    /// The calling process, which gets the child's PID.
    Parent(Pid),
    /// The new process, with a copy of all memory and descriptors, and with this thread only.
    Child,
}

/// Forks this process. With `Confinement::UserNamespace`, the child starts in a new user namespace.
///
/// # Safety
/// No other thread may hold a lock that the child needs, such as the allocator's. The child must
/// terminate with `_exit` and never return from the calling function.
pub(super) unsafe fn fork_process(confinement: Confinement) -> io::Result<Fork> {
    let namespaces = match confinement {
        Confinement::UserNamespace => libc::CLONE_NEWUSER,
        Confinement::MountNamespace | Confinement::Subreaper => 0,
    };
    let flags = libc::c_long::from(namespaces | libc::SIGCHLD);
    // SAFETY: without a new stack and without `CLONE_VM`, `clone` behaves like `fork`.
    let pid = unsafe { libc::syscall(libc::SYS_clone, flags, 0_usize, 0_usize, 0_usize, 0_usize) };
    match pid {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(Pid::from_raw(pid as i32).map_or(Fork::Child, Fork::Parent)),
    }
}

/// Gives this process its own mount namespace. Mounts propagate into it, but not out of it.
/// Returns whether and how the process can now create mounts.
pub(super) fn enter_mount_namespace(confinement: Confinement) -> Mounts {
    let mounts = match confinement {
        Confinement::MountNamespace => Mounts::Root,
        Confinement::UserNamespace => Mounts::User,
        Confinement::Subreaper => return Mounts::None,
    };
    // SAFETY: the call changes nothing that Rust relies on.
    if unsafe { libc::unshare(libc::CLONE_NEWNS) } == -1 {
        return Mounts::None;
    }
    let flags = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
    rustix::mount::mount_change("/", flags).map_or(Mounts::None, |()| mounts)
}

/// Ensures that `/proc` belongs to this process's PID namespace. After `unshare --pid`, `/proc`
/// still shows the outer namespace's PIDs, and signals would go to the wrong processes.
pub(super) fn ensure_own_proc() -> io::Result<()> {
    let our_pid = std::process::id().to_string();
    if std::fs::read_link("/proc/self").is_ok_and(|target| target.as_os_str() == our_pid.as_str()) {
        return Ok(());
    }
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    if enter_mount_namespace(Confinement::MountNamespace) != Mounts::None
        && rustix::mount::mount("proc", "/proc", "proc", flags, None).is_ok()
    {
        return Ok(());
    }
    Err(io::Error::other(
        "/proc does not belong to this PID namespace; mount it, as `unshare --mount-proc` does",
    ))
}

/// Creates a Landlock ruleset under which a program and its descendants can signal and trace only
/// each other. Returns `None` before Linux 6.12, and where Landlock is disabled.
pub(super) fn create_signal_scope() -> Option<OwnedFd> {
    const LANDLOCK_SCOPE_SIGNAL: u64 = 1 << 1;
    // The fields of `struct landlock_ruleset_attr`: file system rights, network rights and scopes.
    let attributes = [0, 0, LANDLOCK_SCOPE_SIGNAL];
    let length = size_of_val(&attributes);
    // SAFETY: the pointer is valid for reads of `length` bytes.
    let fd = unsafe {
        libc::syscall(libc::SYS_landlock_create_ruleset, attributes.as_ptr(), length, 0_u32)
    };
    // SAFETY: the descriptor is new, is closed on exec, and has no other owner.
    (fd >= 0).then(|| unsafe { OwnedFd::from_raw_fd(fd as RawFd) })
}

/// Ends this process without running destructors or exit handlers.
pub(super) fn exit_immediately(code: i32) -> ! {
    // SAFETY: ends the process.
    unsafe { libc::_exit(code) }
}

/// The settings of a process besides its arguments and environment.
pub(super) struct ProcessSettings<'a> {
    /// The working directory, or `None` to inherit it.
    pub dir: Option<BorrowedFd<'a>>,
    pub umask: Mode,
    /// Standard input, output and error. `None` inherits a stream.
    pub streams: [Option<BorrowedFd<'a>>; 3],
    /// Resource limits as (resource, soft limit, hard limit). Limits that cannot be set are left
    /// unchanged.
    pub limits: &'a [(u8, u64, u64)],
    /// A ruleset from [`create_signal_scope`] to apply to the process.
    pub signal_scope: Option<BorrowedFd<'a>>,
    /// The process's confinement, with its working directory.
    pub restriction: Option<(&'a Restriction, &'a Path)>,
}

/// Starts a program in a new process group, with no signals blocked. It inherits all descriptors
/// without close-on-exec, and the standard streams that `settings` does not replace.
///
/// As with `vfork`, the child shares this process's memory until it calls `execve`, and this
/// process is suspended meanwhile. This is faster than `posix_spawn`, which resets 64 signals one
/// by one and maps a new stack each time. In a benchmark with two spawning processes, it started
/// 20 % more tiny programs.
///
/// # Safety
/// `program` must point to a NUL-terminated string. `argv` and `environment` must be
/// null-terminated arrays of such pointers.
pub(super) unsafe fn spawn_program(
    program: *const libc::c_char,
    argv: &[*const libc::c_char],
    environment: &[*const libc::c_char],
    settings: &ProcessSettings<'_>,
    stack: &mut [u128],
) -> io::Result<Pid> {
    let mut args = ExecArgs {
        program,
        argv: argv.as_ptr(),
        environment: environment.as_ptr(),
        dir: settings.dir.map_or(-1, |dir| dir.as_raw_fd()),
        umask: settings.umask.as_raw_mode(),
        streams: settings.streams.map(|fd| fd.map_or(-1, |fd| fd.as_raw_fd())),
        limits: settings.limits.as_ptr(),
        limits_count: settings.limits.len(),
        signal_scope: settings.signal_scope.map_or(-1, |fd| fd.as_raw_fd()),
        restriction: settings.restriction,
        error: 0,
    };
    let stack_top = stack.as_mut_ptr_range().end;
    let flags = libc::CLONE_VM | libc::CLONE_VFORK | libc::SIGCHLD;
    // SAFETY: the stack is exclusively ours and aligned. `CLONE_VFORK` blocks this call until the
    // child has called `execve` or exited, so everything that the child uses stays alive.
    let pid = unsafe { libc::clone(exec_child, stack_top.cast(), flags, (&raw mut args).cast()) };
    let Some(pid) = Pid::from_raw(pid).filter(|pid| pid.as_raw_pid() > 0) else {
        return Err(io::Error::last_os_error());
    };
    // SAFETY: the child has exited or called `execve`, so it can no longer write to this field.
    match unsafe { (&raw const args.error).read_volatile() } {
        0 => Ok(pid),
        error => {
            reap(Some(pid), WaitMode::Block)?;
            Err(io::Error::from_raw_os_error(error))
        }
    }
}

/// The data passed to `exec_child`, which stores `errno` in `error` if it fails. A descriptor of -1
/// stands for `None` in `ProcessSettings`.
struct ExecArgs<'a> {
    dir: RawFd,
    umask: u32,
    streams: [RawFd; 3],
    limits: *const (u8, u64, u64),
    limits_count: usize,
    signal_scope: RawFd,
    restriction: Option<(&'a Restriction, &'a Path)>,
    program: *const libc::c_char,
    argv: *const *const libc::c_char,
    environment: *const *const libc::c_char,
    error: i32,
}

extern "C" fn exec_child(args: *mut libc::c_void) -> i32 {
    let args = args.cast::<ExecArgs<'_>>();
    // SAFETY: `spawn_program` is suspended and keeps `args` and its pointers valid. This code
    // shares the parent's memory and thread-local storage, so it only makes system calls. The
    // exception is `Restriction::apply` below.
    unsafe {
        let mut empty_mask = MaybeUninit::uninit();
        libc::sigemptyset(empty_mask.as_mut_ptr());
        libc::signal(libc::SIGPIPE, libc::SIG_DFL);
        libc::setpgid(0, 0);
        libc::sigprocmask(libc::SIG_SETMASK, empty_mask.as_ptr(), std::ptr::null_mut());
        libc::umask((*args).umask);
        // `apply` may allocate, because the parent is suspended and has no other thread.
        if let Some(Err(error)) =
            (*args).restriction.map(|(restriction, dir)| restriction.apply(dir))
        {
            (&raw mut (*args).error).write_volatile(error.raw_os_error().unwrap_or(libc::EPERM));
            libc::_exit(127);
        }
        if (*args).signal_scope != -1 {
            // Ignore errors: this fails beyond 16 nested rulesets, and the outer rulesets still
            // apply.
            libc::syscall(libc::SYS_landlock_restrict_self, (*args).signal_scope, 0_u32);
        }
        for index in 0..(*args).limits_count {
            let (resource, soft, hard) = *(*args).limits.add(index);
            set_limit(resource, soft, hard);
        }
        for fd_number in 0..3 {
            let stream = (*args).streams[fd_number];
            if stream != -1 {
                libc::dup2(stream, fd_number as i32);
            }
        }
        let has_entered_dir = (*args).dir == -1 || libc::fchdir((*args).dir) == 0;
        if has_entered_dir {
            libc::execve((*args).program, (*args).argv, (*args).environment);
        }
        (&raw mut (*args).error).write_volatile(*libc::__errno_location());
        libc::_exit(127)
    }
}

/// Sets a resource limit of this process. If the hard limit cannot be raised, the soft limit is
/// capped at the current hard limit.
///
/// Only makes system calls, so it can run in `exec_child`.
unsafe fn set_limit(resource: u8, soft: u64, hard: u64) {
    let mut current_limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointers are valid, and the kernel rejects an invalid resource number.
    unsafe {
        let resource = resource.into();
        let requested_limit = libc::rlimit { rlim_cur: soft, rlim_max: hard };
        if libc::setrlimit(resource, &requested_limit) != 0
            && libc::getrlimit(resource, &mut current_limit) == 0
        {
            current_limit.rlim_cur =
                if soft < current_limit.rlim_max { soft } else { current_limit.rlim_max };
            libc::setrlimit(resource, &current_limit);
        }
    }
}

/// A standard stream of this process.
#[derive(Clone, Copy)]
pub(super) enum StandardStream {
    In = 0,
    Out = 1,
    Err = 2,
}

/// Replaces a standard stream by `fd`, for programs to inherit.
pub(super) fn redirect(stream: StandardStream, fd: BorrowedFd<'_>) -> io::Result<()> {
    // SAFETY: no Rust value owns descriptors 0 to 2. std only refers to them by number.
    match unsafe { libc::dup2(fd.as_raw_fd(), stream as i32) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// The result of [`reap`].
pub(super) enum Reaped {
    /// This child has exited and is reaped.
    Child(ExitedProcess),
    /// Children are alive, and none has exited.
    AllAlive,
    /// There are no children.
    NoChildren,
}

/// A child that has exited.
pub(super) struct ExitedProcess {
    pub pid: i32,
    /// The exit code (`Ok`), or the signal that killed the process (`Err`).
    pub code: Result<i32, i32>,
    /// User CPU time, in microseconds.
    pub user_us: u64,
    /// System CPU time, in microseconds.
    pub system_us: u64,
    /// The peak resident set size, in bytes.
    pub rss_bytes_max: u64,
}

/// Whether to wait for a child to exit.
#[derive(Clone, Copy)]
pub(super) enum WaitMode {
    /// Return at once.
    NoHang,
    /// Wait until a child has exited.
    Block,
}

/// Reaps the exited child `target`, or any exited child if `target` is `None`.
pub(super) fn reap(target: Option<Pid>, mode: WaitMode) -> io::Result<Reaped> {
    let mut status = 0;
    let mut usage = MaybeUninit::<libc::rusage>::uninit();
    let options = libc::__WALL
        | match mode {
            WaitMode::NoHang => libc::WNOHANG,
            WaitMode::Block => 0,
        };
    let target = target.map_or(-1, Pid::as_raw_pid);
    let pid = loop {
        // SAFETY: both pointers are valid for writes.
        let pid = unsafe { libc::wait4(target, &mut status, options, usage.as_mut_ptr()) };
        match pid {
            -1 => match io::Error::last_os_error() {
                error if error.raw_os_error() == Some(libc::ECHILD) => {
                    return Ok(Reaped::NoChildren);
                }
                error if error.kind() == io::ErrorKind::Interrupted => {}
                error => return Err(error),
            },
            0 => return Ok(Reaped::AllAlive),
            pid => break pid,
        }
    };
    // SAFETY: the call has returned a child and so has filled in its usage.
    let usage = unsafe { usage.assume_init() };
    let code = if libc::WIFSIGNALED(status) {
        Err(libc::WTERMSIG(status))
    } else {
        Ok(libc::WEXITSTATUS(status))
    };
    let to_micros = |time: libc::timeval| time.tv_sec as u64 * 1_000_000 + time.tv_usec as u64;
    Ok(Reaped::Child(ExitedProcess {
        pid,
        code,
        user_us: to_micros(usage.ru_utime),
        system_us: to_micros(usage.ru_stime),
        rss_bytes_max: usage.ru_maxrss as u64 * 1_024,
    }))
}

/// Blocks SIGCHLD, and the signals that a terminal or a batch system sends to every process in a
/// job.
///
/// Forked children inherit the mask. Programs started through std get an empty mask.
pub(super) fn block_signals() -> io::Result<()> {
    let blocked_signals = signal_set(&[
        libc::SIGCHLD,
        libc::SIGHUP,
        libc::SIGINT,
        libc::SIGQUIT,
        libc::SIGTERM,
        libc::SIGUSR1,
        libc::SIGUSR2,
        libc::SIGXCPU,
    ]);
    // SAFETY: the set is initialised, and a null pointer for the old mask is allowed.
    match unsafe { libc::sigprocmask(libc::SIG_BLOCK, &blocked_signals, std::ptr::null_mut()) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// Returns a descriptor that is readable after a SIGCHLD. The signal has to be blocked in every thread.
pub(super) fn child_signals() -> io::Result<OwnedFd> {
    let set = signal_set(&[libc::SIGCHLD]);
    // SAFETY: the set is initialised.
    match unsafe { libc::signalfd(-1, &set, libc::SFD_CLOEXEC | libc::SFD_NONBLOCK) } {
        -1 => Err(io::Error::last_os_error()),
        // SAFETY: the descriptor is new and has no other owner.
        fd => Ok(unsafe { OwnedFd::from_raw_fd(fd) }),
    }
}

fn signal_set(signals: &[i32]) -> libc::sigset_t {
    let mut set = MaybeUninit::uninit();
    // SAFETY: `sigemptyset` initialises the set before any other use.
    unsafe {
        libc::sigemptyset(set.as_mut_ptr());
        for &signal in signals {
            libc::sigaddset(set.as_mut_ptr(), signal);
        }
        set.assume_init()
    }
}

/// Consumes a pending SIGCHLD, so that `signals` becomes readable again with the next one.
pub(super) fn drain_signals(signals: BorrowedFd<'_>) {
    let mut record = [0; size_of::<libc::signalfd_siginfo>()];
    // One read is enough, because pending SIGCHLD signals are merged.
    let _ = rustix::io::read(signals, &mut record);
}

/// Closes all descriptors except the standard streams and `kept`.
///
/// # Safety
/// The owners of the closed descriptors must never be used or dropped again.
pub(super) unsafe fn close_all_except(kept: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut kept: Vec<RawFd> = kept.iter().map(AsRawFd::as_raw_fd).filter(|&fd| fd > 2).collect();
    kept.sort_unstable();
    let mut first = 3;
    for fd in kept.into_iter().chain([RawFd::MAX]) {
        if first < fd {
            let last = if fd == RawFd::MAX { u32::MAX } else { fd as u32 - 1 };
            // SAFETY: the caller has no use for these descriptors.
            if unsafe { libc::syscall(libc::SYS_close_range, first as u32, last, 0_u32) } == -1 {
                // SAFETY: as above.
                unsafe { close_range_fallback(first, last)? };
            }
        }
        first = fd.saturating_add(1);
    }
    Ok(())
}

/// Closes the descriptors from `first` to `last` one by one. This is the fallback for kernels
/// before 5.9 and containers that lack `close_range`.
///
/// # Safety
/// As for [`close_all_except`].
unsafe fn close_range_fallback(first: RawFd, last: u32) -> io::Result<()> {
    let entries = std::fs::read_dir("/proc/self/fd")?;
    let numbers = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    // Finish the listing before closing anything, because the listing itself uses a descriptor.
    let numbers: Vec<RawFd> = numbers.collect();
    for fd in numbers {
        if fd >= first && u32::try_from(fd).is_ok_and(|fd| fd <= last) {
            // SAFETY: the caller no longer uses the descriptor. Closing the listing's own
            // descriptor a second time fails harmlessly.
            unsafe { libc::close(fd) };
        }
    }
    Ok(())
}

/// Returns the CPU time that a running process has used, or zero if it has exited.
pub(super) fn cpu_time(pid: Pid) -> Span {
    let mut clock = 0;
    let mut time = MaybeUninit::<libc::timespec>::uninit();
    // SAFETY: both pointers are valid for writes.
    let is_known = unsafe {
        libc::clock_getcpuclockid(pid.as_raw_pid(), &mut clock) == 0
            && libc::clock_gettime(clock, time.as_mut_ptr()) == 0
    };
    if !is_known {
        return Span::ZERO;
    }
    // SAFETY: `clock_gettime` succeeded, so `time` is initialised.
    let time = unsafe { time.assume_init() };
    Span(time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1_000)
}

/// Returns whether this process has more than one child.
pub(super) fn has_several_children() -> bool {
    // If the kernel does not provide this file, conservatively assume several children.
    std::fs::read_to_string("/proc/thread-self/children")
        .map_or(true, |pids| pids.split_ascii_whitespace().count() > 1)
}

/// Consumes a SIGTERM that this process has blocked, and returns whether there was one.
pub(super) fn take_pending_sigterm() -> bool {
    take_sigterm_sender().is_some()
}

/// Takes a pending SIGTERM, and returns the process ID of its sender.
pub(super) fn take_sigterm_sender() -> Option<i32> {
    let set = signal_set(&[libc::SIGTERM]);
    let timeout = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: zeroes are a valid `siginfo_t`, and the kernel fills in the sender of a SIGTERM.
    unsafe {
        let mut details: libc::siginfo_t = std::mem::zeroed();
        (libc::sigtimedwait(&set, &mut details, &timeout) == libc::SIGTERM)
            .then(|| details.si_pid())
    }
}

/// Pins this process to the CPUs in `processors`. An empty list restores the parent process's
/// affinity, which is the affinity of the batch job.
pub(super) fn set_cpu_affinity(processors: &[u32]) -> io::Result<()> {
    let mut cpu_set = if processors.is_empty() {
        rustix::thread::sched_getaffinity(rustix::process::getppid())?
    } else {
        CpuSet::new()
    };
    processors.iter().for_each(|processor| cpu_set.set(*processor as usize));
    Ok(sched_setaffinity(None, &cpu_set)?)
}

/// Maps one user and one group into this process's newly created user namespace.
pub(super) fn map_user(uid: u32, gid: u32) -> io::Result<()> {
    match std::fs::write("/proc/self/setgroups", "deny") {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    std::fs::write("/proc/self/uid_map", format!("{uid} {uid} 1"))?;
    std::fs::write("/proc/self/gid_map", format!("{gid} {gid} 1"))
}
