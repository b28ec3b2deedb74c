//! Checks that the attempts running on a worker never exceed its cores, memory, disk, GPUs or
//! counted resources.

use std::collections::BTreeMap;

use muster_proto::counted::Counted;
use muster_proto::fit::{Request, WHOLE_GPU};
use muster_proto::nodes::JobLayout;
use muster_proto::{AttemptId, Resources};

use crate::checkers::{ActorsByRole, Findings};
use muster_sim::actor::{ActorId, Observation};

/// The running attempts of each worker.
#[derive(Debug)]
pub struct CapacityChecker {
    capacities: BTreeMap<ActorId, Resources>,
    counted_capacities: BTreeMap<ActorId, Counted>,
    running: BTreeMap<ActorId, BTreeMap<AttemptId, Occupied>>,
}

/// The resources that a running attempt requested, and the indices of the GPUs assigned to it.
#[derive(Debug)]
struct Occupied {
    request: Request,
    gpus: Vec<u32>,
}

impl CapacityChecker {
    pub(super) fn new(actors: &ActorsByRole) -> Self {
        Self {
            capacities: actors.workers.iter().copied().collect(),
            counted_capacities: actors.counted.clone(),
            running: BTreeMap::new(),
        }
    }

    pub(super) fn observe(&mut self, observation: &Observation<'_>, findings: &mut Findings<'_>) {
        match observation {
            Observation::RunStarted { actor, run } => {
                let request = Request { resources: run.resources, ..run.template.request() };
                let occupied = Occupied { request, gpus: run.gpus.clone() };
                self.running.entry(*actor).or_default().insert(run.attempt, occupied);
                if let Some(description) = self.find_excess(*actor) {
                    findings.add(
                        "capacity",
                        format!("worker {} {description}", actor.0),
                        vec![run.attempt.key],
                    );
                }
            }
            Observation::RunEnded { actor, attempt, .. }
            | Observation::RunKilled { actor, attempt, .. } => {
                if let Some(running) = self.running.get_mut(actor) {
                    running.remove(attempt);
                }
            }
            _ => {}
        }
    }

    /// Describes how a worker's running attempts exceed its resources, if they do.
    fn find_excess(&self, worker: ActorId) -> Option<String> {
        let capacity = self.capacities.get(&worker)?;
        let available = self.counted_capacities.get(&worker).cloned().unwrap_or_default();
        let mut used_resources = Resources::default();
        let mut counted = Counted::NONE;
        // Thousandths in use, by GPU index. GPUs are counted separately because runs can share one.
        let mut gpu_use: BTreeMap<u32, u32> = BTreeMap::new();
        for Occupied { request, gpus } in self.running.get(&worker)?.values() {
            if gpus.len() != request.resources.gpus as usize {
                return Some(format!("gives the GPUs {gpus:?} for {}", request.resources));
            }
            let needed = JobLayout::of(&request.counted);
            let owned = JobLayout::of(&available);
            if needed != owned {
                return Some(format!("owns the job {owned:?}, and runs a task for {needed:?}"));
            }
            used_resources = used_resources.plus(&Resources { gpus: 0, ..request.resources });
            counted.add(&request.counted, 1);
            for gpu in gpus {
                *gpu_use.entry(*gpu).or_default() += request.milli_of_each_gpu();
            }
        }
        let gpus_fit = gpu_use.iter().all(|(gpu, used)| *gpu < capacity.gpus && *used <= WHOLE_GPU);
        // `times_in` is how many times the used units fit into the available units, so 0 means that
        // too many are in use.
        (!used_resources.fits(capacity) || !gpus_fit || counted.times_in(&available) == 0).then(|| {
            format!("has {capacity} {available} and runs {used_resources} {counted} on the GPUs {gpu_use:?}")
        })
    }
}
