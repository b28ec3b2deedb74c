//! Predicts a workflow's duration, using the same schedule as a real run.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::{Collection, Graph, Makeflow, Schedule};

/// Predicts a workflow's duration from the run times of its rules.
#[derive(Debug)]
pub struct Forecast<'a> {
    makeflow: &'a Makeflow,
    graph: &'a Graph,
    /// The run time of each rule in microseconds.
    run_times: &'a [u64],
}

impl<'a> Forecast<'a> {
    /// Creates a forecast. `run_times` holds each rule's run time in microseconds.
    pub fn new(makeflow: &'a Makeflow, graph: &'a Graph, run_times: &'a [u64]) -> Forecast<'a> {
        Forecast { makeflow, graph, run_times }
    }

    /// Returns the workflow's duration in microseconds if up to `jobs` rules run concurrently.
    pub fn duration_us(&self, jobs: usize) -> u64 {
        let none_complete = vec![false; self.run_times.len()];
        let mut schedule =
            Schedule::new(self.makeflow, self.graph, &none_complete, Collection::None);
        // `running` is a min-heap of (finish time, rule).
        let mut running = BinaryHeap::new();
        let mut now = 0;
        loop {
            while running.len() < jobs.max(1) {
                let Some(rule) = schedule.ready().next() else {
                    break;
                };
                schedule.start(rule);
                running.push(Reverse((now + self.run_times[rule as usize], rule)));
            }
            let Some(Reverse((end, rule))) = running.pop() else {
                return now;
            };
            now = end;
            schedule.succeed(self.makeflow, self.graph, rule);
        }
    }

    /// Returns the rules on the critical path, and the path's duration.
    pub fn critical_path(&self) -> (Vec<u32>, u64) {
        let mut finish_times = vec![0; self.run_times.len()];
        for rule in self.graph.order() {
            let needed = self.graph.predecessors[rule as usize].iter();
            let start = needed.map(|needed| finish_times[*needed as usize]).max();
            finish_times[rule as usize] = start.unwrap_or(0) + self.run_times[rule as usize];
        }
        let last_to_finish = |rules: &mut dyn Iterator<Item = u32>| {
            rules.max_by_key(|rule| finish_times[*rule as usize])
        };
        let numbers = 0..u32::try_from(finish_times.len()).unwrap_or(u32::MAX);
        let mut path = Vec::new();
        let mut next = last_to_finish(&mut numbers.into_iter());
        while let Some(rule) = next {
            path.push(rule);
            next = last_to_finish(&mut self.graph.predecessors[rule as usize].iter().copied());
        }
        path.reverse();
        (path, finish_times.into_iter().max().unwrap_or(0))
    }

    /// Returns the lowest concurrency at which the workflow takes at most 5% longer than its
    /// critical path.
    pub fn best_jobs(&self) -> usize {
        let (_, critical_duration) = self.critical_path();
        let is_enough = |jobs| self.duration_us(jobs) <= critical_duration + critical_duration / 20;
        // Double the concurrency until it is enough, and then bisect.
        let mut low = 0;
        let mut high = 1;
        while high < self.run_times.len() && !is_enough(high) {
            (low, high) = (high, high * 2);
        }
        while low + 1 < high {
            let middle = low.midpoint(high);
            if is_enough(middle) {
                high = middle;
            } else {
                low = middle;
            }
        }
        high
    }
}
