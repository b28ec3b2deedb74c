//! Simulates file transfers between stores.

use muster_proto::limits::PUSHED_BYTES_MAX;
use muster_proto::limits::{DISTANT_RTT_MIN, WINDOW_BYTES_MAX};
use muster_proto::machine::{FetchResult, Input};
use muster_proto::wire::Frame;
use muster_proto::{Digest, LinkId, Role, Span};

use crate::actor::{ActorId, Observation, Observer, RoleStateMachine};
use crate::network::Route;
use crate::world::bandwidth::{ChannelId, Path};
use crate::world::{Fetch, Host, LinkChannels, ScheduledEvent, World};

/// The interval at which a fetch checks whether its source has the contents.
const SOURCE_RETRY: Span = Span::millis(20);
/// Round trips before another worker starts to send contents: list of sources, handshake, request.
const PEER_ROUND_TRIPS: u64 = 3;
/// The longest chain of workers that wait for each other: longer than any broadcast tree is deep.
const CHAIN_MAX: usize = 32;
/// The interval at which a stalled transfer is checked again.
const STALL_RETRY: Span = Span::secs(1);

impl<B: RoleStateMachine, O: Observer> World<B, O> {
    pub(super) fn start_fetch(&mut self, actor: ActorId, link: LinkId, digest: Digest, bytes: u64) {
        let host = &self.actors[actor.0];
        let latency_us = host.details.spec.latency_us;
        let Some(held) = host
            .process
            .as_ref()
            .and_then(|process| process.links.get(link))
        else {
            return;
        };
        let parent = held.peer;
        let latency_us = self
            .latency_us(actor, parent)
            .unwrap_or_else(|| latency_us.max(self.actors[parent.0].details.spec.latency_us));
        let mut other_sources = self.choose_sources(actor, parent, digest, bytes);
        let source = other_sources.pop().unwrap_or(parent);
        let trips = if self.is_pushed(actor, source, bytes) {
            // The file was sent together with the frame that names it.
            0
        } else if source == parent {
            1
        } else {
            PEER_ROUND_TRIPS
        };
        let source_incarnation = self.actors[source.0].incarnation;
        let Some(process) = &mut self.actors[actor.0].process else {
            return;
        };
        process
            .gated_effects
            .retain(|(_, effect)| !effect.deletes(digest));
        let mut under_way = process.fetches.values();
        let is_checked = self.config.check_interval < u64::MAX;
        let is_second =
            is_checked && under_way.any(|fetch| (fetch.link, fetch.digest) == (link, digest));
        process.fetches_started += 1;
        let fetch = process.fetches_started;
        let pending = Fetch {
            link,
            digest,
            bytes,
            source,
            source_incarnation,
            other_sources,
            is_streaming: false,
            transfer: None,
        };
        process.fetches.insert(fetch, pending);
        if is_second {
            let what = format!(
                "actor {} fetches {digest:?} twice at once from one peer",
                actor.0
            );
            self.report_violation("cache", what);
        }
        self.schedule_fetch(actor, fetch, 2 * trips * latency_us);
    }

    /// Schedules the next event of a new fetch: its start where it needs a channel, else its end.
    fn schedule_fetch(&mut self, actor: ActorId, fetch: u64, latency_us: u64) {
        let incarnation = self.actors[actor.0].incarnation;
        let fetches = self.actors[actor.0].process.as_ref();
        let Some(pending) = fetches.and_then(|process| process.fetches.get(&fetch)) else {
            return;
        };
        let (digest, bytes, source) = (pending.digest, pending.bytes, pending.source);
        let route = Route {
            latency_us,
            loss_ppm: 0,
        };
        let pause = self.actors[actor.0]
            .details
            .store
            .paused_until
            .since(self.now);
        let queues = self.queue_delay(actor, source) + self.queue_delay(source, actor);
        let travel = pause + queues + self.network.packet_delay(route, &mut self.rng);
        if self.actors[actor.0].details.contents.contains_key(&digest) {
            // Contents that are in the store already are not requested.
            let event = ScheduledEvent::FetchDone {
                actor,
                incarnation,
                fetch,
            };
            return self.event_queue.schedule(self.now, event);
        }
        if self.has_channel(actor, source) || self.is_streamed(bytes) {
            let event = ScheduledEvent::FetchStarted {
                actor,
                incarnation,
                fetch,
            };
            let mut start = self.now + travel;
            if self.are_schedulers(actor, source)
                && let Some(path) = self.path_between(actor, source)
            {
                if self.config.costs.is_some() {
                    start = self.bandwidth.start_in_order(start, path, bytes);
                } else if bytes <= PUSHED_BYTES_MAX {
                    start = self.bandwidth.take_turn(start, &path, bytes);
                }
            }
            return self.event_queue.schedule(start, event);
        }
        self.event_queue.schedule(
            self.now + travel + self.transfer_time(bytes),
            ScheduledEvent::FetchDone {
                actor,
                incarnation,
                fetch,
            },
        );
    }

    /// Returns whether a file is pushed with the frame that names it, after previously pushed
    /// files.
    fn is_pushed(&self, actor: ActorId, source: ActorId, bytes: u64) -> bool {
        self.are_schedulers(actor, source) && bytes <= PUSHED_BYTES_MAX
    }

    fn are_schedulers(&self, actor: ActorId, source: ActorId) -> bool {
        let is_scheduler =
            |actor: ActorId| matches!(self.actors[actor.0].role, Role::Master | Role::Foreman);
        is_scheduler(actor) && is_scheduler(source)
    }

    /// Returns how long a transfer without a channel takes.
    fn transfer_time(&self, bytes: u64) -> Span {
        Span(bytes.saturating_mul(1_000_000) / self.config.transfer_bytes_per_s.max(1))
    }

    fn is_streamed(&self, bytes: u64) -> bool {
        bytes > self.config.stream_above_bytes
    }

    /// Returns whether transfers between two actors share a channel.
    fn has_channel(&self, actor: ActorId, peer: ActorId) -> bool {
        let is_below = self.parents(actor).contains(&peer);
        let lower = if is_below { actor } else { peer };
        !self.actors[lower.0].details.spec.parent_links.is_empty()
    }

    /// Returns the path of a transfer from `peer` to `actor`, if it shares bandwidth with other
    /// transfers.
    fn path_between(&mut self, actor: ActorId, peer: ActorId) -> Option<Path> {
        let is_down = self.parents(actor).contains(&peer);
        if !is_down && !self.parents(peer).contains(&actor) {
            let (from, to) = (self.peer_channel(peer)?, self.peer_channel(actor)?);
            return Some(Path {
                channels: vec![from.up, to.down],
                transfer_bytes_per_s_max: None,
            });
        }
        let (lower, upper) = if is_down {
            (actor, peer)
        } else {
            (peer, actor)
        };
        let direction = |link: LinkChannels| if is_down { link.down } else { link.up };
        let mut channels: Vec<ChannelId> =
            self.links_between(lower, upper).map(direction).collect();
        channels.first()?;
        let of_host = |host: ActorId| self.actors[host.0].processor.as_ref()?.channels;
        channels.extend(of_host(peer).map(|host| host.transfers));
        channels.extend(
            of_host(actor)
                .iter()
                .flat_map(|host| [host.transfers, host.disk]),
        );
        let spec = &self.actors[lower.0].details.spec;
        let round_trip_us = 2 * self.latency_us(lower, upper).unwrap_or(spec.latency_us);
        Some(Path {
            channels,
            transfer_bytes_per_s_max: lossy_bytes_per_s(round_trip_us, spec.loss_ppm)
                .or_else(|| window_bytes_per_s(round_trip_us)),
        })
    }

    /// Returns the latency between a child and its parent, given in either order. Returns `None` if
    /// the parent has no simulated CPU, which only scenarios add.
    pub(super) fn latency_us(&self, one: ActorId, other: ActorId) -> Option<u64> {
        let (lower, upper) = if self.parents(one).contains(&other) {
            (one, other)
        } else {
            (other, one)
        };
        let (lower, upper) = (&self.actors[lower.0], &self.actors[upper.0]);
        upper.processor.as_ref()?;
        let has_least = upper.role == Role::Master && lower.role != Role::User;
        Some(lower.details.spec.latency_us.max(if has_least {
            upper.details.spec.latency_us
        } else {
            0
        }))
    }

    /// Returns the time that a packet waits behind transfers. The queue of a full link grows until it
    /// holds a round trip, which is the usual size of a router's buffer.
    pub(super) fn queue_delay(&self, from: ActorId, to: ActorId) -> Span {
        if self.config.costs.is_none() || self.bandwidth.next_completion().is_none() {
            return Span::ZERO;
        }
        let is_up = self.parents(from).contains(&to);
        let (lower, upper) = if is_up { (from, to) } else { (to, from) };
        let channels = self
            .links_between(lower, upper)
            .map(|link| if is_up { link.up } else { link.down });
        let since = channels
            .filter_map(|channel| self.bandwidth.full_since(channel))
            .min();
        since.map_or(Span::ZERO, |since| {
            self.now
                .since(since)
                .min(Span(2 * self.latency_us(lower, upper).unwrap_or(0)))
        })
    }

    /// Returns the links between an actor and one of its parents: that of the parent, and its own if it has one.
    fn links_between(
        &self,
        actor: ActorId,
        parent: ActorId,
    ) -> impl Iterator<Item = LinkChannels> + use<'_, B, O> {
        let spec = &self.actors[actor.0].details.spec;
        let at = spec.parents.iter().position(|known| *known == parent);
        let of_parent = at.and_then(|at| spec.parent_links.get(at));
        of_parent.into_iter().chain(&spec.own_link).copied()
    }

    /// Handles the arrival of a transfer's first bytes. From now on, the transfer shares the
    /// bandwidth on its path.
    pub(super) fn fetch_started(&mut self, actor: ActorId, incarnation: u32, fetch: u64) {
        let (now, pending) = (self.now, self.process(actor, incarnation));
        let Some(pending) = pending.and_then(|process| process.fetches.get(&fetch)) else {
            return;
        };
        let (peer, digest, bytes) = (pending.source, pending.digest, pending.bytes);
        if !pending.other_sources.is_empty() && self.awaits_content(peer, digest) {
            if self.has_wait_cycle(peer, actor, digest) {
                return self.fetch_from_next_source(actor, fetch);
            }
            // The source has not received any of the file yet.
            return self.follow_source(
                peer,
                digest,
                ScheduledEvent::FetchStarted {
                    actor,
                    incarnation,
                    fetch,
                },
            );
        }
        self.start_streaming(actor, fetch);
        let Some(path) = self.path_between(actor, peer) else {
            let event = ScheduledEvent::FetchDone {
                actor,
                incarnation,
                fetch,
            };
            return self
                .event_queue
                .schedule(now + self.transfer_time(bytes), event);
        };
        let transfer = transfer_id(actor, fetch);
        let started = self.bandwidth.start_transfer(now, path, transfer, bytes);
        if let Some(pending) = self
            .process(actor, incarnation)
            .and_then(|process| process.fetches.get_mut(&fetch))
        {
            pending.transfer = Some(started);
        }
    }

    /// Forwards large contents from now on, if the source has them or is receiving them.
    fn start_streaming(&mut self, actor: ActorId, fetch: u64) {
        let process = self.actors[actor.0].process.as_ref();
        let Some(pending) = process.and_then(|process| process.fetches.get(&fetch)) else {
            return;
        };
        let (digest, peer) = (pending.digest, pending.source);
        let host = &self.actors[peer.0];
        let is_there = host.process.is_some()
            && host.incarnation == pending.source_incarnation
            && !host.is_paused;
        let has = host.details.contents.contains_key(&digest) || host.is_streaming(digest);
        let cut = self.network.is_cut(actor, peer) || self.network.is_cut(peer, actor);
        if !self.is_streamed(pending.bytes) || !is_there || !has || cut {
            return;
        }
        if let Some(process) = &mut self.actors[actor.0].process
            && let Some(pending) = process.fetches.get_mut(&fetch)
        {
            pending.is_streaming = true;
        }
        self.resume_followers(actor, digest);
        self.handle_input(actor, Input::Arriving { digest });
    }

    /// Returns whether a process waits for the first bytes of contents.
    fn awaits_content(&self, actor: ActorId, digest: Digest) -> bool {
        let host = &self.actors[actor.0];
        let has_some = host.details.contents.contains_key(&digest) || host.is_streaming(digest);
        !has_some && host.is_fetching(digest)
    }

    /// Returns whether `peer` itself waits for `actor`, directly or by way of others.
    fn has_wait_cycle(&self, mut peer: ActorId, actor: ActorId, digest: Digest) -> bool {
        for _ in 0..CHAIN_MAX {
            let process = self.actors[peer.0].process.iter();
            let mut fetches = process.flat_map(|process| process.fetches.values());
            match fetches.find(|fetch| fetch.digest == digest) {
                Some(fetch) if fetch.source == actor => return true,
                Some(fetch) => peer = fetch.source,
                None => return false,
            }
        }
        true
    }

    /// Suspends a transfer until its source has received more.
    fn follow_source(&mut self, peer: ActorId, digest: Digest, event: ScheduledEvent) {
        if let Some(process) = &mut self.actors[peer.0].process {
            process.followers.entry(digest).or_default().push(event);
        }
    }

    /// Switches the fetches that followed a dead source to their next source. Fetches without
    /// another source fail when their link is lost.
    pub(super) fn redirect_followers(&mut self, followers: impl Iterator<Item = ScheduledEvent>) {
        for event in followers {
            let (ScheduledEvent::FetchStarted {
                actor,
                incarnation,
                fetch,
            }
            | ScheduledEvent::FetchDone {
                actor,
                incarnation,
                fetch,
            }) = event
            else {
                continue;
            };
            let pending = self
                .process(actor, incarnation)
                .map(|process| &process.fetches);
            let pending = pending.and_then(|fetches| fetches.get(&fetch));
            if pending.is_some_and(|pending| !pending.other_sources.is_empty()) {
                self.fetch_from_next_source(actor, fetch);
            }
        }
    }

    /// Resumes the transfers that follow a source, after progress or failure.
    fn resume_followers(&mut self, peer: ActorId, digest: Digest) {
        let process = self.actors[peer.0].process.as_mut();
        let followers = process.and_then(|process| process.followers.remove(&digest));
        for event in followers.into_iter().flatten() {
            self.event_queue.schedule(self.now, event);
        }
    }

    /// Completes the transfers that are due.
    pub(super) fn transfers_done(&mut self) {
        let gone = self.bandwidth.complete_transfers(self.now);
        for transfer in gone {
            let (actor, fetch) = (ActorId((transfer >> 32) as usize), transfer & FETCH_BITS);
            let incarnation = self.actors[actor.0].incarnation;
            if let Some(process) = &mut self.actors[actor.0].process
                && let Some(pending) = process.fetches.get_mut(&fetch)
            {
                pending.transfer = None;
            }
            if self.actors[actor.0].is_paused {
                let backlog = &mut self.actors[actor.0].details.backlog;
                backlog.push(ScheduledEvent::FetchDone {
                    actor,
                    incarnation,
                    fetch,
                });
            } else {
                self.fetch_done(actor, incarnation, fetch);
            }
        }
    }

    /// Cancels the transfers of a process that is gone.
    pub(super) fn cancel_transfers(&mut self, actor: ActorId) {
        let process = self.actors[actor.0].process.as_ref();
        let fetches = process.into_iter().flat_map(|process| &process.fetches);
        let crossings: Vec<_> = fetches
            .filter_map(|(fetch, pending)| Some((*fetch, pending.transfer?)))
            .collect();
        for (fetch, transfer) in crossings {
            self.bandwidth
                .cancel_transfer(self.now, transfer, transfer_id(actor, fetch));
        }
    }

    /// Keeps contents whose deletion was pending when they were requested again.
    pub(super) fn cancel_deletion(&mut self, actor: ActorId, digest: Digest) {
        if let Some(process) = &mut self.actors[actor.0].process {
            process
                .gated_effects
                .retain(|(_, effect)| !effect.deletes(digest));
        }
    }

    /// Stores the inputs of a submit, as a user's client does before it submits. Site data stays
    /// at its site.
    pub(super) fn store_inputs(&mut self, master: ActorId, frame: &Frame) {
        if let Frame::Submit(submit) = frame {
            let own = submit.tasks.iter().flat_map(|task| task.files());
            let inputs = submit.template.files().chain(own);
            for input in inputs.filter(|input| input.name.as_str() != crate::chaos_task::SITE_DATA)
            {
                self.put_content(master, input.file.digest, input.file.bytes);
                self.cancel_deletion(master, input.file.digest);
            }
        }
    }

    pub(super) fn fetch_done(&mut self, actor: ActorId, incarnation: u32, fetch: u64) {
        let Some(pending) = self
            .process(actor, incarnation)
            .and_then(|process| process.fetches.get(&fetch))
        else {
            return;
        };
        let (peer, peer_incarnation) = (pending.source, pending.source_incarnation);
        let (digest, bytes) = (pending.digest, pending.bytes);
        let is_last = pending.other_sources.is_empty();
        let again = ScheduledEvent::FetchDone {
            actor,
            incarnation,
            fetch,
        };
        if self.actors[actor.0].details.contents.contains_key(&digest) {
            return self.finish_fetch(actor, fetch, FetchResult::Stored);
        }
        let host = &self.actors[peer.0];
        let cut = self.network.is_cut(actor, peer) || self.network.is_cut(peer, actor);
        if cut || host.is_paused {
            if !is_last {
                return self.fetch_from_next_source(actor, fetch);
            }
            return self.event_queue.schedule(self.now + STALL_RETRY, again);
        }
        let is_coming = || host.is_streaming(digest) || (!is_last && host.is_fetching(digest));
        if host.incarnation == peer_incarnation
            && !host.details.contents.contains_key(&digest)
            && is_coming()
        {
            if self.has_wait_cycle(peer, actor, digest) {
                if is_last {
                    // A real transfer without progress would time out.
                    return self.finish_fetch(actor, fetch, FetchResult::Failed);
                }
                return self.fetch_from_next_source(actor, fetch);
            }
            // This fetch has caught up with its source, and waits for the rest of the file.
            return self.follow_source(peer, digest, again);
        }
        let end = self.fetch_result_from(peer, peer_incarnation, digest, bytes);
        if end == FetchResult::Absent {
            self.handle_input(peer, Input::Missed { digest });
            // A parent must not wait for a child that is fetching the same file from that parent.
            let is_above = self.parents(peer).contains(&actor);
            if !is_above && self.actors[peer.0].is_fetching(digest) {
                // The source is now fetching the file itself.
                return self.event_queue.schedule(self.now + SOURCE_RETRY, again);
            }
        }
        let is_refused = matches!(end, FetchResult::Absent | FetchResult::Failed);
        if is_refused && !is_last {
            return self.fetch_from_next_source(actor, fetch);
        }
        if end == FetchResult::Stored && !self.has_room(actor, bytes) {
            if self.hides_full_disk(actor, peer) {
                return self.schedule_fetch(actor, fetch, STALL_RETRY.0);
            }
            return self.finish_fetch(actor, fetch, FetchResult::DiskFull);
        }
        self.finish_fetch(actor, fetch, end);
    }

    /// Returns the result of a transfer from a source in this incarnation.
    fn fetch_result_from(
        &mut self,
        peer: ActorId,
        incarnation: u32,
        digest: Digest,
        bytes: u64,
    ) -> FetchResult {
        let host = &self.actors[peer.0];
        match host.details.contents.get(&digest) {
            _ if host.process.is_none() || host.incarnation != incarnation => FetchResult::Failed,
            None => FetchResult::Absent,
            Some(held) if *held > bytes => FetchResult::Failed,
            Some(_) if self.rng.permille(self.config.fetch_failure_permille) => FetchResult::Failed,
            Some(_) if self.rng.permille(self.config.disk_full_permille) => FetchResult::DiskFull,
            Some(_) => FetchResult::Stored,
        }
    }

    /// Switches a fetch to its next source.
    fn fetch_from_next_source(&mut self, actor: ActorId, fetch: u64) {
        let incarnation = self.actors[actor.0].incarnation;
        let process = self.actors[actor.0].process.as_mut();
        let pending = process.and_then(|process| process.fetches.get_mut(&fetch));
        let Some(peer) = pending.and_then(|pending| pending.other_sources.pop()) else {
            return;
        };
        let peer_incarnation = self.actors[peer.0].incarnation;
        if let Some(process) = &mut self.actors[actor.0].process
            && let Some(pending) = process.fetches.get_mut(&fetch)
        {
            (
                pending.source,
                pending.source_incarnation,
                pending.is_streaming,
            ) = (peer, peer_incarnation, false);
        }
        let event = ScheduledEvent::FetchStarted {
            actor,
            incarnation,
            fetch,
        };
        self.event_queue.schedule(self.now + SOURCE_RETRY, event);
    }

    /// Ends a fetch and reports its result.
    pub(super) fn finish_fetch(&mut self, actor: ActorId, fetch: u64, result: FetchResult) {
        let host = &mut self.actors[actor.0];
        let Some(pending) = host
            .process
            .as_mut()
            .and_then(|process| process.fetches.remove(&fetch))
        else {
            return;
        };
        let (link, digest, peer, bytes) =
            (pending.link, pending.digest, pending.source, pending.bytes);
        if result == FetchResult::Stored {
            self.put_content(actor, digest, bytes);
            self.charge(actor, |costs| costs.file);
            self.charge(peer, |costs| costs.file);
        }
        if result == FetchResult::DiskFull {
            self.actors[actor.0].details.store.paused_until =
                self.now + super::stores::FULL_DISK_PAUSE;
        }
        if let Some(transfer) = pending.transfer {
            self.bandwidth
                .cancel_transfer(self.now, transfer, transfer_id(actor, fetch));
        }
        self.resume_followers(actor, digest);
        self.observe(&Observation::FetchEnded {
            actor,
            peer,
            digest,
            bytes,
            result,
        });
        let result = self.mutate_fetch_result(result);
        self.handle_input(
            actor,
            Input::Fetched {
                link,
                digest,
                end: result,
            },
        );
        self.content_stored(actor, digest);
    }
}

impl<B: RoleStateMachine> Host<B> {
    /// Returns whether contents are being fetched.
    fn is_fetching(&self, digest: Digest) -> bool {
        let process = self.process.iter();
        let mut fetches = process.flat_map(|process| process.fetches.values());
        fetches.any(|fetch| fetch.digest == digest)
    }

    /// Returns whether contents are being fetched and forwarded.
    fn is_streaming(&self, digest: Digest) -> bool {
        let process = self.process.iter();
        let mut fetches = process.flat_map(|process| process.fetches.values());
        fetches.any(|fetch| fetch.is_streaming && fetch.digest == digest)
    }
}

/// Returns the number of a transfer: its actor and the number of its fetch.
fn transfer_id(actor: ActorId, fetch: u64) -> u64 {
    (actor.0 as u64) << 32 | (fetch & FETCH_BITS)
}

/// The bits of a transfer's number that hold the fetch.
const FETCH_BITS: u64 = 0xffff_ffff;

/// Returns the maximum rate of a transfer over a short, lossy path, as measured with the real
/// transport and the proxy of `muster bench transfer`. Nearby peers use Cubic, which treats packet
/// loss as congestion. For distant peers, the transport follows the delivery rate.
fn lossy_bytes_per_s(round_trip_us: u64, loss_ppm: u64) -> Option<u64> {
    if loss_ppm == 0 || round_trip_us >= LONG_ROUND_TRIP_US {
        return None;
    }
    let round_trip_s = (round_trip_us + HOSTS_US) as f64 / 1e6;
    let loss = loss_ppm as f64 / 1e6;
    Some((CUBIC_BYTES / (round_trip_s * loss.sqrt())) as u64)
}

/// Returns the maximum rate that the largest window allows to a distant peer.
fn window_bytes_per_s(round_trip_us: u64) -> Option<u64> {
    (round_trip_us >= LONG_ROUND_TRIP_US).then(|| WINDOW_BYTES_MAX * 1_000_000 / round_trip_us)
}

/// The minimum round-trip time at which a peer counts as distant.
const LONG_ROUND_TRIP_US: u64 = DISTANT_RTT_MIN.0;
/// The time that the two hosts add to a round trip.
const HOSTS_US: u64 = 400;
/// Cubic's bytes in flight, multiplied by the square root of the packet loss rate.
const CUBIC_BYTES: f64 = 6_300.0;
