//! A list scheduler that shares no code with Muster.
//!
//! The scheduler sees all workers at once, knows no run times in advance, and transfers no files.
//! After each event, it goes through the waiting tasks in order. A task starts on the smallest
//! worker with enough free resources. If no worker has enough, the task reserves one worker, which
//! later tasks may not use.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};

use super::workload::{PEOPLE, Size, Submit, Workload};

/// The order in which tasks are served.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Order {
    /// The order of service, as the manual describes it.
    Shared,
    /// The order of the submits.
    FirstCome,
}

struct Run {
    submit: usize,
    size: Size,
    worker: usize,
    end_s: u64,
}

/// Returns the time at which each task of each submit ends.
pub(super) fn schedule(workload: &Workload, order: Order) -> Vec<Vec<u64>> {
    let submits = &workload.submits;
    let workers = Vec::from_iter(
        workload
            .clusters
            .iter()
            .flat_map(|cluster| vec![cluster.size; cluster.workers]),
    );
    let mut ends = Vec::from_iter(submits.iter().map(|submit| vec![NEVER; submit.run_s.len()]));
    let mut events = BTreeSet::from_iter(submits.iter().map(|submit| submit.at_s));
    let mut runs: Vec<Run> = Vec::new();
    while let Some(now) = events.pop_first() {
        runs.retain(|run| run.end_s > now);
        let (mut free, mut cores) = (workers.clone(), vec![[0; PEOPLE]; workload.weights.len()]);
        for run in &runs {
            let submit = &submits[run.submit];
            occupy(&mut free[run.worker], run.size);
            cores[submit.project][submit.person] += submit.size[0];
        }
        let mut ready = Vec::from_iter(
            submits
                .iter()
                .zip(&ends)
                .map(|(submit, ends)| ready_tasks(now, submit, ends)),
        );
        let mut open = Vec::from_iter(0..workers.len());
        while let Some(number) = (0..submits.len())
            .filter(|number| !ready[*number].is_empty())
            .min_by_key(|number| {
                (order == Order::Shared).then(|| turn(workload, &submits[*number], &cores))
            })
        {
            let (submit, task) = (&submits[number], ready[number].pop_front().unwrap());
            let size = submit.size_of(task);
            let suitable = open
                .iter()
                .copied()
                .filter(|worker| fits(size, workers[*worker]));
            if let Some(worker) = suitable.clone().find(|worker| fits(size, free[*worker])) {
                let end_s = now + submit.run_s[task];
                occupy(&mut free[worker], size);
                runs.push(Run {
                    submit: number,
                    size,
                    worker,
                    end_s,
                });
                events.insert(end_s);
                ends[number][task] = end_s;
            } else if let Some(closed) = suitable.max_by_key(|worker| free[*worker][0]) {
                open.retain(|worker| *worker != closed);
            } else {
                ready[number].clear();
                continue;
            }
            cores[submit.project][submit.person] += submit.size[0];
        }
    }
    ends
}

/// Returns the place of a submit in the order of service, given the cores that each person uses.
fn turn(workload: &Workload, submit: &Submit, cores: &[[u64; PEOPLE]]) -> impl Ord + use<> {
    let fits_usual_worker = fits(submit.size, workload.clusters[0].size);
    let people = cores[submit.project];
    let weighted = 6 * people.iter().sum::<u64>() / workload.weights[submit.project];
    (
        fits_usual_worker,
        weighted,
        submit.project,
        Reverse(submit.priority),
        people[submit.person],
    )
}

fn ready_tasks(now: u64, submit: &Submit, ends: &[u64]) -> VecDeque<usize> {
    let ready_at = |task: usize| {
        task.checked_sub(submit.step_width)
            .map_or(submit.at_s, |before| ends[before])
    };
    (0..ends.len())
        .filter(|task| ends[*task] == NEVER && ready_at(*task) <= now)
        .collect()
}

fn fits(task: Size, room: Size) -> bool {
    task.iter().zip(room).all(|(needed, free)| *needed <= free)
}

fn occupy(room: &mut Size, task: Size) {
    room.iter_mut()
        .zip(task)
        .for_each(|(free, needed)| *free -= needed);
}

/// The end of a task that has not started.
const NEVER: u64 = u64::MAX;
