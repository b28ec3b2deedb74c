//! Supports batch systems that Muster does not know. The user supplies three shell commands that
//! submit, list and cancel jobs, with placeholders such as `{script}` and `{id}`.
//!
//! The output format of these commands is unknown, so parsing is heuristic.

use std::collections::BTreeMap;

use muster_proto::text::shell::quote;
use muster_proto::wire::JobEndCause;
use serde::{Deserialize, Serialize};

use super::JobShape;
use super::end_causes::{OUTPUT_PHRASES, find};
use super::handler::{Delivery, Handler};
use super::{CommandLine, JobSubmission, ListCommand};
use crate::{Definition, Job, JobFiles, JobId, ListedJob, ListedState};

/// The user's commands, and how to read their output.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandSettings {
    /// Submits `{script}` and prints the job id.
    pub submit: String,
    /// Prints one line per job, containing its name or id.
    pub list: String,
    /// Cancels the job `{id}`.
    pub cancel: String,
    /// Prints the output of the job `{id}`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logs: Option<String>,
    /// The words of the listing that give a job's state.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub states: BTreeMap<String, ListedState>,
    /// Whether jobs have a relocatable directory, which `submit` gets as `{directory}`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_relocatable: bool,
}

impl Handler for CommandSettings {
    fn name(&self) -> &'static str {
        "command"
    }

    fn submit(&self, submission: &JobSubmission<'_>) -> Vec<CommandLine> {
        let minutes = submission.time_limit_minutes().unwrap_or(DEFAULT_MINUTES);
        let options: Vec<String> =
            submission.definition.options.iter().map(|option| quote(option)).collect();
        let mut values = vec![
            ("{name}", quote(&submission.files.name)),
            ("{script}", quote(&submission.path("script"))),
            ("{output}", quote(&submission.path("output"))),
            ("{cores}", submission.cores().to_string()),
            ("{gpus}", submission.job.shape.gpus.to_string()),
            ("{memory}", submission.memory_mib().unwrap_or_default().to_string()),
            ("{minutes}", minutes.to_string()),
            ("{seconds}", (minutes * 60).to_string()),
            ("{options}", options.join(" ")),
        ];
        let directory = || ("{directory}", quote(&submission.files.directory));
        values.extend(self.is_relocatable.then(directory));
        vec![shell(&expand_template(&self.submit, &values))]
    }

    fn delivery(&self) -> Delivery {
        if self.is_relocatable { Delivery::Directory } else { Delivery::Shared }
    }

    /// A copy of the directory may have lost the executable's mode.
    fn script_start(&self, _definition: &Definition, _files: &JobFiles) -> String {
        let lines = "cd \"$(dirname \"$0\")\" && { [ -x muster ] || chmod +x muster; } || exit 1\n";
        if self.is_relocatable { lines.to_owned() } else { String::new() }
    }

    /// Guesses the job id: the first word that contains a digit, as in `123.head`, `Submitted batch
    /// job 123` or `Job <123> is submitted`. Prefers a line with a single word, and then a line
    /// that contains the word "job".
    fn job_id(&self, stdout: &str) -> Option<JobId> {
        let is_one_word = stdout.split_whitespace().count() == 1;
        // Also accept Flux ids such as `ƒAbC`, which may have no digit.
        let may_be_id = |text: &&str| {
            is_one_word
                || text.starts_with('ƒ')
                || text.contains(|letter: char| letter.is_ascii_digit())
        };
        let rank = |line: &&str| {
            let is_about_job = line.to_lowercase().split_whitespace().any(|word| word == "job");
            (line.split_whitespace().count() > 1, !is_about_job)
        };
        let line = stdout.trim().lines().filter(may_be_id).min_by_key(rank)?;
        let word = line.split_whitespace().find(may_be_id)?;
        let id = word.trim_matches(|letter: char| letter.is_ascii_punctuation());
        Some(id.to_owned().into())
    }

    fn list(
        &self,
        _definition: &Definition,
        _jobs: &BTreeMap<u64, Job>,
        _user: u32,
    ) -> Vec<ListCommand> {
        vec![shell(&self.list).into()]
    }

    /// A job is present if its name or id appears as a word in the output.
    fn listed(
        &self,
        definition: &Definition,
        jobs: &BTreeMap<u64, Job>,
        stdout: &str,
    ) -> Result<Vec<ListedJob>, String> {
        let is_separator = |c: char| c.is_whitespace() || ",;|<>\"'()[]".contains(c);
        // Each word of the output, with the line that contains it.
        let words: Vec<(&str, &str)> = stdout
            .lines()
            .flat_map(|line| line.split(is_separator).map(move |word| (word, line)))
            .collect();
        let lines_with = |id: &str| {
            // Compare only the part before the first dot, because PBS's `qstat` truncates ids such
            // as `123.head.example.org`.
            let short = id.split('.').next().unwrap_or(id);
            let lines = words.iter().filter(move |(word, _)| word.split('.').next() == Some(short));
            Vec::from_iter(lines.map(|(_, line)| *line))
        };
        let by_name = words.iter().filter_map(|(word, line)| {
            let number = definition.job_number(word)?;
            // `job_id` only guessed the stored id. Drop the id if the output shows it on other
            // lines but not next to this job's name, because it then belongs to another job.
            let belongs_to_other_job = |id: &String| {
                let lines = lines_with(id);
                !lines.is_empty() && !lines.contains(line)
            };
            let id = jobs
                .get(&number)
                .and_then(|job| job.id.clone())
                .filter(|id| !belongs_to_other_job(id));
            // If the id is unknown, use the name in its place so that the job can be cancelled.
            Some((number, id.unwrap_or_else(|| (*word).to_owned()), *line))
        });
        // Some list commands print no names, so also match jobs by id. Skip a job whose line in the
        // previous listing (saved in `job.reason`) had its name: this command does print names, so
        // a line with only the id must be about another job.
        let was_listed_without_name =
            |(number, job): &(&u64, &Job)| !job.reason.contains(&definition.job_name(**number));
        let by_id = jobs.iter().filter(was_listed_without_name).filter_map(|(number, job)| {
            let id = job.id.as_deref()?;
            Some((*number, id.to_owned(), *lines_with(id).first()?))
        });
        let found: BTreeMap<u64, (String, &str)> =
            by_id.chain(by_name).map(|(number, id, line)| (number, (id, line))).collect();
        let job = |(number, (id, line)): (u64, (String, &str))| ListedJob {
            granted: None,
            name: definition.job_name(number),
            id,
            cluster: None,
            state: (line.split(is_separator).find_map(|word| self.states.get(word)))
                .map_or(ListedState::Present, |state| *state),
            reason: line.trim().to_owned(),
        };
        Ok(found.into_iter().map(job).collect())
    }

    fn cancel(
        &self,
        _definition: &Definition,
        jobs: &[(String, &Job)],
        _at_once: bool,
    ) -> Vec<CommandLine> {
        jobs.iter().map(|(name, job)| command_for_job(&self.cancel, name, job)).collect()
    }

    fn output(&self, _definition: &Definition, name: &str, job: &Job) -> Option<CommandLine> {
        Some(command_for_job(self.logs.as_ref().filter(|_| job.id.is_some())?, name, job))
    }

    fn accounting(&self, definition: &Definition, job: &Job) -> Option<CommandLine> {
        self.output(definition, job.listed_name.as_ref()?, job)
    }

    fn accounted_end_cause(&self, stdout: &str) -> Option<JobEndCause> {
        find(stdout, OUTPUT_PHRASES)
    }

    /// The pool can choose the GPUs or the time limit only if the submit template has a placeholder
    /// for them.
    fn job_shape(&self, _definition: &Definition) -> JobShape {
        let submit = &self.submit;
        JobShape {
            fixes_gpus: !submit.contains("{gpus}"),
            fixes_time: !submit.contains("{minutes}") && !submit.contains("{seconds}"),
            ..JobShape::default()
        }
    }

    fn list_interval_ms(&self) -> u64 {
        30_000
    }

    fn listed_end_cause(&self, job: &Job) -> Option<JobEndCause> {
        find(&job.reason, OUTPUT_PHRASES)
    }
}

/// Wraps a user's command in `sh -c`.
fn shell(command: &str) -> CommandLine {
    CommandLine::new(["sh", "-c", command])
}

fn command_for_job(template: &str, name: &str, job: &Job) -> CommandLine {
    let id = job.id.clone().unwrap_or_default();
    shell(&expand_template(template, &[("{id}", quote(&id)), ("{name}", quote(name))]))
}

fn expand_template(template: &str, values: &[(&str, String)]) -> String {
    let mut rest = template;
    let mut filled = String::new();
    // Substitute in a single pass, so that braces inside a value are not expanded.
    while let Some(index) = rest.find('{') {
        filled += &rest[..index];
        rest = &rest[index..];
        let placeholder = values.iter().find(|(name, _)| rest.starts_with(name));
        let (consumed, value) = placeholder.map_or((1, "{"), |(name, value)| (name.len(), value));
        filled += value;
        rest = &rest[consumed..];
    }
    filled + rest
}

/// The time limit substituted into templates when the job has none.
const DEFAULT_MINUTES: u64 = 24 * 60;
