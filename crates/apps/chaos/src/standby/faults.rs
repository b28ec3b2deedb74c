//! Generates the schedule of faults for a standby chaos test from its seed.

use std::fmt;

use muster_proto::rng::Rng;
use muster_proto::{Span, Time};

use super::network::{CATALOG, HOSTS};

/// The process that a fault affects. `Primary` and `Standby` mean whichever master has that role
/// when the fault is injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Primary,
    Standby,
    Host(usize),
}

/// A fault to inject. The `Span` is its duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The process is killed, and starts again after this time.
    Crash(Target, Span),
    /// Like `Crash`, but the host restarts with an empty disk.
    LoseDisk(Target, Span),
    Pause(Target, Span),
    /// Partitions the network between the primary, the standby and the catalog. Each bit of the
    /// mask blocks one entry of `DIRECTIONS`.
    Cut(u8, Span),
    /// No host reaches the catalog.
    CatalogDown(Span),
    /// The target's disk commits no records for this time.
    SlowDisk(Target, Span),
    /// All links between the hosts are closed.
    ResetLinks,
    /// The primary is asked to hand over to its standby.
    HandOver,
}

/// The `(from, to)` direction for each bit of [`Fault::Cut`]. 0 is the primary and 1 is the
/// standby.
pub(super) const DIRECTIONS: [(usize, usize); 6] =
    [(0, 1), (1, 0), (0, CATALOG), (CATALOG, 0), (1, CATALOG), (CATALOG, 1)];

/// The scheduled faults and network conditions of one test.
#[derive(Clone, Debug)]
pub(super) struct FaultPlan {
    pub faults: Vec<(Time, Fault)>,
    /// The maximum message delay in the absence of faults.
    pub delay: Span,
    /// Calls to the catalog that arrive after their caller has timed out, per thousand.
    pub late_call_permille: u64,
}

impl FaultPlan {
    pub fn draw(seed: u64) -> FaultPlan {
        let mut rng = Rng::new(seed).fork(1);
        let mut faults = Vec::new();
        let mut at = Time(0);
        loop {
            // Vary the gaps widely, so that some faults hit during a take-over or a snapshot.
            let gap_max_us = *rng.pick(&[50_000, 1_000_000, 4_000_000, 20_000_000]);
            at = at + Span(rng.below(gap_max_us));
            if at >= FAULTS_END {
                break;
            }
            faults.push((at, draw_fault(&mut rng)));
        }
        FaultPlan {
            faults,
            delay: Span::millis(*rng.pick(&[1, 20, 200])),
            late_call_permille: *rng.pick(&[0, 20, 200]),
        }
    }
}

fn draw_fault(rng: &mut Rng) -> Fault {
    let random_host = Target::Host(rng.below(HOSTS as u64) as usize);
    let target = *rng.pick(&[Target::Primary, Target::Primary, Target::Standby, random_host]);
    let duration_max_us = *rng.pick(&[500_000, 7_000_000, FAULT_TIME_MAX.0]);
    let duration = Span(rng.below(duration_max_us));
    match rng.below(16) {
        0..=2 => Fault::Crash(target, duration),
        3..=4 => Fault::LoseDisk(target, duration),
        5..=6 => Fault::Pause(target, duration),
        7..=10 => Fault::Cut(rng.between(1, 63) as u8, duration),
        11..=12 => Fault::CatalogDown(duration),
        13 => Fault::SlowDisk(target, duration),
        14 => Fault::ResetLinks,
        _ => Fault::HandOver,
    }
}

impl fmt::Display for FaultPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "delays up to {} ms, {} of 1000 calls late",
            self.delay.0 / 1_000,
            self.late_call_permille
        )?;
        self.faults
            .iter()
            .try_for_each(|(at, fault)| write!(f, "; {:.3} s {fault:?}", at.0 as f64 / 1e6))
    }
}

/// No fault starts after this time.
pub(super) const FAULTS_END: Time = Time(60_000_000);
/// Maximum duration of a fault, which exceeds every timeout.
pub(super) const FAULT_TIME_MAX: Span = Span::secs(20);
