//! Random draws for simulated batch systems and their machines.

use muster_proto::rng::Rng;
use muster_proto::rng::to_unit_interval;

use crate::scenario::PoolSpec;

/// Draws a machine's speed from a normal distribution, approximated by a sum of twelve uniform
/// draws. The minimum is 0.1.
pub(super) fn draw_speed(spec: &PoolSpec, rng: &mut Rng) -> f64 {
    let Some(speed) = spec.speed else {
        return 1.0;
    };
    let normal: f64 = (0..12).map(|_| to_unit_interval(rng.next())).sum::<f64>() - 6.0;
    (speed.mean + speed.sd * normal).max(0.1)
}
