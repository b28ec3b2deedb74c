//! Other batch systems, by commands that their users write.

use std::collections::BTreeMap;

use muster_proto::text::shell::quote;

use super::{CommandLine, JobSubmission};
use crate::{Definition, Job, JobNumber, ListedJob, ListedState};

/// A command of the user, run by a shell.
pub(super) fn shell(command: &str) -> CommandLine {
    CommandLine::new(["sh", "-c", command])
}

pub(super) fn submit(template: &str, submission: &JobSubmission<'_>) -> CommandLine {
    let minutes = submission.minutes().unwrap_or(DEFAULT_MINUTES);
    let options: Vec<String> = submission
        .definition
        .options
        .iter()
        .map(|o| quote(o))
        .collect();
    let values = [
        ("{name}", quote(&submission.files.name)),
        ("{script}", quote(&submission.path("script"))),
        ("{output}", quote(&submission.path("output"))),
        ("{cores}", submission.cores().to_string()),
        ("{gpus}", submission.job.shape.gpus.to_string()),
        (
            "{memory}",
            submission.memory_mib().unwrap_or_default().to_string(),
        ),
        ("{minutes}", minutes.to_string()),
        ("{seconds}", (minutes * 60).to_string()),
        ("{options}", options.join(" ")),
    ];
    shell(&fill(template, &values))
}

pub(super) fn cancel(template: &str, name: &str, job: &Job) -> CommandLine {
    let id = job.id.clone().unwrap_or_default();
    shell(&fill(
        template,
        &[("{id}", quote(&id)), ("{name}", quote(name))],
    ))
}

fn fill(template: &str, values: &[(&str, String)]) -> String {
    let mut rest = template;
    let mut filled = String::new();
    // Braces in a value stay as they are.
    while let Some(at) = rest.find('{') {
        filled += &rest[..at];
        rest = &rest[at..];
        let known = values.iter().find(|(name, _)| rest.starts_with(name));
        let (taken, value) = known.map_or((1, "{"), |(name, value)| (name.len(), value));
        filled += value;
        rest = &rest[taken..];
    }
    filled + rest
}

/// The first word with a digit: `123.head`, `Submitted batch job 123`, `Job <123> is submitted`.
/// Among several lines, one that has only a number or speaks of a job comes first.
pub(super) fn job_id(printed: &str) -> Option<JobNumber> {
    let has_digit = |text: &&str| text.contains(|c: char| c.is_ascii_digit());
    let rank = |line: &&str| {
        let is_about_job = line.to_lowercase().split_whitespace().any(|it| it == "job");
        (line.split_whitespace().count() > 1, !is_about_job)
    };
    let line = printed.lines().filter(has_digit).min_by_key(rank)?;
    let word = line.split_whitespace().find(has_digit)?;
    let id = word.trim_matches(|c: char| !c.is_ascii_alphanumeric());
    Some(id.to_owned())
}

/// A job is there if a line has its name or its number as a word.
pub(super) fn listed(
    definition: &Definition,
    jobs: &BTreeMap<u64, Job>,
    printed: &str,
) -> Vec<ListedJob> {
    let is_end = |c: char| c.is_whitespace() || ",;|<>\"'()[]".contains(c);
    let words: Vec<(&str, &str)> = printed
        .lines()
        .flat_map(|line| line.split(is_end).map(move |word| (word, line)))
        .collect();
    let lines_with = |id: &str| {
        // `qstat` of PBS cuts `123.head.example.org`.
        let short = id.split('.').next().unwrap_or(id);
        let lines = words
            .iter()
            .filter(move |(word, _)| word.split('.').next() == Some(short));
        Vec::from_iter(lines.map(|(_, line)| *line))
    };
    let by_name = words.iter().filter_map(|(word, line)| {
        let number = definition.job_number(word)?;
        let is_of_other = |id: &String| {
            let lines = lines_with(id);
            !lines.is_empty() && !lines.contains(line)
        };
        let id = jobs
            .get(&number)
            .and_then(|job| job.id.clone())
            .filter(|id| !is_of_other(id));
        // Without a number it is cancelled by its name.
        Some((number, id.unwrap_or_else(|| (*word).to_owned()), *line))
    });
    // Once a list has shown the name of a job, its number alone is that of another job.
    let is_unnamed =
        |(number, job): &(&u64, &Job)| !job.reason.contains(&definition.job_name(**number));
    let by_id = jobs.iter().filter(is_unnamed).filter_map(|(number, job)| {
        let id = job.id.as_deref()?;
        Some((*number, id.to_owned(), *lines_with(id).first()?))
    });
    let found: BTreeMap<u64, (String, &str)> = by_id
        .chain(by_name)
        .map(|(number, id, line)| (number, (id, line)))
        .collect();
    let job = |(number, (id, line)): (u64, (String, &str))| ListedJob {
        name: definition.job_name(number),
        id,
        cluster: None,
        state: ListedState::Present,
        reason: line.trim().to_owned(),
    };
    found.into_iter().map(job).collect()
}

/// The time limit in templates if there is none.
const DEFAULT_MINUTES: u64 = 24 * 60;
