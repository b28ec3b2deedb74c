//! The size of a job, as far as the user's options for the batch system determine it.

/// What the user's options, or the host, determine about each node of a job. A pool requests only
/// the resources that are not fixed.
#[derive(Clone, Copy, Debug, Default)]
#[allow(
    clippy::struct_excessive_bools,
    reason = "each resource is fixed separately"
)]
pub struct JobShape {
    pub(crate) fixes_cores: bool,
    pub(crate) fixes_memory: bool,
    pub(crate) fixes_gpus: bool,
    pub(crate) fixes_time: bool,
    /// The smallest number of cores that the options give to a node, if it is known.
    pub(crate) cores: Option<u32>,
    pub(crate) gpus: Option<u32>,
    /// The number of Slurm tasks on a node. The job's cores are a multiple of this number.
    pub(crate) ranks: Option<u32>,
}

impl JobShape {
    /// The shape of a job that gets a whole host, and can request nothing.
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
