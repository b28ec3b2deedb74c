//! The event loop: waits, handles a burst of inputs, starts the outputs, flushes.
//!
//! [`Driver::run`] repeats one turn (`docs/decisions/0001-turns-and-ticks.md`):
//!
//! 1. `wait` sleeps until there is an input, or the machine's deadline has come.
//! 2. `handle_wake` and `handle_waiting` pass on that input, and what else has arrived.
//! 3. `tick` lets the machine place tasks and send what the inputs have queued.
//! 4. `flush` writes one batch to the journal, wakes each link once, and starts transfers.
//!
//! `perform` starts each output without waiting for it. A frame or deletion that depends on a
//! record that is not yet durable is queued in [`PendingEffects`], and `apply_durable` performs it
//! in a later turn.

mod shutdown;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use muster_proto::limits::{CHILDREN_MAX, INPUTS_PER_TURN_MAX};
use muster_proto::machine::{
    FetchResult, Gate, Input, Machine, Output, Record, Relation, StoreEvent, Urgency,
};
use muster_proto::task::FileRef;
use muster_proto::wire::{CloseCode, Frame};
use muster_proto::{LinkId, Lsn, Role, Time};
use muster_transfer::fetch::fetch;
use muster_transfer::fetch_queue::{FetchBatch, FetchQueue};
use muster_transfer::store_handle::WaitingPeer;
use muster_transfer::{ConnectionPool, StoreHandle};
use muster_transport::clock::Clock;
use muster_transport::endpoint::trust_exchange::keep_exchanging;
use muster_transport::identity::Credentials;
use muster_transport::keys::keep_renewed;
use muster_transport::runtime::next_tick;
use muster_transport::tasks::Tasks;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::child_links::ChildLinks;
use super::journal_writer::JournalWriter;
use super::link_table::{LinkTable, NewLink};
use super::link_task::{LinkContext, LinkEvent};
use super::linked_masters::LinkedMasters;
use super::mirror_feed::{MirrorFeed, SuccessorNotice};
use super::pending_effects::{Effect, PendingEffects};
use super::pushed_files::{may_name_files, push_files};
use super::stall_watch::StallWatch;
use super::store_tasks::{self, SpaceNote};
use super::submit_guard::SubmitGuard;
use super::{DriverConfig, DriverError, JournalLost, LocalEffects, Observer, status};

/// A state machine with everything that it is connected to.
pub(super) struct Driver<M, L, E, C, H> {
    machine: M,
    addresses: super::AddressBook,
    effects: H,
    clock: Clock,
    /// Inputs from the driver itself, which go before all others.
    queued_inputs: VecDeque<Input<L>>,
    outputs: Vec<Output<E, C>>,
    links: LinkTable,
    pending_effects: PendingEffects<Effect>,
    fetch_queue: FetchQueue,
    /// No transfer starts before this time, because the disk was full.
    disk_full_until: Time,
    journal: Option<JournalWriter>,
    journal_error: Option<String>,
    space_note: SpaceNote,
    stall_watch: StallWatch,
    /// A master's connection to its standby and its backups.
    feed: Option<Arc<MirrorFeed>>,
    submit_guard: SubmitGuard,
    store: StoreHandle,
    connections: Arc<ConnectionPool>,
    credentials: Arc<Credentials>,
    inputs: Inputs<L>,
    shutdown: Shutdown<M>,
    observer: Option<Observer<M>>,
    /// The time at which the observer is called next.
    next_observation: Time,
    /// Whether the machine has had an input since the observer was last called.
    is_unobserved: bool,
    transfers: Tasks,
    link_tasks: Tasks,
    /// Whether a parent knows another process by this one's name.
    is_name_taken: bool,
}

/// The sources of inputs.
struct Inputs<L> {
    events: mpsc::Receiver<LinkEvent>,
    /// A sender of the same channel, for transfers.
    event_sender: mpsc::Sender<LinkEvent>,
    local: mpsc::Receiver<L>,
}

/// The state of a shutdown.
struct Shutdown<M> {
    signal: Pin<Box<dyn Future<Output = ()> + Send>>,
    is_drained: fn(&M) -> bool,
    drain_timeout: fn(&M) -> Duration,
    /// The time at which to stop even if the machine is not drained. Set when it has been told to drain.
    deadline: Option<Time>,
    /// Tells the link tasks to open no more links.
    shutting_down: watch::Sender<bool>,
    open_links: watch::Sender<()>,
}

/// The reason why the loop woke up.
#[allow(clippy::large_enum_variant, reason = "it is taken apart at once")]
enum WakeReason<L> {
    Link(LinkEvent),
    Local(L),
    Journal,
    Feed,
    Timer,
    StoreHasRoom,
    Store,
    Shutdown,
}

impl<M, L, E, C, H> Driver<M, L, E, C, H>
where
    M: Machine<Input = Input<L>, Output = Output<E, C>>,
    E: Record,
    H: LocalEffects<C>,
{
    /// Starts the journal's thread and the link tasks.
    pub(super) fn start(machine: M, setup: DriverConfig<M, L, H>) -> Result<Self, DriverError> {
        let journal = setup.journal.map(|(log, next)| {
            JournalWriter::start(log, next, Some(Arc::clone(setup.store.contents())))
        });
        let journal = journal.transpose().map_err(DriverError::Thread)?;
        let (sender, events) = mpsc::channel(INPUTS_PER_TURN_MAX);
        let (shutdown_sender, shutting_down) = watch::channel(false);
        let stall_watch = StallWatch::default();
        let context = LinkContext {
            is_journal_full: stall_watch.is_journal_full.subscribe(),
            events: sender.clone(),
            connections: Arc::new(ConnectionPool::default()),
            children: ChildLinks::default(),
            masters: LinkedMasters::new(setup.clock),
            addresses: setup.parents.addresses.clone(),
            copies: setup.copies.clone(),
            store: setup.store.clone(),
            credentials: setup.credentials,
            next_link_id: Arc::new(AtomicU32::new(1)),
            bulk_rate: setup.link_rate,
            shutting_down,
            open_links: watch::Sender::default(),
        };
        let link_tasks = context.start(setup.parents, setup.acceptor);
        Ok(Driver {
            machine,
            addresses: context.addresses,
            effects: setup.effects,
            clock: setup.clock,
            queued_inputs: VecDeque::new(),
            outputs: Vec::new(),
            links: LinkTable::default(),
            pending_effects: PendingEffects::default(),
            fetch_queue: FetchQueue::default(),
            disk_full_until: Time(0),
            journal,
            journal_error: None,
            space_note: SpaceNote::default(),
            stall_watch,
            feed: setup.copies.map(|copies| copies.feed),
            submit_guard: SubmitGuard::default(),
            store: setup.store,
            connections: context.connections,
            credentials: context.credentials,
            inputs: Inputs {
                events,
                event_sender: sender,
                local: setup.local_inputs,
            },
            shutdown: Shutdown {
                signal: setup.shutdown,
                is_drained: setup.is_drained,
                drain_timeout: setup.drain_timeout,
                deadline: None,
                shutting_down: shutdown_sender,
                open_links: context.open_links,
            },
            observer: setup.observer,
            next_observation: Time(0),
            is_unobserved: true,
            transfers: Tasks::new(),
            link_tasks,
            is_name_taken: false,
        })
    }

    /// Starts the background tasks that renew certificates and monitor the disk.
    pub(super) fn with_upkeep(mut self) -> Self {
        self.transfers = start_upkeep(&self.credentials, &self.store);
        self
    }

    /// Runs until the process has to stop, and shuts down.
    pub(super) async fn run(mut self) -> Result<M, DriverError> {
        while !self.is_finished() {
            let reason = self.wait().await?;
            self.handle_wake(reason);
            // Before the tick: a process that has been replaced must not place more tasks.
            if let Some(error) = self.reason_to_stop() {
                self.shut_down().await;
                return Err(error);
            }
            self.handle_waiting();
            self.check_disks();
            self.tick();
            self.flush()?;
            self.observe();
            if self
                .machine
                .deadline()
                .is_some_and(|deadline| deadline.at <= self.clock.now())
            {
                // Work that takes many turns, such as a large update, must not starve the sockets.
                tokio::task::yield_now().await;
            }
        }
        Ok(self.shut_down().await)
    }

    fn reason_to_stop(&self) -> Option<DriverError> {
        let successor = self
            .feed
            .as_ref()
            .and_then(|feed| feed.lock().successor.clone());
        successor
            .map(DriverError::Replaced)
            .or(self.is_name_taken.then_some(DriverError::NameTaken))
    }

    /// Waits for something to do; cancel safe in every arm.
    async fn wait(&mut self) -> Result<WakeReason<L>, JournalLost> {
        let due = self.machine.deadline().map(|deadline| deadline.at);
        let observed =
            (self.is_unobserved && self.observer.is_some()).then_some(self.next_observation);
        let due = due
            .into_iter()
            .chain(self.shutdown.deadline)
            .chain(observed)
            .min();
        let is_staying = self.shutdown.deadline.is_none();
        let sleep_max = if is_staying {
            self.stall_watch.poll_interval().unwrap_or(SLEEP_MAX)
        } else {
            SHUTDOWN_POLL_INTERVAL
        };
        let sleep_time = due.map_or(sleep_max, |at| self.clock.until(at).min(sleep_max));
        let has_forgotten = self.fetch_queue.has_forgotten() && self.may_delete();
        let durable = async {
            match &mut self.journal {
                Some(journal) => journal.changed().await,
                None => std::future::pending().await,
            }
        };
        let feed_changed = async {
            match &self.feed {
                Some(feed) => feed.changed().await,
                None => std::future::pending().await,
            }
        };
        Ok(tokio::select! {
            () = feed_changed => WakeReason::Feed,
            changed = durable => {
                changed?;
                WakeReason::Journal
            }
            Some(event) = self.inputs.events.recv() => WakeReason::Link(event),
            Some(local) = self.inputs.local.recv() => WakeReason::Local(local),
            () = self.store.wait_for_room(), if has_forgotten => WakeReason::StoreHasRoom,
            () = self.store.wait_for_event() => WakeReason::Store,
            () = &mut self.shutdown.signal, if is_staying => WakeReason::Shutdown,
            () = sleep(sleep_time) => WakeReason::Timer,
        })
    }

    fn handle_wake(&mut self, reason: WakeReason<L>) {
        // Handle announced files before any frame, which may be the submit that uses them.
        let announced = self.store.take_announced();
        if !announced.is_empty() {
            // A standby or a backup can delay a deletion for long.
            self.pending_effects.cancel_forget(|digest| {
                announced
                    .range((*digest, 0)..=(*digest, u64::MAX))
                    .next()
                    .is_some()
            });
        }
        for (digest, sender) in announced {
            self.fetch_queue.cancel_forget(digest);
            self.handle(Input::Announced { digest, sender });
        }
        match reason {
            WakeReason::Link(event) => self.handle_link_event(event),
            WakeReason::Local(local) => self.handle(Input::Local(local)),
            WakeReason::Journal => self.apply_durable(),
            WakeReason::Feed => {
                self.redirect_users();
                self.apply_durable();
            }
            WakeReason::Timer | WakeReason::StoreHasRoom => {}
            WakeReason::Store => {
                for event in self.store.take_reported() {
                    if let StoreEvent::Measured(space) = event {
                        self.space_note.update(self.clock.now(), space);
                    }
                    self.handle(Input::Store(event));
                }
                for digest in self.store.take_started() {
                    self.handle(Input::Arriving { digest });
                }
                for (digest, waiting) in self.store.take_missing() {
                    self.handle(Input::Missed { digest });
                    for WaitingPeer { peer, answer } in waiting {
                        let link = self.links.id_of(&peer);
                        // A peer that no longer waits needs no answer.
                        answer
                            .send(self.fetch_queue.is_under_way(digest, link))
                            .ok();
                    }
                }
            }
            WakeReason::Shutdown => {
                self.shutdown.deadline =
                    Some(self.clock.now() + span((self.shutdown.drain_timeout)(&self.machine)));
                tracing::info!("shutting down");
                self.handle(Input::Drain);
            }
        }
    }

    /// Handles what has arrived in the meantime, alternating between both sources so that neither starves.
    fn handle_waiting(&mut self) {
        for _ in 0..INPUTS_PER_TURN_MAX / 2 {
            let local = self.inputs.local.try_recv().ok();
            let event = self.inputs.events.try_recv().ok();
            if local.is_none() && event.is_none() {
                return;
            }
            if let Some(local) = local {
                self.handle(Input::Local(local));
            }
            if let Some(event) = event {
                self.handle_link_event(event);
            }
        }
    }

    fn check_disks(&mut self) {
        let (store, journal) = (&self.store.threads().disk, self.journal.as_ref());
        if let Some(stalls) =
            self.stall_watch
                .check(self.clock.now(), store, journal, self.effects.is_behind())
        {
            self.handle(Input::Store(StoreEvent::Stalls(stalls)));
        }
    }

    /// Sends the machine a tick if its deadline has passed.
    fn tick(&mut self) {
        let now = self.clock.now();
        if self
            .machine
            .deadline()
            .is_some_and(|deadline| deadline.at <= now)
        {
            self.handle(Input::Tick);
        }
    }

    fn handle_link_event(&mut self, event: LinkEvent) {
        match event {
            LinkEvent::Up(new_link) => self.add_link(*new_link),
            LinkEvent::Frame { link, frame } if self.links.contains(link) => {
                self.handle_frame(link, frame)
            }
            // The machine has been told already that this link has ended.
            LinkEvent::Frame { .. } => {}
            LinkEvent::Down { link } => {
                self.remove_link(link);
                self.handle_queued();
            }
            LinkEvent::NameTaken => self.is_name_taken = true,
            LinkEvent::OtherCopy(foreman) => {
                if let Some(feed) = &self.feed {
                    feed.fence(SuccessorNotice::Foreman(foreman));
                }
            }
            LinkEvent::Stored { link, digests } => {
                for digest in self.fetch_queue.finish_early(link, digests) {
                    let end = FetchResult::Stored;
                    self.handle(Input::Fetched { link, digest, end });
                }
            }
            LinkEvent::Fetched { batch, results } => {
                let (link, is_full) = (batch.link, results.contains(&FetchResult::DiskFull));
                if is_full {
                    // Pause, because the machine requests the file again at once and the disk would
                    // still be full.
                    self.disk_full_until = self.clock.now() + span(DISK_FULL_PAUSE);
                }
                for (digest, end) in self.fetch_queue.finish(&batch, results) {
                    self.handle(Input::Fetched { link, digest, end });
                }
            }
        }
    }

    fn handle_frame(&mut self, link: LinkId, frame: Frame) {
        if let Some(refusal) = self
            .submit_guard
            .refuse(&frame, self.journal_error.is_some())
        {
            if self.links.send(link, &refusal).is_err() {
                self.close_slow_link(link);
            }
            return;
        }
        let last = self.journal.as_ref().map_or(Lsn(0), JournalWriter::last);
        self.submit_guard.record(&frame, last);
        self.handle(Input::Frame { link, frame });
    }

    /// Adds a link. An older one of the same peer is closed first.
    fn add_link(&mut self, new_link: NewLink) {
        // A peer that has restarted or reconnected may be back before its old link times out.
        if let Some(older) = self.links.existing_link(&new_link) {
            self.links.close_now(older, CloseCode::Superseded);
            self.remove_link(older);
            self.handle_queued();
        }
        // A process that leaves may still have results for its parent.
        let is_leaving = self.shutdown.deadline.is_some() && new_link.relation != Relation::Parent;
        if self.links.len() >= LINKS_MAX || is_leaving {
            new_link.link.close(if is_leaving {
                CloseCode::Leaving
            } else {
                CloseCode::Full
            });
            return;
        }
        let input = Input::LinkUp {
            link: new_link.id,
            peer: new_link.link.peer().clone(),
            relation: new_link.relation,
        };
        // Log user links at debug level, because a workflow runs hundreds of commands.
        if new_link.relation == Relation::User {
            tracing::debug!(link = %new_link.id, peer = %new_link.link.peer(), "user link established");
        } else {
            tracing::info!(link = %new_link.id, peer = %new_link.link.peer(), side = ?new_link.relation, link_state = %super::link_log::UP, "link established");
        }
        self.links.insert(new_link);
        self.handle(input);
    }

    /// Removes a link, and queues the results of its fetches and then its own end for the machine.
    fn remove_link(&mut self, link: LinkId) {
        if !self.links.remove(link) {
            return;
        }
        for digest in self.fetch_queue.remove_link(link) {
            let end = FetchResult::Failed;
            self.queued_inputs
                .push_back(Input::Fetched { link, digest, end });
        }
        self.queued_inputs.push_back(Input::LinkDown { link });
    }

    /// Passes an input to the machine, and then the inputs that the driver has queued because of it.
    fn handle(&mut self, input: Input<L>) {
        self.step(input);
        self.handle_queued();
    }

    fn handle_queued(&mut self) {
        while let Some(input) = self.queued_inputs.pop_front() {
            self.step(input);
        }
    }

    fn step(&mut self, input: Input<L>) {
        // Taken and put back: `perform` needs `self`, and the buffer is reused.
        let mut outputs = std::mem::take(&mut self.outputs);
        self.machine.handle(self.clock.now(), input, &mut outputs);
        for output in outputs.drain(..) {
            self.perform(output);
        }
        self.outputs = outputs;
        self.is_unobserved = true;
    }

    /// Starts to perform an output, without waiting.
    fn perform(&mut self, output: Output<E, C>) {
        match output {
            Output::Record(record) => {
                let journal = self.journal.as_mut();
                journal
                    .expect("a machine that makes records has a journal")
                    .record(&record);
                if let Some(feed) = &self.feed {
                    feed.add_record(self.clock.now(), &record);
                }
            }
            Output::Send { link, frame, gate } => self.send(link, frame, gate),
            Output::Fetch {
                link,
                digest,
                bytes,
                urgency,
            } => self.start_fetch(link, FileRef { digest, bytes }, urgency),
            Output::Hurry { digest, urgency } => self.fetch_queue.raise_urgency(digest, urgency),
            Output::Forget { digest, gate } => {
                self.apply_when_durable(gate, Effect::Forget(digest))
            }
            Output::Close { link, code } => {
                self.links.close_after_flush(link, code);
                self.remove_link(link);
            }
            Output::Store(request) => {
                self.transfers
                    .spawn("store", store_tasks::perform(self.store.clone(), request));
            }
            Output::Local(effect) => self.effects.perform(effect),
        }
    }

    fn send(&mut self, link: LinkId, mut frame: Frame, gate: Gate) {
        // A parent of an earlier release has no frame for the activity, and needs none.
        let is_unknown = matches!(frame, Frame::Activity(_)) && self.links.is_earlier_release(link);
        if !self.links.contains(link) || is_unknown {
            return;
        }
        if let Some(reply) = status::status_in(&mut frame) {
            // A parent passes on only the first notes of a site.
            let space = self
                .space_note
                .warning(self.clock.now(), self.store.contents());
            reply.notes.splice(..0, space.map(Into::into));
            let excluding = self
                .feed
                .as_ref()
                .map(|feed| feed.excluding_sites(self.clock.now()));
            status::add_missing_sites(reply, &self.addresses, excluding.unwrap_or_default());
            status::add_certificates(reply, &self.credentials);
            status::add_host_notes(reply, self.credentials.peer());
            status::fill_status(
                reply,
                &self.links,
                &self.connections,
                self.journal_error.as_deref(),
                self.clock.now(),
            );
            if let Some(feed) = &self.feed {
                feed.fill_status(self.clock.now(), reply);
            }
        }
        if may_name_files(&frame)
            && self.credentials.peer().role != Role::Worker
            && let Some(peer) = self.links.distant_scheduler(link)
            && let Some(pushes) = self.connections.pushes(peer)
        {
            push_files(&frame, &pushes);
        }
        if self.is_open(gate) {
            if self.links.send(link, &frame).is_err() {
                self.close_slow_link(link);
            }
        } else {
            let bytes = self.links.encode(link, &frame);
            self.apply_when_durable(gate, Effect::Frame { link, bytes });
        }
    }

    fn start_fetch(&mut self, link: LinkId, wanted: FileRef, urgency: Urgency) {
        if self.links.contains(link) {
            // A deletion that still waits for its record would remove the file after this fetch.
            self.pending_effects
                .cancel_forget(|digest| *digest == wanted.digest);
            self.fetch_queue.push(link, wanted, urgency);
        } else {
            // The machine requested it in the same call in which the link was closed. Every fetch has a result.
            tracing::debug!(%link, digest = %wanted.digest, "a fetch from a closed link");
            let (digest, end) = (wanted.digest, FetchResult::Failed);
            self.queued_inputs
                .push_back(Input::Fetched { link, digest, end });
        }
    }

    /// Applies `effect` at once, or when its record is durable.
    fn apply_when_durable(&mut self, gate: Gate, effect: Effect) {
        match gate {
            Gate::Durable(lsn) if !self.is_open(gate) => self.pending_effects.push(lsn, effect),
            Gate::Durable(_) | Gate::Now => self.apply(effect),
        }
    }

    fn apply(&mut self, effect: Effect) {
        match effect {
            Effect::Forget(digest) => self.fetch_queue.forget(digest),
            Effect::Frame { link, bytes } => {
                if self.links.send_encoded(link, &bytes).is_err() {
                    self.close_slow_link(link);
                }
            }
        }
    }

    fn is_open(&self, gate: Gate) -> bool {
        match gate {
            Gate::Now => true,
            Gate::Durable(lsn) => self.journal.as_ref().is_none_or(|journal| {
                self.pending_effects
                    .may_skip(lsn, self.mirrored(journal.durable()))
            }),
        }
    }

    /// Returns the last record that counts as durable: on this disk, and on that of a standby in sync.
    fn mirrored(&self, durable: Lsn) -> Lsn {
        self.feed
            .as_ref()
            .map_or(durable, |feed| durable.min(feed.limit()))
    }

    /// Whether stored files may be deleted. A backup needs the files that its records refer to.
    fn may_delete(&self) -> bool {
        self.feed
            .as_ref()
            .is_none_or(|feed| feed.lock().backups == 0)
    }

    /// Disconnects users if this master may be replaced without knowing it. They ask the catalog then.
    fn redirect_users(&mut self) {
        if self
            .feed
            .as_ref()
            .is_some_and(|feed| std::mem::take(&mut feed.lock().redirects_users))
        {
            for link in self.links.user_ids() {
                self.links.close_now(link, CloseCode::OtherCopy);
                self.remove_link(link);
            }
        }
    }

    /// Applies the effects that waited for records which are durable now.
    fn apply_durable(&mut self) {
        let Some(journal) = &mut self.journal else {
            return;
        };
        let state = journal.state();
        self.journal_error = state.error;
        let durable = self.mirrored(state.durable);
        self.submit_guard.discard_durable(durable);
        while let Some(effect) = self.pending_effects.pop_durable(durable) {
            self.apply(effect);
        }
        self.handle_queued();
    }

    /// Closes a link whose peer reads too slowly.
    fn close_slow_link(&mut self, link: LinkId) {
        if let Some(peer) = self.links.peer(link) {
            tracing::warn!(%link, %peer, "closing a link: its peer reads too slowly");
        }
        self.links.close_now(link, CloseCode::Slow);
        self.remove_link(link);
    }

    /// Ends a turn: one batch for the journal, one wake-up for each link, new transfers, and removals from the store.
    fn flush(&mut self) -> Result<(), JournalLost> {
        if let Some(journal) = &mut self.journal {
            journal.flush()?;
            // Users must be able to ask about a process whose journal cannot be written.
            self.effects.release(match self.journal_error {
                Some(_) => journal.last(),
                None => journal.durable(),
            });
        }
        self.links.flush();
        while let Some(batch) = self.fetch_queue.next_batch() {
            self.start_transfer(batch);
        }
        if self.fetch_queue.has_forgotten() && self.may_delete() {
            self.delete_forgotten();
        }
        if let Some((feed, journal)) = self.feed.as_ref().zip(self.journal.as_ref()) {
            feed.flush(journal.durable());
        }
        Ok(())
    }

    fn delete_forgotten(&mut self) {
        // A turn must not block. If the store's queue is full, `wait` wakes up when it has capacity
        // again.
        let forgotten = self.fetch_queue.take_forgotten();
        match (self.store.try_forget(forgotten.clone()), &self.feed) {
            (Ok(()), Some(feed)) => feed.add_deletions(&forgotten),
            (Ok(()), None) => {}
            (Err(digests), _) => self.fetch_queue.restore_forgotten(digests),
        }
    }

    fn start_transfer(&mut self, mut batch: FetchBatch) {
        let Some(peer) = self.links.peer(batch.link).cloned() else {
            return;
        };
        let (connections, store, event) = (
            Arc::clone(&self.connections),
            self.store.clone(),
            self.inputs.event_sender.clone(),
        );
        let pause = self.clock.until(self.disk_full_until);
        self.transfers.spawn("transfer", async move {
            sleep(pause).await;
            let link = batch.link;
            let mut report = |digests| event.try_send(LinkEvent::Stored { link, digests }).is_ok();
            let results = fetch(&connections, &store, &peer, &mut batch, &mut report).await;
            // If the loop has ended, the result is not needed.
            event.send(LinkEvent::Fetched { batch, results }).await.ok();
        });
    }

    /// Calls the observer, unless its interval has not passed.
    fn observe(&mut self) {
        let now = self.clock.now();
        if let Some(observer) = &mut self.observer
            && now >= self.next_observation
            && std::mem::take(&mut self.is_unobserved)
        {
            (observer.observe)(&self.machine);
            self.next_observation = now + span(observer.interval);
        }
    }
}

/// Starts the tasks that look after the certificates and the disk.
fn start_upkeep(credentials: &Credentials, store: &StoreHandle) -> Tasks {
    let mut tasks = Tasks::new();
    tasks.spawn("certificate", keep_renewed(credentials.clone()));
    if credentials.peer().role != Role::Worker {
        tasks.spawn("trusted keys", keep_exchanging(credentials.clone()));
    }
    tasks.spawn("disk space", store_tasks::watch_space(store.clone()));
    let store = store.clone();
    tasks.spawn("stalls", async move {
        loop {
            next_tick().await;
            store.wake();
        }
    });
    tasks
}

fn span(duration: Duration) -> muster_proto::Span {
    muster_proto::Span(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX))
}

/// Links of one process: its children, as many users again as could be active, and parents.
const LINKS_MAX: usize = CHILDREN_MAX + 1_024;
/// The longest sleep without a deadline. It bounds the timer and has no other purpose.
const SLEEP_MAX: Duration = Duration::from_secs(3_600);
/// The interval at which a process that shuts down checks whether everything has been sent, because writers do not notify the
/// loop.
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The pause before the next transfer after the disk was full.
const DISK_FULL_PAUSE: Duration = Duration::from_secs(1);
