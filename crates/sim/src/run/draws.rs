//! Random draws for simulated batch systems and their machines.

use muster_proto::rng::Rng;

use crate::scenario::PoolSpec;

/// Draws a uniform number in `0.0..1.0`.
pub(super) fn draw_unit(rng: &mut Rng) -> f64 {
    (rng.next() >> 11) as f64 / (1_u64 << 53) as f64
}

/// Draws a machine's speed from a normal distribution, approximated by a sum of twelve uniform
/// draws. The minimum is 0.1.
pub(super) fn draw_speed(spec: &PoolSpec, rng: &mut Rng) -> f64 {
    let Some(speed) = spec.speed else {
        return 1.0;
    };
    let normal: f64 = (0..12).map(|_| draw_unit(rng)).sum::<f64>() - 6.0;
    (speed.mean + speed.sd * normal).max(0.1)
}
