//! Writes the files of a job and submits it.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use muster_pool::systems::JobSubmission;
use muster_pool::{BatchSystem, Definition, Job, JobFiles, JobId, job_script};
use muster_pool::{ENVIRONMENT_FILE, TRIAL_JOB};
use muster_proto::diagnostic::CommandError;
use muster_proto::{Peer, Role};
use muster_store::{FileError, create_private};
use muster_transport::identity::{Credentials, issue_worker_token};
use muster_transport::keys::Keys;

use super::{PoolDir, PoolParent, Ran, run_command};

/// Submits the jobs of a pool.
#[derive(Debug)]
pub struct Submitter<'a> {
    /// The foreman or master, and its keys.
    pub parent: &'a PoolParent,
    pub dir: &'a PoolDir,
    pub definition: &'a Definition,
    /// Hosts on which no worker is to start, as the batch system names them.
    pub excluded: Vec<String>,
}

/// The files of a job that is ready to be submitted.
struct Prepared {
    files: JobFiles,
    script: String,
    identity: String,
    version: String,
    machine: String,
}

impl Submitter<'_> {
    /// Submits a job. Returns its number, or what went wrong.
    pub fn submit(&self, number: u64, job: &Job) -> Result<JobId, String> {
        let prepared = self
            .prepare(number, job)
            .map_err(|error| error.to_string())?;
        let submission = self.submission(job, &prepared);
        let mut log = String::new();
        let mut printed = String::new();
        let mut failed = None;
        let system = &self.definition.system;
        for command in system.submit(&submission, &prepared.version) {
            let ran = run_command(&command, &self.definition.environment);
            log += &describe(&ran);
            match ran.result() {
                Ok(text) => text.clone_into(&mut printed),
                Err(error) => {
                    failed = Some(error);
                    break;
                }
            }
        }
        // Only `muster pool log` needs this file, so errors are ignored.
        fs::write(self.place(&prepared.files.name).join(SUBMISSION), log).ok();
        match failed {
            Some(error) => Err(error),
            None => system
                .job_id(&printed)
                .ok_or_else(|| format!("the submit command printed no job ID: {printed}")),
        }
    }

    fn place(&self, name: &str) -> PathBuf {
        self.dir.job(self.definition, name)
    }

    fn submission<'a>(&'a self, job: &'a Job, prepared: &'a Prepared) -> JobSubmission<'a> {
        JobSubmission {
            definition: self.definition,
            job,
            files: &prepared.files,
            script: &prepared.script,
            identity: &prepared.identity,
            excluded: &self.excluded,
            machine: &prepared.machine,
        }
    }

    /// Writes the script and the identity of a job.
    fn prepare(&self, number: u64, job: &Job) -> Result<Prepared, CommandError> {
        let definition = self.definition;
        let name = definition.job_name(number);
        let place = self.place(&name);
        // Nodes may access `job_dir` as another user, so it cannot be private.
        let made = match definition.job_dir {
            Some(_) => fs::create_dir_all(&place),
            None => create_private(&place),
        };
        made.map_err(|source| FileError::new(&place, source))?;
        let is_instance = matches!(definition.system, BatchSystem::Ec2(_));
        let program = if is_instance {
            PathBuf::new()
        } else if number == TRIAL_JOB && definition.system != BatchSystem::HtCondor {
            // A trial runs nothing, and may come before the foreman has its scratch directory.
            self.dir.place(definition).join("muster-trial")
        } else {
            self.program()?
        };
        let version = program.file_name().unwrap_or_default().to_string_lossy();
        let version = version.trim_start_matches("muster-").to_owned();
        let system = &definition.system;
        let own = system.own_files(&version);
        let (program, identity) = match own {
            Some(own) => own,
            None => (text_of(&program), text_of(&place.join(IDENTITY))),
        };
        let files = JobFiles {
            installed_program: std::env::current_exe()
                .ok()
                .filter(|_| Path::new(&program).is_absolute() && Path::new(&program).is_symlink())
                .map(|path| text_of(&path)),
            site: self.parent.site.clone(),
            parent: self.parent.parent_for(definition),
            directory: text_of(&place),
            hidden: [&self.parent.keys, &self.dir.place(definition)]
                .into_iter()
                .filter_map(|path| Some(text_of(&std::path::absolute(path).ok()?)))
                .collect(),
            program,
            identity,
            name,
        };
        // A trial starts no worker.
        let identity = if number == TRIAL_JOB {
            String::new()
        } else {
            self.issue_identities(&place, &files.name, job)?
        };
        let script = job_script(definition, job, &files);
        let prepared = Prepared {
            files,
            script,
            identity,
            version,
            machine: rustix::system::uname()
                .machine()
                .to_string_lossy()
                .into_owned(),
        };
        self.write_files(&place, job, &prepared)
            .map_err(|source| FileError::new(&place, source))?;
        Ok(prepared)
    }

    fn write_files(&self, place: &Path, job: &Job, prepared: &Prepared) -> io::Result<()> {
        let write =
            |name: &str, text: &str, mode: u32| write_private(&place.join(name), text, mode);
        write(SCRIPT, &prepared.script, 0o700)?;
        if let Some(script) = super::job_environment::export_script(self.definition) {
            write(ENVIRONMENT_FILE, &script, 0o600)?;
        }
        // SSH hosts and EC2 instances get the identity by other means, and multi-node jobs have one
        // per node.
        if !matches!(
            self.definition.system,
            BatchSystem::Ssh { .. } | BatchSystem::Ec2(_)
        ) && self.definition.nodes.is_none()
        {
            write(IDENTITY, &prepared.identity, 0o600)?;
        }
        let definition = super::signed_url::with_signed_url(self.definition)?;
        let submission = JobSubmission {
            definition: &definition,
            ..self.submission(job, prepared)
        };
        for (name, text) in definition.system.more_files(&submission) {
            write(name, &text, 0o600)?;
        }
        if self.definition.system == BatchSystem::HtCondor {
            let program = self
                .dir
                .place(self.definition)
                .join(format!("muster-{}", prepared.version));
            let link = place.join("muster");
            fs::remove_file(&link).ok();
            fs::hard_link(&program, &link).or_else(|_| fs::copy(&program, &link).map(drop))?;
            if rustix::process::geteuid().is_root() {
                // Jobs submitted by root run as the user `nobody`.
                for entry in fs::read_dir(place)? {
                    chown(entry?.path(), Some(NOBODY), None)?;
                }
                chown(place, Some(NOBODY), None)?;
            }
        }
        Ok(())
    }

    /// Issues the identities of a job's workers.
    ///
    /// For a multi-node job, the identities are written to `place`. For a single worker, returns
    /// its identity, or for a cloud instance the token with which it fetches the identity.
    fn issue_identities(
        &self,
        place: &Path,
        name: &str,
        job: &Job,
    ) -> Result<String, CommandError> {
        let keys = Keys::open(&self.parent.keys)?;
        let Some(nodes) = self.definition.nodes else {
            let identity = self.identity(&keys, name, job)?;
            return Ok(if let BatchSystem::Ec2(_) = self.definition.system {
                issue_worker_token(self.dir.path(), &identity)?.to_string()
            } else {
                identity.to_pem()
            });
        };
        for node in 0..nodes {
            let (identity, path) = (
                self.identity(&keys, &format!("{name}.{node}"), job)?,
                place.join(format!("{IDENTITY}.{node}")),
            );
            write_private(&path, &identity.to_pem(), 0o600)
                .map_err(|source| FileError::new(&path, source))?;
        }
        Ok(String::new())
    }

    /// Issues a worker identity that is valid for the job's maximum queue time plus its time limit.
    fn identity(&self, keys: &Keys, name: &str, job: &Job) -> Result<Credentials, CommandError> {
        let peer = Peer {
            role: Role::Worker,
            site: self.parent.site.clone(),
            name: name.to_owned(),
        };
        let runs = job
            .time_limit_ms
            .or(self.definition.time_limit_ms)
            .unwrap_or(UNLIMITED_MS);
        let life = Duration::from_millis(self.definition.queue_time_ms + runs);
        let parent = [self.parent.near_address()];
        Ok(keys.issue_for(&peer, life, &parent)?)
    }

    /// Returns the scratch directory of the foreman's store, if the program's copy belongs there and
    /// not into the home directory. HTCondor sends the copy itself, perhaps as another user.
    fn program_dir(&self) -> Option<PathBuf> {
        let store =
            fs::read_link(self.parent.pools.with_file_name(crate::daemon::STORE_DIR)).ok()?;
        (store.is_absolute()
            && self.definition.job_dir.is_none()
            && self.definition.system != BatchSystem::HtCondor)
            .then_some(store)
    }

    /// Returns a copy of this program that jobs see, and that stays when the program is replaced.
    fn program(&self) -> Result<PathBuf, CommandError> {
        static VERSION: OnceLock<String> = OnceLock::new();
        let own = Path::new("/proc/self/exe");
        if VERSION.get().is_none() {
            let contents = fs::read(own).map_err(|source| FileError::new(own, source))?;
            let version = blake3::hash(&contents).to_hex()[..12].to_owned();
            // Another pool may have been faster.
            VERSION.set(version).ok();
        }
        let version = VERSION.get().map_or("", String::as_str);
        let path = self
            .dir
            .place(self.definition)
            .join(format!("muster-{version}"));
        if !path.exists() {
            let copy = self
                .program_dir()
                .map_or_else(|| path.clone(), |dir| dir.join(format!("muster-{version}")));
            copy_program(own, &copy).map_err(|source| FileError::new(&copy, source))?;
            if copy != path {
                // Remove a dangling link to a purged copy.
                fs::remove_file(&path).ok();
                std::os::unix::fs::symlink(&copy, &path)
                    .map_err(|source| FileError::new(&path, source))?;
            }
        }
        Ok(path)
    }
}

/// Returns the names that the batch system has for drained hosts.
pub fn excluded_nodes(definition: &Definition, drained: &BTreeSet<String>) -> Vec<String> {
    let is_plain = |name: &&String| {
        let mut letters = name.chars();
        letters.all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
    };
    let drained: Vec<String> = drained.iter().filter(is_plain).cloned().collect();
    let command = definition
        .system
        .nodes(definition)
        .filter(|_| !drained.is_empty());
    let Some(command) = command else {
        return drained;
    };
    let ran = run_command(&command, &definition.environment);
    // Without an answer none is excluded: a job that excludes an unknown host would be refused.
    let nodes = ran.result().unwrap_or_default().split_whitespace();
    let short = |name: &str| name.split('.').next().map(str::to_lowercase);
    let is_drained = |node: &&str| drained.iter().any(|host| short(host) == short(node));
    let nodes: BTreeSet<&str> = nodes.filter(is_drained).collect();
    nodes.into_iter().map(str::to_owned).collect()
}

/// Asks the batch system whether it would accept a job. Returns `None` if the system has no dry-run
/// command.
pub fn trial(submitter: &Submitter<'_>, job: &Job) -> Result<Option<Ran>, CommandError> {
    let prepared = submitter.prepare(TRIAL_JOB, job)?;
    let submission = submitter.submission(job, &prepared);
    let command = submitter.definition.system.trial(&submission);
    let mut ran = command.map(|command| run_command(&command, &submitter.definition.environment));
    if let Some(ran) = ran
        .as_mut()
        .filter(|ran| submitter.definition.system.is_trial_success(&ran.stderr))
    {
        ran.code = Some(0);
    }
    if let Some(ran) = &ran
        && submitter.definition.system.trial_leaves_job()
    {
        cancel_trial(&submission, &ran.stdout);
    }
    fs::remove_dir_all(&prepared.files.directory).ok();
    Ok(ran)
}

/// Cancels the held job of a trial, whose ID the submit command has `printed`.
fn cancel_trial(submission: &JobSubmission<'_>, printed: &str) {
    let definition = submission.definition;
    let Some(id) = definition.system.job_id(printed) else {
        return;
    };
    let mut job = submission.job.clone();
    job.id = Some(id.number);
    for command in
        definition
            .system
            .cancel(definition, &[(submission.files.name.clone(), &job)], true)
    {
        if let Err(error) = run_command(&command, &definition.environment).result() {
            tracing::warn!(job = job.id, %error, "cannot delete the held job that tested the pool's options");
        }
    }
}

/// A command and its answer, as `muster pool log` shows them.
pub fn describe(ran: &Ran) -> String {
    let code = match ran.code {
        Some(code) => format!("exit code {code}"),
        None => "no exit code".to_owned(),
    };
    let lines = format!("{}\n{}", ran.stdout.trim_end(), ran.stderr.trim_end());
    format!(
        "$ {}\n{}\n[{code}]\n",
        ran.command,
        lines.trim_matches('\n')
    )
}

fn copy_program(program: &Path, copy: &Path) -> io::Result<()> {
    if copy.exists() {
        return Ok(());
    }
    if let Some(dir) = copy.parent() {
        // A purge of the scratch disk may have removed it.
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)?;
    }
    muster_store::publish::write_file(copy, muster_store::Durability::Synced, |file| {
        io::copy(&mut fs::File::open(program)?, file)?;
        file.set_permissions(fs::Permissions::from_mode(0o755))
    })
}

/// Writes a file that others cannot read at any time.
fn write_private(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    fs::write(path, "")?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
    let mut file = fs::File::create(path)?;
    io::Write::write_all(&mut file, text.as_bytes())?;
    muster_store::publish::flush(&file, muster_store::Durability::Unsynced)
}

fn text_of(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// The file with what the submitting commands have printed.
pub const SUBMISSION: &str = "submission";
/// The file with the script of a job.
pub const SCRIPT: &str = "script";
const IDENTITY: &str = "identity";
/// The user as whom HTCondor runs jobs of root.
const NOBODY: u32 = 65_534;
/// The run time assumed for an identity's validity if jobs have no time limit: 30 days.
const UNLIMITED_MS: u64 = 30 * 86_400_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_program_is_copied_again_after_a_purge_of_its_directory() {
        let dir = tempfile::tempdir().unwrap();
        let (program, copy) = (
            dir.path().join("muster"),
            dir.path().join("purged/store/muster"),
        );
        fs::write(&program, "program").unwrap();

        copy_program(&program, &copy).unwrap();

        assert_eq!(fs::read_to_string(copy).unwrap(), "program");
        assert_eq!(
            fs::metadata(dir.path().join("purged"))
                .unwrap()
                .permissions()
                .mode()
                & 0o77,
            0
        );
    }
}
