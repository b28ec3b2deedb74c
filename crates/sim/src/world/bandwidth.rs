//! Shares bandwidth among transfers with max-min fairness. A path is the set of channels that a
//! transfer crosses.
//!
//! All rates rise together until a channel is saturated. The transfers on that channel then keep
//! their rates, and the other rates continue to rise. No transfer can become faster without slowing
//! down an equally slow or slower transfer.
//!
//! Transfers with the same path have the same rate, so one counter per path tracks them all. It
//! counts *virtual bytes*: how much a single transfer on the path would have received so far. For
//! example, a 300-byte transfer that starts at count 1000 completes at count 1300, however the rate
//! changes meanwhile. A rate change therefore updates one counter, not every transfer.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use muster_proto::{Span, Time};

/// The channels of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkChannels {
    /// From the parent to the child, for example from a master to a foreman.
    pub down: ChannelId,
    /// From the child to the parent.
    pub up: ChannelId,
}

/// Identifies a channel, which is one direction of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChannelId(u32);

/// The route of a transfer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Path {
    /// The channels that the transfer crosses, without duplicates. Never empty.
    pub channels: Vec<ChannelId>,
    /// The rate limit of a single transfer, however much bandwidth is free.
    pub transfer_bytes_per_s_max: Option<u64>,
}

/// Identifies a transfer. Chosen by the caller.
pub type TransferId = u64;

/// A handle for cancelling a started transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StartedTransfer {
    path: usize,
    /// The path's count of virtual bytes at which the transfer completes.
    completes_at: u128,
}

/// All channels and the transfers that cross them.
#[derive(Debug, Default)]
pub struct Bandwidth {
    channels: Vec<Channel>,
    paths: Vec<ActivePath>,
    /// The index into `paths` of each path that has transfers.
    path_indices: BTreeMap<Path, usize>,
    /// Free indices in `paths`.
    free_indices: Vec<usize>,
    /// When each path's next transfer completes, with the index of the path.
    completions: BTreeSet<(Time, usize)>,
    /// Channels whose transfers have changed since the rates were last computed.
    changed_channels: Vec<ChannelId>,
    /// When the files queued by `queue_on_connection` will have been sent, assuming no other traffic.
    /// Keyed by path and by the order of magnitude of the file size.
    connection_queue_ends: BTreeMap<(Path, u32), Time>,
    /// The number of rate computations ("rounds") so far.
    round: u64,
}

#[derive(Debug)]
struct Channel {
    bytes_per_s: u64,
    /// When the files queued by `queue_on_channels` will have been sent, assuming no other traffic.
    queue_end: Time,
    /// The active paths that cross this channel.
    paths: Vec<usize>,
    /// The last rate computation that visited this channel.
    round: u64,
    /// The bandwidth that the current rate computation has not allocated yet.
    unallocated: f64,
    /// The number of transfers that have no rate yet in the current computation.
    unrated_transfers: u64,
    /// The fraction of the bandwidth in use since `load_since`.
    load: f64,
    load_since: Time,
    /// The integral of the load over the time before `load_since`, in seconds.
    used_s: f64,
    /// When the channel became saturated, if it still is.
    saturated_since: Option<Time>,
}

#[derive(Debug)]
struct ActivePath {
    path: Path,
    /// The rate of one transfer, in units of 1/[`BYTE_PARTS`] bytes per second.
    rate: u128,
    /// Virtual bytes so far, in units of 1/`BYTE_PARTS` bytes.
    virtual_bytes: u128,
    /// When `virtual_bytes` was last updated.
    updated_at: Time,
    /// The transfers, ordered by the virtual byte count at which they complete.
    transfers: BTreeSet<(u128, TransferId)>,
    /// When the next transfer completes.
    completion: Option<Time>,
    /// The last rate computation that gave this path a rate.
    round: u64,
}

/// Fixed-point scale for byte counts, fine enough to represent a rate of one byte per hour.
const BYTE_PARTS: u128 = 1 << 32;

impl Bandwidth {
    /// Adds an idle channel with this bandwidth, raised to at least one byte per second.
    pub fn add_channel(&mut self, bytes_per_s: u64) -> ChannelId {
        self.channels.push(Channel {
            bytes_per_s: bytes_per_s.max(1),
            queue_end: Time(0),
            paths: Vec::new(),
            round: 0,
            unallocated: 0.0,
            unrated_transfers: 0,
            load: 0.0,
            load_since: Time(0),
            used_s: 0.0,
            saturated_since: None,
        });
        ChannelId(self.channels.len() as u32 - 1)
    }

    pub fn start_transfer(
        &mut self,
        now: Time,
        path: Path,
        transfer: TransferId,
        bytes: u64,
    ) -> StartedTransfer {
        let path = self.path_index(path, now);
        let active = &mut self.paths[path];
        active.advance(now);
        let completes_at = active.virtual_bytes + u128::from(bytes) * BYTE_PARTS;
        active.transfers.insert((completes_at, transfer));
        self.changed_channels.extend(&active.path.channels);
        StartedTransfer { path, completes_at }
    }

    /// Queues a file on each channel of `path`, behind the files from earlier calls. Returns when
    /// the file's transfer starts, which is no earlier than `ready`.
    pub fn queue_on_channels(&mut self, ready: Time, path: &Path, bytes: u64) -> Time {
        let ends = path.channels.iter().map(|channel| self.channels[channel.0 as usize].queue_end);
        let start = ends.fold(ready, Time::max);
        for channel in &path.channels {
            let channel = &mut self.channels[channel.0 as usize];
            channel.queue_end = start + Span(bytes * 1_000_000 / channel.bytes_per_s);
        }
        start
    }

    /// Queues a file on a path whose transfers share one connection. Returns when the file's
    /// transfer starts, which is no earlier than `ready`. Files of similar size are sent in order,
    /// but a much smaller file may overtake them.
    pub fn queue_on_connection(&mut self, ready: Time, path: Path, bytes: u64) -> Time {
        let rates =
            path.channels.iter().map(|channel| self.channels[channel.0 as usize].bytes_per_s);
        let us = bytes as f64 * 1e6 / rates.min().unwrap_or(1) as f64;
        let end = self
            .connection_queue_ends
            // One queue for files below 1 MB, one for 1 to 10 MB, and so on.
            .entry((path, bytes.max(100_000).ilog10()))
            .or_default();
        let start = ready.max(*end);
        *end = start + Span(us as u64);
        start
    }

    /// Cancels a transfer that is not complete.
    pub fn cancel_transfer(&mut self, now: Time, started: StartedTransfer, transfer: TransferId) {
        let active = &mut self.paths[started.path];
        active.advance(now);
        if active.transfers.remove(&(started.completes_at, transfer)) {
            self.on_transfers_removed(started.path);
        }
    }

    /// Returns whether transfers have started or ended since the rates were computed.
    pub fn has_changed(&self) -> bool {
        !self.changed_channels.is_empty()
    }

    /// Returns when the next transfer is complete, if none starts or ends before.
    pub fn next_completion(&self) -> Option<Time> {
        self.completions.first().map(|(at, _)| *at)
    }

    /// Removes the transfers that are complete at `now`.
    pub fn complete_transfers(&mut self, now: Time) -> Vec<TransferId> {
        let mut complete = Vec::new();
        while let Some((at, path)) = self.completions.first().copied()
            && at <= now
        {
            self.completions.pop_first();
            let active = &mut self.paths[path];
            active.completion = None;
            active.advance(now);
            while let Some((completes_at, transfer)) = active.transfers.first().copied()
                && completes_at <= active.virtual_bytes
            {
                active.transfers.pop_first();
                complete.push(transfer);
            }
            self.on_transfers_removed(path);
        }
        complete
    }

    /// Returns the index of a path, activating the path if necessary.
    fn path_index(&mut self, path: Path, now: Time) -> usize {
        if let Some(index) = self.path_indices.get(&path) {
            return *index;
        }
        let active = ActivePath {
            path: path.clone(),
            rate: 0,
            virtual_bytes: 0,
            updated_at: now,
            transfers: BTreeSet::new(),
            completion: None,
            round: 0,
        };
        let index = match self.free_indices.pop() {
            Some(index) => {
                self.paths[index] = active;
                index
            }
            None => {
                self.paths.push(active);
                self.paths.len() - 1
            }
        };
        for channel in &path.channels {
            self.channels[channel.0 as usize].paths.push(index);
        }
        self.path_indices.insert(path, index);
        index
    }

    /// Marks a path's channels as changed after transfers have ended, and removes the path if it
    /// has no transfers left.
    fn on_transfers_removed(&mut self, path: usize) {
        let active = &mut self.paths[path];
        self.changed_channels.extend(&active.path.channels);
        if !active.transfers.is_empty() {
            return;
        }
        if let Some(at) = active.completion.take() {
            self.completions.remove(&(at, path));
        }
        for channel in &active.path.channels {
            let paths = &mut self.channels[channel.0 as usize].paths;
            if let Some(at) = paths.iter().position(|other| *other == path) {
                paths.swap_remove(at);
            }
        }
        self.path_indices.remove(&active.path);
        self.free_indices.push(path);
    }

    /// Computes the rates of all transfers that a change may have affected.
    pub fn recompute_rates(&mut self, now: Time) {
        self.round += 1;
        let (channels, paths) = self.reset_affected();
        let mut rate_limits: Vec<(u64, usize)> = paths
            .iter()
            .filter_map(|path| {
                let max = self.paths[*path].path.transfer_bytes_per_s_max?;
                Some((max, *path))
            })
            .collect();
        rate_limits.sort_unstable_by(|a, b| b.cmp(a));
        // Repeatedly take the channel with the smallest fair share, and give its transfers that
        // rate. This can raise the shares of other channels, but never lowers them, because the
        // rate is the smallest share. An outdated heap entry is therefore always too low, and is
        // reinserted with its current share when it reaches the top.
        //
        // `f64` is not `Ord`, so the heap holds each share's bits, which sort in the same order.
        let mut shares: BinaryHeap<Reverse<(u64, ChannelId)>> = channels
            .iter()
            .map(|channel| Reverse((self.share_of(*channel).to_bits(), *channel)))
            .collect();
        while let Some(Reverse((share, channel))) = shares.pop() {
            if self.channels[channel.0 as usize].unrated_transfers == 0 {
                continue;
            }
            let current_share = self.share_of(channel);
            if current_share.to_bits() > share {
                shares.push(Reverse((current_share.to_bits(), channel)));
                continue;
            }
            // A path whose rate limit is below the fair share gets exactly its limit.
            if let Some((max, path)) = rate_limits.last().copied()
                && (max as f64) < current_share
            {
                rate_limits.pop();
                self.set_rate(now, path, max as f64);
                shares.push(Reverse((share, channel)));
                continue;
            }
            for at in 0..self.channels[channel.0 as usize].paths.len() {
                let path = self.channels[channel.0 as usize].paths[at];
                self.set_rate(now, path, current_share);
            }
        }
        for id in channels {
            let used_s = self.used_seconds(now, id);
            let channel = &mut self.channels[id.0 as usize];
            (channel.used_s, channel.load_since) = (used_s, now);
            channel.load = 1.0 - channel.unallocated / channel.bytes_per_s as f64;
            channel.saturated_since =
                (channel.load > 0.99).then(|| channel.saturated_since.unwrap_or(now));
        }
    }

    /// Returns a channel's busy time: the bytes that it has carried, divided by its bandwidth.
    pub fn used_seconds(&self, now: Time, channel: ChannelId) -> f64 {
        let channel = &self.channels[channel.0 as usize];
        channel.used_s + channel.load * now.since(channel.load_since).as_secs_f64()
    }

    /// Returns when a channel became saturated, if it still is.
    pub fn saturated_since(&self, channel: ChannelId) -> Option<Time> {
        self.channels[channel.0 as usize].saturated_since
    }

    /// Returns the channels and paths that are transitively connected to a changed channel, and
    /// resets those channels for a new rate computation.
    fn reset_affected(&mut self) -> (Vec<ChannelId>, Vec<usize>) {
        let mut pending = std::mem::take(&mut self.changed_channels);
        let mut channels = Vec::new();
        let mut paths = BTreeSet::new();
        while let Some(channel) = pending.pop() {
            let state = &mut self.channels[channel.0 as usize];
            if std::mem::replace(&mut state.round, self.round) == self.round {
                continue;
            }
            state.unallocated = state.bytes_per_s as f64;
            state.unrated_transfers = 0;
            channels.push(channel);
            for path in &state.paths {
                let active = &self.paths[*path];
                state.unrated_transfers += active.transfers.len() as u64;
                if paths.insert(*path) {
                    pending.extend(&active.path.channels);
                }
            }
        }
        (channels, paths.into_iter().collect())
    }

    /// Returns a channel's remaining bandwidth, divided equally among its transfers that have no
    /// rate yet.
    fn share_of(&self, channel: ChannelId) -> f64 {
        let channel = &self.channels[channel.0 as usize];
        channel.unallocated.max(0.0) / channel.unrated_transfers.max(1) as f64
    }

    /// Sets the rate of a path's transfers, unless it was already set in this round.
    fn set_rate(&mut self, now: Time, path: usize, bytes_per_s: f64) {
        let active = &mut self.paths[path];
        if std::mem::replace(&mut active.round, self.round) == self.round {
            return;
        }
        let transfers = active.transfers.len() as u64;
        for channel in &active.path.channels {
            let channel = &mut self.channels[channel.0 as usize];
            channel.unallocated -= bytes_per_s * transfers as f64;
            channel.unrated_transfers -= transfers;
        }
        let rate = ((bytes_per_s * BYTE_PARTS as f64) as u128).max(1);
        if rate != active.rate {
            active.advance(now);
            active.rate = rate;
        }
        let completion = active.next_completion();
        if completion != active.completion {
            if let Some(at) = std::mem::replace(&mut active.completion, completion) {
                self.completions.remove(&(at, path));
            }
            self.completions.extend(completion.map(|at| (at, path)));
        }
    }
}

impl ActivePath {
    fn advance(&mut self, now: Time) {
        let us = u128::from(now.since(self.updated_at).0);
        self.updated_at = now;
        self.virtual_bytes += us.saturating_mul(self.rate) / 1_000_000;
    }

    fn next_completion(&self) -> Option<Time> {
        let (completes_at, _) = self.transfers.first()?;
        let remaining = completes_at.saturating_sub(self.virtual_bytes);
        let us = remaining.saturating_mul(1_000_000).div_ceil(self.rate);
        let span = Span(u64::try_from(us).unwrap_or(u64::MAX));
        Some(self.updated_at + span)
    }
}

#[cfg(test)]
mod tests;
