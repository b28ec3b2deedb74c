//! The results of a simulation that a report shows beside the measured values.

/// What the simulator predicts for a project.
#[derive(Clone, Debug)]
pub struct Prediction {
    /// The number of attempts that are assigned to workers.
    pub assigned: u64,
    /// The number of results that the master receives.
    pub received: u64,
    /// The mean run time of a task, in seconds.
    pub run_time_mean_s: f64,
    /// The standard deviation of the run times, in seconds.
    pub run_time_deviation_s: f64,
    /// The progress of the project, in order of time.
    pub timeline: Vec<PredictedProgress>,
}

/// The predicted state of a project at one instant.
#[derive(Clone, Copy, Debug)]
pub struct PredictedProgress {
    /// Seconds since the first submit.
    pub at_s: u64,
    /// The number of running tasks.
    pub running: u64,
    /// The number of results received so far.
    pub received: u64,
}
