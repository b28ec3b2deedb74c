//! Chooses which faults a chaos test injects, and how severe they are.
//!
//! Each seed uses only some kinds of fault, because one fault can hide the effect of another.
//! Wall-clock jumps are not injected, because no state machine reads a wall clock.

use std::fmt;

use muster_proto::Span;
use muster_proto::limits::PEER_FETCH_BYTES_MIN;
use muster_proto::rng::Rng;

/// A kind of fault that is injected at one instant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// A process is killed and restarted, mostly while records are not yet durable.
    Crash,
    /// A foreman's process is killed and its disk is lost.
    DiskLoss,
    /// No packets pass between two processes for a while, in one direction or both.
    Partition,
    /// A worker that runs a long attempt is cut off from its master until the task has been started
    /// again elsewhere.
    CutLongRun,
    /// A link is cut and healed repeatedly.
    FlappingLink,
    /// A process is stopped for a while.
    Pause,
    /// A master is suspended, or a site is cut off from it, for many minutes.
    LongAbsence,
    /// A frame that a master sent before it was restarted or replaced is delivered again.
    StaleFrame,
    /// Contents in a foreman's store are corrupted.
    CorruptContent,
    /// The outputs and data that a foreman retains vanish from its store.
    LostSiteFiles,
    /// A worker's host cannot run tasks for a while.
    HostFault,
    /// A worker's disk is full for a while.
    FullDisk,
    /// A worker restarts with the name of another worker.
    SharedName,
    /// A process's disk hangs for a while.
    DiskStall,
    /// A master or foreman cannot read its store for a while.
    ReadErrors,
    /// Files of undelivered outcomes are deleted from a master's store, or damaged.
    LostResults,
}

impl FaultKind {
    /// The faults during which a process may stay alive but be unreachable.
    const MAKING_UNREACHABLE: [FaultKind; 5] = [
        FaultKind::LongAbsence,
        FaultKind::Partition,
        FaultKind::CutLongRun,
        FaultKind::FlappingLink,
        FaultKind::Pause,
    ];
    /// All kinds except those that only the `disks` and `files` profiles inject.
    pub const ALL: &'static [FaultKind] = &[
        FaultKind::Crash,
        FaultKind::DiskLoss,
        FaultKind::Partition,
        FaultKind::CutLongRun,
        FaultKind::FlappingLink,
        FaultKind::Pause,
        FaultKind::StaleFrame,
        FaultKind::LostSiteFiles,
        FaultKind::HostFault,
        FaultKind::FullDisk,
        FaultKind::SharedName,
        FaultKind::LongAbsence,
        FaultKind::DiskStall,
    ];
}

/// The faults that a profile allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AllowedFaults {
    /// The kinds that may be injected.
    pub kinds: &'static [FaultKind],
    /// Packet loss, duplicated frames, jitter, failing fetches.
    pub links: Quality,
    /// Slow fsyncs, and small disks.
    pub disks: Quality,
    /// Hosts' clocks run at different rates.
    pub clocks: Quality,
}

/// Whether links, disks or clocks may be degraded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quality {
    /// Never degraded.
    Good,
    /// Degraded for some seeds.
    Degraded,
}

impl AllowedFaults {
    /// No faults.
    pub const NONE: AllowedFaults = AllowedFaults {
        kinds: &[],
        links: Quality::Good,
        disks: Quality::Good,
        clocks: Quality::Good,
    };
    /// All faults.
    pub const ALL: AllowedFaults = AllowedFaults {
        kinds: FaultKind::ALL,
        links: Quality::Degraded,
        disks: Quality::Degraded,
        clocks: Quality::Degraded,
    };
}

/// The faults of one seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultPlan {
    /// The injected kinds with their weights.
    pub weighted_kinds: Vec<(FaultKind, u64)>,
    /// How long faults are injected.
    pub duration: Span,
    /// The mean time between two faults.
    pub mean_interval: Span,
    /// Packets that are lost and sent again, per thousand.
    pub loss_permille: u64,
    /// Frames that are delivered twice, per thousand.
    pub duplicate_permille: u64,
    /// The maximum jitter, in percent of the latency.
    pub jitter_percent: u64,
    /// Fetches that fail at random, per thousand.
    pub fetch_failure_permille: u64,
    /// Fetches that find the disk full, per thousand.
    pub disk_full_permille: u64,
    /// Throughput of one transfer, in bytes per second.
    pub transfer_bytes_per_s: u64,
    /// Files above this size are forwarded while they are still being received.
    pub stream_above_bytes: u64,
    /// Shortest and longest fsync, in microseconds.
    pub fsync_us: (u64, u64),
    /// The maximum deviation of a clock's rate, per thousand.
    pub clock_drift_permille: u64,
    /// Workers of a site fetch files of at least this size from each other.
    pub peer_transfer_bytes_min: u64,
    /// The disk size of foremen and workers, if it is limited. A disk always holds at least one
    /// task's files, even if this is 0.
    pub cache_disk_bytes: Option<u64>,
}

impl FaultPlan {
    /// Draws the faults of one seed.
    pub fn draw(rng: &mut Rng, allowed: &AllowedFaults) -> FaultPlan {
        // Returns `healthy` or, for some seeds if degradation is allowed, one of `choices`.
        let mut pick = |quality: Quality, healthy: u64, choices: &[u64]| match quality {
            Quality::Degraded if rng.permille(FAULT_USED_PERMILLE) => *rng.pick(choices),
            Quality::Degraded | Quality::Good => healthy,
        };
        let AllowedFaults { kinds: _, links, disks, clocks } = *allowed;
        let loss_permille = pick(links, 0, &[10, 100, 200, 300]);
        let duplicate_permille = pick(links, 0, &[5, 50, 300]);
        let jitter_percent = pick(links, 20, &[0, 200, 1_000]);
        let fetch_failure_permille = pick(links, 0, &[10, 200]);
        let disk_full_permille = pick(disks, 0, &[10, 400]);
        let transfer_bytes_per_s = pick(links, 100_000_000, &[20_000, 1_000_000]);
        let stream_above_bytes = pick(links, 1 << 20, &[0, 5_000]);
        let clock_drift_permille = pick(clocks, 0, &[1, 20, 100]);
        let fsync_max_us = pick(disks, 8_000, &[500, 60_000, 900_000, 5_000_000]);
        let kinds = choose_faults(rng, allowed.kinds);
        let duration = Span::secs(rng.between(30, 240));
        let mean_interval = Span::millis(rng.between(500, 15_000));
        // Keep the order of these draws, so that each seed keeps producing the same plan.
        let peer_transfer_bytes_min = match links {
            Quality::Degraded if rng.permille(FAULT_USED_PERMILLE) => 0,
            Quality::Degraded | Quality::Good => PEER_FETCH_BYTES_MIN,
        };
        let has_small_disks = disks == Quality::Degraded && rng.permille(400);
        FaultPlan {
            weighted_kinds: kinds,
            cache_disk_bytes: has_small_disks.then(|| *rng.pick(&[0, 0, 300_000, 1_000_000])),
            duration,
            mean_interval,
            loss_permille,
            duplicate_permille,
            jitter_percent,
            fetch_failure_permille,
            disk_full_permille,
            transfer_bytes_per_s,
            stream_above_bytes,
            fsync_us: (fsync_max_us / 16, fsync_max_us),
            clock_drift_permille,
            peer_transfer_bytes_min,
        }
    }
}

/// Picks some of the allowed kinds; at least one if any is allowed.
fn choose_faults(rng: &mut Rng, allowed_kinds: &[FaultKind]) -> Vec<(FaultKind, u64)> {
    let mut chosen: Vec<FaultKind> =
        allowed_kinds.iter().copied().filter(|_| rng.permille(FAULT_USED_PERMILLE)).collect();
    if chosen.is_empty() && !allowed_kinds.is_empty() {
        chosen.push(*rng.pick(allowed_kinds));
    }
    // Keep either `SharedName` or the faults that make a process unreachable, never both. Suppose
    // that two workers are named `w1`, and the first becomes unreachable. Its parent would accept
    // the second in its place, and both would run the same tasks.
    if chosen.contains(&FaultKind::SharedName) && (chosen.len() == 1 || rng.permille(300)) {
        chosen.retain(|kind| !FaultKind::MAKING_UNREACHABLE.contains(kind));
    } else {
        chosen.retain(|kind| *kind != FaultKind::SharedName);
    }
    let weighted = chosen.into_iter().map(|kind| (kind, rng.between(1, 5)));
    weighted.collect()
}

impl fmt::Display for FaultPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(bytes) = self.cache_disk_bytes {
            write!(f, "disks of {bytes} bytes or one task; ")?;
        }
        write!(f, "faults for {}", self.duration)?;
        if self.weighted_kinds.is_empty() {
            write!(f, ", none injected")?;
        } else {
            let kinds = self.weighted_kinds.iter();
            let kinds: Vec<String> =
                kinds.map(|(kind, weight)| format!("{kind:?} {weight}")).collect();
            write!(f, ", one each {} of: {}", self.mean_interval, kinds.join(", "))?;
        }
        write!(
            f,
            "; loss {}/1000, twice {}/1000, jitter {} %, failing fetches {}/1000, full disks {}/1000, {} bytes/s, files of more than {} bytes pass, workers share those of {} or more, fsync {} to {} us, clocks within {}/1000",
            self.loss_permille,
            self.duplicate_permille,
            self.jitter_percent,
            self.fetch_failure_permille,
            self.disk_full_permille,
            self.transfer_bytes_per_s,
            self.stream_above_bytes,
            self.peer_transfer_bytes_min,
            self.fsync_us.0,
            self.fsync_us.1,
            self.clock_drift_permille,
        )
    }
}

/// Chance per thousand that a seed uses a kind of fault that its profile allows.
const FAULT_USED_PERMILLE: u64 = 600;
