//! How to talk to batch systems: the commands to run, and what their answers mean.

mod gridengine;
mod hosts;
mod htcondor;
mod slurm;
mod templates;

use std::collections::BTreeMap;

use crate::{BatchSystem, Definition, Job, JobFiles, JobNumber, ListedJob};

/// A command to run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandLine {
    /// The program and its arguments.
    pub words: Vec<String>,
    /// What it reads.
    pub input: Input,
}

/// What a command reads from standard input.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Input {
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
            input: Input::Nothing,
        }
    }

    fn reading(self, input: Input) -> CommandLine {
        CommandLine { input, ..self }
    }
}

/// A job that is to be submitted.
#[derive(Clone, Copy, Debug)]
pub struct Submission<'a> {
    /// The pool's definition.
    pub definition: &'a Definition,
    /// The job.
    pub job: &'a Job,
    /// Its files.
    pub files: &'a JobFiles,
    /// Its script.
    pub script: &'a str,
    /// The text of the identity of its worker, for systems that have no shared directory.
    pub identity: &'a str,
    /// Hosts on which it is not to start.
    pub excluded: &'a [String],
}

impl Submission<'_> {
    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.files.directory)
    }

    /// The time limit in minutes, rounded up.
    fn minutes(&self) -> Option<u64> {
        let limit = self.definition.time_limit_ms;
        limit.map(|limit| limit.div_ceil(60_000))
    }

    fn cores(&self) -> u32 {
        (self.job.shape.cores_milli / 1_000).max(1)
    }

    fn memory_mib(&self) -> Option<u64> {
        Some(self.job.shape.memory_bytes.div_ceil(1 << 20)).filter(|memory| *memory > 0)
    }
}

impl BatchSystem {
    /// Returns how a job's host names the program and the identity, if it does not see the submitting host's files.
    pub fn own_files(&self, version: &str) -> Option<(String, String)> {
        match self {
            BatchSystem::HtCondor => Some(("./muster".to_owned(), "identity".to_owned())),
            BatchSystem::Ssh { .. } => {
                Some((format!("../muster-{version}"), "./identity".to_owned()))
            }
            BatchSystem::Slurm
            | BatchSystem::GridEngine
            | BatchSystem::Local
            | BatchSystem::Command { .. } => None,
        }
    }

    /// Returns further files that a submission needs, each with its name in the job's directory.
    pub fn more_files(&self, submission: &Submission<'_>) -> Vec<(&'static str, String)> {
        match self {
            BatchSystem::HtCondor => vec![("submit", htcondor::description(submission))],
            BatchSystem::Slurm
            | BatchSystem::GridEngine
            | BatchSystem::Ssh { .. }
            | BatchSystem::Local
            | BatchSystem::Command { .. } => Vec::new(),
        }
    }

    /// Returns a command that says whether a job would be taken, and submits none; none if the system has no such command.
    pub fn trial(&self, submission: &Submission<'_>) -> Option<CommandLine> {
        match self {
            BatchSystem::Slurm => Some(slurm::submit(submission, &["--test-only"])),
            BatchSystem::GridEngine => Some(gridengine::submit(submission, &["-w", "v"])),
            BatchSystem::HtCondor => Some(htcondor::submit(submission, &["-dry-run", "-"])),
            BatchSystem::Ssh { .. } => submission.job.host.as_deref().map(hosts::trial),
            BatchSystem::Local | BatchSystem::Command { .. } => None,
        }
    }

    /// Returns the command that prints the names of all hosts, if a job may only exclude those.
    pub fn nodes(&self) -> Option<CommandLine> {
        match self {
            BatchSystem::Slurm => Some(slurm::nodes()),
            BatchSystem::GridEngine
            | BatchSystem::HtCondor
            | BatchSystem::Ssh { .. }
            | BatchSystem::Local
            | BatchSystem::Command { .. } => None,
        }
    }

    /// Returns the commands that submit a job. The last one prints its number.
    pub fn submit(&self, submission: &Submission<'_>, version: &str) -> Vec<CommandLine> {
        match self {
            BatchSystem::Slurm => vec![slurm::submit(submission, &[])],
            BatchSystem::GridEngine => vec![gridengine::submit(submission, &[])],
            BatchSystem::HtCondor => vec![htcondor::submit(submission, &[])],
            BatchSystem::Ssh { .. } | BatchSystem::Local => hosts::submit(submission, version),
            BatchSystem::Command { submit, .. } => vec![templates::submit(submit, submission)],
        }
    }

    /// Reads the number of a job out of what the last command of [`BatchSystem::submit`] has printed.
    pub fn job_id(&self, printed: &str) -> Option<JobNumber> {
        match self {
            BatchSystem::Command { .. } => templates::job_id(printed),
            BatchSystem::Slurm
            | BatchSystem::GridEngine
            | BatchSystem::HtCondor
            | BatchSystem::Ssh { .. }
            | BatchSystem::Local => {
                // Slurm adds the name of the cluster, HTCondor the last job of the submission.
                let last = printed
                    .lines()
                    .map(str::trim)
                    .rfind(|line| !line.is_empty());
                let id = last?.split([';', ' ']).next()?;
                id.starts_with(|first: char| first.is_ascii_digit())
                    .then(|| id.to_owned())
            }
        }
    }

    /// Returns the commands that list the jobs of a pool, each with the host that it asks, if it asks one.
    pub fn list(&self, definition: &Definition, user: u32) -> Vec<(Option<String>, CommandLine)> {
        match self {
            BatchSystem::Slurm => vec![(None, slurm::list(user))],
            BatchSystem::GridEngine => vec![(None, gridengine::list())],
            BatchSystem::HtCondor => vec![(None, htcondor::list(definition))],
            BatchSystem::Ssh { .. } | BatchSystem::Local => hosts::list(definition),
            BatchSystem::Command { list, .. } => vec![(None, templates::shell(list))],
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
            BatchSystem::Ssh { .. } | BatchSystem::Local => hosts::listed(printed),
            BatchSystem::Command { .. } => Ok(templates::listed(definition, jobs, printed)),
        }
    }

    /// Returns the command that prints what a job has written, if that is not in the job's directory.
    pub fn output(&self, name: &str, job: &Job) -> Option<CommandLine> {
        let is_elsewhere = matches!(self, BatchSystem::Ssh { .. });
        let host = job.host.as_deref().filter(|_| is_elsewhere)?;
        Some(hosts::output(host, name))
    }

    /// Returns the commands that end jobs: politely, or at once.
    pub fn cancel(&self, jobs: &[(String, &Job)], at_once: bool) -> Vec<CommandLine> {
        let ids = jobs.iter().filter_map(|(_, job)| job.id.clone());
        match self {
            _ if jobs.is_empty() => Vec::new(),
            BatchSystem::Slurm => slurm::cancel(jobs, at_once),
            BatchSystem::GridEngine => {
                vec![CommandLine::new(["qdel".to_owned()].into_iter().chain(ids))]
            }
            BatchSystem::HtCondor => {
                let command = ["condor_rm".to_owned()];
                vec![CommandLine::new(command.into_iter().chain(ids))]
            }
            BatchSystem::Ssh { .. } | BatchSystem::Local => hosts::cancel(jobs, at_once),
            BatchSystem::Command { cancel, .. } => {
                let cancel = |(name, job): &(String, &Job)| templates::cancel(cancel, name, job);
                jobs.iter().map(cancel).collect()
            }
        }
    }
}

/// Whether a user's options have one of these.
fn has_option(options: &[String], names: &[&str]) -> bool {
    let is_one = |option: &String| {
        let name = option.split('=').next().unwrap_or_default();
        names.contains(&name)
    };
    options.iter().any(is_one)
}
