//! Serves replication requests on a primary, for example for a mirror or a backup.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use muster_proto::limits::{ADDRESSES_MAX, STANDBY_HOSTS_MAX};
use muster_proto::peer::is_name;
use muster_proto::wire::copies::{
    CopyRefusal, CopyRequest, MirrorPosition, MirrorStart, ProjectSettings, Reply, Signal,
};
use muster_proto::wire::{CloseCode, MasterProcess, RunningMaster};
use muster_proto::{Digest, Epoch, LinkId, Lsn, MasterId, Role};
use muster_standby::PrimaryInput;
use muster_transfer::stream::{self, TransferError};
use muster_transport::endpoint::{Link, LinkKind, dial};
use muster_transport::keys::Keys;
use muster_transport::runtime::{key_files, spawn_long};
use muster_transport::tasks::Tasks;
use quinn::{RecvStream, SendStream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::primary::{Event, Order, PrimaryContext};
use super::{HEARTBEAT_INTERVAL, pipe, sender, settings};
use crate::catalog::addresses::resolve;
use crate::copy_request::{read_message, write_message};
use crate::driver::{MirrorFeed, SuccessorNotice};

/// Starts a task for each connection.
pub(super) async fn serve_all(context: Arc<PrimaryContext>, mut links: mpsc::Receiver<Link>) {
    let (mut tasks, mut id) = (Tasks::new(), LinkId(0));
    while let Some(link) = links.recv().await {
        id.0 = id.0.wrapping_add(1);
        let connection = Connection {
            context: Arc::clone(&context),
            link,
            id,
        };
        tasks.spawn("copy request", connection.serve());
    }
}

struct Connection {
    context: Arc<PrimaryContext>,
    link: Link,
    id: LinkId,
}

/// The reason why a request was not served to its end.
enum Failure {
    Refused(CopyRefusal),
    Interrupted,
}

impl From<TransferError> for Failure {
    fn from(_: TransferError) -> Failure {
        Failure::Interrupted
    }
}

impl Connection {
    async fn serve(self) {
        if let Ok(Ok((mut sending, mut receiving))) =
            timeout(PEER_TIMEOUT, self.link.accept()).await
        {
            let answered = tokio::select! {
                answered = self.answer(&mut sending, &mut receiving) => answered,
                () = self.link.close_when_revoked() => Err(Failure::Interrupted),
            };
            if let Err(Failure::Refused(refusal)) = answered {
                write_message(&mut sending, &Reply::Refused(refusal))
                    .await
                    .ok();
            }
            if !matches!(answered, Err(Failure::Interrupted)) && sending.finish().is_ok() {
                // Closing at once would drop what the peer has not read.
                timeout(PEER_TIMEOUT, self.link.closed()).await.ok();
            }
        }
        self.link.close(CloseCode::Done);
        self.context
            .events
            .send(Event::Input(PrimaryInput::Disconnected(self.id)))
            .await
            .ok();
    }

    async fn answer(
        &self,
        sending: &mut SendStream,
        receiving: &mut RecvStream,
    ) -> Result<(), Failure> {
        let peer = self.link.peer();
        let reply = match (read_message(receiving).await?, peer.role) {
            (
                CopyRequest::Mirror {
                    host,
                    master,
                    position,
                },
                Role::Master,
            ) if peer.name == self.context.project && is_name(&host) => {
                self.check_standby(&host, master)
                    .await
                    .map_err(Failure::Refused)?;
                return self.mirror(host, position, sending, receiving).await;
            }
            (CopyRequest::CheckReach { host, addresses }, Role::Master)
                if peer.name == self.context.project && is_name(&host) =>
            {
                self.check_reach(host, &addresses).await
            }
            (CopyRequest::ExcludedBySite, Role::Foreman) => {
                let now = self.context.clock.now();
                self.context
                    .feed
                    .lock()
                    .excluding_sites
                    .insert(peer.site.clone(), now);
                Ok(Reply::Accepted)
            }
            (CopyRequest::PrepareStop, Role::User) => self.prepare_stop().await,
            (CopyRequest::Identify, Role::Foreman) => {
                return self.identify(sending, receiving).await;
            }
            (CopyRequest::Backup, Role::User) => return self.backup(sending).await,
            (CopyRequest::Backup, Role::Submitter) if self.context.feed.is_deputy(&self.link) => {
                return self.backup(sending).await;
            }
            (CopyRequest::AddDeputy(key), Role::User) => {
                self.change_settings(move |settings| add_key(&mut settings.deputies, key))
                    .await
            }
            (CopyRequest::HandOver, Role::User) => self.hand_over().await,
            (CopyRequest::ListStandbyHosts, Role::User) => self.change_settings(|_| {}).await,
            (CopyRequest::AllowStandby(key), Role::User) => {
                self.change_settings(move |settings| add_key(&mut settings.standby_hosts, key))
                    .await
            }
            (CopyRequest::DenyStandby(key), Role::User) if self.context.own_key == Some(key) => {
                Err(CopyRefusal::OwnHost)
            }
            (CopyRequest::DenyStandby(key), Role::User) => {
                self.change_settings(move |settings| {
                    settings.standby_hosts.retain(|host| *host != key)
                })
                .await
            }
            _ => Err(CopyRefusal::NotOwner),
        };
        Ok(write_message(sending, &reply.map_err(Failure::Refused)?).await?)
    }

    async fn identify(
        &self,
        sending: &mut SendStream,
        receiving: &mut RecvStream,
    ) -> Result<(), Failure> {
        let context = &self.context;
        let process = MasterProcess {
            master: context.master,
            epoch: self.epoch(),
            process: context.process,
        };
        let take_over_age = context.took_over_at.map(|at| context.clock.now().since(at));
        write_message(
            sending,
            &Reply::Process(RunningMaster {
                process,
                take_over_age,
            }),
        )
        .await?;
        stream::read_exact(receiving, &mut [0]).await?;
        context
            .feed
            .fence(SuccessorNotice::Foreman(self.link.peer().clone()));
        Ok(())
    }

    async fn backup(&self, sending: &mut SendStream) -> Result<(), Failure> {
        write_message(sending, &Reply::Accepted).await?;
        let (context, _kept) = (
            Arc::clone(&self.context),
            KeptFiles::new(&self.context.feed),
        );
        let (output, send) = pipe::to_stream(sending);
        let (read, sent) = tokio::join!(
            async {
                self.context
                    .backups
                    .run(move || sender::send_backup(&context, output))
                    .await?
            },
            send
        );
        sent?;
        read.map_err(|error| {
            tracing::warn!(%error, "a backup has failed");
            Failure::Interrupted
        })
    }

    /// Returns only if the hand-over fails. Otherwise the end of the role closes the connection.
    async fn hand_over(&self) -> Result<Reply, CopyRefusal> {
        let (sender, refused) = oneshot::channel();
        self.context
            .events
            .send(Event::HandOver(sender))
            .await
            .map_err(|_| CopyRefusal::NotInSync)?;
        refused.await.map_or(Ok(Reply::Accepted), Err)
    }

    /// Returns when the catalog no longer names the standby.
    async fn prepare_stop(&self) -> Result<Reply, CopyRefusal> {
        let (sender, prepared) = oneshot::channel();
        // A master without a catalog has no task for these events, and no standby.
        self.context
            .events
            .send(Event::PrepareStop(sender))
            .await
            .ok();
        timeout(ANSWER_TIMEOUT, prepared)
            .await
            .map(|_| Reply::Accepted)
            .map_err(|_| CopyRefusal::StopNotRecorded)
    }

    /// Connects to a standby, as sites and users would after a take-over, and notes the result.
    async fn check_reach(&self, host: String, addresses: &[String]) -> Result<Reply, CopyRefusal> {
        self.check_standby(&host, None).await?;
        let addresses = resolve(addresses).await;
        let ((sender, mut answers), mut probes) = (mpsc::channel(1), Tasks::new());
        for &address in addresses.iter().take(ADDRESSES_MAX) {
            let (sender, context, key) = (
                sender.clone(),
                Arc::clone(&self.context),
                self.link.member_key(),
            );
            probes.spawn("probe of a standby", async move {
                if let Ok(link) = dial(
                    address,
                    &context.credentials,
                    LinkKind::Certificates,
                    &[Role::Master],
                )
                .await
                {
                    link.close(CloseCode::Done);
                    if link.member_key() == key {
                        sender.send(()).await.ok();
                    }
                }
            });
        }
        drop(sender);
        let is_reached = timeout(ANSWER_TIMEOUT, answers.recv()).await == Ok(Some(()));
        let unreachable = &mut self.context.feed.lock().unreachable;
        if is_reached {
            unreachable.remove(&host);
            return Ok(Reply::Accepted);
        }
        if unreachable.len() >= STANDBY_HOSTS_MAX {
            unreachable.pop_first();
        }
        unreachable.insert(
            host,
            addresses
                .iter()
                .take(ADDRESSES_MAX)
                .map(ToString::to_string)
                .collect(),
        );
        Err(CopyRefusal::Unreachable)
    }

    async fn change_settings(
        &self,
        change: impl FnOnce(&mut ProjectSettings) + Send + 'static,
    ) -> Result<Reply, CopyRefusal> {
        let context = Arc::clone(&self.context);
        let changed = self.context.writer.run(move || {
            // The event loop reads the settings, so they are not locked during the write.
            let current = context.settings().clone();
            let mut new = current.clone();
            change(&mut new);
            new.deputies.retain(|key| new.standby_hosts.contains(key));
            if new.standby_hosts.len() > STANDBY_HOSTS_MAX {
                return Err(CopyRefusal::TooManyHosts);
            }
            if new != current {
                settings::save(&context.dir, &new).map_err(|_| CopyRefusal::Disk)?;
                context
                    .feed
                    .change(|feed| feed.deputies.clone_from(&new.deputies));
                *context.settings() = new.clone();
            }
            Ok(Reply::StandbyHosts(new.standby_hosts))
        });
        changed.await.unwrap_or(Err(CopyRefusal::Disk))
    }

    async fn check_standby(&self, host: &str, master: Option<MasterId>) -> Result<(), CopyRefusal> {
        let key = self.link.member_key().ok_or(CopyRefusal::NotOwner)?;
        if !self.is_listed() && !self.has_authority_key(key).await {
            let now = self.context.clock.now();
            let before = self
                .context
                .feed
                .lock()
                .refused
                .replace((now, host.to_owned(), key));
            if before.is_none_or(|(.., refused)| refused != key) {
                tracing::warn!(%host, "a host may not be the standby; to allow it: muster master allow-standby {key}");
            }
            return Err(CopyRefusal::HostNotAllowed(key));
        }
        self.context
            .feed
            .lock()
            .refused
            .take_if(|(.., refused)| *refused == key);
        if master.is_some_and(|master| master != self.context.master) {
            Err(CopyRefusal::OtherProject)
        } else {
            Ok(())
        }
    }

    /// Whether the peer's host is an allowed standby host, or has the same key as this host.
    fn is_listed(&self) -> bool {
        let key = self.link.member_key();
        key == self.context.own_key
            || key.is_some_and(|key| self.context.settings().standby_hosts.contains(&key))
    }

    /// Whether both hosts have the federation's key, which gives all rights in every project.
    async fn has_authority_key(&self, key: Digest) -> bool {
        let dir = self.context.keys_dir.clone();
        // An invited host has a certificate from the authority too.
        let is_direct = move || match Keys::open(&dir) {
            Ok(Keys::Authority(authority)) => authority
                .members()
                .is_ok_and(|all| all.iter().all(|member| member.key != key)),
            Ok(Keys::Joined(_)) | Err(_) => false,
        };
        self.link.host_key().is_none() && key_files::pool().run(is_direct).await.unwrap_or(false)
    }

    async fn mirror(
        &self,
        host: String,
        position: Option<MirrorPosition>,
        sending: &mut SendStream,
        receiving: &mut RecvStream,
    ) -> Result<(), Failure> {
        let (context, link) = (&self.context, self.id);
        let (orders, mut ordered) = mpsc::channel(super::primary::EVENTS_MAX);
        context
            .events
            .send(Event::Connected {
                link,
                host,
                position,
                orders,
            })
            .await
            .ok();
        let (mirror, resumed) = match ordered.recv().await {
            Some(Order::Send(mirror, resumed)) => (mirror, resumed),
            Some(Order::Refuse(refusal)) => return Err(Failure::Refused(refusal)),
            Some(Order::AskToTakeOver) | None => {
                return Err(Failure::Refused(CopyRefusal::NotRecorded));
            }
        };
        let start = MirrorStart {
            master: context.master,
            epoch: self.epoch(),
            copy_epoch: context.copy_epoch,
            mirror,
        };
        write_message(sending, &Reply::Mirror(start)).await?;
        let read_progress = async {
            while let Ok(progress) = read_message(receiving).await {
                context
                    .events
                    .send(Event::Input(PrimaryInput::Progress(link, progress)))
                    .await
                    .ok();
            }
        };
        tokio::select! {
            () = read_progress => {}
            _ = self.send_signals(sending, ordered) => {}
            _ = self.send_items(resumed) => {}
        }
        Err(Failure::Interrupted)
    }

    /// Sends heartbeats until the mirror ends or the owner denies its host.
    async fn send_signals(
        &self,
        sending: &mut SendStream,
        mut orders: mpsc::Receiver<Order>,
    ) -> Result<(), TransferError> {
        // Signals must not queue behind a large file.
        sending.set_priority(1).ok();
        let was_listed = self.is_listed();
        while self.is_listed() || !was_listed {
            let signal = match timeout(HEARTBEAT_INTERVAL, orders.recv()).await {
                Ok(None) => break,
                Ok(Some(Order::AskToTakeOver)) => Signal::TakeOver,
                Ok(Some(Order::Send(..) | Order::Refuse(_))) | Err(_) => Signal::Heartbeat,
            };
            write_message(sending, &signal).await?;
        }
        if was_listed && !self.is_listed() {
            self.context.feed.lock().is_standby_denied = true;
        }
        Ok(())
    }

    async fn send_items(&self, resumed: Option<Lsn>) -> Result<(), TransferError> {
        let (mut sending, mut receiving) = self
            .link
            .accept()
            .await
            .map_err(|_| TransferError::ConnectionLost)?;
        let mut held = BTreeSet::new();
        for _ in 0..stream::read_length(&mut receiving).await? {
            let mut digest = Digest([0; 32]);
            stream::read_exact(&mut receiving, &mut digest.0).await?;
            held.insert(digest);
        }
        let context = Arc::clone(&self.context);
        let (output, send) = pipe::to_stream(&mut sending);
        let (read, sent) = tokio::join!(
            async {
                spawn_long("mirror", move || {
                    sender::send_mirror(&context, resumed, held, output)
                })
                .await?
            },
            send
        );
        if let (Err(error), Ok(())) = (read, sent) {
            tracing::warn!(%error, "the state cannot be sent to the standby");
        }
        sent
    }

    fn epoch(&self) -> Epoch {
        Epoch(self.context.epoch.load(Ordering::Relaxed))
    }
}

fn add_key(keys: &mut Vec<Digest>, key: Digest) {
    if !keys.contains(&key) {
        keys.push(key);
    }
}

/// Keeps the master from deleting files until it is dropped.
struct KeptFiles<'a>(&'a MirrorFeed);

impl KeptFiles<'_> {
    fn new(feed: &MirrorFeed) -> KeptFiles<'_> {
        feed.lock().backups += 1;
        KeptFiles(feed)
    }
}

impl Drop for KeptFiles<'_> {
    fn drop(&mut self) {
        self.0.change(|state| state.backups -= 1);
    }
}

/// The time that a peer has to send its request, and to read the last bytes of the answer.
const PEER_TIMEOUT: Duration = Duration::from_secs(30);
/// The time in which a standby or the catalog has to answer, also by TCP or after an election.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);
