//! Sums of cores, GPUs, memory and disk.

use muster_proto::Resources;
use muster_proto::counted::Counted;
use muster_proto::fit::{Request, WHOLE_GPU};
use muster_proto::wire::FreeShape;

/// The total resources of several workers or tasks. Additions saturate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ResourceSum {
    pub cores_milli: u64,
    pub gpus_milli: u64,
    memory_bytes: u64,
    disk_bytes: u64,
}

impl From<&FreeShape> for ResourceSum {
    fn from(shape: &FreeShape) -> ResourceSum {
        let FreeShape { cores_milli, gpus_milli, memory_bytes, disk_bytes, .. } = *shape;
        ResourceSum { cores_milli, gpus_milli, memory_bytes, disk_bytes }
    }
}

impl ResourceSum {
    pub fn of(request: &Request) -> ResourceSum {
        let mut sum = ResourceSum::default();
        sum.add(request, 1);
        sum
    }

    pub fn to_free_shape(self, workers: u32) -> FreeShape {
        let ResourceSum { cores_milli, gpus_milli, memory_bytes, disk_bytes } = self;
        FreeShape { cores_milli, gpus_milli, memory_bytes, disk_bytes, workers }
    }

    /// Converts the sum to `Resources`, rounding a fractional GPU up.
    pub fn to_resources(self) -> Resources {
        let to_u32 = |amount: u64| u32::try_from(amount).unwrap_or(u32::MAX);
        Resources {
            cores_milli: to_u32(self.cores_milli),
            gpus: to_u32(self.gpus_milli.div_ceil(WHOLE_GPU.into())),
            memory_bytes: self.memory_bytes,
            disk_bytes: self.disk_bytes,
        }
    }

    /// Whether a request fits into these resources.
    pub fn holds(&self, request: &Request) -> bool {
        ResourceSum::default().leaves_room_for(self, request)
    }

    /// Returns how many times a request fits into these resources.
    pub fn slots(&self, request: &Request) -> u32 {
        let per_task = ResourceSum::of(request);
        let times = [
            self.cores_milli.checked_div(per_task.cores_milli),
            self.gpus_milli.checked_div(per_task.gpus_milli),
            self.memory_bytes.checked_div(per_task.memory_bytes),
            self.disk_bytes.checked_div(per_task.disk_bytes),
        ];
        u32::try_from(times.into_iter().flatten().min().unwrap_or(1)).unwrap_or(u32::MAX)
    }

    /// Zeroes each resource that is zero in `wanted`. Always keeps the cores.
    pub fn restricted_to(self, wanted: &ResourceSum) -> ResourceSum {
        let keep = |amount: u64, wanted: u64| if wanted > 0 { amount } else { 0 };
        ResourceSum {
            cores_milli: self.cores_milli,
            gpus_milli: keep(self.gpus_milli, wanted.gpus_milli),
            memory_bytes: keep(self.memory_bytes, wanted.memory_bytes),
            disk_bytes: keep(self.disk_bytes, wanted.disk_bytes),
        }
    }

    /// Zeroes the memory and the disk space if they are ample. A resource is ample if its
    /// utilisation (`used` divided by `total`) is lower than the utilisation of the cores.
    pub fn without_ample(self, used: &ResourceSum, total: &ResourceSum) -> ResourceSum {
        let keep = |amount_of: fn(&ResourceSum) -> u64| {
            // Compare the two utilisations by cross-multiplying, to avoid division.
            let filled = u128::from(amount_of(used)) * u128::from(total.cores_milli);
            let filled_cores = u128::from(used.cores_milli) * u128::from(amount_of(total));
            if filled < filled_cores { 0 } else { amount_of(&self) }
        };
        ResourceSum {
            memory_bytes: keep(|sum| sum.memory_bytes),
            disk_bytes: keep(|sum| sum.disk_bytes),
            ..self
        }
    }

    pub fn add(&mut self, request: &Request, times: u32) {
        let amount = &request.resources;
        let times = u64::from(times);
        let add_to = |sum: &mut u64, per_task: u64| {
            *sum = sum.saturating_add(per_task.saturating_mul(times))
        };
        add_to(&mut self.cores_milli, amount.cores_milli.into());
        add_to(&mut self.gpus_milli, request.gpu_milli());
        add_to(&mut self.memory_bytes, amount.memory_bytes);
        add_to(&mut self.disk_bytes, amount.disk_bytes);
    }

    pub fn subtract(&mut self, request: &Request) {
        let amount = &request.resources;
        self.cores_milli -= u64::from(amount.cores_milli);
        self.gpus_milli -= request.gpu_milli();
        self.memory_bytes -= amount.memory_bytes;
        self.disk_bytes -= amount.disk_bytes;
    }

    pub fn add_sum(&mut self, other: &ResourceSum) {
        let add_to = |sum: &mut u64, other: u64| *sum = sum.saturating_add(other);
        add_to(&mut self.cores_milli, other.cores_milli);
        add_to(&mut self.gpus_milli, other.gpus_milli);
        add_to(&mut self.memory_bytes, other.memory_bytes);
        add_to(&mut self.disk_bytes, other.disk_bytes);
    }

    pub fn subtract_sum(&mut self, other: &ResourceSum) {
        let subtract_from = |sum: &mut u64, other: u64| *sum = sum.saturating_sub(other);
        subtract_from(&mut self.cores_milli, other.cores_milli);
        subtract_from(&mut self.gpus_milli, other.gpus_milli);
        subtract_from(&mut self.memory_bytes, other.memory_bytes);
        subtract_from(&mut self.disk_bytes, other.disk_bytes);
    }

    /// Returns the dominant share: the largest fraction of `total` over all resources, in units of
    /// 2^-20.
    pub fn dominant_share(&self, total: &ResourceSum) -> u64 {
        let fraction = |used: u64, total: u64| match total {
            0 => 0,
            total => {
                u64::try_from((u128::from(used) << 20) / u128::from(total)).unwrap_or(u64::MAX)
            }
        };
        let fractions = [
            fraction(self.cores_milli, total.cores_milli),
            fraction(self.gpus_milli, total.gpus_milli),
            fraction(self.memory_bytes, total.memory_bytes),
            fraction(self.disk_bytes, total.disk_bytes),
        ];
        fractions.into_iter().fold(0, u64::max)
    }

    /// Returns whether `request` fits into `total` in addition to `self`. `self` must not exceed
    /// `total`.
    pub fn leaves_room_for(&self, total: &ResourceSum, request: &Request) -> bool {
        let amount = &request.resources;
        u64::from(amount.cores_milli) <= total.cores_milli - self.cores_milli
            && request.gpu_milli() <= total.gpus_milli - self.gpus_milli
            && amount.memory_bytes <= total.memory_bytes - self.memory_bytes
            && amount.disk_bytes <= total.disk_bytes - self.disk_bytes
    }
}

/// The resources in use at one worker or site, including counted resources such as licences.
#[derive(Clone, Debug, Default)]
pub(super) struct Occupancy {
    pub sum: ResourceSum,
    pub counted: Counted,
}

impl Occupancy {
    pub fn add(&mut self, request: &Request) {
        self.sum.add(request, 1);
        self.counted.add(&request.counted, 1);
    }

    pub fn subtract(&mut self, request: &Request) {
        self.sum.subtract(request);
        self.counted.subtract(&request.counted, 1);
    }
}
