//! Translates `sbatch --dependency` into dependencies between Muster tasks.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail, ensure};
use muster_proto::TaskId;
use muster_proto::limits::FILES_PER_TASK_MAX;
use muster_proto::task::{Dependency, DependencyKind, ThinVec};
use muster_session::{Client, to_ranges};

use crate::job::{Element, SbatchJob};
use crate::listing::{JobWithState, list_unfinished};
use crate::selection::{JobIds, JobSelection};

/// The dependencies of one `sbatch` call. Most are common to all its jobs. Those of type
/// `aftercorr` are kept by array index, because element 3 only waits for element 3 of the other
/// array.
#[derive(Debug, Default)]
pub struct Dependencies {
    common: Vec<Dependency>,
    by_index: BTreeMap<u32, Vec<Dependency>>,
}

impl Dependencies {
    /// Parses a dependency list such as `afterok:1:2,afterany:3`, and looks up its jobs.
    pub async fn find(client: &Client, text: &str, job: &SbatchJob) -> Result<Dependencies> {
        ensure!(!text.contains('?'), "--dependency: Muster does not support alternatives with `?`");
        let mut dependencies = Dependencies::default();
        let mut type_name = "afterany";
        for part in text.split(',').filter(|part| !part.is_empty()) {
            // `singleton` waits for the user's unfinished jobs that have the same name.
            if part == "singleton" {
                let mut same_name_jobs = list_unfinished(client).await?;
                same_name_jobs.retain(|predecessor| {
                    predecessor.is_open()
                        && (&predecessor.job().name, predecessor.job().uid) == (&job.name, job.uid)
                });
                dependencies
                    .common
                    .extend(dependencies_on(&same_name_jobs, &DependencyKind::Ended));
                continue;
            }
            // A bare job ID inherits the previous type, so `afterok:1,2` means `afterok:1:2`.
            let ids;
            (type_name, ids) = part.split_once(':').unwrap_or((type_name, part));
            let kind = match type_name {
                "afterok" | "aftercorr" => DependencyKind::Succeeded,
                "afternotok" => DependencyKind::Failed,
                "afterany" => DependencyKind::Ended,
                _ => bail!(
                    "--dependency: Muster does not support {type_name}, only afterok, afternotok, \
                     afterany, aftercorr and singleton"
                ),
            };
            let (per_element, common): (Vec<_>, Vec<_>) =
                find_jobs(client, ids).await?.into_iter().partition(|predecessor| {
                    type_name == "aftercorr" && predecessor.allocation.element.is_some()
                });
            dependencies.common.extend(dependencies_on(&common, &kind));
            for predecessor in per_element {
                let index = predecessor.allocation.element.map_or(0, |element| element.index);
                dependencies
                    .by_index
                    .entry(index)
                    .or_default()
                    .extend(dependencies_on(&[predecessor], &kind));
            }
        }
        Ok(dependencies)
    }

    /// Returns the dependencies of one job or array element.
    pub fn of_element(&self, element: Option<Element>) -> Result<ThinVec<Dependency>> {
        // A job outside an array waits for every element of an `aftercorr` array.
        let indexes = element.map_or(0..=u32::MAX, |element| element.index..=element.index);
        let all = self
            .common
            .iter()
            .chain(self.by_index.range(indexes).flat_map(|(_, per_element)| per_element));
        let all: ThinVec<Dependency> = all.cloned().collect();
        ensure!(
            all.len() <= FILES_PER_TASK_MAX,
            "a job can have at most {FILES_PER_TASK_MAX} dependencies"
        );
        Ok(all)
    }
}

async fn find_jobs(client: &Client, ids: &str) -> Result<Vec<JobWithState>> {
    let selection =
        JobSelection { ids: JobIds::parse(&[ids.replace(':', ",")])?, ..JobSelection::default() };
    let jobs = selection.candidates(client).await?;
    let existing: BTreeSet<u64> = jobs
        .iter()
        .flat_map(|job| [job.allocation.number, job.allocation.array_number()])
        .collect();
    match selection.ids.numbers().find(|number| !existing.contains(number)) {
        Some(unknown) => bail!("Job dependency problem: there is no job {unknown}"),
        None => Ok(jobs),
    }
}

fn dependencies_on(jobs: &[JobWithState], kind: &DependencyKind) -> Vec<Dependency> {
    let tasks: BTreeSet<TaskId> = jobs.iter().map(|job| job.record.task).collect();
    to_ranges(tasks)
        .into_iter()
        .map(|(first, last)| Dependency { first, last, kind: kind.clone() })
        .collect()
}
