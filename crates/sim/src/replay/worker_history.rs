//! Maps the workers that joined and left one site in a real run to simulated workers.
//!
//! Simulated workers never leave, so that the scenario still finishes if the user's edits make it
//! take longer. To avoid overstating the site's size, a real worker that leaves and another that
//! joins later are represented by the same simulated worker.

use std::collections::BTreeMap;

use muster_proto::{Resources, Span};

/// The number of workers of each shape (cores, memory and GPUs).
pub(super) type WorkerCounts = BTreeMap<Resources, u32>;

/// The simulated workers of one site.
#[derive(Debug, Default)]
pub(super) struct WorkerHistory {
    /// The arrival time and the shape of each simulated worker.
    workers: Vec<(Span, Resources)>,
    /// The simulated workers (indices into `workers`) whose real worker is connected, keyed by the
    /// real worker's shape.
    connected: BTreeMap<Resources, Vec<usize>>,
    /// The simulated workers whose real worker has left. They are reused for new arrivals.
    vacant: BTreeMap<Resources, Vec<usize>>,
    /// Whether a simulated worker stands for real workers of different shapes.
    pub has_merged_shapes: bool,
}

impl WorkerHistory {
    /// Records that the workers behind one connection changed from `before` to `after`.
    pub fn change(&mut self, at: Span, before: &WorkerCounts, after: &WorkerCounts) {
        for (shape, count) in before {
            // Once for each worker that has left.
            for _ in after.get(shape).copied().unwrap_or(0)..*count {
                if let Some(worker) = pop_worker(&mut self.connected, shape) {
                    self.vacant.entry(*shape).or_default().push(worker);
                }
            }
        }
        for (shape, count) in after {
            // Once for each worker that has joined.
            for _ in before.get(shape).copied().unwrap_or(0)..*count {
                self.connect(at, *shape);
            }
        }
    }

    /// Returns the arrival times of the workers of each shape, earliest first.
    pub fn arrivals(&self) -> BTreeMap<Resources, Vec<Span>> {
        let mut arrivals: BTreeMap<Resources, Vec<Span>> = BTreeMap::new();
        for (at, shape) in &self.workers {
            arrivals.entry(*shape).or_default().push(*at);
        }
        arrivals
    }

    /// Maps a new real worker to the vacant simulated worker of the nearest shape, which is
    /// enlarged if needed. Adds a simulated worker if none is vacant.
    fn connect(&mut self, at: Span, shape: Resources) {
        let nearest = self.vacant.range(shape..).next().or(self.vacant.last_key_value());
        let nearest = nearest.map(|(shape, _)| *shape);
        let worker =
            nearest.and_then(|shape| pop_worker(&mut self.vacant, &shape)).unwrap_or_else(|| {
                self.workers.push((at, shape));
                self.workers.len() - 1
            });
        let (_, simulated_shape) = &mut self.workers[worker];
        self.has_merged_shapes |= *simulated_shape != shape;
        *simulated_shape = simulated_shape.max_each(&shape);
        self.connected.entry(shape).or_default().push(worker);
    }
}

fn pop_worker(workers: &mut BTreeMap<Resources, Vec<usize>>, shape: &Resources) -> Option<usize> {
    let same_shape = workers.get_mut(shape)?;
    let worker = same_shape.pop();
    if same_shape.is_empty() {
        workers.remove(shape);
    }
    worker
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replacement_adds_no_worker() {
        let [small, large] = [1, 4].map(Resources::cores);
        // Two small workers join at time 0, one leaves at time 1, and two large ones join at time
        // 2. The first large worker reuses the vacant simulated worker, so it counts as present
        // since time 0.
        let states = [vec![], vec![(small, 2)], vec![(small, 1)], vec![(small, 1), (large, 2)]]
            .map(WorkerCounts::from_iter);
        let mut history = WorkerHistory::default();

        for (at, pair) in (0..).zip(states.windows(2)) {
            history.change(Span(at), &pair[0], &pair[1]);
        }

        assert_eq!(
            history.arrivals(),
            [(small, vec![Span(0)]), (large, vec![Span(0), Span(2)])].into()
        );
        assert!(history.has_merged_shapes);
    }
}
