//! How to talk to batch systems: the commands to run, and what their answers mean.

mod ec2;
mod end_causes;
mod gridengine;
mod hosts;
mod htcondor;
mod options;
mod pbs;
mod pbs_nodes;
mod slurm;
mod templates;

pub(crate) use ec2::may_be_unlisted;
pub use ec2::sign_program_url;

use std::collections::BTreeMap;

use crate::{BatchSystem, Definition, Job, JobFiles, JobId, ListedJob};

/// A command to run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandLine {
    /// The program and its arguments.
    pub words: Vec<String>,
    /// What it reads.
    pub input: CommandInput,
}

/// What a command reads from standard input.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum CommandInput {
    /// Nothing.
    #[default]
    Nothing,
    /// A text.
    Text(String),
    /// The program of this process.
    Program,
}

impl CommandLine {
    fn new<T: Into<String>>(words: impl IntoIterator<Item = T>) -> CommandLine {
        CommandLine {
            words: words.into_iter().map(Into::into).collect(),
            input: CommandInput::Nothing,
        }
    }

    fn reading(self, input: CommandInput) -> CommandLine {
        CommandLine { input, ..self }
    }
}

/// A command that lists jobs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListCommand {
    /// The command.
    pub line: CommandLine,
    /// The host whose processes it lists, if the pool starts workers itself.
    pub host: Option<String>,
    /// The cluster that it asks, if that is not the local one.
    pub cluster: Option<String>,
}

impl From<CommandLine> for ListCommand {
    fn from(line: CommandLine) -> ListCommand {
        ListCommand {
            line,
            host: None,
            cluster: None,
        }
    }
}

/// A job that is to be submitted.
#[derive(Clone, Copy, Debug)]
pub struct JobSubmission<'a> {
    /// The pool's definition.
    pub definition: &'a Definition,
    /// The job.
    pub job: &'a Job,
    /// Its files.
    pub files: &'a JobFiles,
    /// Its script.
    pub script: &'a str,
    /// The identity of its worker, or the token for it, for systems that have no shared directory.
    pub identity: &'a str,
    /// Hosts on which it is not to start.
    pub excluded: &'a [String],
    /// The architecture of the program, as `uname -m` prints it.
    pub machine: &'a str,
}

impl JobSubmission<'_> {
    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.files.directory)
    }

    /// The time limit in minutes, rounded up.
    fn minutes(&self) -> Option<u64> {
        self.seconds().map(|seconds| seconds.div_ceil(60))
    }

    fn seconds(&self) -> Option<u64> {
        let limit = self.job.time_limit_ms.or(self.definition.time_limit_ms);
        limit.map(|limit| limit.div_ceil(1_000))
    }

    fn cores(&self) -> u32 {
        (self.job.shape.cores_milli / 1_000).max(1)
    }

    fn memory_mib(&self) -> Option<u64> {
        Some(self.job.shape.memory_bytes.div_ceil(1 << 20)).filter(|memory| *memory > 0)
    }
}

impl BatchSystem {
    /// Whether each worker has a host whose size the pool cannot choose.
    pub(crate) fn has_whole_hosts(&self) -> bool {
        matches!(
            self,
            BatchSystem::Ssh { .. } | BatchSystem::Local | BatchSystem::Ec2(_)
        )
    }

    /// Returns how a job's host names the program and the identity, if it does not see the submitting host's files.
    pub fn own_files(&self, version: &str) -> Option<(String, String)> {
        match self {
            BatchSystem::HtCondor | BatchSystem::Ec2(_) => {
                Some(("./muster".to_owned(), "identity".to_owned()))
            }
            BatchSystem::Ssh { .. } => {
                Some((format!("../muster-{version}"), "./identity".to_owned()))
            }
            BatchSystem::Slurm
            | BatchSystem::GridEngine
            | BatchSystem::Pbs
            | BatchSystem::Local
            | BatchSystem::Command { .. } => None,
        }
    }

    /// Returns the first lines of a job's script. With several nodes they start it again on each.
    pub(crate) fn script_start(
        &self,
        definition: &Definition,
        job: &Job,
        files: &JobFiles,
    ) -> String {
        match self {
            BatchSystem::Slurm => slurm::script_start(definition, job, files),
            BatchSystem::Pbs => pbs::script_start(definition, files),
            BatchSystem::GridEngine
            | BatchSystem::HtCondor
            | BatchSystem::Ec2(_)
            | BatchSystem::Ssh { .. }
            | BatchSystem::Local
            | BatchSystem::Command { .. } => String::new(),
        }
    }

    /// Returns the variable that has the number of a node within its job, counted from 0.
    pub(crate) fn node_variable(&self) -> &'static str {
        if *self == BatchSystem::Pbs {
            "PBS_NODENUM"
        } else {
            "SLURM_NODEID"
        }
    }

    /// Returns further files that a submission needs, each with its name in the job's directory.
    pub fn more_files(&self, submission: &JobSubmission<'_>) -> Vec<(&'static str, String)> {
        match self {
            BatchSystem::HtCondor => vec![("submit", htcondor::description(submission))],
            BatchSystem::Ec2(settings) => {
                vec![(ec2::USER_DATA, ec2::user_data(settings, submission))]
            }
            BatchSystem::Slurm
            | BatchSystem::GridEngine
            | BatchSystem::Pbs
            | BatchSystem::Ssh { .. }
            | BatchSystem::Local
            | BatchSystem::Command { .. } => Vec::new(),
        }
    }

    /// Returns a command that says whether a job would be taken, and submits none; none if the system has no such command.
    pub fn trial(&self, submission: &JobSubmission<'_>) -> Option<CommandLine> {
        match self {
            BatchSystem::Slurm => Some(slurm::submit(submission, &["--test-only"])),
            BatchSystem::GridEngine => Some(gridengine::submit(submission, &["-w", "v"])),
            BatchSystem::HtCondor => Some(htcondor::submit(submission, &["-dry-run", "-"])),
            // It has no dry run. The list shows that its server answers.
            BatchSystem::Pbs => Some(pbs::list(submission.definition)),
            BatchSystem::Ec2(settings) => Some(ec2::submit(settings, submission, &["--dry-run"])),
            BatchSystem::Ssh { .. } => hosts::trial(submission),
            BatchSystem::Local | BatchSystem::Command { .. } => None,
        }
    }

    /// Whether a trial that has failed with this message says that the job would be taken.
    pub fn is_consent(&self, message: &str) -> bool {
        matches!(self, BatchSystem::Ec2(_)) && message.contains("DryRunOperation")
    }

    /// Returns the command that prints the names of all hosts, if a job may only exclude those.
    pub fn nodes(&self, definition: &Definition) -> Option<CommandLine> {
        (*self == BatchSystem::Slurm).then(|| slurm::nodes(definition))
    }

    /// Returns the commands that submit a job. The last one prints its number.
    pub fn submit(&self, submission: &JobSubmission<'_>, version: &str) -> Vec<CommandLine> {
        match self {
            BatchSystem::Slurm => vec![slurm::submit(submission, &[])],
            BatchSystem::GridEngine => vec![gridengine::submit(submission, &[])],
            BatchSystem::HtCondor => vec![htcondor::submit(submission, &[])],
            BatchSystem::Pbs => vec![pbs::submit(submission)],
            BatchSystem::Ec2(settings) => vec![ec2::submit(settings, submission, &[])],
            BatchSystem::Ssh { .. } | BatchSystem::Local => hosts::submit(submission, version),
            BatchSystem::Command { submit, .. } => vec![templates::submit(submit, submission)],
        }
    }

    /// Reads the number of a job out of what the last command of [`BatchSystem::submit`] has printed.
    /// Wrappers may print lines before and after it. If two lines could be it, the list decides.
    pub fn job_id(&self, printed: &str) -> Option<JobId> {
        let of_line: fn(&str) -> Option<JobId> = match self {
            BatchSystem::Command { .. } => return templates::job_id(printed).map(JobId::from),
            BatchSystem::Ec2(_) => return ec2::job_id(printed).map(JobId::from),
            BatchSystem::Slurm => slurm::job_id,
            BatchSystem::HtCondor => htcondor::job_id,
            BatchSystem::Pbs => pbs::job_id,
            BatchSystem::GridEngine | BatchSystem::Ssh { .. } | BatchSystem::Local => {
                |line| is_number(line).then(|| line.to_owned().into())
            }
        };
        let mut ids = printed.lines().map(str::trim).filter_map(of_line);
        ids.next().filter(|first| ids.all(|other| other == *first))
    }

    /// Returns the commands that list the jobs of a pool.
    pub fn list(
        &self,
        definition: &Definition,
        jobs: &BTreeMap<u64, Job>,
        user: u32,
    ) -> Vec<ListCommand> {
        match self {
            BatchSystem::Slurm => slurm::list(definition, jobs, user),
            BatchSystem::GridEngine => vec![gridengine::list().into()],
            BatchSystem::HtCondor => vec![htcondor::list(definition).into()],
            BatchSystem::Pbs => vec![pbs::list(definition).into()],
            BatchSystem::Ec2(_) => vec![ec2::list(definition).into()],
            BatchSystem::Ssh { .. } | BatchSystem::Local => hosts::list(definition),
            BatchSystem::Command { list, .. } => vec![templates::shell(list).into()],
        }
    }

    /// Reads the jobs out of what a command of [`BatchSystem::list`] has printed. An error if it is no complete answer.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn listed(
        &self,
        definition: &Definition,
        jobs: &BTreeMap<u64, Job>,
        printed: &str,
    ) -> Result<Vec<ListedJob>, String> {
        match self {
            BatchSystem::Slurm => Ok(slurm::listed(printed)),
            BatchSystem::GridEngine => gridengine::listed(printed),
            BatchSystem::HtCondor => Ok(htcondor::listed(printed)),
            BatchSystem::Pbs => Ok(pbs::listed(printed)),
            BatchSystem::Ec2(_) => ec2::listed(printed),
            BatchSystem::Ssh { .. } | BatchSystem::Local => hosts::listed(printed),
            BatchSystem::Command { .. } => Ok(templates::listed(definition, jobs, printed)),
        }
    }

    /// Returns the command that prints what a job has written, if that is not in the job's directory.
    pub fn output(&self, definition: &Definition, name: &str, job: &Job) -> Option<CommandLine> {
        if let BatchSystem::Ec2(_) = self {
            return job.id.as_deref().map(|id| ec2::output(definition, id));
        }
        if *self == BatchSystem::HtCondor && job.live.is_listed && !job.is_queued() {
            return job.id.as_deref().map(|id| htcondor::tail(definition, id));
        }
        let host = job
            .host
            .as_deref()
            .filter(|_| matches!(self, BatchSystem::Ssh { .. }))?;
        Some(hosts::output(definition, host, name))
    }

    /// Returns the commands that end jobs: politely, or at once.
    pub fn cancel(
        &self,
        definition: &Definition,
        jobs: &[(String, &Job)],
        at_once: bool,
    ) -> Vec<CommandLine> {
        let ids = jobs.iter().filter_map(|(_, job)| job.id.clone());
        match self {
            _ if jobs.is_empty() => Vec::new(),
            BatchSystem::Slurm => jobs
                .iter()
                .filter_map(|(_, job)| slurm::cancel(definition, job, at_once))
                .collect(),
            BatchSystem::GridEngine | BatchSystem::Pbs => {
                vec![CommandLine::new(["qdel".to_owned()].into_iter().chain(ids))]
            }
            BatchSystem::HtCondor => vec![htcondor::cancel(definition, ids)],
            BatchSystem::Ec2(_) => vec![ec2::cancel(definition, ids)],
            BatchSystem::Ssh { .. } | BatchSystem::Local => {
                hosts::cancel(definition, jobs, at_once)
            }
            BatchSystem::Command { cancel, .. } => {
                let cancel = |(name, job): &(String, &Job)| templates::cancel(cancel, name, job);
                jobs.iter().map(cancel).collect()
            }
        }
    }
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}
