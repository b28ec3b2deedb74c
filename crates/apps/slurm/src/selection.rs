//! Parses and applies the job filters of the emulated Slurm commands, such as IDs, names, users and
//! states.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use anyhow::{Context as _, Result, ensure};
use muster_session::Client;

use crate::allocation::Allocation;
use crate::listing::{JobWithState, State, list_from, list_unfinished};
use crate::records;
use crate::values::parse_array;

/// A job ID: `12` (a job, or all elements of an array), `12_3` or `12_[1-4]` (array elements by
/// index), or `12.batch` (a step).
#[derive(Clone, Debug)]
pub struct JobSelector {
    pub number: u64,
    indexes: Option<BTreeSet<u32>>,
    pub step: Option<String>,
}

/// Job selectors, grouped by job number.
#[derive(Debug, Default)]
pub struct JobIds(BTreeMap<u64, Vec<JobSelector>>);

/// A command's job filters. An empty list matches all jobs.
#[derive(Debug, Default)]
pub struct JobSelection {
    pub ids: JobIds,
    pub names: Vec<String>,
    pub users: Vec<String>,
    pub partitions: Vec<String>,
    pub accounts: Vec<String>,
    pub states: Vec<String>,
}

impl FromStr for JobSelector {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<JobSelector> {
        let (job, step) =
            text.split_once('.').map_or((text, None), |(job, step)| (job, Some(step.to_owned())));
        let (number, indexes) = job.split_once('_').unwrap_or((job, "*"));
        let indexes =
            (indexes != "*").then(|| parse_array(indexes.trim_matches(['[', ']']))).transpose()?;
        Ok(JobSelector {
            number: number.parse()?,
            indexes: indexes.map(|array| array.indexes),
            step,
        })
    }
}

impl JobIds {
    /// Parses arguments that are comma-separated lists of job IDs.
    pub fn parse(arguments: &[impl AsRef<str>]) -> Result<JobIds> {
        let mut ids = JobIds::default();
        for argument in arguments {
            // Do not split at the commas inside brackets, as in `12_[1,3]`.
            let mut is_in_brackets = false;
            let parts = argument.as_ref().split(|letter| {
                is_in_brackets = letter == '[' || is_in_brackets && letter != ']';
                letter == ',' && !is_in_brackets
            });
            for part in parts.filter(|part| !part.is_empty()) {
                let id: JobSelector =
                    part.parse().ok().with_context(|| format!("Invalid job id {part}"))?;
                ids.0.entry(id.number).or_default().push(id);
            }
        }
        ensure!(arguments.is_empty() || !ids.is_empty(), "Invalid job id: it is empty");
        Ok(ids)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the selected job numbers in ascending order.
    pub fn numbers(&self) -> impl Iterator<Item = u64> {
        self.0.keys().copied()
    }

    /// Returns the selectors that match `job`. An array element can be selected through its array
    /// (`12` or `12_3`), or by its own job number.
    pub fn selectors_for(&self, job: &Allocation) -> impl Iterator<Item = &JobSelector> {
        let index = job.element.map(|element| element.index);
        let by_array = self.0.get(&job.array_number()).into_iter().flatten();
        let by_array = by_array.filter(move |id| {
            id.indexes
                .as_ref()
                .is_none_or(|selected| index.is_some_and(|index| selected.contains(&index)))
        });
        let by_job_number = self.0.get(&job.number).filter(|_| job.number != job.array_number());
        by_array.chain(by_job_number.into_iter().flatten().filter(|id| id.indexes.is_none()))
    }
}

impl JobSelection {
    /// Fetches the jobs that `ids` selects. Without IDs, fetches at least all jobs in the requested
    /// `states`. The caller applies the other filters with `allows`.
    pub async fn candidates(&self, client: &Client) -> Result<Vec<JobWithState>> {
        let is_unfinished =
            |name: &String| ["PENDING", "PD", "RUNNING", "R"].contains(&name.as_str());
        let Some(first) = self.ids.numbers().next() else {
            return if !self.states.is_empty() && self.states.iter().all(is_unfinished) {
                list_unfinished(client).await
            } else {
                list_from(client, 1).await
            };
        };
        records::check_not_lost(client, self.ids.numbers()).await?;
        let mut jobs = list_from(client, first).await?;
        jobs.retain(|job| self.ids.selectors_for(&job.allocation).next().is_some());
        Ok(jobs)
    }

    /// Returns whether a job passes all filters other than `ids`.
    pub fn allows(&self, entry: &JobWithState) -> bool {
        let passes = |list: &[String], values: &[&str]| {
            list.is_empty() || list.iter().any(|item| values.contains(&item.as_str()))
        };
        let job = entry.job();
        let State(state, abbreviation) = entry.state();
        passes(&self.names, &[&job.name])
            && passes(&self.users, &[&job.user, &job.uid.to_string()])
            && passes(&self.partitions, &job.label("partition").split(',').collect::<Vec<_>>())
            && passes(&self.accounts, &[job.label("account")])
            && passes(&self.states, &[state, abbreviation, "ALL"])
    }
}

/// Returns `states`, or the states of unfinished jobs if `states` is empty.
pub fn or_unfinished_states(states: Vec<String>) -> Vec<String> {
    if states.is_empty() { vec!["PD".to_owned(), "R".to_owned()] } else { states }
}

/// Parses a job state. A state that Muster never uses, such as `STAGE_OUT`, is accepted but matches
/// no job.
pub fn parse_state(text: &str) -> Result<String> {
    ensure!(
        !text.is_empty()
            && text.chars().all(|letter| letter.is_ascii_alphabetic() || letter == '_'),
        "Invalid job state specified"
    );
    Ok(text.to_uppercase())
}
