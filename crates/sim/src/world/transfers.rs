//! Simulates file transfers between content stores.
//!
//! In this module, `actor` downloads and `source` sends. A fetch can take several transfers,
//! because a worker may try other workers as sources before it asks its parent. A transfer fails if
//! the source's `incarnation` has changed, which means that the source has restarted.
//!
//! Large files are streamed: a process forwards the file while still receiving it.
//!
//! Concurrent transfers share the bandwidth of the channels that they cross, such as one direction
//! of a network link, or a disk. If the simulation has no channels, they run at a fixed rate.

use muster_proto::limits::PUSHED_BYTES_MAX;
use muster_proto::limits::{DISTANT_RTT_MIN, WINDOW_BYTES_MAX};
use muster_proto::machine::{FetchResult, Input};
use muster_proto::wire::Frame;
use muster_proto::{Digest, LinkId, Role, Span};

use crate::actor::{ActorId, Observation, Observer, RoleStateMachine};
use crate::network::Route;
use crate::world::bandwidth::{ChannelId, Path};
use crate::world::{Fetch, Host, LinkChannels, ScheduledEvent, World};

/// The interval at which a fetch checks whether its source has the file.
const SOURCE_RETRY: Span = Span::millis(20);
/// Round trips before a peer worker starts sending: one each for the list of sources, the handshake
/// and the request.
const PEER_ROUND_TRIPS: u64 = 3;
/// Maximum length of a chain of waiting workers to search for a cycle. It exceeds the depth of any
/// broadcast tree.
const WAIT_CHAIN_MAX: usize = 32;
/// The interval at which a stalled transfer is checked again.
const STALL_RETRY: Span = Span::secs(1);

impl<B: RoleStateMachine, O: Observer> World<B, O> {
    pub(super) fn start_fetch(&mut self, actor: ActorId, link: LinkId, digest: Digest, bytes: u64) {
        let host = &self.actors[actor.0];
        let latency_us = host.details.spec.latency_us;
        let Some(link_state) = host.process.as_ref().and_then(|process| process.links.get(link))
        else {
            return;
        };
        let parent = link_state.peer;
        let latency_us = self
            .latency_us(actor, parent)
            .unwrap_or_else(|| latency_us.max(self.actors[parent.0].details.spec.latency_us));
        let mut other_sources = self.choose_sources(actor, parent, digest, bytes);
        let source = other_sources.pop().unwrap_or(parent);
        let round_trips = if self.is_pushed(actor, source, bytes) {
            // No request is needed, because the file was pushed with the frame that references it.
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
        // The file is needed again, so cancel any pending deletion of it.
        process.gated_effects.retain(|(_, effect)| !effect.deletes(digest));
        let mut in_progress = process.fetches.values();
        // Skip the search for a duplicate if invariant checks are turned off.
        let is_checked = self.config.check_interval < u64::MAX;
        let is_duplicate =
            is_checked && in_progress.any(|fetch| (fetch.link, fetch.digest) == (link, digest));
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
        if is_duplicate {
            let description =
                format!("actor {} fetches {digest:?} twice at once from one peer", actor.0);
            self.report_violation("cache", description);
        }
        self.schedule_fetch(actor, fetch, 2 * round_trips * latency_us);
    }

    /// Schedules the first event of a fetch: `FetchStarted` if it uses channels or is streamed, and
    /// otherwise `FetchDone`.
    fn schedule_fetch(&mut self, actor: ActorId, fetch: u64, latency_us: u64) {
        let incarnation = self.actors[actor.0].incarnation;
        let process = self.actors[actor.0].process.as_ref();
        let Some(pending) = process.and_then(|process| process.fetches.get(&fetch)) else {
            return;
        };
        let digest = pending.digest;
        let bytes = pending.bytes;
        let source = pending.source;
        let route = Route { latency_us, loss_ppm: 0 };
        let full_disk_pause = self.actors[actor.0].details.store.paused_until.since(self.now);
        let queueing_delay = self.queue_delay(actor, source) + self.queue_delay(source, actor);
        let delay =
            full_disk_pause + queueing_delay + self.network.packet_delay(route, &mut self.rng);
        if self.actors[actor.0].details.contents.contains_key(&digest) {
            // The file is already in the store, so finish immediately.
            let event = ScheduledEvent::FetchDone { actor, incarnation, fetch };
            return self.event_queue.schedule(self.now, event);
        }
        if self.has_channel(actor, source) || self.is_streamed(bytes) {
            let event = ScheduledEvent::FetchStarted { actor, incarnation, fetch };
            let mut start = self.now + delay;
            if self.are_schedulers(actor, source)
                && let Some(path) = self.path_between(actor, source)
            {
                if self.config.costs.is_some() {
                    start = self.bandwidth.queue_on_connection(start, path, bytes);
                } else if bytes <= PUSHED_BYTES_MAX {
                    start = self.bandwidth.queue_on_channels(start, &path, bytes);
                }
            }
            return self.event_queue.schedule(start, event);
        }
        self.event_queue.schedule(
            self.now + delay + self.transfer_time(bytes),
            ScheduledEvent::FetchDone { actor, incarnation, fetch },
        );
    }

    /// Returns whether a file is pushed, that is, sent without a request. Masters and foremen push
    /// small files to each other.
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
    fn has_channel(&self, actor: ActorId, source: ActorId) -> bool {
        let is_from_parent = self.parents(actor).contains(&source);
        let child = if is_from_parent { actor } else { source };
        !self.actors[child.0].details.spec.parent_links.is_empty()
    }

    /// Returns the path of a transfer from `source` to `actor`, if it shares bandwidth with other
    /// transfers.
    fn path_between(&mut self, actor: ActorId, source: ActorId) -> Option<Path> {
        let is_from_parent = self.parents(actor).contains(&source);
        if !is_from_parent && !self.parents(source).contains(&actor) {
            let from = self.peer_channel(source)?;
            let to = self.peer_channel(actor)?;
            return Some(Path { channels: vec![from.up, to.down], transfer_bytes_per_s_max: None });
        }
        let (child, parent) = if is_from_parent { (actor, source) } else { (source, actor) };
        let direction = |link: LinkChannels| if is_from_parent { link.down } else { link.up };
        let mut channels: Vec<ChannelId> =
            self.links_between(child, parent).map(direction).collect();
        // Without any link channel, the transfer shares no bandwidth.
        channels.first()?;
        let host_channels = |host: ActorId| self.actors[host.0].processor.as_ref()?.channels;
        channels.extend(host_channels(source).map(|host| host.transfers));
        channels.extend(host_channels(actor).iter().flat_map(|host| [host.transfers, host.disk]));
        let spec = &self.actors[child.0].details.spec;
        let round_trip_us = 2 * self.latency_us(child, parent).unwrap_or(spec.latency_us);
        Some(Path {
            channels,
            transfer_bytes_per_s_max: lossy_bytes_per_s(round_trip_us, spec.loss_ppm)
                .or_else(|| window_bytes_per_s(round_trip_us)),
        })
    }

    /// Returns the latency between a child and its parent, given in either order. Returns `None` if
    /// the parent has no simulated CPU. Callers that open a connection or start a transfer then use
    /// the configured `latency_us` directly.
    pub(super) fn latency_us(&self, one: ActorId, other: ActorId) -> Option<u64> {
        let (child, parent) =
            if self.parents(one).contains(&other) { (one, other) } else { (other, one) };
        let child = &self.actors[child.0];
        let parent = &self.actors[parent.0];
        parent.processor.as_ref()?;
        // The child's configured latency applies. Between a master and its foremen or workers, the
        // master's configured latency applies instead if it is higher.
        let has_latency_floor = parent.role == Role::Master && child.role != Role::User;
        Some(child.details.spec.latency_us.max(if has_latency_floor {
            parent.details.spec.latency_us
        } else {
            0
        }))
    }

    /// Returns how long a packet queues behind transfers. A saturated link's queue grows up to one
    /// round-trip time, which is a typical router buffer.
    pub(super) fn queue_delay(&self, from: ActorId, to: ActorId) -> Span {
        if self.config.costs.is_none() || self.bandwidth.next_completion().is_none() {
            return Span::ZERO;
        }
        let is_to_parent = self.parents(from).contains(&to);
        let (child, parent) = if is_to_parent { (from, to) } else { (to, from) };
        let channels = self
            .links_between(child, parent)
            .map(|link| if is_to_parent { link.up } else { link.down });
        let saturated_since =
            channels.filter_map(|channel| self.bandwidth.saturated_since(channel)).min();
        saturated_since.map_or(Span::ZERO, |saturated_since| {
            self.now
                .since(saturated_since)
                .min(Span(2 * self.latency_us(child, parent).unwrap_or(0)))
        })
    }

    /// Returns the network links between an actor and a parent: the parent's link, and the actor's
    /// own link if it has one.
    fn links_between(
        &self,
        actor: ActorId,
        parent: ActorId,
    ) -> impl Iterator<Item = LinkChannels> + use<'_, B, O> {
        let spec = &self.actors[actor.0].details.spec;
        let index = spec.parents.iter().position(|candidate| *candidate == parent);
        let parent_link = index.and_then(|index| spec.parent_links.get(index));
        parent_link.into_iter().chain(&spec.own_link).copied()
    }

    /// Handles the arrival of a transfer's first bytes. From now on, the transfer shares the
    /// bandwidth on its path.
    pub(super) fn fetch_started(&mut self, actor: ActorId, incarnation: u32, fetch: u64) {
        let now = self.now;
        let pending = self.process(actor, incarnation);
        let Some(pending) = pending.and_then(|process| process.fetches.get(&fetch)) else {
            return;
        };
        let source = pending.source;
        let digest = pending.digest;
        let bytes = pending.bytes;
        if !pending.other_sources.is_empty() && self.awaits_content(source, digest) {
            if self.has_wait_cycle(source, actor, digest) {
                return self.fetch_from_next_source(actor, fetch);
            }
            // The source has not received any of the file yet, so wait for it.
            return self.wait_for_source(
                source,
                digest,
                ScheduledEvent::FetchStarted { actor, incarnation, fetch },
            );
        }
        self.start_streaming(actor, fetch);
        let Some(path) = self.path_between(actor, source) else {
            let event = ScheduledEvent::FetchDone { actor, incarnation, fetch };
            return self.event_queue.schedule(now + self.transfer_time(bytes), event);
        };
        let transfer = transfer_id(actor, fetch);
        let started = self.bandwidth.start_transfer(now, path, transfer, bytes);
        if let Some(pending) =
            self.process(actor, incarnation).and_then(|process| process.fetches.get_mut(&fetch))
        {
            pending.transfer = Some(started);
        }
    }

    /// Lets `actor` forward a large file that is still arriving. This requires a source that either
    /// has the whole file or is streaming the file too.
    fn start_streaming(&mut self, actor: ActorId, fetch: u64) {
        let process = self.actors[actor.0].process.as_ref();
        let Some(pending) = process.and_then(|process| process.fetches.get(&fetch)) else {
            return;
        };
        let digest = pending.digest;
        let source = pending.source;
        let host = &self.actors[source.0];
        let source_is_up = host.process.is_some()
            && host.incarnation == pending.source_incarnation
            && !host.is_paused;
        let source_has_file =
            host.details.contents.contains_key(&digest) || host.is_streaming(digest);
        let cut = self.network.is_cut(actor, source) || self.network.is_cut(source, actor);
        if !self.is_streamed(pending.bytes) || !source_is_up || !source_has_file || cut {
            return;
        }
        if let Some(process) = &mut self.actors[actor.0].process
            && let Some(pending) = process.fetches.get_mut(&fetch)
        {
            pending.is_streaming = true;
        }
        self.resume_blocked_fetches(actor, digest);
        self.handle_input(actor, Input::Arriving { digest });
    }

    /// Returns whether a process is fetching a file but has received none of it yet.
    fn awaits_content(&self, actor: ActorId, digest: Digest) -> bool {
        let host = &self.actors[actor.0];
        let has_some = host.details.contents.contains_key(&digest) || host.is_streaming(digest);
        !has_some && host.is_fetching(digest)
    }

    /// Returns whether `source` is directly or indirectly fetching the file from `actor`.
    fn has_wait_cycle(&self, mut source: ActorId, actor: ActorId, digest: Digest) -> bool {
        for _ in 0..WAIT_CHAIN_MAX {
            let process = self.actors[source.0].process.iter();
            let mut fetches = process.flat_map(|process| process.fetches.values());
            match fetches.find(|fetch| fetch.digest == digest) {
                Some(fetch) if fetch.source == actor => return true,
                Some(fetch) => source = fetch.source,
                None => return false,
            }
        }
        true
    }

    /// Suspends a transfer until its source has received more of the file.
    fn wait_for_source(&mut self, source: ActorId, digest: Digest, event: ScheduledEvent) {
        if let Some(process) = &mut self.actors[source.0].process {
            process.blocked_fetches.entry(digest).or_default().push(event);
        }
    }

    /// Switches the fetches that were waiting on a dead source to their next source. Fetches
    /// without another source fail when their link is lost.
    pub(super) fn redirect_blocked_fetches(
        &mut self,
        blocked_events: impl Iterator<Item = ScheduledEvent>,
    ) {
        for event in blocked_events {
            let (ScheduledEvent::FetchStarted { actor, incarnation, fetch }
            | ScheduledEvent::FetchDone { actor, incarnation, fetch }) = event
            else {
                continue;
            };
            let pending = self.process(actor, incarnation).map(|process| &process.fetches);
            let pending = pending.and_then(|fetches| fetches.get(&fetch));
            if pending.is_some_and(|pending| !pending.other_sources.is_empty()) {
                self.fetch_from_next_source(actor, fetch);
            }
        }
    }

    /// Wakes the transfers that wait for a file from `source`. Called when the source's own fetch
    /// of that file has progressed or failed.
    fn resume_blocked_fetches(&mut self, source: ActorId, digest: Digest) {
        let process = self.actors[source.0].process.as_mut();
        let blocked_events = process.and_then(|process| process.blocked_fetches.remove(&digest));
        for event in blocked_events.into_iter().flatten() {
            self.event_queue.schedule(self.now, event);
        }
    }

    /// Completes the transfers that are due.
    pub(super) fn transfers_done(&mut self) {
        let completed = self.bandwidth.complete_transfers(self.now);
        for transfer in completed {
            let actor = ActorId((transfer >> 32) as usize);
            let fetch = transfer & FETCH_BITS;
            let incarnation = self.actors[actor.0].incarnation;
            if let Some(process) = &mut self.actors[actor.0].process
                && let Some(pending) = process.fetches.get_mut(&fetch)
            {
                pending.transfer = None;
            }
            if self.actors[actor.0].is_paused {
                let backlog = &mut self.actors[actor.0].details.paused_events;
                backlog.push(ScheduledEvent::FetchDone { actor, incarnation, fetch });
            } else {
                self.fetch_done(actor, incarnation, fetch);
            }
        }
    }

    /// Cancels the transfers of a process that is gone.
    pub(super) fn cancel_transfers(&mut self, actor: ActorId) {
        let process = self.actors[actor.0].process.as_ref();
        let fetches = process.into_iter().flat_map(|process| &process.fetches);
        let transfers: Vec<_> =
            fetches.filter_map(|(fetch, pending)| Some((*fetch, pending.transfer?))).collect();
        for (fetch, transfer) in transfers {
            self.bandwidth.cancel_transfer(self.now, transfer, transfer_id(actor, fetch));
        }
    }

    /// Cancels the pending deletion of a file that is needed again.
    pub(super) fn cancel_deletion(&mut self, actor: ActorId, digest: Digest) {
        if let Some(process) = &mut self.actors[actor.0].process {
            process.gated_effects.retain(|(_, effect)| !effect.deletes(digest));
        }
    }

    /// Puts a submit's inputs into the master's store, as a real client's upload does. Skips files
    /// that come from a site's data directories.
    pub(super) fn store_inputs(&mut self, master: ActorId, frame: &Frame) {
        if let Frame::Submit(submit) = frame {
            let task_inputs = submit.tasks.iter().flat_map(|task| task.files());
            let inputs = submit.template.files().chain(task_inputs);
            for input in
                inputs.filter(|input| input.name.as_str() != crate::scripted_task::SITE_DATA)
            {
                self.put_content(master, input.file.digest, input.file.bytes);
                self.cancel_deletion(master, input.file.digest);
            }
        }
    }

    /// Handles the end of a transfer: finishes the fetch, waits, or tries the next source.
    pub(super) fn fetch_done(&mut self, actor: ActorId, incarnation: u32, fetch: u64) {
        let Some(pending) =
            self.process(actor, incarnation).and_then(|process| process.fetches.get(&fetch))
        else {
            return;
        };
        let source = pending.source;
        let source_incarnation = pending.source_incarnation;
        let digest = pending.digest;
        let bytes = pending.bytes;
        let is_last_source = pending.other_sources.is_empty();
        let retry_event = ScheduledEvent::FetchDone { actor, incarnation, fetch };
        if self.actors[actor.0].details.contents.contains_key(&digest) {
            return self.finish_fetch(actor, fetch, FetchResult::Stored);
        }
        let host = &self.actors[source.0];
        let cut = self.network.is_cut(actor, source) || self.network.is_cut(source, actor);
        if cut || host.is_paused {
            if !is_last_source {
                return self.fetch_from_next_source(actor, fetch);
            }
            return self.event_queue.schedule(self.now + STALL_RETRY, retry_event);
        }
        let source_is_receiving =
            || host.is_streaming(digest) || (!is_last_source && host.is_fetching(digest));
        if host.incarnation == source_incarnation
            && !host.details.contents.contains_key(&digest)
            && source_is_receiving()
        {
            if self.has_wait_cycle(source, actor, digest) {
                if is_last_source {
                    // Fail the fetch, because a real transfer without progress would time out.
                    return self.finish_fetch(actor, fetch, FetchResult::Failed);
                }
                return self.fetch_from_next_source(actor, fetch);
            }
            // This fetch has caught up with its source, and waits for the rest of the file.
            return self.wait_for_source(source, digest, retry_event);
        }
        let result = self.fetch_result_from(source, source_incarnation, digest, bytes);
        if result == FetchResult::Absent {
            self.handle_input(source, Input::Missed { digest });
            // A parent must not wait for a child that is fetching the same file from that parent.
            let is_parent_of_source = self.parents(source).contains(&actor);
            if !is_parent_of_source && self.actors[source.0].is_fetching(digest) {
                // The source is now fetching the file itself, so try again shortly.
                return self.event_queue.schedule(self.now + SOURCE_RETRY, retry_event);
            }
        }
        let is_refused = matches!(result, FetchResult::Absent | FetchResult::Failed);
        if is_refused && !is_last_source {
            return self.fetch_from_next_source(actor, fetch);
        }
        if result == FetchResult::Stored && !self.has_free_space(actor, bytes) {
            // An injected bug retries the fetch instead of reporting the full disk.
            if self.hides_full_disk(actor, source) {
                return self.schedule_fetch(actor, fetch, STALL_RETRY.0);
            }
            return self.finish_fetch(actor, fetch, FetchResult::DiskFull);
        }
        self.finish_fetch(actor, fetch, result);
    }

    /// Returns the result of a transfer from `source`. It fails if `source` has restarted since
    /// `incarnation`.
    fn fetch_result_from(
        &mut self,
        source: ActorId,
        incarnation: u32,
        digest: Digest,
        bytes: u64,
    ) -> FetchResult {
        let is_readable = self.read_content(source, digest);
        let host = &self.actors[source.0];
        match host.details.contents.get(&digest) {
            _ if host.process.is_none() || host.incarnation != incarnation => FetchResult::Failed,
            None => FetchResult::Absent,
            Some(_) if !is_readable && self.has_mutant(super::Mutant::ReadErrorFails) => {
                FetchResult::Failed
            }
            Some(_) if !is_readable => FetchResult::Unreadable,
            Some(stored_bytes) if *stored_bytes > bytes => FetchResult::Failed,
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
        let Some(source) = pending.and_then(|pending| pending.other_sources.pop()) else {
            return;
        };
        let source_incarnation = self.actors[source.0].incarnation;
        if let Some(process) = &mut self.actors[actor.0].process
            && let Some(pending) = process.fetches.get_mut(&fetch)
        {
            (pending.source, pending.source_incarnation, pending.is_streaming) =
                (source, source_incarnation, false);
        }
        let event = ScheduledEvent::FetchStarted { actor, incarnation, fetch };
        self.event_queue.schedule(self.now + SOURCE_RETRY, event);
    }

    /// Ends a fetch and reports its result.
    pub(super) fn finish_fetch(&mut self, actor: ActorId, fetch: u64, result: FetchResult) {
        let host = &mut self.actors[actor.0];
        let Some(pending) =
            host.process.as_mut().and_then(|process| process.fetches.remove(&fetch))
        else {
            return;
        };
        let link = pending.link;
        let digest = pending.digest;
        let source = pending.source;
        let bytes = pending.bytes;
        if result == FetchResult::Stored {
            self.put_content(actor, digest, bytes);
            self.charge(actor, |costs| costs.file);
            self.charge(source, |costs| costs.file);
        }
        if matches!(result, FetchResult::DiskFull | FetchResult::Unreadable) {
            self.actors[actor.0].details.store.paused_until =
                self.now + super::stores::FULL_DISK_PAUSE;
        }
        if let Some(transfer) = pending.transfer {
            self.bandwidth.cancel_transfer(self.now, transfer, transfer_id(actor, fetch));
        }
        self.resume_blocked_fetches(actor, digest);
        self.observe(&Observation::FetchEnded { actor, peer: source, digest, bytes, result });
        let result = self.mutate_fetch_result(result);
        self.handle_input(actor, Input::Fetched { link, digest, end: result });
        self.content_stored(actor, digest);
    }
}

impl<B: RoleStateMachine> Host<B> {
    /// Returns whether this host is fetching the file.
    fn is_fetching(&self, digest: Digest) -> bool {
        let process = self.process.iter();
        let mut fetches = process.flat_map(|process| process.fetches.values());
        fetches.any(|fetch| fetch.digest == digest)
    }

    /// Returns whether this host is fetching the file and can already forward its first part.
    fn is_streaming(&self, digest: Digest) -> bool {
        let process = self.process.iter();
        let mut fetches = process.flat_map(|process| process.fetches.values());
        fetches.any(|fetch| fetch.is_streaming && fetch.digest == digest)
    }
}

/// Packs an actor ID and a fetch number into a transfer ID.
fn transfer_id(actor: ActorId, fetch: u64) -> u64 {
    (actor.0 as u64) << 32 | (fetch & FETCH_BITS)
}

/// The bits of a transfer ID that hold the fetch number.
const FETCH_BITS: u64 = 0xffff_ffff;

/// Returns the maximum rate of a transfer over a short, lossy path. The formula was measured with
/// the real transport and the proxy of `muster bench transfer`.
///
/// Nearby peers use Cubic, which treats packet loss as congestion. Distant peers adapt to the
/// measured delivery rate instead, so the result for them is `None`.
fn lossy_bytes_per_s(round_trip_us: u64, loss_ppm: u64) -> Option<u64> {
    if loss_ppm == 0 || round_trip_us >= LONG_ROUND_TRIP_US {
        return None;
    }
    let round_trip_s = (round_trip_us + HOST_DELAY_US) as f64 / 1e6;
    let loss = loss_ppm as f64 / 1e6;
    Some((CUBIC_BYTES / (round_trip_s * loss.sqrt())) as u64)
}

/// Returns the rate limit that the transport's maximum window imposes on a transfer to a distant
/// peer.
fn window_bytes_per_s(round_trip_us: u64) -> Option<u64> {
    (round_trip_us >= LONG_ROUND_TRIP_US).then(|| WINDOW_BYTES_MAX * 1_000_000 / round_trip_us)
}

/// The minimum round-trip time at which a peer counts as distant.
const LONG_ROUND_TRIP_US: u64 = DISTANT_RTT_MIN.0;
/// The time that the two hosts add to a round trip.
const HOST_DELAY_US: u64 = 400;
/// The constant in Cubic's rate formula: `rate = CUBIC_BYTES / (round_trip * sqrt(loss))`.
const CUBIC_BYTES: f64 = 6_300.0;
