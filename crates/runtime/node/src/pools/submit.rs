//! Writes a batch job's script and its workers' identities (certificate and key), and submits the
//! job. Also runs *trials*: dry runs that check whether the batch system would accept a job.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_pool::systems::{CommandLine, Delivery, JobSubmission, Program, SECRET_DIR};
use muster_pool::{BatchSystem, Definition, Job, JobFiles, JobId, job_script};
use muster_pool::{ENVIRONMENT_FILE, TRIAL_JOB};
use muster_proto::diagnostic::CommandError;
use muster_proto::{Peer, Role};
use muster_store::{FileError, create_private};
use muster_transport::identity::{Credentials, issue_worker_token};
use muster_transport::keys::Keys;

use super::program::EXECUTABLE;
use super::{PoolDir, PoolParent, Ran, run_command};

/// Submits the jobs of a pool.
#[derive(Debug)]
pub struct Submitter<'a> {
    /// The foreman or master, and its keys.
    pub parent: &'a PoolParent,
    pub dir: &'a PoolDir,
    pub definition: &'a Definition,
    /// Hosts that the job must avoid, under the batch system's names for them.
    pub excluded: Vec<String>,
    /// The numbers of the pool's unfinished jobs.
    pub unfinished: Vec<u64>,
}

/// The files of a job that is ready to be submitted.
struct PreparedJob {
    files: JobFiles,
    script: String,
    /// The worker's identity, as returned by `issue_identities`.
    identity: String,
    program: Program,
}

impl Submitter<'_> {
    /// Submits a job. Returns the batch system's job id, or an error message.
    pub fn submit(&self, number: u64, job: &Job) -> Result<JobId, String> {
        let prepared = self.prepare(number, job).map_err(|error| error.to_string())?;
        let submission = self.submission(job, &prepared);
        let system = &self.definition.system;
        let mut log = String::new();
        let mut run = |command: &CommandLine| {
            let ran = run_command(command, &self.definition.environment);
            log += &describe(&ran);
            ran.result().map(str::to_owned)
        };
        let commands = system.submit(&submission);
        let result = commands.iter().try_fold(String::new(), |_, command| run(command));
        let result = result.and_then(|stdout| {
            system.after_submit(&submission, &stdout).as_ref().map(run).transpose()?;
            (system.job_id(&stdout))
                .ok_or_else(|| format!("the submit command printed no job ID: {stdout}"))
        });
        // Only `muster pool log` needs this file, so errors are ignored.
        fs::write(self.job_dir(&prepared.files.name).join(SUBMISSION), log).ok();
        result
    }

    /// Returns the command that submits a test run, if the batch system has test runs.
    pub(super) fn test_run_command(&self, job: &Job) -> Result<Option<CommandLine>, CommandError> {
        let prepared = self.prepare(TRIAL_JOB, job)?;
        fs::remove_dir_all(&prepared.files.directory).ok();
        Ok(self.definition.system.test_run(&self.submission(job, &prepared)))
    }

    fn job_dir(&self, name: &str) -> PathBuf {
        self.dir.job_dir_of(self.definition, name)
    }

    fn submission<'a>(&'a self, job: &'a Job, prepared: &'a PreparedJob) -> JobSubmission<'a> {
        JobSubmission {
            definition: self.definition,
            job,
            files: &prepared.files,
            script: &prepared.script,
            identity: &prepared.identity,
            excluded: &self.excluded,
            unfinished: &self.unfinished,
            program: &prepared.program,
        }
    }

    /// Writes a job's script and its workers' identities.
    fn prepare(&self, number: u64, job: &Job) -> Result<PreparedJob, CommandError> {
        let definition = self.definition;
        let name = definition.job_name(number);
        let job_dir = self.job_dir(&name);
        self.create_job_dir(&job_dir).map_err(|source| FileError::new(&job_dir, source))?;
        let program = super::program::describe(&definition.system)?;
        let delivery = definition.system.delivery();
        let copy = self.program_copy_path(&program);
        // A trial runs nothing, and the scratch directory that would hold the copy may not exist yet.
        if delivery == Delivery::Directory || delivery == Delivery::Shared && number != TRIAL_JOB {
            self.ensure_program_copy(&copy)?;
        }
        let (program_path, identity) = match delivery {
            Delivery::Shared => (path_to_string(&copy), path_to_string(&job_dir.join(IDENTITY))),
            Delivery::Directory | Delivery::Token => ("./muster".to_owned(), IDENTITY.to_owned()),
            Delivery::Ssh => (format!("../muster-{}", program.version), format!("./{IDENTITY}")),
            Delivery::Secret => ("./muster".to_owned(), format!("{SECRET_DIR}/{IDENTITY}")),
        };
        let hidden = if delivery == Delivery::Secret {
            vec![SECRET_DIR.to_owned()]
        } else {
            [&self.parent.keys, &self.dir.job_files_dir(definition)]
                .into_iter()
                .filter_map(|path| Some(path_to_string(&std::path::absolute(path).ok()?)))
                .collect()
        };
        let files = JobFiles {
            // A fallback in case `program` links to a scratch disk that the job's host lacks.
            installed_program: std::env::current_exe()
                .ok()
                .filter(|_| delivery == Delivery::Shared && copy.is_symlink())
                .map(|path| path_to_string(&path)),
            site: self.parent.site.clone(),
            parent: self.parent.addresses_for_workers(definition),
            directory: path_to_string(&job_dir),
            hidden,
            program: program_path,
            identity,
            name,
        };
        // A trial starts no worker, so it needs no identity.
        let identity = if number == TRIAL_JOB {
            String::new()
        } else {
            self.issue_identities(&job_dir, &files.name, job)?
        };
        let script = job_script(definition, job, &files);
        let prepared = PreparedJob { files, script, identity, program };
        self.write_files(&job_dir, job, &prepared)
            .map_err(|source| FileError::new(&job_dir, source))?;
        Ok(prepared)
    }

    fn create_job_dir(&self, job_dir: &Path) -> io::Result<()> {
        if self.runs_as_nobody() && self.definition.job_dir.is_some() {
            // The job's directory will belong to `nobody`, who must be able to reach it.
            fs::create_dir_all(job_dir.parent().unwrap_or(job_dir))?;
        } else {
            create_private(&self.dir.job_files_dir(self.definition))?;
        }
        if job_dir.is_dir() { Ok(()) } else { create_private(job_dir) }
    }

    /// Returns whether the job's files must belong to `nobody`, as whom HTCondor runs root's jobs.
    fn runs_as_nobody(&self) -> bool {
        self.definition.system == BatchSystem::HtCondor && rustix::process::geteuid().is_root()
    }

    fn write_files(&self, job_dir: &Path, job: &Job, prepared: &PreparedJob) -> io::Result<()> {
        let write =
            |name: &str, text: &str, mode: u32| write_private(&job_dir.join(name), text, mode);
        write(SCRIPT, &prepared.script, 0o700)?;
        if let Some(script) = super::job_environment::export_script(self.definition) {
            write(ENVIRONMENT_FILE, &script, 0o600)?;
        }
        // A multi-node job has one identity file per node instead.
        let delivery = self.definition.system.delivery();
        if matches!(delivery, Delivery::Shared | Delivery::Directory)
            && self.definition.nodes.is_none()
        {
            write(IDENTITY, &prepared.identity, 0o600)?;
        }
        let definition = super::signed_url::with_signed_url(self.definition)?;
        let submission =
            JobSubmission { definition: &definition, ..self.submission(job, prepared) };
        for (name, text) in definition.system.more_files(&submission) {
            write(name, &text, 0o600)?;
        }
        if delivery == Delivery::Directory {
            let program = self.program_copy_path(&prepared.program);
            let link = job_dir.join("muster");
            fs::remove_file(&link).ok();
            fs::hard_link(&program, &link).or_else(|_| fs::copy(&program, &link).map(drop))?;
            if self.runs_as_nobody() {
                for entry in fs::read_dir(job_dir)? {
                    chown(entry?.path(), Some(NOBODY), None)?;
                }
                chown(job_dir, Some(NOBODY), None)?;
            }
        }
        Ok(())
    }

    /// Issues the identities of a job's workers.
    ///
    /// Normally returns the worker's identity as PEM text. For an EC2 instance, returns a token
    /// with which the instance fetches its identity. For a multi-node job, writes one file per node
    /// to `job_dir` and returns an empty string.
    fn issue_identities(
        &self,
        job_dir: &Path,
        name: &str,
        job: &Job,
    ) -> Result<String, CommandError> {
        let keys = Keys::open(&self.parent.keys)?;
        let Some(nodes) = self.definition.nodes else {
            let identity = self.identity(&keys, name, job)?;
            return Ok(if self.definition.system.delivery() == Delivery::Token {
                issue_worker_token(self.dir.path(), &identity)?.to_string()
            } else {
                identity.to_pem()
            });
        };
        for node in 0..nodes {
            let identity = self.identity(&keys, &format!("{name}.{node}"), job)?;
            let path = job_dir.join(format!("{IDENTITY}.{node}"));
            write_private(&path, &identity.to_pem(), 0o600)
                .map_err(|source| FileError::new(&path, source))?;
        }
        Ok(String::new())
    }

    /// Issues a worker identity that is valid for the job's maximum queue time plus its time limit.
    fn identity(&self, keys: &Keys, name: &str, job: &Job) -> Result<Credentials, CommandError> {
        let peer =
            Peer { role: Role::Worker, site: self.parent.site.clone(), name: name.to_owned() };
        let run_time_ms =
            job.time_limit_ms.or(self.definition.time_limit_ms).unwrap_or(UNLIMITED_MS);
        let lifetime = Duration::from_millis(self.definition.queue_time_ms + run_time_ms);
        let parent = [self.parent.local_address()];
        Ok(keys.issue_for(&peer, lifetime, &parent)?)
    }

    /// Returns a scratch directory for the jobs' copy of the executable, namely the foreman's store
    /// if that is on a scratch disk.
    ///
    /// `None` means that the copy goes with the pool's other files. That is always so for
    /// relocatable directories, which hold hard links to the copy.
    fn program_scratch_dir(&self) -> Option<PathBuf> {
        let store =
            fs::read_link(self.parent.pools.with_file_name(crate::daemon::STORE_DIR)).ok()?;
        (store.is_absolute()
            && self.definition.job_dir.is_none()
            && self.definition.system.delivery() == Delivery::Shared)
            .then_some(store)
    }

    /// Returns the path of a copy of this executable that jobs can access and that survives an
    /// upgrade.
    fn program_copy_path(&self, program: &Program) -> PathBuf {
        self.dir.job_files_dir(self.definition).join(format!("muster-{}", program.version))
    }

    fn ensure_program_copy(&self, path: &Path) -> Result<(), FileError> {
        if path.exists() {
            return Ok(());
        }
        let in_scratch = self.program_scratch_dir().zip(path.file_name());
        let copy = in_scratch.map_or_else(|| path.to_owned(), |(dir, name)| dir.join(name));
        copy_program(Path::new(EXECUTABLE), &copy)
            .map_err(|source| FileError::new(&copy, source))?;
        if copy != path {
            // Remove a dangling link to a purged copy.
            fs::remove_file(path).ok();
            std::os::unix::fs::symlink(&copy, path)
                .map_err(|source| FileError::new(path, source))?;
        }
        Ok(())
    }
}

/// Translates the names of hosts that a job must avoid into the batch system's node names.
pub fn excluded_nodes(definition: &Definition, hosts: &BTreeSet<String>) -> Vec<String> {
    let is_plain = |name: &&String| {
        let mut letters = name.chars();
        letters.all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
    };
    let hosts: Vec<String> = hosts.iter().filter(is_plain).cloned().collect();
    let command = definition.system.nodes(definition).filter(|_| !hosts.is_empty());
    let Some(command) = command else {
        return hosts;
    };
    let command_result = run_command(&command, &definition.environment);
    // If the query fails, exclude nothing, because a job that excludes an unknown host is refused.
    let nodes = command_result.result().unwrap_or_default().split_whitespace();
    let short = |name: &str| name.split('.').next().map(str::to_lowercase);
    let is_excluded = |node: &&str| hosts.iter().any(|host| short(host) == short(node));
    let nodes: BTreeSet<&str> = nodes.filter(is_excluded).collect();
    nodes.into_iter().map(str::to_owned).collect()
}

/// Asks the batch system whether it would accept a job. Returns `None` if the system has no dry-run
/// command.
pub fn trial(submitter: &Submitter<'_>, job: &Job) -> Result<Option<Ran>, CommandError> {
    let prepared = submitter.prepare(TRIAL_JOB, job)?;
    let submission = submitter.submission(job, &prepared);
    let command = submitter.definition.system.trial(&submission);
    let mut command_result =
        command.map(|command| run_command(&command, &submitter.definition.environment));
    if let Some(command_result) = command_result.as_mut().filter(|command_result| {
        submitter.definition.system.is_trial_success(&command_result.stderr)
    }) {
        // The message says that the job would be accepted, so override the exit status.
        command_result.code = Some(0);
    }
    if let Some(command_result) = &command_result
        && submitter.definition.system.trial_leaves_job()
    {
        cancel_trial(&submission, &command_result.stdout);
    }
    fs::remove_dir_all(&prepared.files.directory).ok();
    let definition = submitter.definition;
    let is_refused = command_result.as_ref().is_some_and(|ran| ran.code != Some(0));
    let check = definition.system.login_check(definition).filter(|_| is_refused);
    let login = check.map(|command| run_command(&command, &definition.environment));
    Ok(login.filter(|ran| ran.code != Some(0)).or(command_result))
}

/// Cancels a trial's job. On some batch systems, a trial submits a real job that is put on hold.
/// `stdout` is the submit command's output.
fn cancel_trial(submission: &JobSubmission<'_>, stdout: &str) {
    let definition = submission.definition;
    let Some(id) = definition.system.job_id(stdout) else {
        return;
    };
    let mut job = submission.job.clone();
    job.id = Some(id.number);
    for command in
        definition.system.cancel(definition, &[(submission.files.name.clone(), &job)], true)
    {
        if let Err(error) = run_command(&command, &definition.environment).result() {
            tracing::warn!(job = job.id, %error, "cannot delete the held job that tested the pool's options");
        }
    }
}

/// Formats a command and its output for `muster pool log`.
pub fn describe(command_result: &Ran) -> String {
    let code = match command_result.code {
        Some(code) => format!("exit code {code}"),
        None => "no exit code".to_owned(),
    };
    let lines =
        format!("{}\n{}", command_result.stdout.trim_end(), command_result.stderr.trim_end());
    format!("$ {}\n{}\n[{code}]\n", command_result.command, lines.trim_matches('\n'))
}

fn copy_program(program: &Path, copy: &Path) -> io::Result<()> {
    if copy.exists() {
        return Ok(());
    }
    if let Some(dir) = copy.parent() {
        // Recreate the directory in case the scratch disk was purged.
        if !dir.is_dir() {
            create_private(dir)?;
        }
    }
    muster_store::publish::write_file(copy, muster_store::Durability::Synced, |file| {
        io::copy(&mut fs::File::open(program)?, file)?;
        file.set_permissions(fs::Permissions::from_mode(0o755))
    })
}

/// Writes a file, restricting its permissions before any content is written.
fn write_private(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    fs::write(path, "")?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
    let mut file = fs::File::create(path)?;
    io::Write::write_all(&mut file, text.as_bytes())?;
    muster_store::publish::flush(&file, muster_store::Durability::Unsynced)
}

fn path_to_string(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// Name of the file that holds the submit commands' output.
pub const SUBMISSION: &str = "submission";
/// Name of a job's script file.
pub const SCRIPT: &str = "script";
const IDENTITY: &str = "identity";
/// The user id under which HTCondor runs root's jobs.
const NOBODY: u32 = 65_534;
/// The run time assumed for an identity's validity if jobs have no time limit: 30 days.
const UNLIMITED_MS: u64 = 30 * 86_400_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_program_recreates_a_purged_directory() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("muster");
        let copy = dir.path().join("purged/store/muster");
        fs::write(&program, "program").unwrap();

        copy_program(&program, &copy).unwrap();

        assert_eq!(fs::read_to_string(copy).unwrap(), "program");
        assert_eq!(fs::metadata(dir.path().join("purged")).unwrap().permissions().mode() & 0o77, 0);
    }
}
