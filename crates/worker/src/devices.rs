//! The GPUs and counted resources of a worker, and the attempts that occupy them.

use std::collections::BTreeMap;

use muster_proto::counted::Counted;
use muster_proto::fit::{Request, WHOLE_GPU};

use crate::RunId;

/// What the worker has, and what is in use.
#[derive(Debug, Default)]
pub(crate) struct Devices {
    gpus: u32,
    /// The thousandths in use of each GPU that is not idle.
    gpu_use: BTreeMap<u32, u32>,
    pub counted: Counted,
    counted_use: Counted,
    grants: BTreeMap<RunId, DeviceGrant>,
}

/// What one run occupies.
#[derive(Debug, Default)]
pub(crate) struct DeviceGrant {
    gpus: Vec<u32>,
    milli_of_each: u32,
    counted: Counted,
}

impl Devices {
    pub fn new(gpus: u32) -> Devices {
        Devices {
            gpus,
            ..Devices::default()
        }
    }

    /// Allocates the devices for a request, if they are free. A fractional request goes to the
    /// fullest GPU on which it fits, so that whole GPUs stay free.
    pub fn take(&mut self, request: &Request) -> Option<DeviceGrant> {
        if !needs_any(request) {
            return Some(DeviceGrant::default());
        }
        let (wanted, milli_of_each) =
            (request.resources.gpus as usize, request.milli_of_each_gpu());
        let shared = self
            .gpu_use
            .iter()
            .filter(|(_, used)| **used + milli_of_each <= WHOLE_GPU);
        let fullest = shared.max_by_key(|(_, used)| **used).map(|(gpu, _)| *gpu);
        let idle = (0..self.gpus).filter(|gpu| !self.gpu_use.contains_key(gpu));
        let gpus: Vec<u32> = fullest.into_iter().chain(idle).take(wanted).collect();
        if gpus.len() < wanted
            || request
                .counted
                .times_beside(&self.counted_use, &self.counted)
                == 0
        {
            return None;
        }
        for gpu in &gpus {
            *self.gpu_use.entry(*gpu).or_default() += milli_of_each;
        }
        self.counted_use.add(&request.counted, 1);
        Some(DeviceGrant {
            gpus,
            milli_of_each,
            counted: request.counted.clone(),
        })
    }

    /// Notes the run that has a grant.
    pub fn assign(&mut self, run: RunId, grant: DeviceGrant) {
        if !grant.gpus.is_empty() || !grant.counted.is_empty() {
            self.grants.insert(run, grant);
        }
    }

    /// Returns the number of GPUs of which runs occupy at least a share.
    pub fn used_gpus(&self) -> u32 {
        self.gpu_use.len() as u32
    }

    /// Whether a run occupies anything.
    pub fn has_grant(&self, run: RunId) -> bool {
        self.grants.contains_key(&run)
    }

    /// Returns the numbers of a run's GPUs, counted from 0.
    pub fn gpus_of(&self, run: RunId) -> Vec<u32> {
        self.grants
            .get(&run)
            .map(|grant| grant.gpus.clone())
            .unwrap_or_default()
    }

    /// Frees what a run has occupied.
    pub fn release(&mut self, run: RunId) {
        let Some(grant) = self.grants.remove(&run) else {
            return;
        };
        self.counted_use.subtract(&grant.counted, 1);
        for gpu in &grant.gpus {
            self.gpu_use
                .entry(*gpu)
                .and_modify(|used| *used -= grant.milli_of_each);
        }
        self.gpu_use.retain(|_, used| *used > 0);
    }
}

/// Whether a request needs a GPU or a counted resource.
#[inline]
pub(crate) fn needs_any(request: &Request) -> bool {
    request.resources.gpus > 0 || !request.counted.is_empty()
}

#[cfg(test)]
mod tests {
    use muster_proto::Resources;

    use super::*;

    fn start(devices: &mut Devices, run: u64, gpus: u32, gpu_share_milli: u32) -> Option<Vec<u32>> {
        let request = Request {
            resources: Resources {
                gpus,
                ..Resources::cores(1)
            },
            gpu_share_milli,
            counted: Counted::NONE,
        };
        let grant = devices.take(&request)?;
        devices.assign(RunId(run), grant);
        Some(devices.gpus_of(RunId(run)))
    }

    #[test]
    fn shares_fill_one_gpu_and_leave_the_others_whole() {
        let mut devices = Devices::new(3);
        assert_eq!(start(&mut devices, 1, 1, 500), Some(vec![0]));
        assert_eq!(start(&mut devices, 2, 1, 250), Some(vec![0]));
        assert_eq!(start(&mut devices, 3, 2, 0), Some(vec![1, 2]));
        assert_eq!(start(&mut devices, 4, 1, 500), None);
        devices.release(RunId(1));
        assert_eq!(start(&mut devices, 4, 1, 0), None, "a share is left");
        devices.release(RunId(2));
        assert_eq!(start(&mut devices, 4, 1, 0), Some(vec![0]));
    }
}
