//! The paginated list of all workers below a master, as shown by `muster workers`.

use serde::{Deserialize, Serialize};

use super::bounds::{Bounded, is_line};
use crate::ids::TaskId;
use crate::limits::{
    ACTIVE_TASKS_MAX, BATCH_MAX, HOST_BYTES_MAX, NAME_BYTES_MAX, NOTES_MAX, WORKER_PAGE_BYTES_MAX,
};
use crate::peer::is_name;
use crate::phase::Phase;
use crate::reason::{Note, Sentence};
use crate::resources::Resources;
use crate::time::Span;

/// One page of the worker list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerPage {
    /// The workers on this page, sorted by key.
    pub workers: Vec<WorkerInfo>,
    /// Whether the list was cut here, and continues on the next page.
    pub is_cut: bool,
    /// Tasks that a foreman is staging, or has leased to a worker or foreman that is now
    /// disconnected. Only set on the first page.
    pub tasks_at_sites: Vec<(TaskId, Phase)>,
    /// Notes about sites whose workers could not be listed.
    pub notes: Vec<Sentence<Note>>,
}

/// Identifies a worker in a federation.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WorkerKey {
    /// The site that the worker belongs to.
    pub site: String,
    /// The worker's name within its site.
    pub name: String,
    /// The name of the worker's foreman; empty if the worker is linked directly to the master.
    pub foreman: String,
}

/// A connected worker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerInfo {
    /// Identifies the worker, and orders the list.
    pub key: WorkerKey,
    /// The host on which the worker runs.
    pub host: String,
    /// The id of the worker's batch job; empty if it has none.
    pub batch_job: String,
    /// The worker's total resources.
    pub shape: Resources,
    /// The resources in use by tasks of any project.
    pub used: Resources,
    /// The time until the worker reaches its time limit, if it has one.
    pub time_left: Option<Span>,
    /// The requesting master's tasks that are running or being staged on the worker.
    pub tasks: Vec<WorkerTask>,
    /// The number of running tasks from other projects.
    pub other_tasks: u32,
    /// Whether the worker is shutting down and accepts no more tasks.
    pub is_draining: bool,
    /// The worker's release; empty until its first report.
    pub release: String,
}

/// A task at a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerTask {
    /// The task's id at the requesting master.
    pub task: TaskId,
    /// The time since the task started; `None` while its inputs are being staged.
    pub run_time: Option<Span>,
}

impl WorkerInfo {
    /// Returns the requesting master's tasks that are running on this worker.
    pub fn running(&self) -> impl Iterator<Item = &WorkerTask> {
        self.tasks.iter().filter(|task| task.run_time.is_some())
    }

    /// Returns an upper bound on the encoded size in bytes.
    fn weight(&self) -> usize {
        let key = &self.key;
        let texts =
            [&key.site, &key.name, &key.foreman, &self.host, &self.batch_job, &self.release];
        texts.map(String::len).iter().sum::<usize>() + 128 + 24 * self.tasks.len()
    }
}

impl WorkerPage {
    /// Builds a page from as many `workers` as fit. They must be sorted by key.
    pub fn of(workers: impl IntoIterator<Item = WorkerInfo>) -> WorkerPage {
        let mut page = WorkerPage::default();
        let mut bytes = 0;
        for worker in workers {
            page.is_cut = bytes > WORKER_PAGE_BYTES_MAX;
            if page.is_cut {
                break;
            }
            bytes += worker.weight();
            page.workers.push(worker);
        }
        page
    }

    /// Merges the pages of several sites.
    ///
    /// If one site's page is cut after worker `w5`, the merged page must end at `w5` too.
    /// Otherwise the next page would start too late, and miss that site's `w6`.
    pub fn merge(pages: Vec<WorkerPage>) -> WorkerPage {
        let cut_pages = pages.iter().filter(|page| page.is_cut);
        let end = cut_pages.filter_map(|page| Some(page.workers.last()?.key.clone())).min();
        let mut workers = Vec::new();
        let mut tasks_at_sites = Vec::new();
        let mut notes = Vec::new();
        for page in pages {
            workers.extend(page.workers);
            tasks_at_sites.extend(page.tasks_at_sites);
            notes.extend(page.notes);
        }
        workers.retain(|worker| end.as_ref().is_none_or(|end| worker.key <= *end));
        workers.sort_by(|a, b| a.key.cmp(&b.key));
        tasks_at_sites.truncate(4 * BATCH_MAX);
        notes.truncate(NOTES_MAX);
        let mut page = WorkerPage::of(workers);
        page.is_cut |= end.is_some();
        page.notes = notes.into_iter().map(Sentence::cut).collect();
        page.tasks_at_sites = tasks_at_sites;
        page
    }

    /// Whether a received page is within the protocol's limits.
    pub(super) fn is_within_limits(&self) -> bool {
        let is_within = |worker: &WorkerInfo| {
            let key = &worker.key;
            is_name(&key.site)
                && is_name(&key.name)
                && is_line(&key.foreman, NAME_BYTES_MAX)
                && is_line(&worker.host, HOST_BYTES_MAX)
                && is_line(&worker.batch_job, NAME_BYTES_MAX)
                && is_line(&worker.release, NAME_BYTES_MAX)
                && worker.tasks.len() <= ACTIVE_TASKS_MAX
        };
        self.workers.iter().all(is_within) && self.notes.iter().all(Bounded::within)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_pages_list_each_worker_of_many_sites_once_and_in_order() {
        let worker = |number: usize| WorkerInfo {
            key: WorkerKey {
                site: "campus".to_owned(),
                name: format!("w{number:05}"),
                // Spread the workers unevenly: f0 gets worker 0, f1 gets 1 to 3, f2 gets 4 to 8, f0
                // gets 9 to 15, and so on.
                foreman: format!("f{}", number.isqrt() % 3),
            },
            ..WorkerInfo::default()
        };
        let all: Vec<WorkerInfo> = (0..12_000).map(worker).collect();
        let mut listed: Vec<WorkerInfo> = Vec::new();

        loop {
            let after = listed.last().map(|last| last.key.clone());
            let pages = ["f0", "f1", "f2"].map(|foreman| {
                let foreman_workers = all.iter().filter(|info| info.key.foreman == foreman);
                WorkerPage::of(
                    foreman_workers.filter(|info| Some(&info.key) > after.as_ref()).cloned(),
                )
            });
            let page = WorkerPage::merge(pages.into());
            assert!(page.workers.len() < all.len() / 4);
            listed.extend(page.workers);
            if !page.is_cut {
                break;
            }
        }

        assert_eq!(listed, all);
    }
}
