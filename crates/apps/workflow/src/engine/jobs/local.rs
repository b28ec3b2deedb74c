//! Runs a workflow's jobs as local processes, in the user's directory or in a temporary sandbox
//! inside it.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read, Seek, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::Duration;

use muster_host::clock::Clock;
use muster_node::runtime::SystemError;
use muster_proto::diagnostic::CommandError;
use muster_proto::outcome::Failure;
use muster_proto::text::failure_text::describe_failure;
use muster_proto::{Time, os_text};
use rustix::process::{Pid, Signal, kill_process_group};

use super::local_sandbox::LocalSandbox;
use super::{JobEnd, JobSource, WorkflowJob, WorkflowJobEvent};

/// Runs jobs in a fixed number of slots. Each slot has a thread that waits for the slot's process.
#[derive(Debug)]
pub struct LocalJobs {
    slots: Vec<Slot>,
    clock: Clock,
}

#[derive(Debug)]
struct Slot {
    job_sender: Sender<RunningJob>,
    stdout: File,
    stderr: File,
    /// The number and process of the job in this slot.
    running: Option<(u64, Pid)>,
}

/// A running job, which is handed to its slot's thread.
#[derive(Debug)]
struct RunningJob {
    child: Child,
    job: WorkflowJob,
    sandbox: Option<LocalSandbox>,
    started_at: Time,
}

/// A job whose process exists, but runs its command only after [`HeldJob::release`]. The caller
/// first logs the process ID, so that the next run can kill the job if this run is killed.
#[derive(Debug)]
pub struct HeldJob {
    pub process: u32,
    input: Option<ChildStdin>,
}

impl HeldJob {
    pub fn release(self) {
        // The shell has already exited if the command has a syntax error.
        if let Some(mut input) = self.input {
            input.write_all(b"\n").ok();
        }
    }
}

/// Has no newline, so that the shell's messages keep their line numbers.
const AWAIT_RELEASE: &str = "read -r _ || exit; exec < /dev/null; ";

impl LocalJobs {
    /// Creates `slots` slots. Job completions are sent to `events`.
    ///
    /// # Errors
    /// Fails if a thread or a file cannot be created.
    pub fn new(slots: usize, events: &Sender<WorkflowJobEvent>) -> Result<LocalJobs, CommandError> {
        let clock = Clock::start();
        let create_slot = |_| {
            let stdout = tempfile::tempfile()?;
            let stderr = tempfile::tempfile()?;
            let (sender, receiver) = mpsc::channel::<RunningJob>();
            let mut streams = [stdout.try_clone()?, stderr.try_clone()?];
            let events = events.clone();
            let wait_for_jobs = move || {
                for job in receiver {
                    let end = wait(job, &clock, &mut streams);
                    if events.send(WorkflowJobEvent::Ended(end)).is_err() {
                        return;
                    }
                }
            };
            let thread = thread::Builder::new().name("job".to_owned());
            thread.spawn(wait_for_jobs)?;
            Ok(Slot { job_sender: sender, stdout, stderr, running: None })
        };
        let slots: io::Result<Vec<Slot>> = (0..slots).map(create_slot).collect();
        Ok(LocalJobs { slots: slots.map_err(SystemError)?, clock })
    }

    /// Returns the number of running jobs.
    pub fn running(&self) -> usize {
        let slots = self.slots.iter();
        slots.filter(|slot| slot.running.is_some()).count()
    }

    /// Returns whether a slot is free.
    pub fn has_room(&self) -> bool {
        self.running() < self.slots.len()
    }

    /// Starts a job's process in a free slot.
    ///
    /// # Errors
    /// Fails if the process cannot be started.
    pub fn start(&mut self, job: WorkflowJob) -> io::Result<HeldJob> {
        let slot = self.slots.iter_mut().find(|slot| slot.running.is_none());
        let slot = slot.ok_or_else(|| io::Error::other("all slots are taken"))?;
        let sandbox = job.needs_local_sandbox.then(|| LocalSandbox::create(&job)).transpose()?;
        let mut command = Command::new("/bin/sh");
        let text = [AWAIT_RELEASE.as_bytes(), &os_text::decode(&job.command)].concat();
        command.arg("-c").arg(OsStr::from_bytes(&text));
        let variables = job.environment.iter();
        command.envs(variables.map(|(name, value)| (name, os_text::local_path(value))));
        if let Some(sandbox) = &sandbox {
            command.current_dir(sandbox.path());
        }
        command
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(slot.stdout.try_clone()?)
            .stderr(slot.stderr.try_clone()?);
        let mut child = command.spawn()?;
        let input = child.stdin.take();
        let process = child.id();
        slot.running = Pid::from_raw(process as i32).map(|pid| (job.number, pid));
        let started_at = self.clock.now();
        let started = RunningJob { child, job, sandbox, started_at };
        // Sending cannot fail, because the receiving thread outlives the slot.
        slot.job_sender.send(started).ok();
        Ok(HeldJob { process, input })
    }

    /// Frees the slot of a job that has ended.
    pub fn free(&mut self, number: u64) {
        for slot in &mut self.slots {
            if slot.running.is_some_and(|(running, _)| running == number) {
                slot.running = None;
            }
        }
    }

    /// Sends a signal to all jobs.
    pub fn signal(&self, signal: Signal) {
        for (_, process) in self.slots.iter().filter_map(|slot| slot.running) {
            // Ignore a failure, because the process may have exited already.
            kill_process_group(process, signal).ok();
        }
    }
}

/// Waits for a job's process to exit, and collects its result.
fn wait(mut running: RunningJob, clock: &Clock, streams: &mut [File; 2]) -> JobEnd {
    let status = match running.job.wall_max {
        None => running.child.wait().map(Some),
        Some(limit) => wait_until(&mut running.child, clock, running.started_at + limit),
    };
    let wall = clock.now().since(running.started_at);
    let missing_output_message = collect_outputs(&running);
    let has_error_status =
        matches!(&status, Ok(Some(status)) if status.code().is_some_and(|code| code != 0));
    let failure = match status {
        Ok(Some(status)) if status.success() => describe_full_disk().or(missing_output_message),
        Ok(Some(status)) => Some(describe_exit(status)),
        Ok(None) => {
            let limit = running.job.wall_max.unwrap_or(wall);
            Some(format!("ran longer than its time limit of {limit}"))
        }
        Err(error) => Some(error.to_string()),
    };
    let [stdout, stderr] =
        streams.each_mut().map(|file| read_and_truncate(file).unwrap_or_default());
    JobEnd {
        has_error_status,
        has_too_much_output: false,
        lacks_input: false,
        lacks_output: false,
        site_checksum: None,
        renamed: Vec::new(),
        number: running.job.number,
        failure,
        skipped: None,
        is_cancelled: false,
        task: None,
        stdout,
        stderr,
        wall,
    }
}

/// Returns a failure message if the current directory's disk is full. A job must not count as
/// successful then, because its outputs may be truncated.
fn describe_full_disk() -> Option<String> {
    let dir = File::open(".").ok()?;
    muster_store::FileSystem::of(&dir).ok()?.find_lack_of_space(&dir)?;
    Some(describe_failure(&Failure::DirectoryFull))
}

/// Waits for a process. If it is still running at `deadline`, kills it and returns `None`.
fn wait_until(child: &mut Child, clock: &Clock, deadline: Time) -> io::Result<Option<ExitStatus>> {
    while clock.now() < deadline {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        thread::sleep(POLL_INTERVAL);
    }
    if let Some(process) = Pid::from_raw(child.id() as i32) {
        kill_process_group(process, Signal::KILL)?;
    }
    child.wait().map(|_| None)
}

/// Moves the outputs out of the sandbox. Returns a message about the first missing output.
fn collect_outputs(running: &RunningJob) -> Option<String> {
    let mut missing_output_message = None;
    for output in &running.job.outputs {
        let JobSource::Path(destination) = &output.source else {
            continue;
        };
        if let Some(sandbox) = &running.sandbox {
            if let Err(error) = sandbox.move_out(&output.sandbox_name, destination) {
                missing_output_message
                    .get_or_insert(format!("did not make {}: {error}", output.sandbox_name));
            }
        } else if fs::symlink_metadata(destination).is_err() {
            missing_output_message.get_or_insert(format!("did not make {}", destination.display()));
        }
    }
    missing_output_message
}

pub fn describe_exit(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("ended with exit code {code}"),
        (None, Some(signal)) => format!("was killed by signal {signal}"),
        (None, None) => status.to_string(),
    }
}

/// Reads the file that captured a job's standard output or error, and truncates it for the slot's
/// next job.
fn read_and_truncate(file: &mut File) -> io::Result<Vec<u8>> {
    // Fast path: most jobs print nothing.
    if file.stream_position()? == 0 && file.metadata()?.len() == 0 {
        return Ok(Vec::new());
    }
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    file.set_len(0)?;
    file.rewind()?;
    Ok(bytes)
}

/// The polling interval for a process with a time limit.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_runs_only_after_its_release() {
        for is_released in [false, true] {
            let (sender, events) = mpsc::channel();
            let mut jobs = LocalJobs::new(1, &sender).unwrap();
            let job = WorkflowJob { command: "cat; echo ran".to_owned(), ..WorkflowJob::default() };

            let held = jobs.start(job).unwrap();
            if is_released {
                held.release()
            } else {
                drop(held)
            }

            let Ok(WorkflowJobEvent::Ended(end)) = events.recv() else { panic!("no end") };
            assert_eq!(&end.stdout[..], if is_released { &b"ran\n"[..] } else { b"" });
        }
    }
}
