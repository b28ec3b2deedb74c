//! Remembers the resources that recently started workers turned out to have. A pool, which starts
//! workers as batch jobs, uses these samples to learn its batch system's defaults.

use std::collections::VecDeque;

use muster_proto::fit::WorkerLimits;
use muster_proto::limits::WORKER_SAMPLES_MAX;
use muster_proto::wire::{Offer, job_of_worker, pool_of_worker};
use muster_proto::{LinkId, Role};

use crate::ChildRegistry;
use muster_sched::{ChildId, Scheduler};

/// One sample for each batch job, oldest first. A sample is kept after its worker has left.
#[derive(Debug, Default)]
pub(crate) struct WorkerSamples(VecDeque<Sample>);

#[derive(Debug)]
struct Sample {
    job: String,
    worker: ChildId,
    limits: WorkerLimits,
}

impl WorkerSamples {
    /// Records the resources that the peer at `link` offers, if it is the first worker from a
    /// pool's job.
    pub fn add(
        &mut self,
        link: LinkId,
        offer: &Offer,
        children: &ChildRegistry,
        sched: &Scheduler,
    ) {
        let child =
            children.child_at(link).and_then(|child| Some((child, children.peer_of(child)?)));
        let (Some((worker, peer)), Some((shape, _))) = (child, offer.shapes.first()) else {
            return;
        };
        let job = job_of_worker(&peer.name);
        if peer.role != Role::Worker
            || pool_of_worker(job).is_none()
            || self.0.iter().any(|sample| sample.job == job)
        {
            return;
        }
        let features = offer.featured.iter().flat_map(|featured| &featured.features);
        let mut limits = WorkerLimits {
            shape: *shape,
            counted: offer
                .counted
                .first()
                .map(|(counted_worker, _)| counted_worker.counted.clone())
                .unwrap_or_default(),
            features: features.cloned().collect(),
            protection: offer.protection.first().map(|(protection, _)| protection.clone()),
            ..WorkerLimits::default()
        };
        // Each encoded name has 3 bytes of overhead.
        let trusted = limits.protection.iter().flat_map(|protection| &protection.trusted);
        let names = limits.features.iter().chain(trusted);
        if names.map(|name| name.len() + 3).sum::<usize>() > NAMES_BYTES_MAX {
            return;
        }
        sched.complete_limits(worker, &mut limits);
        if self.0.len() == WORKER_SAMPLES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Sample { job: job.to_owned(), worker, limits });
    }

    /// Refreshes the samples from the scheduler, and returns each job's name with its worker's
    /// limits.
    pub fn collect(&mut self, sched: &Scheduler) -> Vec<(String, WorkerLimits)> {
        let refresh = |sample: &mut Sample| {
            sched.complete_limits(sample.worker, &mut sample.limits);
            (sample.job.clone(), sample.limits.clone())
        };
        self.0.iter_mut().map(refresh).collect()
    }
}

/// The maximum encoded size of the names in one worker's limits. A worker that exceeds it is not
/// sampled, because all samples are sent to the pool in one frame.
const NAMES_BYTES_MAX: usize = 4 << 10;
