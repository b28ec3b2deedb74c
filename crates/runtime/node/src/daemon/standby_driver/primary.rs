//! The primary master's side of replication to a standby master.
//!
//! While the standby may take over, the primary must not acknowledge a record that the standby
//! lacks. The master's event loop therefore adds its records to a shared `MirrorFeed`, and this
//! module sets the limit up to which they may be acknowledged.
//!
//! The limit comes from the `Primary` state machine, which this module drives. That machine also
//! maintains the catalog entry that says which master is the primary.
//!
//! When another process (a successor) takes over the project, this module fences the master.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use muster_host::clock::Clock;
use muster_host::runtime::stalls::Disk;
use muster_host::runtime::{ThreadPool, housekeeping, next_tick};
use muster_host::tasks::Tasks;
use muster_master::Master;
use muster_proto::catalog::Refusal as NameRefusal;
use muster_proto::limits::STANDBY_HOSTS_MAX;
use muster_proto::machine::Machine;
use muster_proto::sync::Locked as _;
use muster_proto::wire::StandbyState;
use muster_proto::wire::copies::{CopyRefusal, MirrorPosition, ProjectSettings};
use muster_proto::{Digest, Epoch, LinkId, Lsn, MasterId, MirrorId, Span, Time};
use muster_standby::{
    Backlog, CatalogAnswer, CatalogCall, Primary, PrimaryConfig, PrimaryInput, PrimaryOutput,
};
use muster_store::{ContentStore, LockWatch};
use muster_transport::catalog::CatalogClient;
use muster_transport::identity::Credentials;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::sleep;

use super::copy_role::{CopyRole, RoleFile};
use super::{primary_record, requests, settings};
use crate::daemon::{DaemonError, DaemonOptions};
use crate::driver::mirror_feed::{FeedState, StandbyProgress};
use crate::driver::{Copies, MirrorFeed, SuccessorNotice};

/// The arguments of `PrimaryTasks::start`.
pub(in crate::daemon) struct PrimarySetup<'a> {
    pub common: &'a DaemonOptions,
    pub clock: Clock,
    pub config: PrimaryConfig,
    /// The catalog that stores the primary's record. A standby requires a catalog.
    pub catalog: Option<CatalogClient>,
    /// The file that records whether this master is alone, paired with a standby, or replaced.
    pub role: RoleFile,
    pub owner: &'a str,
    pub store: &'a Arc<ContentStore>,
    pub credentials: &'a Credentials,
    pub lock: LockWatch,
    /// Whether the process was told to stop.
    pub is_stopping: watch::Receiver<bool>,
    /// The last journal record written before this start.
    pub last_record: Lsn,
}

/// State shared by a primary's background tasks and threads.
pub(super) struct PrimaryContext {
    pub feed: Arc<MirrorFeed>,
    pub clock: Clock,
    pub dir: PathBuf,
    pub keys_dir: PathBuf,
    pub credentials: Credentials,
    pub project: String,
    pub store: Arc<ContentStore>,
    pub master: MasterId,
    /// The master's generation number, which grows with each restart or take-over.
    pub epoch: AtomicU32,
    /// The epoch at which the master last started from a copy of its state, such as a backup.
    pub copy_epoch: Epoch,
    /// The random number that identifies this process in the catalog.
    pub process_id: u64,
    pub took_over_at: Option<Time>,
    /// A master writes two journal records at startup, and this is the number of the second. A
    /// snapshot waits for this record, so that it includes both.
    pub start_record: Lsn,
    /// The key that identifies this host to a future primary.
    pub own_key: Option<Digest>,
    pub events: mpsc::Sender<Event>,
    settings: Mutex<ProjectSettings>,
    /// Writes the role and the settings, one change at a time.
    pub writer: ThreadPool,
    pub backups: ThreadPool,
    role: Mutex<RoleFile>,
    is_handing_over: AtomicBool,
}

/// An event for `PrimaryDriver`.
pub(super) enum Event {
    Input(PrimaryInput),
    /// An allowed standby has connected.
    Connected {
        link: LinkId,
        host: String,
        position: Option<MirrorPosition>,
        commands: mpsc::Sender<LinkCommand>,
    },
    /// The project's owner asks for a hand-over to the standby. On failure the reason is sent back;
    /// on success the sender is dropped.
    HandOver(oneshot::Sender<CopyRefusal>),
    /// The project's owner is about to stop this process, which must not trigger a take-over. The
    /// sender is dropped once no standby can take over.
    PrepareStop(oneshot::Sender<()>),
}

/// A command for the task that serves a standby's link. Dropping the sender closes the link.
pub(super) enum LinkCommand {
    /// Start mirroring: resume after the given record, or begin with a snapshot if there is none.
    Send(MirrorId, Option<Lsn>),
    Refuse(CopyRefusal),
    AskToTakeOver,
}

impl PrimaryContext {
    pub fn settings(&self) -> MutexGuard<'_, ProjectSettings> {
        self.settings.locked()
    }

    /// Returns the settings to send to a standby or backup. This host is added to the allowed
    /// standby hosts, so that it can rejoin as the standby after a take-over.
    pub fn settings_for_copies(&self) -> ProjectSettings {
        let mut settings = self.settings().clone();
        let hosts = &mut settings.standby_hosts;
        hosts.extend(
            self.own_key.filter(|key| !hosts.contains(key) && hosts.len() < STANDBY_HOSTS_MAX),
        );
        settings
    }

    /// Updates the role file on the writer thread. Returns whether the write succeeded.
    async fn change_role(
        self: &Arc<Self>,
        change: impl FnOnce(&CopyRole) -> CopyRole + Send + 'static,
    ) -> bool {
        let context = Arc::clone(self);
        let changed = self.writer.run(move || {
            let mut file = context.role.locked();
            let role = change(file.role());
            file.set(role)
        });
        changed
            .await
            .unwrap_or_else(|join_error| Err(join_error.into()))
            .inspect_err(
                |error| tracing::warn!(%error, "the role of the state directory cannot be written"),
            )
            .is_ok()
    }
}

/// The background tasks that run alongside a primary's event loop.
pub(in crate::daemon) struct PrimaryTasks {
    context: Arc<PrimaryContext>,
    name_lost: mpsc::Sender<NameRefusal>,
    tasks: Tasks,
}

impl PrimaryTasks {
    /// Starts the tasks. Also returns the handles through which the event loop talks to them.
    pub fn start(
        setup: PrimarySetup<'_>,
        master: &Master,
    ) -> Result<(PrimaryTasks, Copies), DaemonError> {
        let common = setup.common;
        let clock = setup.clock;
        let config = setup.config;
        let dir = common.state_dir.clone();
        let settings = settings::load(&dir, setup.owner)
            .map_err(|source| DaemonError::State { path: dir.clone(), source })?;
        let (events, event_receiver) = mpsc::channel(EVENTS_MAX);
        let feed = Arc::new(MirrorFeed::new(setup.last_record));
        feed.lock().standby_hosts.clone_from(&settings.standby_hosts);
        feed.lock().deputies.clone_from(&settings.deputies);
        let context = Arc::new(PrimaryContext {
            feed: Arc::clone(&feed),
            clock,
            dir,
            keys_dir: common.keys_dir.clone(),
            credentials: setup.credentials.clone(),
            project: config.own.project.clone(),
            store: Arc::clone(setup.store),
            master: master.id(),
            epoch: AtomicU32::new(master.epoch().0),
            copy_epoch: master.copy_epoch(),
            process_id: config.own.process,
            took_over_at: config.takes_over.then(|| clock.now()),
            start_record: Lsn(setup.last_record.0 + 2),
            own_key: setup.credentials.keys().last().copied(),
            events,
            settings: Mutex::new(settings),
            backups: ThreadPool::new("backup", 2),
            writer: ThreadPool::new("settings", 1),
            role: Mutex::new(setup.role),
            is_handing_over: AtomicBool::new(false),
        });
        let (name_lost, refusals) = mpsc::channel(1);
        let mut tasks = Tasks::new();
        tasks.spawn(
            "successor",
            watch_for_successor(Arc::clone(&feed), refusals, setup.catalog.is_some()),
        );
        tasks.spawn("lock", watch_lock(&context, setup.lock));
        let (links, link_receiver) = mpsc::channel(EVENTS_MAX);
        tasks.spawn("copy requests", requests::serve_all(Arc::clone(&context), link_receiver));
        // Without a catalog the driver is not started. Its event channel is then closed, so
        // standbys are refused.
        if let Some(client) = setup.catalog {
            let (jobs, job_receiver) = mpsc::channel(EVENTS_MAX);
            tasks.spawn("primary's record", run_jobs(Arc::clone(&context), client, job_receiver));
            let driver = PrimaryDriver::new(Arc::clone(&context), config, jobs);
            tasks.spawn("primary", driver.run(event_receiver, setup.is_stopping));
        }
        Ok((PrimaryTasks { context, name_lost, tasks }, Copies { feed, links }))
    }

    /// Returns the channel for reporting that the catalog has refused the project's name.
    pub fn name_lost(&self) -> mpsc::Sender<NameRefusal> {
        self.name_lost.clone()
    }

    /// Returns a callback that records the master's epoch, which a take-over may raise.
    pub fn epoch_observer(&self) -> impl Fn(Epoch) + use<> {
        let context = Arc::clone(&self.context);
        move |epoch| context.epoch.store(epoch.0, Ordering::Relaxed)
    }

    pub async fn stop(mut self) {
        self.tasks.stop().await;
    }

    /// Stops the tasks of a replaced master, and updates its role file. Returns whether the
    /// replacement was a requested hand-over.
    pub async fn end_replaced(mut self, successor: &SuccessorNotice) -> bool {
        self.tasks.stop().await;
        if matches!(successor, SuccessorNotice::Lock(_) | SuccessorNotice::Name) {
            // Leave the role file alone. If the journal's lock was lost, the successor now owns the
            // directory. If an unrelated project took the name, this state is still up to date.
            return false;
        }
        let replaced = CopyRole::Replaced(successor.to_string());
        // A primary that had a standby keeps its `Paired` role, so that its next start consults the
        // catalog and rejoins as the standby.
        self.context
            .change_role(|role| if *role == CopyRole::Paired { CopyRole::Paired } else { replaced })
            .await;
        self.context.is_handing_over.load(Ordering::Relaxed)
    }
}

/// Stops the master when the catalog reports a newer process of this project.
///
/// With `needs_name`, also stops the master when another project has taken its name. A master
/// inside a user's program does not need the name, and waits until the name is free.
async fn watch_for_successor(
    feed: Arc<MirrorFeed>,
    mut refusals: mpsc::Receiver<NameRefusal>,
    needs_name: bool,
) {
    while let Some(refusal) = refusals.recv().await {
        if refusal == NameRefusal::Outdated {
            return feed.fence(SuccessorNotice::Catalog(None));
        } else if needs_name {
            return feed.fence(SuccessorNotice::Name);
        }
    }
}

/// Periodically checks the journal's lock, and stops the master if another process has taken it.
/// This covers an idle master; a busy master checks the lock on each commit.
fn watch_lock(context: &PrimaryContext, lock: LockWatch) -> impl Future<Output = ()> + use<> {
    let feed = Arc::clone(&context.feed);
    housekeeping::repeat(Disk::of(&context.dir), move || {
        if let Err(error) = lock.check() {
            feed.fence(SuccessorNotice::Lock(error.to_string()));
        }
        housekeeping::INTERVAL
    })
}

/// A catalog call or role file update. Jobs run one at a time, in order.
enum Job {
    Call(CatalogCall),
    MarkAlone,
}

async fn run_jobs(
    context: Arc<PrimaryContext>,
    client: CatalogClient,
    mut jobs: mpsc::Receiver<Job>,
) {
    while let Some(job) = jobs.recv().await {
        let Job::Call(call) = job else {
            context.change_role(|_| CopyRole::Alone).await;
            continue;
        };
        // Record on disk that this primary has a standby (`Paired`) before the catalog lists that
        // standby. After a crash, the primary then knows that it must check for a take-over.
        let names_standby =
            matches!(&call, CatalogCall::Swap { record, .. } if record.standby.is_some());
        let answer = if names_standby && !context.change_role(|_| CopyRole::Paired).await {
            CatalogAnswer::Failed
        } else {
            primary_record::call(&client, context.master, call).await
        };
        context.events.send(Event::Input(PrimaryInput::Catalog(answer))).await.ok();
    }
}

/// Runs the `Primary` state machine and performs its outputs.
struct PrimaryDriver {
    machine: Primary,
    context: Arc<PrimaryContext>,
    /// Never full, because the machine makes one call at a time.
    jobs: mpsc::Sender<Job>,
    /// For each standby link, its host and the channel to its task.
    links: BTreeMap<LinkId, (String, mpsc::Sender<LinkCommand>)>,
    /// The reply channels of pending hand-over requests.
    hand_over_replies: Vec<oneshot::Sender<CopyRefusal>>,
    /// The reply channels of pending `PrepareStop` requests.
    stop_replies: Vec<oneshot::Sender<()>>,
    /// The standby may not take over before this time, because the owner is stopping the project.
    stopping_until: Time,
    /// When to redirect users to the catalog next, to look for a successor. Applies only while an
    /// unresponsive standby blocks acknowledgements.
    next_redirect: Time,
}

impl PrimaryDriver {
    fn new(
        context: Arc<PrimaryContext>,
        config: PrimaryConfig,
        jobs: mpsc::Sender<Job>,
    ) -> PrimaryDriver {
        let machine = Primary::new(context.clock.now(), config);
        PrimaryDriver {
            machine,
            context,
            jobs,
            links: BTreeMap::new(),
            hand_over_replies: Vec::new(),
            stop_replies: Vec::new(),
            stopping_until: Time(0),
            next_redirect: Time(0),
        }
    }

    async fn run(mut self, mut events: mpsc::Receiver<Event>, is_stopping: watch::Receiver<bool>) {
        let clock = self.context.clock;
        let feed = Arc::clone(&self.context.feed);
        let mut lsn_at_last_tick = Lsn(0);
        loop {
            // To save wake-ups, a master with no standby and no new records sleeps until the next
            // process-wide timer tick, unless its deadline is less than a second away.
            let is_idle = self.links.is_empty()
                && !self.machine.may_be_taken_over()
                && feed.lock().last_record == lsn_at_last_tick;
            let pause = self.machine.deadline().map_or(Duration::MAX, |due| clock.until(due.at));
            let event = tokio::select! {
                biased;
                event = events.recv() => event,
                () = sleep(pause), if !is_idle || pause < Duration::from_secs(1) => None,
                () = next_tick() => {
                    lsn_at_last_tick = feed.lock().last_record;
                    None
                }
            };
            let input = match event {
                None => PrimaryInput::Tick,
                Some(Event::Input(input)) => input,
                Some(Event::Connected { link, host, position, commands }) => {
                    self.links.insert(link, (host, commands));
                    PrimaryInput::Connected { link, position }
                }
                Some(Event::PrepareStop(reply)) => {
                    self.stop_replies.push(reply);
                    self.stopping_until = clock.now() + STOP_TIMEOUT;
                    PrimaryInput::Tick
                }
                Some(Event::HandOver(reply)) => {
                    self.hand_over_replies.push(reply);
                    PrimaryInput::HandOver
                }
            };
            // Tell the machine about a shutdown before passing it the input. The event loop closes
            // the standby's link only after `is_stopping` is set, so the machine always learns of
            // the shutdown before the disconnect.
            let leaving = is_stopping.borrow().then_some(PrimaryInput::Leaving);
            for input in leaving.into_iter().chain([input]) {
                feed.change(|state| self.step(clock.now(), input, state));
            }
        }
    }

    /// Handles one input. The caller holds the feed's lock, so the event loop cannot append a
    /// record meanwhile.
    fn step(&mut self, now: Time, input: PrimaryInput, feed: &mut FeedState) {
        if let PrimaryInput::Disconnected(link) = input {
            self.links.remove(&link);
        }
        let is_backlog_dropped = self.machine.standby_state().is_some() && feed.backlog.is_none();
        let is_reachable = feed
            .standby
            .as_ref()
            .is_none_or(|standby| !feed.unreachable_hosts.contains_key(&standby.host));
        let inputs = [
            Some(PrimaryInput::Appended(feed.last_record)),
            Some(PrimaryInput::AllowTakeOver(is_reachable && now >= self.stopping_until)),
            is_backlog_dropped.then_some(PrimaryInput::BacklogDropped),
            Some(input),
        ];
        let mut outputs = Vec::new();
        for input in inputs.into_iter().flatten() {
            self.machine.handle(now, input, &mut outputs);
        }
        outputs.into_iter().for_each(|output| self.perform(output, feed));
        if !self.machine.may_be_taken_over() {
            self.stop_replies.clear();
        }
        feed.limit = self.machine.ack_limit();
        if let Some((backlog, confirmed)) = feed.backlog.as_mut().zip(self.machine.confirmed()) {
            backlog.release(confirmed);
        }
        self.publish_standby_state(now, feed);
    }

    fn perform(&mut self, output: PrimaryOutput, feed: &mut FeedState) {
        match output {
            PrimaryOutput::Catalog(call) => drop(self.jobs.try_send(Job::Call(call))),
            PrimaryOutput::Alone => drop(self.jobs.try_send(Job::MarkAlone)),
            PrimaryOutput::BeginMirror(link, mirror) => {
                feed.is_standby_denied = false;
                feed.backlog = Some(Backlog::after(feed.last_record));
                feed.standby = self.links.get(&link).map(|(host, _)| StandbyProgress {
                    host: host.clone(),
                    state: StandbyState::Lost,
                    confirmed: Lsn(0),
                });
                self.send_link_command(link, LinkCommand::Send(mirror, None));
            }
            PrimaryOutput::Resume(link, position) => self.send_link_command(
                link,
                LinkCommand::Send(position.mirror, Some(position.durable)),
            ),
            PrimaryOutput::Refuse(link, refusal) => {
                self.send_link_command(link, LinkCommand::Refuse(refusal))
            }
            PrimaryOutput::Close(link) => drop(self.links.remove(&link)),
            PrimaryOutput::EndMirror => feed.backlog = None,
            PrimaryOutput::AskToTakeOver(link) => {
                self.context.is_handing_over.store(true, Ordering::Relaxed);
                self.send_link_command(link, LinkCommand::AskToTakeOver);
            }
            PrimaryOutput::HandOverFailed(refusal) => {
                self.context.is_handing_over.store(false, Ordering::Relaxed);
                self.hand_over_replies
                    .drain(..)
                    .for_each(|reply| reply.send(refusal).unwrap_or_default());
            }
            PrimaryOutput::Replaced(record) => {
                feed.fence(SuccessorNotice::Catalog(Some(record.epoch)))
            }
        }
    }

    fn send_link_command(&self, link: LinkId, command: LinkCommand) {
        if let Some((_, commands)) = self.links.get(&link) {
            // Ignore errors, because a closed link sends its own `Disconnected` event.
            commands.try_send(command).ok();
        }
    }

    /// Publishes the standby's state, and logs its changes.
    fn publish_standby_state(&mut self, now: Time, feed: &mut FeedState) {
        let new_state = self.machine.standby_state().unwrap_or(StandbyState::Lost);
        if new_state != StandbyState::Blocking || now >= self.next_redirect {
            feed.redirects_users = new_state == StandbyState::Blocking;
            self.next_redirect = now + REDIRECT_INTERVAL;
        }
        let Some(StandbyProgress { host, state, confirmed }) = &mut feed.standby else {
            return;
        };
        *confirmed = self.machine.confirmed().unwrap_or(*confirmed);
        if std::mem::replace(state, new_state) == new_state {
            return;
        }
        match new_state {
            StandbyState::CatchingUp => tracing::info!(%host, "a standby is catching up"),
            StandbyState::InSync => tracing::info!(%host, "the standby is in sync"),
            StandbyState::Blocking => {
                tracing::warn!(%host,
                    "the standby does not answer; nothing is acknowledged until the standby or \
                     the catalog answers"
                )
            }
            StandbyState::Lost => {
                tracing::warn!(%host, "the standby is lost; the primary continues without a standby")
            }
        }
    }
}

/// Capacity of the channels for events and new connections.
pub(super) const EVENTS_MAX: usize = 256;
/// How often a master that cannot acknowledge requests disconnects its users, so that they look for
/// a successor in the catalog.
const REDIRECT_INTERVAL: Span = Span::secs(5);
/// How long an announced stop prevents a take-over.
const STOP_TIMEOUT: Span = Span::secs(60);
