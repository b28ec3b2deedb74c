//! A simple list scheduler that serves as the reference in scheduling tests. It shares no code with
//! Muster.
//!
//! The scheduler sees all workers at once, knows no run times in advance, and transfers no files.
//! After each event, it goes through the waiting tasks in order. A task starts on the first worker
//! with enough free resources. Standard workers are listed before those with GPUs or much memory.
//! If no worker has enough, the task reserves one worker, which later tasks may not use.
//!
//! A `Size` is `[cores, megabytes of memory, GPUs]`, so index 0 always means cores.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};

use super::workload::{PEOPLE, Size, Submit, Workload};

/// The order in which tasks are served.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Order {
    /// Muster's documented order, with fair sharing between projects and people.
    Shared,
    /// Submission order.
    FirstCome,
}

struct RunningTask {
    submit: usize,
    size: Size,
    worker: usize,
    end_s: u64,
}

/// Returns the time at which each task of each submit ends.
pub(super) fn schedule(workload: &Workload, order: Order) -> Vec<Vec<u64>> {
    let submits = &workload.submits;
    let workers = Vec::from_iter(
        workload.clusters.iter().flat_map(|cluster| vec![cluster.size; cluster.workers]),
    );
    let mut ends =
        Vec::from_iter(submits.iter().map(|submit| vec![NEVER; submit.run_times_s.len()]));
    let mut event_times_s = BTreeSet::from_iter(submits.iter().map(|submit| submit.at_s));
    let mut running: Vec<RunningTask> = Vec::new();
    while let Some(now) = event_times_s.pop_first() {
        running.retain(|run| run.end_s > now);
        let mut free = workers.clone();
        let mut cores_in_use = vec![[0; PEOPLE]; workload.weights.len()];
        for run in &running {
            let submit = &submits[run.submit];
            occupy(&mut free[run.worker], run.size);
            cores_in_use[submit.project][submit.person] += submit.size[0];
        }
        let mut ready = Vec::from_iter(
            submits.iter().zip(&ends).map(|(submit, ends)| ready_tasks(now, submit, ends)),
        );
        let mut unreserved = Vec::from_iter(0..workers.len());
        // With `Order::FirstCome` all keys are `None`, so the earliest submit is chosen.
        while let Some(submit_index) = (0..submits.len())
            .filter(|submit_index| !ready[*submit_index].is_empty())
            .min_by_key(|submit_index| {
                (order == Order::Shared)
                    .then(|| service_order_key(workload, &submits[*submit_index], &cores_in_use))
            })
        {
            let submit = &submits[submit_index];
            let task = ready[submit_index].pop_front().unwrap();
            let size = submit.size_of(task);
            let suitable = unreserved.iter().copied().filter(|worker| fits(size, workers[*worker]));
            if let Some(worker) = suitable.clone().find(|worker| fits(size, free[*worker])) {
                let end_s = now + submit.run_times_s[task];
                occupy(&mut free[worker], size);
                running.push(RunningTask { submit: submit_index, size, worker, end_s });
                event_times_s.insert(end_s);
                ends[submit_index][task] = end_s;
            } else if let Some(reserved) = suitable.max_by_key(|worker| free[*worker][0]) {
                unreserved.retain(|worker| *worker != reserved);
            } else {
                // All suitable workers are reserved, so skip this submit until the next event.
                ready[submit_index].clear();
                continue;
            }
            // A reservation counts towards the fair share just as a started task does.
            cores_in_use[submit.project][submit.person] += submit.size[0];
        }
    }
    ends
}

/// Returns a submit's sort key for `Order::Shared`. `cores_in_use` is indexed by project, and then
/// by person.
///
/// Tasks that fit no standard worker (they need a GPU or much memory) come first. Ties go to the
/// project with the fewest cores in use for its weight, then to the highest priority, and then to
/// the person with the fewest cores in use.
fn service_order_key(
    workload: &Workload,
    submit: &Submit,
    cores_in_use: &[[u64; PEOPLE]],
) -> impl Ord + use<> {
    let fits_standard_worker = fits(submit.size, workload.clusters[0].size);
    let cores_by_person = cores_in_use[submit.project];
    // The weights are 1, 2 or 3, so the factor 6 keeps the division exact.
    let weighted_cores = 6 * cores_by_person.iter().sum::<u64>() / workload.weights[submit.project];
    (
        fits_standard_worker,
        weighted_cores,
        submit.project,
        Reverse(submit.priority),
        cores_by_person[submit.person],
    )
}

/// Returns the unstarted tasks that may start now. A submit is a pipeline with `stage_width` tasks
/// per stage. With 10 tasks per stage, task 13 waits for task 3.
fn ready_tasks(now: u64, submit: &Submit, ends: &[u64]) -> VecDeque<usize> {
    let ready_at = |task: usize| {
        task.checked_sub(submit.stage_width).map_or(submit.at_s, |before| ends[before])
    };
    (0..ends.len()).filter(|task| ends[*task] == NEVER && ready_at(*task) <= now).collect()
}

fn fits(task: Size, available: Size) -> bool {
    task.iter().zip(available).all(|(needed, free)| *needed <= free)
}

fn occupy(available: &mut Size, task: Size) {
    available.iter_mut().zip(task).for_each(|(free, needed)| *free -= needed);
}

/// Placeholder end time for a task that has not started.
const NEVER: u64 = u64::MAX;
