//! Describes which parts of a batch job's size are already fixed, and so cannot be chosen by the
//! pool.

/// The per-node resources that are fixed by the user's submit options or by the host. A pool
/// requests only the resources that are not fixed.
#[derive(Clone, Copy, Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "each resource is fixed separately")]
pub struct JobShape {
    pub(crate) fixes_cores: bool,
    pub(crate) fixes_memory: bool,
    pub(crate) fixes_gpus: bool,
    pub(crate) fixes_time: bool,
    /// The minimum number of cores per node that the user's submit options request, if known.
    pub(crate) cores: Option<u32>,
    pub(crate) gpus: Option<u32>,
    /// Number of Slurm tasks per node. The job's core count is a multiple of this.
    pub(crate) ranks: Option<u32>,
}

impl JobShape {
    /// The shape of a job that always gets a whole host, so that everything is fixed.
    pub(super) const WHOLE_HOST: JobShape = JobShape {
        fixes_cores: true,
        fixes_memory: true,
        fixes_gpus: true,
        fixes_time: true,
        cores: None,
        gpus: None,
        ranks: None,
    };
}
