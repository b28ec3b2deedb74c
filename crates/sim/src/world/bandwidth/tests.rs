//! Tests for how simulated transfers share bandwidth.

use muster_proto::rng::Rng;

use super::*;

/// A planned transfer: its start time in microseconds, its size in bytes and its path.
type PlannedTransfer = (u64, u64, Path);

fn path(channels: &[ChannelId]) -> Path {
    Path { channels: channels.to_vec(), transfer_bytes_per_s_max: None }
}

/// Runs the transfers to completion and returns their end times in microseconds.
fn ends(bandwidth: &mut Bandwidth, planned: &[PlannedTransfer]) -> Vec<u64> {
    let mut ends = vec![0; planned.len()];
    let mut started = 0;
    let mut remaining = planned.len();
    let mut now = Time(0);
    while remaining > 0 {
        while let Some((at, bytes, path)) = planned.get(started)
            && *at <= now.0
        {
            bandwidth.start_transfer(now, path.clone(), started as u64, *bytes);
            started += 1;
        }
        bandwidth.recompute_rates(now);
        let start = planned.get(started).map(|(at, _, _)| Time(*at));
        let next = bandwidth.next_completion().into_iter().chain(start).min();
        now = next.expect("a transfer is still to start or complete");
        for transfer in bandwidth.complete_transfers(now) {
            ends[transfer as usize] = now.0;
            remaining -= 1;
        }
    }
    ends
}

#[test]
fn a_channel_is_shared_evenly_by_its_transfers() {
    // Each transfer is `(start time in microseconds, bytes)`.
    let ends = |transfers: &[(u64, u64)]| {
        let mut bandwidth = Bandwidth::default();
        let channel = bandwidth.add_channel(1_000_000);
        let planned = transfers.iter();
        let planned: Vec<PlannedTransfer> =
            planned.map(|(at, bytes)| (*at, *bytes, path(&[channel]))).collect();
        ends(&mut bandwidth, &planned)
    };
    assert_eq!(ends(&[(0, 1_000_000)]), [1_000_000]);
    assert_eq!(ends(&[(0, 1_000_000), (0, 1_000_000)]), [2_000_000, 2_000_000]);
    // The second transfer starts when the first is half done. Both share the channel for 1 s, and
    // then the remaining transfer has the whole channel.
    assert_eq!(ends(&[(0, 1_000_000), (500_000, 1_000_000)]), [1_500_000, 2_000_000]);
    assert_eq!(ends(&[(0, 0)]), [0]);
}

#[test]
fn ten_fast_sites_share_the_link_of_their_master() {
    let mut bandwidth = Bandwidth::default();
    let master = bandwidth.add_channel(125_000_000);
    let sites: Vec<ChannelId> = (0..10).map(|_| bandwidth.add_channel(62_500_000)).collect();
    let transfer_to = |site: &ChannelId| (0, 1_000_000_000, path(&[master, *site]));
    let planned: Vec<PlannedTransfer> = sites.iter().map(transfer_to).collect();
    // Each transfer gets a tenth of the master's 125 MB/s, so 1 GB takes 80 s.
    assert_eq!(ends(&mut bandwidth, &planned), [80_000_000; 10]);
}

#[test]
fn unused_bandwidth_goes_to_other_transfers() {
    let mut bandwidth = Bandwidth::default();
    let master = bandwidth.add_channel(1_000);
    let slow = bandwidth.add_channel(100);
    let rate_limited = Path { transfer_bytes_per_s_max: Some(200), ..path(&[master]) };
    let planned =
        [(0, 1_000, path(&[master, slow])), (0, 2_000, rate_limited), (0, 7_000, path(&[master]))];
    // The rates are 100, 200 and the remaining 700 bytes/s, so each transfer takes 10 s.
    assert_eq!(ends(&mut bandwidth, &planned), [10_000_000; 3]);
}

#[test]
fn cancelled_transfer_frees_bandwidth() {
    let mut bandwidth = Bandwidth::default();
    let path = path(&[bandwidth.add_channel(1_000)]);
    let first = bandwidth.start_transfer(Time(0), path.clone(), 1, 1_000);
    bandwidth.start_transfer(Time(0), path, 2, 1_000);
    bandwidth.recompute_rates(Time(0));
    assert_eq!(bandwidth.next_completion(), Some(Time(2_000_000)));
    bandwidth.cancel_transfer(Time(1_000_000), first, 1);
    assert!(bandwidth.has_changed());
    bandwidth.recompute_rates(Time(1_000_000));
    // After 1 s, transfer 2 has 500 bytes left, which take 0.5 s at the full rate.
    assert_eq!(bandwidth.next_completion(), Some(Time(1_500_000)));
    assert_eq!(bandwidth.complete_transfers(Time(1_500_000)), [2]);
    assert_eq!(bandwidth.next_completion(), None);
}

/// Checks max-min fairness in random networks. No channel may exceed its capacity. A transfer that
/// is below its own rate limit must cross a saturated channel, and must be among the fastest
/// transfers on that channel.
#[test]
fn rates_are_max_min_fair() {
    let mut rng = Rng::new(5);
    for _ in 0..300 {
        let mut bandwidth = Bandwidth::default();
        let channels: Vec<ChannelId> =
            (0..=rng.below(7)).map(|_| bandwidth.add_channel(1 + rng.below(1_000_000))).collect();
        let mut started = Vec::new();
        for transfer in 0..rng.below(40) {
            let mut crossed = channels.clone();
            crossed.retain(|_| rng.below(3) == 0);
            if crossed.is_empty() {
                crossed.push(channels[0]);
            }
            let path = Path {
                channels: crossed,
                transfer_bytes_per_s_max: (rng.below(4) == 0).then(|| 1 + rng.below(200_000)),
            };
            let bytes = 1_000_000_000;
            started.push((transfer, bandwidth.start_transfer(Time(0), path, transfer, bytes)));
            if rng.below(3) == 0 {
                // Recompute only sometimes, so that some computations handle several changes.
                bandwidth.recompute_rates(Time(0));
            }
            if rng.below(4) == 0 {
                let cancelled = started.swap_remove(rng.below(started.len() as u64) as usize);
                bandwidth.cancel_transfer(Time(0), cancelled.1, cancelled.0);
            }
        }
        bandwidth.recompute_rates(Time(0));
        check_fairness(&bandwidth);
    }
}

fn check_fairness(bandwidth: &Bandwidth) {
    let rate = |path: &ActivePath| path.rate as f64 / BYTE_PARTS as f64;
    let active = || {
        let all = bandwidth.path_indices.values();
        all.map(|number| &bandwidth.paths[*number])
    };
    let crossing =
        |channel: ChannelId| active().filter(move |path| path.path.channels.contains(&channel));
    let is_saturated = |channel: ChannelId| {
        let used: f64 =
            crossing(channel).map(|path| rate(path) * path.transfers.len() as f64).sum();
        let bytes_per_s = bandwidth.channels[channel.0 as usize].bytes_per_s as f64;
        assert!(used <= bytes_per_s * 1.000_001, "{used} of {bytes_per_s}");
        used >= bytes_per_s * 0.999_999
    };
    for path in active() {
        let path_rate = rate(path);
        let max = path.path.transfer_bytes_per_s_max;
        let is_at_limit = max.is_some_and(|max| path_rate >= max as f64 * 0.999_999);
        let mut channels = path.path.channels.iter();
        let is_bottlenecked = channels.any(|channel| {
            let fastest = crossing(*channel).map(rate).fold(0.0, f64::max);
            is_saturated(*channel) && path_rate >= fastest * 0.999_999
        });
        assert!(is_at_limit || is_bottlenecked, "{path:?}");
    }
}
