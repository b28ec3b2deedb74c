//! Turns `--dependency` into the tasks for which a job waits.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail, ensure};
use muster_frontend::{Client, to_ranges};
use muster_proto::TaskId;
use muster_proto::limits::FILES_PER_TASK_MAX;
use muster_proto::task::{Dependency, DependencyKind, ThinVec};

use crate::job::{Element, SbatchJob};
use crate::listing::{JobWithState, list_open};
use crate::selection::{JobIds, JobSelection};

/// What the jobs of one `sbatch` wait for.
#[derive(Debug, Default)]
pub struct Dependencies {
    of_all: Vec<Dependency>,
    by_index: BTreeMap<u32, Vec<Dependency>>,
}

impl Dependencies {
    /// Parses a dependency list such as `afterok:1:2,afterany:3`, and looks up its jobs.
    pub async fn find(client: &Client, text: &str, job: &SbatchJob) -> Result<Dependencies> {
        ensure!(
            !text.contains('?'),
            "--dependency: Muster does not support alternatives with `?`"
        );
        let (mut found, mut word) = (Dependencies::default(), "afterany");
        for part in text.split(',').filter(|part| !part.is_empty()) {
            if part == "singleton" {
                let mut others = list_open(client).await?;
                others.retain(|other| {
                    other.is_open() && (&other.job().name, other.job().uid) == (&job.name, job.uid)
                });
                found.of_all.extend(on(&others, &DependencyKind::Ended));
                continue;
            }
            // A bare job ID inherits the previous dependency type.
            let ids;
            (word, ids) = part.split_once(':').unwrap_or((word, part));
            let kind = match word {
                "afterok" | "aftercorr" => DependencyKind::Succeeded,
                "afternotok" => DependencyKind::Failed,
                "afterany" => DependencyKind::Ended,
                _ => bail!(
                    "--dependency: Muster does not support {word}, only afterok, afternotok, \
                     afterany, aftercorr and singleton"
                ),
            };
            let (own, shared): (Vec<_>, Vec<_>) = named(client, ids)
                .await?
                .into_iter()
                .partition(|other| word == "aftercorr" && other.allocation.element.is_some());
            found.of_all.extend(on(&shared, &kind));
            for other in own {
                let index = other.allocation.element.map_or(0, |element| element.index);
                found
                    .by_index
                    .entry(index)
                    .or_default()
                    .extend(on(&[other], &kind));
            }
        }
        Ok(found)
    }

    /// Returns the dependencies of one job or array element.
    pub fn of_element(&self, element: Option<Element>) -> Result<ThinVec<Dependency>> {
        let indexes = element.map_or(0..=u32::MAX, |element| element.index..=element.index);
        let all = self
            .of_all
            .iter()
            .chain(self.by_index.range(indexes).flat_map(|(_, own)| own));
        let all: ThinVec<Dependency> = all.cloned().collect();
        ensure!(
            all.len() <= FILES_PER_TASK_MAX,
            "a job can have at most {FILES_PER_TASK_MAX} dependencies"
        );
        Ok(all)
    }
}

async fn named(client: &Client, ids: &str) -> Result<Vec<JobWithState>> {
    let selection = JobSelection {
        ids: JobIds::parse(&[ids.replace(':', ",")])?,
        ..JobSelection::default()
    };
    let jobs = selection.candidates(client).await?;
    let known: BTreeSet<u64> = jobs
        .iter()
        .flat_map(|job| [job.allocation.number, job.allocation.array_number()])
        .collect();
    match selection
        .ids
        .numbers()
        .find(|number| !known.contains(number))
    {
        Some(unknown) => bail!("Job dependency problem: there is no job {unknown}"),
        None => Ok(jobs),
    }
}

fn on(jobs: &[JobWithState], kind: &DependencyKind) -> Vec<Dependency> {
    let tasks: BTreeSet<TaskId> = jobs.iter().map(|job| job.record.task).collect();
    to_ranges(tasks)
        .into_iter()
        .map(|(first, last)| Dependency {
            first,
            last,
            kind: kind.clone(),
        })
        .collect()
}
