//! Simulates the CPUs of masters and foremen.
//!
//! A process has one event loop. Each input takes CPU time, and its effects are delayed until that
//! time has passed. A busy process takes longer for each loop iteration (a "turn"), so more inputs
//! accumulate and are handled as one batch. Keep-alive packets also use CPU time.
//!
//! File contents bypass the event loop. The threads that transfer them and the disk that stores
//! them are each modelled as a channel.

use muster_proto::wire::Frame;
use muster_proto::{Span, Time};

use super::World;
use super::bandwidth::ChannelId;
use crate::actor::{ActorId, Observer, RoleStateMachine};
use crate::scenario::Costs;

/// The channels that limit a host's transfers in addition to its network links.
#[derive(Clone, Copy, Debug)]
pub struct HostChannels {
    /// Limits all bytes that the host sends or receives.
    pub transfers: ChannelId,
    /// Limits the bytes that the host stores.
    pub disk: ChannelId,
}

/// The CPU usage of one process's event loop.
#[derive(Debug)]
pub(super) struct Processor {
    speed: f64,
    pub channels: Option<HostChannels>,
    /// When the CPU finishes the work that has arrived so far.
    pub busy_until: Time,
    /// The fraction of the CPU that keep-alives use.
    keep_alive_share: f64,
    /// The busy time in microseconds, including keep-alives up to `counted_until`.
    used_us: f64,
    counted_until: Time,
}

impl Processor {
    fn add_work(&mut self, now: Time, work_us: f64) {
        let available_share = 1.0 - self.keep_alive_share.min(KEEP_ALIVE_SHARE_MAX);
        self.used_us += work_us;
        self.busy_until =
            self.busy_until.max(now) + Span((work_us / available_share).round() as u64);
    }

    fn used_us(&self, now: Time) -> f64 {
        self.used_us
            + self.keep_alive_share.min(KEEP_ALIVE_SHARE_MAX)
                * now.since(self.counted_until).0 as f64
    }

    fn set_keep_alive_share(&mut self, now: Time, share: f64) {
        (self.used_us, self.counted_until) = (self.used_us(now), now);
        self.keep_alive_share = share.max(0.0);
    }

    /// Forgets the work and the connections of a process that was killed.
    pub fn stop(&mut self, now: Time) {
        self.set_keep_alive_share(now, 0.0);
        self.busy_until = now;
    }

    /// Returns when the event loop's current turn ends. The process is not woken before that time.
    /// A turn with at most 1 ms left would not make batches larger, so the result is then
    /// `Time(0)`, which delays nothing.
    pub fn turn_end(&self, now: Time) -> Time {
        // `channels` is set only if the world simulates CPU costs.
        let is_behind = self.channels.is_some() && self.busy_until > now + Span::millis(1);
        if is_behind { self.busy_until } else { Time(0) }
    }
}

impl<B: RoleStateMachine, O: Observer> World<B, O> {
    /// Gives a host a CPU with the given speed. Returns the host's channels if the world simulates
    /// costs.
    pub fn add_processor(&mut self, actor: ActorId, speed: f64) -> Option<HostChannels> {
        let channels = self.config.costs.map(|costs| HostChannels {
            transfers: self
                .bandwidth
                .add_channel((costs.transfer_bytes_per_s as f64 * speed) as u64),
            disk: self.bandwidth.add_channel(costs.disk_bytes_per_s),
        });
        let processor = Processor {
            speed,
            channels,
            busy_until: Time(0),
            keep_alive_share: 0.0,
            used_us: 0.0,
            counted_until: self.now,
        };
        self.actors[actor.0].processor = Some(Box::new(processor));
        channels
    }

    /// Resets the busy time of all CPUs.
    pub fn reset_processor_times(&mut self) {
        for processor in self.actors.iter_mut().flat_map(|host| &mut host.processor) {
            (processor.used_us, processor.counted_until) = (0.0, self.now);
        }
    }

    /// Returns how many seconds a host's CPU was busy.
    pub fn processor_seconds(&self, actor: ActorId) -> f64 {
        self.actors[actor.0]
            .processor
            .as_ref()
            .map_or(0.0, |processor| processor.used_us(self.now) / 1e6)
    }

    /// Returns a channel's busy time: the bytes that it has carried, divided by its bandwidth.
    pub fn channel_seconds(&self, channel: ChannelId) -> f64 {
        self.bandwidth.used_seconds(self.now, channel)
    }

    /// Charges a process the CPU time that `select_cost` selects from the configured costs.
    pub(super) fn charge(&mut self, actor: ActorId, select_cost: impl FnOnce(&Costs) -> Span) {
        if let (Some(processor), Some(costs)) =
            (&mut self.actors[actor.0].processor, &self.config.costs)
        {
            // A `Span` holds microseconds.
            processor.add_work(self.now, select_cost(costs).0 as f64 / processor.speed);
        }
    }

    /// Updates the CPU share of a process's keep-alives. `links_added` is negative if links were
    /// closed.
    pub(super) fn update_keep_alive_load(&mut self, actor: ActorId, links_added: f64) {
        if let (Some(processor), Some(costs)) =
            (&mut self.actors[actor.0].processor, &self.config.costs)
        {
            // `costs.connection` is the CPU time per second that one link's keep-alives use.
            let share_per_link = costs.connection.as_secs_f64() / processor.speed;
            processor.set_keep_alive_share(
                self.now,
                processor.keep_alive_share + links_added * share_per_link,
            );
        }
    }

    /// Charges a process for a received frame: a cost per message, a cost per task in the frame,
    /// and a wake-up cost if the CPU was idle. Half of a task's cost is charged when the task
    /// arrives, and half when its result does.
    #[expect(clippy::wildcard_enum_match_arm, reason = "few frames bring tasks")]
    pub(super) fn charge_frame(&mut self, actor: ActorId, frame: &Frame) {
        let host = &mut self.actors[actor.0];
        let Some(processor) = &mut host.processor else {
            return;
        };
        let task_count = match frame {
            Frame::Submit(submit) => submit.tasks.len(),
            Frame::Assign(assign) => assign.tasks.len(),
            Frame::Reports(reports) => reports.reports.len(),
            _ => 0,
        } as u64;
        let is_idle = processor.busy_until < self.now;
        let task_cost_override = host.details.spec.task_cost;
        // A host may override the cost per task. A nonzero override is charged here, and
        // `costs.task` is then not charged below.
        processor.add_work(self.now, (task_cost_override.0 * task_count / 2) as f64);
        let task_count = if task_cost_override == Span::ZERO { task_count } else { 0 };
        self.charge(actor, |costs| {
            costs.message
                + Span(
                    costs.task.0.saturating_mul(task_count) / 2
                        + u64::from(is_idle) * costs.wake_up.0,
                )
        });
    }
}

/// The maximum fraction of a CPU that keep-alives use. With a higher load, a real process would
/// lose connections, whereas the simulated process only becomes slow.
const KEEP_ALIVE_SHARE_MAX: f64 = 0.95;
