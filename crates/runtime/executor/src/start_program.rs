//! Starts a task's program the way a shell does. For example, a script without `#!` is run by `sh`.

use std::borrow::Cow;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use muster_host::clock::Clock;
use muster_proto::task::SLOT_MARK;
use muster_proto::task::variables::{BATCH_JOB, TIME_LIMIT_FILE};
use muster_proto::{Span, Time, os_text};
use muster_store::publish::{Durability, write_bytes};
use rustix::fs::{Access, AtFlags, FileType, Mode, OFlags, SeekFrom};
use rustix::io::Errno;
use rustix::process::Pid;

use super::file_access::{self, AllowedPaths, Restriction, path_of};
use super::line_shell::{
    BashLocation, move_long_command_to_file, use_bash, wait_for_background_jobs,
};
use super::message::{Confinement, ExecutionSpec, ExitReason};
use super::software::{Software, image_environment};
use super::sys::{self, ProcessSettings};

/// The file in the slot's directory that holds the current task's time limit.
pub(super) const LIMIT_FILE_NAME: &str = "time-limit";

/// Starts the programs of one worker slot, one at a time. As with `vfork`, the child process shares
/// this process's memory until it calls `execve`, so no page tables are copied.
pub(super) struct ProgramStarter {
    /// The number of the slot, counted from 1.
    slot_number: String,
    slot_dir: PathBuf,
    /// The stack that the child uses until it calls `execve`. The element type gives it its
    /// alignment.
    stack: Vec<u128>,
    /// The Landlock ruleset that lets a task signal only its own processes.
    signal_scope: Option<OwnedFd>,
    prepared: Option<PreparedRestriction>,
    clock: Clock,
    /// The paths to which the last program was confined, if it was.
    pub confined_to: Option<Arc<AllowedPaths>>,
    /// The last program's file, if the confinement has kept it from starting.
    pub denied_program: Option<PathBuf>,
    /// Whether the last program was a shell command that ran in bash.
    pub has_started_bash: bool,
}

/// The confinement of the last confined program. All of a worker's confined tasks have the same
/// rules, apart from `own_paths`.
struct PreparedRestriction {
    restriction: Arc<Restriction>,
    own_paths: Vec<(PathBuf, file_access::Access)>,
    expires: Time,
}

/// How long a restriction is reused. It refers to the files that had the allowed paths when it was
/// prepared, and their owner may replace them.
const RESTRICTION_LIFETIME: Span = Span::millis(500);

/// Where and in which environment a program runs.
pub(super) struct ProgramContext<'a> {
    /// The program's working directory.
    pub dir: BorrowedFd<'a>,
    pub umask: Mode,
    /// The paths of the sandbox and of the temporary directory. `None` for an execution in the
    /// user's own directory.
    pub sandbox: Option<(&'a str, &'a str)>,
    /// The packed environment or container image in which the program runs.
    pub software: Option<&'a Software>,
    /// Whether an overlay is mounted for this execution only.
    pub has_own_mounts: bool,
}

impl ProgramStarter {
    /// Creates the starter for `slot`, which is counted from 0.
    pub fn new(slot: u32, slot_dir: &str, confinement: Confinement) -> Self {
        let signal_scope = match confinement {
            Confinement::MountNamespace | Confinement::UserNamespace => sys::create_signal_scope(),
            // Skip Landlock, because without privileges it requires `no_new_privs`, which disables
            // setuid programs.
            Confinement::Subreaper => None,
        };
        Self {
            slot_number: (slot + 1).to_string(),
            slot_dir: slot_dir.into(),
            stack: vec![0; STACK_BYTES / size_of::<u128>()],
            signal_scope,
            prepared: None,
            clock: Clock::start(),
            confined_to: None,
            denied_program: None,
            has_started_bash: false,
        }
    }

    /// Starts the execution's program in a new process group. The program inherits no descriptors
    /// except the standard streams.
    pub fn start(
        &mut self,
        execution: &ExecutionSpec,
        context: &ProgramContext<'_>,
    ) -> Result<Pid, ExitReason> {
        self.confined_to = None;
        self.denied_program = None;
        let restriction = self.restriction(execution, context)?;
        let mut muster_dirs = self.private_directory_variables(execution);
        let limit_file = self.publish_time_limit(execution, execution.wall_max);
        muster_dirs.extend(limit_file.map(|path| (TIME_LIMIT_FILE, path.display().to_string())));
        let mut environment = merge_environment(execution, context.sandbox, &muster_dirs);
        let for_image;
        if let Some(Software::Image(_)) = context.software {
            for_image = image_environment(execution, &environment);
            environment = for_image.iter().map(|(name, value)| (&**name, &**value)).collect();
        }
        let mut args = self.expand_arguments(execution);
        if execution.call.is_none() {
            wait_for_background_jobs(&mut args);
        }
        // Put an overlong shell command in the temporary directory, which is also visible inside
        // container images.
        move_long_command_to_file(&mut args, &self.slot_dir.join("tmp"))
            .map_err(|error| start_failure(&error))?;
        self.has_started_bash = execution.shared.prefers_bash
            && find_bash(&environment, context).is_some_and(|bash| use_bash(&mut args, bash));
        let name = args.first().ok_or(ExitReason::NotFound)?;
        let program = match context.software {
            None => match find_program(name, &environment, context.dir) {
                // If Slurm is not installed, use Muster's built-in `srun`, which runs the job step
                // on the task's cores.
                Err(ExitReason::NotFound) if **name == *b"srun" => b"/proc/self/exe".to_vec(),
                found => found?,
            },
            Some(software) => {
                args = software.command(args);
                args[0].to_vec()
            }
        };
        let mut variables = CStrings::default();
        for (name, value) in &environment {
            variables.push(&[&os_text::decode(name), b"=", &os_text::decode(value)])?;
        }
        let streams = open_streams(context.dir, &execution.streams)?;
        for (stream, access) in streams.iter().zip([
            file_access::Access::Read,
            file_access::Access::Write,
            file_access::Access::Write,
        ]) {
            if let Some((stream, paths)) = stream.as_ref().zip(self.confined_to.as_ref())
                && !paths.allows_file(stream.as_fd(), access)
            {
                return Err(ExitReason::CannotStart(libc::EACCES));
            }
        }
        let rlimits =
            execution.in_place.as_ref().map(|execution| execution.place.limits.as_slice());
        let settings = ProcessSettings {
            // Only an unrestricted execution in the user's directory has to change directory here.
            // A sandbox is already the current directory, and a `Restriction` changes directory
            // itself when it is applied.
            dir: (context.sandbox.is_none() && restriction.is_none()).then_some(context.dir),
            restriction: restriction.as_ref().map(|(restriction, dir)| (&**restriction, &**dir)),
            umask: context.umask,
            streams: streams.each_ref().map(|stream| stream.as_ref().map(AsFd::as_fd)),
            limits: rlimits.unwrap_or_default(),
            // A restriction covers signals, and a second Landlock ruleset would forbid moving files
            // between directories.
            signal_scope: self
                .signal_scope
                .as_ref()
                .filter(|_| restriction.is_none())
                .map(AsFd::as_fd),
        };
        let result = Self::execute(&mut self.stack, &program, &args, &variables, &settings);
        match result.as_ref().map_err(io::Error::raw_os_error) {
            Err(Some(libc::ENOEXEC)) if is_script(context.dir, &program) => {
                let mut script = vec![Cow::Borrowed(&b"sh"[..]), Cow::Borrowed(&*program)];
                script.extend(args.into_iter().skip(1));
                let result = Self::execute(&mut self.stack, SHELL, &script, &variables, &settings);
                result.map_err(|error| start_failure(&error))
            }
            Err(Some(libc::ENOENT | libc::ENOTDIR)) => {
                // A confined task does not see the target of a link that leaves the allowed paths.
                let target = fs::canonicalize(OsStr::from_bytes(&program)).ok();
                self.denied_program = target.filter(|target| {
                    let paths = self.confined_to.as_ref();
                    paths.is_some_and(|paths| !paths.allows(target, file_access::Access::Read))
                });
                if self.denied_program.is_some() {
                    return Err(ExitReason::NotFound);
                }
                // The missing file may be the interpreter in the script's `#!` line.
                let line = first_line(context.dir, &program);
                let line = line.strip_prefix(b"#!").map(describe_interpreter);
                Err(line.map_or(ExitReason::NotFound, ExitReason::NoInterpreter))
            }
            _ => result.map_err(|error| start_failure(&error)),
        }
    }

    /// For a job of Muster's `sbatch`, writes the time limit in seconds to a file, which is empty if
    /// there is no limit. The job's wrapper reads it for `--signal`. Returns the file's path.
    pub fn publish_time_limit(
        &self,
        execution: &ExecutionSpec,
        limit: Option<Span>,
    ) -> Option<PathBuf> {
        execution.user_variables().find(|(name, _)| name == BATCH_JOB)?;
        let path = self.slot_dir.join(LIMIT_FILE_NAME);
        let seconds = limit.map(|limit| (limit.0 / 1_000_000).to_string()).unwrap_or_default();
        write_bytes(&path, Durability::Unsynced, seconds).ok()?;
        Some(path)
    }

    /// Returns the execution's command line, with the placeholder `SLOT_MARK` replaced by this
    /// slot's number.
    fn expand_arguments<'a>(&self, execution: &'a ExecutionSpec) -> Vec<Cow<'a, [u8]>> {
        let args = execution.program().iter().map(|arg| {
            if arg.contains(SLOT_MARK) {
                Cow::Owned(os_text::decode(&arg.replace(SLOT_MARK, &self.slot_number)).into_owned())
            } else {
                os_text::decode(arg)
            }
        });
        args.collect()
    }

    /// Returns `MUSTER_KEYS` and `MUSTER_STATE` for a task with restricted file access. The task
    /// may itself run `muster`, but cannot see the user's real directories. The variables therefore
    /// point into the slot's temporary directory.
    fn private_directory_variables(
        &self,
        execution: &ExecutionSpec,
    ) -> Vec<(&'static str, String)> {
        let names = [("MUSTER_KEYS", "muster-keys"), ("MUSTER_STATE", "muster-state")];
        let is_set_by_user = |name: &str| {
            execution.in_place.is_none()
                && execution.user_variables().any(|(user_name, _)| user_name == name)
        };
        let needed = names
            .into_iter()
            .filter(|(name, _)| execution.shared.file_access.is_some() && !is_set_by_user(name));
        let dir = |dir_name| self.slot_dir.join("tmp").join(dir_name).display().to_string();
        needed.map(|(name, dir_name)| (name, dir(dir_name))).collect()
    }

    /// Drops an expired confinement, and with it the files in its `/tmp`.
    pub fn drop_expired_restriction(&mut self) {
        self.prepared.take_if(|prepared| prepared.expires <= self.clock.now());
    }

    /// Forgets the prepared confinement, because the slot's directory is new.
    pub fn forget_restriction(&mut self) {
        self.prepared = None;
        self.confined_to = None;
    }

    /// Returns the program's confinement and working directory, if it is confined.
    fn restriction(
        &mut self,
        execution: &ExecutionSpec,
        context: &ProgramContext<'_>,
    ) -> Result<Option<(Arc<Restriction>, PathBuf)>, ExitReason> {
        let Some(rules) = &execution.shared.file_access else {
            return Ok(None);
        };
        let mut own_paths = vec![(self.slot_dir.clone(), file_access::Access::Write)];
        own_paths
            .extend(context.sandbox.map(|(_, temp)| (temp.into(), file_access::Access::Write)));
        match context.software {
            // Landlock forbids the mounts that an image needs.
            Some(Software::Image(_)) => return Err(ExitReason::NoDirectory),
            Some(Software::Environment(path)) => {
                own_paths.push((path.clone(), file_access::Access::Read))
            }
            None => {}
        }
        let now = self.clock.now();
        let reusable = self.prepared.take().filter(|prepared| {
            prepared.own_paths == own_paths && now < prepared.expires && !context.has_own_mounts
        });
        let prepared = match reusable {
            Some(prepared) => prepared,
            None => PreparedRestriction {
                restriction: Restriction::new(AllowedPaths::new(rules, &own_paths))
                    .map(Arc::new)
                    .map_err(|error| start_failure(&error))?,
                own_paths,
                expires: now + RESTRICTION_LIFETIME,
            },
        };
        let restriction = Arc::clone(&prepared.restriction);
        self.prepared = (!context.has_own_mounts).then_some(prepared);
        let directory = match context.sandbox {
            Some((sandbox, _)) => sandbox.into(),
            None => match path_of(context.dir) {
                Ok(path) if restriction.paths.allows(&path, file_access::Access::Read) => path,
                Ok(_) | Err(_) => return Err(ExitReason::NoDirectory),
            },
        };
        self.confined_to = Some(Arc::clone(&restriction.paths));
        Ok(Some((restriction, directory)))
    }

    fn execute(
        stack: &mut [u128],
        program: &[u8],
        args: &[Cow<'_, [u8]>],
        environment: &CStrings,
        settings: &ProcessSettings<'_>,
    ) -> io::Result<Pid> {
        let invalid_input = |_| io::Error::from(io::ErrorKind::InvalidInput);
        let mut file = CStrings::default();
        file.push(&[program]).map_err(invalid_input)?;
        let mut argv = CStrings::default();
        for arg in args {
            argv.push(&[arg]).map_err(invalid_input)?;
        }
        // The three arguments of `execve`. The first array holds only the program's path.
        let pointers = [&file, &argv, environment].map(CStrings::pointers);
        // SAFETY: all three arrays are null-terminated and point to NUL-terminated strings that
        // outlive the call.
        unsafe { sys::spawn_program(pointers[0][0], &pointers[1], &pointers[2], settings, stack) }
    }
}

/// Opens the files to which standard input, output and error are redirected. An empty path means no
/// redirection.
fn open_streams(dir: BorrowedFd<'_>, paths: &[String]) -> Result<[Option<OwnedFd>; 3], ExitReason> {
    let mut streams = [None, None, None];
    for (fd_number, path) in paths.iter().enumerate().take(3).filter(|(_, path)| !path.is_empty()) {
        let access = match fd_number {
            0 => OFlags::RDONLY,
            _ => OFlags::WRONLY | OFlags::APPEND,
        };
        // Open without blocking, because the other end of a named pipe may already be closed.
        let flags = access | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let bytes = os_text::decode(path);
        let opened = rustix::fs::openat(dir, &*bytes, flags, Mode::empty()).and_then(|stream| {
            rustix::fs::fcntl_setfl(&stream, access)?;
            if fd_number == 0
                && let Some(position) = path.strip_prefix("/proc/").and_then(read_file_offset)
            {
                // The path names another process's descriptor, so continue at that process's file
                // offset. Ignore errors, because pipes and terminals cannot seek.
                let _ = rustix::fs::seek(&stream, SeekFrom::Start(position));
            }
            Ok(stream)
        });
        streams[fd_number] = Some(opened.map_err(|errno| start_failure(&errno.into()))?);
    }
    Ok(streams)
}

/// Returns the file offset of another process's descriptor. `path` is relative to `/proc`, as in
/// `PID/fd/0`.
fn read_file_offset(path: &str) -> Option<u64> {
    let path = path.replacen("/fd/", "/fdinfo/", 1);
    let info = fs::read_to_string(format!("/proc/{path}")).ok()?;
    let position = info.lines().find_map(|line| line.strip_prefix("pos:"))?;
    position.trim().parse().ok()
}

/// Merges a task's environment from the worker's variables, the sandbox's paths, the user's
/// variables and `muster_dirs`. Later sources take precedence.
fn merge_environment<'a>(
    execution: &'a ExecutionSpec,
    sandbox: Option<(&'a str, &'a str)>,
    muster_dirs: &'a [(&'static str, String)],
) -> Vec<(&'a str, &'a str)> {
    let sandbox_variables = sandbox.map(|(sandbox, temp)| {
        [("MUSTER_SANDBOX", sandbox), ("WORK_QUEUE_SANDBOX", sandbox), ("TMPDIR", temp)]
    });
    let sandbox_variables = sandbox_variables.iter().flatten().copied();
    let pair = |(name, value): &'a (String, String)| (name.as_str(), value.as_str());
    let mut merged: Vec<(&str, &str)> = execution.variables().map(pair).collect();
    let muster_dirs = muster_dirs.iter().map(|(name, dir)| (*name, dir.as_str()));
    for (name, value) in
        sandbox_variables.chain(execution.user_variables().map(pair)).chain(muster_dirs)
    {
        match merged.iter_mut().find(|(existing, _)| *existing == name) {
            Some((_, old_value)) => *old_value = value,
            None => merged.push((name, value)),
        }
    }
    merged
}

/// The program that runs scripts without `#!`.
const SHELL: &[u8] = b"/bin/sh";

/// The stack size of the child before `execve`, with a large margin.
const STACK_BYTES: usize = 512 << 10;

/// NUL-terminated strings for the kernel, in one allocation.
#[derive(Default)]
struct CStrings {
    bytes: Vec<u8>,
    starts: Vec<usize>,
}

impl CStrings {
    /// Appends one string, concatenated from `parts`.
    fn push(&mut self, parts: &[&[u8]]) -> Result<(), ExitReason> {
        let start = self.bytes.len();
        self.starts.push(start);
        for part in parts {
            self.bytes.extend_from_slice(part);
        }
        if self.bytes[start..].contains(&0) {
            return Err(ExitReason::CannotStart(libc::EINVAL));
        }
        self.bytes.push(0);
        Ok(())
    }

    /// Returns a null-terminated array of pointers to the strings.
    fn pointers(&self) -> Vec<*const libc::c_char> {
        let strings = self.starts.iter().map(|&start| self.bytes[start..].as_ptr().cast());
        strings.chain([std::ptr::null()]).collect()
    }
}

/// The search path of a task whose environment has no `PATH`.
const PATH_DEFAULT: &str = "/usr/local/bin:/usr/bin:/bin";

/// Returns where the task can get bash, or `None` if bash is not installed.
fn find_bash(environment: &[(&str, &str)], context: &ProgramContext<'_>) -> Option<BashLocation> {
    if let Some(Software::Image(_)) = context.software {
        return Some(BashLocation::Image);
    }
    let result = find_program(b"bash", environment, context.dir);
    result.ok().map(|_| BashLocation::Host)
}

/// Looks up the program `name` in the task's `PATH`. Relative paths are resolved against `dir`.
fn find_program(
    name: &[u8],
    environment: &[(&str, &str)],
    dir: BorrowedFd<'_>,
) -> Result<Vec<u8>, ExitReason> {
    if name.contains(&b'/') {
        return Ok(name.to_vec());
    }
    let path = environment.iter().find(|(name, _)| *name == "PATH");
    let path = os_text::decode(path.map_or(PATH_DEFAULT, |(_, path)| path));
    let mut reason = ExitReason::NotFound;
    for directory in path.split(|byte| *byte == b':') {
        let directory = if directory.is_empty() { b"." } else { directory };
        let file = [directory, b"/", name].concat();
        match rustix::fs::accessat(dir, &*file, Access::EXEC_OK, AtFlags::empty()) {
            Ok(()) if is_directory(dir, &file) => {}
            Ok(()) => return Ok(file),
            Err(Errno::ACCESS) if !is_directory(dir, &file) => reason = ExitReason::NotExecutable,
            Err(_) => {}
        }
    }
    Err(reason)
}

fn is_directory(dir: BorrowedFd<'_>, file: &[u8]) -> bool {
    let result = rustix::fs::statat(dir, file, AtFlags::empty());
    result.is_ok_and(|result| FileType::from_raw_mode(result.st_mode) == FileType::Directory)
}

/// Returns a file's first line, truncated to the length that the kernel reads for `#!`.
fn first_line(dir: BorrowedFd<'_>, file: &[u8]) -> Vec<u8> {
    let mut line = read_start(dir, file).unwrap_or_default();
    if let Some(end) = line.iter().position(|byte| *byte == b'\n') {
        line.truncate(end);
    }
    line
}

/// Returns whether a file looks like text, in which case a shell would run it as a script.
fn is_script(dir: BorrowedFd<'_>, file: &[u8]) -> bool {
    read_start(dir, file).is_ok_and(|start| !start.contains(&0))
}

fn read_start(dir: BorrowedFd<'_>, file: &[u8]) -> io::Result<Vec<u8>> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::openat(dir, file, flags, Mode::empty())?);
    let mut start = Vec::new();
    file.take(256).read_to_end(&mut start)?;
    Ok(start)
}

/// Returns the text after `#!`, with control characters escaped.
fn describe_interpreter(line: &[u8]) -> String {
    let text = String::from_utf8_lossy(line);
    let escape = |character: char| {
        if character.is_control() {
            character.escape_default().to_string()
        } else {
            character.to_string()
        }
    };
    text.trim_start().chars().map(escape).collect()
}

fn start_failure(error: &io::Error) -> ExitReason {
    match error.raw_os_error() {
        Some(libc::ENOENT | libc::ENOTDIR) => ExitReason::NotFound,
        Some(libc::EACCES | libc::ENOEXEC | libc::EISDIR) => ExitReason::NotExecutable,
        Some(code) => ExitReason::CannotStart(code),
        None => ExitReason::CannotStart(libc::EIO),
    }
}
