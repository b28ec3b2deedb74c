//! Serves `CopyRequest`s on a project's primary master: for example, requests to mirror its state
//! to a standby master, to take a backup, or to change which hosts may run a standby.
//!
//! Each connection carries one request, and the peer's role decides which requests it may make.
//! `context.feed` is the state that these handlers share with the running master.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use muster_host::runtime::{key_files, spawn_long};
use muster_host::tasks::Tasks;
use muster_proto::limits::{ADDRESSES_MAX, STANDBY_HOSTS_MAX};
use muster_proto::peer::is_name;
use muster_proto::wire::copies::{
    CopyRefusal, CopyRequest, MirrorPosition, MirrorStart, ProjectSettings, Reply, Signal,
};
use muster_proto::wire::{CloseCode, MasterProcess, RunningMaster};
use muster_proto::{Digest, Epoch, LinkId, Lsn, MasterId, Role};
use muster_standby::PrimaryInput;
use muster_transfer::stream::{self, TransferError};
use muster_transport::catalog::addresses::resolve;
use muster_transport::endpoint::{Link, LinkKind, dial};
use muster_transport::frames::{LinkSide, exchange_hello};
use muster_transport::keys::Keys;
use quinn::{RecvStream, SendStream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::primary::{Event, LinkCommand, PrimaryContext};
use super::{HEARTBEAT_INTERVAL, pipe, sender, settings};
use crate::copy_request::{read_message, write_message};
use crate::driver::mirror_feed::RefusedHost;
use crate::driver::{MirrorFeed, SuccessorNotice};

/// Starts a task for each connection.
pub(super) async fn serve_all(context: Arc<PrimaryContext>, mut links: mpsc::Receiver<Link>) {
    let mut tasks = Tasks::new();
    let mut id = LinkId(0);
    while let Some(link) = links.recv().await {
        id.0 = id.0.wrapping_add(1);
        let connection = Connection { context: Arc::clone(&context), link, id };
        tasks.spawn("copy request", connection.serve());
    }
}

struct Connection {
    context: Arc<PrimaryContext>,
    link: Link,
    id: LinkId,
}

/// The reason why a request did not complete.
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
        // Keep this stream open, because the peer may still be writing to it.
        let hello = exchange_hello(&self.link, LinkSide::Listener, &self.context.credentials).await;
        if hello.is_ok()
            && let Ok(Ok((mut send_stream, mut recv_stream))) =
                timeout(PEER_TIMEOUT, self.link.accept()).await
        {
            let result = tokio::select! {
                result = self.answer(&mut send_stream, &mut recv_stream) => result,
                () = self.link.close_when_revoked() => Err(Failure::Interrupted),
            };
            if let Err(Failure::Refused(refusal)) = result {
                write_message(&mut send_stream, &Reply::Refused(refusal)).await.ok();
            }
            if !matches!(result, Err(Failure::Interrupted)) && send_stream.finish().is_ok() {
                // Let the peer close the link, because closing it here would discard data that the
                // peer has not read yet.
                timeout(PEER_TIMEOUT, self.link.closed()).await.ok();
            }
        }
        self.link.close(CloseCode::Done);
        self.context.events.send(Event::Input(PrimaryInput::Disconnected(self.id))).await.ok();
    }

    async fn answer(
        &self,
        send_stream: &mut SendStream,
        recv_stream: &mut RecvStream,
    ) -> Result<(), Failure> {
        let peer = self.link.peer();
        let reply = match (read_message(recv_stream).await?, peer.role) {
            (CopyRequest::Mirror { host, master, position }, Role::Master)
                if peer.name == self.context.project && is_name(&host) =>
            {
                self.check_standby(&host, master).await.map_err(Failure::Refused)?;
                return self.serve_mirror(host, position, send_stream, recv_stream).await;
            }
            (CopyRequest::CheckReach { host, addresses }, Role::Master)
                if peer.name == self.context.project && is_name(&host) =>
            {
                self.check_reachability(host, &addresses).await
            }
            (CopyRequest::ExcludedBySite, Role::Foreman) => {
                let now = self.context.clock.now();
                self.context.feed.lock().excluding_sites.insert(peer.site.clone(), now);
                Ok(Reply::Accepted)
            }
            (CopyRequest::PrepareStop, Role::User) => self.prepare_stop().await,
            (CopyRequest::Identify, Role::Foreman) => {
                return self.identify(send_stream, recv_stream).await;
            }
            (CopyRequest::Backup, Role::User) => return self.serve_backup(send_stream).await,
            (CopyRequest::Backup, Role::Submitter) if self.context.feed.is_deputy(&self.link) => {
                return self.serve_backup(send_stream).await;
            }
            (CopyRequest::AddDeputy(key), Role::User) => {
                self.change_settings(move |settings| add_key(&mut settings.deputies, key)).await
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
        Ok(write_message(send_stream, &reply.map_err(Failure::Refused)?).await?)
    }

    /// Tells a foreman which master process this is. If the foreman knows of a newer process of the
    /// same master, the foreman sends back one byte, and this process stops.
    async fn identify(
        &self,
        send_stream: &mut SendStream,
        recv_stream: &mut RecvStream,
    ) -> Result<(), Failure> {
        let context = &self.context;
        let process = MasterProcess {
            master: context.master,
            epoch: self.epoch(),
            process: context.process_id,
        };
        let take_over_age = context.took_over_at.map(|at| context.clock.now().since(at));
        write_message(send_stream, &Reply::Process(RunningMaster { process, take_over_age }))
            .await?;
        stream::read_exact(recv_stream, &mut [0]).await?;
        context.feed.fence(SuccessorNotice::Foreman(self.link.peer().clone()));
        Ok(())
    }

    async fn serve_backup(&self, send_stream: &mut SendStream) -> Result<(), Failure> {
        write_message(send_stream, &Reply::Accepted).await?;
        let context = Arc::clone(&self.context);
        let _guard = DeletionGuard::new(&self.context.feed);
        let (output, send) = pipe::to_stream(send_stream);
        let (read_result, send_result) = tokio::join!(
            async {
                self.context.backups.run(move || sender::send_backup(&context, output)).await?
            },
            send
        );
        send_result?;
        read_result.map_err(|error| {
            tracing::warn!(%error, "a backup has failed");
            Failure::Interrupted
        })
    }

    /// Starts a hand-over to the standby. Normally returns only on failure, because on success this
    /// process stops being the primary, which closes the connection.
    async fn hand_over(&self) -> Result<Reply, CopyRefusal> {
        let (sender, refused) = oneshot::channel();
        self.context
            .events
            .send(Event::HandOver(sender))
            .await
            .map_err(|_| CopyRefusal::NotInSync)?;
        refused.await.map_or(Ok(Reply::Accepted), Err)
    }

    /// Prevents a take-over during a planned stop. Waits until the catalog no longer lists the
    /// standby.
    async fn prepare_stop(&self) -> Result<Reply, CopyRefusal> {
        let (sender, prepared) = oneshot::channel();
        // Ignore a closed channel: it means that this master has no catalog, and therefore no
        // standby.
        self.context.events.send(Event::PrepareStop(sender)).await.ok();
        timeout(ANSWER_TIMEOUT, prepared)
            .await
            .map(|_| Reply::Accepted)
            .map_err(|_| CopyRefusal::StopNotRecorded)
    }

    /// Tests whether a standby is reachable by connecting to it, as sites and users would after a
    /// take-over. Records the result.
    async fn check_reachability(
        &self,
        host: String,
        addresses: &[String],
    ) -> Result<Reply, CopyRefusal> {
        self.check_standby(&host, None).await?;
        let addresses = resolve(addresses).await;
        let (sender, mut answers) = mpsc::channel(1);
        let mut probes = Tasks::new();
        for &address in addresses.iter().take(ADDRESSES_MAX) {
            let sender = sender.clone();
            let context = Arc::clone(&self.context);
            let key = self.link.member_key();
            probes.spawn("probe of a standby", async move {
                if let Ok(link) =
                    dial(address, &context.credentials, LinkKind::Certificates, &[Role::Master])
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
        let unreachable = &mut self.context.feed.lock().unreachable_hosts;
        if is_reached {
            unreachable.remove(&host);
            return Ok(Reply::Accepted);
        }
        if unreachable.len() >= STANDBY_HOSTS_MAX {
            unreachable.pop_first();
        }
        unreachable
            .insert(host, addresses.iter().take(ADDRESSES_MAX).map(ToString::to_string).collect());
        Err(CopyRefusal::Unreachable)
    }

    async fn change_settings(
        &self,
        change: impl FnOnce(&mut ProjectSettings) + Send + 'static,
    ) -> Result<Reply, CopyRefusal> {
        let context = Arc::clone(&self.context);
        let changed = self.context.writer.run(move || {
            // Work on a copy, because holding the lock during the disk write would block the event
            // loop.
            let current = context.settings().clone();
            let mut new = current.clone();
            change(&mut new);
            // A host that may no longer run a standby also stops being a deputy.
            new.deputies.retain(|key| new.standby_hosts.contains(key));
            if new.standby_hosts.len() > STANDBY_HOSTS_MAX {
                return Err(CopyRefusal::TooManyHosts);
            }
            if new != current {
                settings::save(&context.dir, &new).map_err(|_| CopyRefusal::Disk)?;
                context.feed.change(|feed| {
                    feed.standby_hosts.clone_from(&new.standby_hosts);
                    feed.deputies.clone_from(&new.deputies);
                });
                *context.settings() = new.clone();
            }
            Ok(Reply::StandbyHosts(new.standby_hosts))
        });
        changed.await.unwrap_or(Err(CopyRefusal::Disk))
    }

    /// Checks that the peer's host may run a standby of this project.
    async fn check_standby(&self, host: &str, master: Option<MasterId>) -> Result<(), CopyRefusal> {
        let key = self.link.member_key().ok_or(CopyRefusal::NotOwner)?;
        if !self.is_listed_or_own_host() && !self.has_authority_key(key).await {
            let now = self.context.clock.now();
            let refused = RefusedHost { at: now, host: host.to_owned(), key };
            let previous_refusal = self.context.feed.lock().last_refused_host.replace(refused);
            // Warn only once while the same host keeps retrying.
            if previous_refusal.is_none_or(|previous| previous.key != key) {
                tracing::warn!(%host, "a host may not be the standby; to allow it: muster master allow-standby {key}");
            }
            return Err(CopyRefusal::HostNotAllowed(key));
        }
        self.context.feed.lock().last_refused_host.take_if(|refused| refused.key == key);
        if master.is_some_and(|master| master != self.context.master) {
            Err(CopyRefusal::OtherProject)
        } else {
            Ok(())
        }
    }

    /// Returns whether the peer's host is on the allowed list or has the same key as this host.
    fn is_listed_or_own_host(&self) -> bool {
        let key = self.link.member_key();
        key == self.context.own_key
            || key.is_some_and(|key| self.context.settings().standby_hosts.contains(&key))
    }

    /// Returns whether the peer's host holds the federation's authority key, which grants all
    /// rights in every project. `key` is the peer's member key.
    ///
    /// The check reads the member list, which exists only beside the authority key. If this host
    /// lacks the authority key, the result is therefore always `false`.
    async fn has_authority_key(&self, key: Digest) -> bool {
        let dir = self.context.keys_dir.clone();
        // Exclude invited hosts: the authority signs their certificates too, but they do not hold
        // its key.
        let is_not_invited = move || match Keys::open(&dir) {
            Ok(Keys::Authority(authority)) => authority
                .members()
                .is_ok_and(|members| members.iter().all(|member| member.key != key)),
            Ok(Keys::Joined(_)) | Err(_) => false,
        };
        // A certificate without a host key was issued directly by the authority.
        self.link.host_key().is_none()
            && key_files::pool().run(is_not_invited).await.unwrap_or(false)
    }

    async fn serve_mirror(
        &self,
        host: String,
        position: Option<MirrorPosition>,
        send_stream: &mut SendStream,
        recv_stream: &mut RecvStream,
    ) -> Result<(), Failure> {
        let context = &self.context;
        let link = self.id;
        let (command_sender, mut command_receiver) = mpsc::channel(super::primary::EVENTS_MAX);
        context
            .events
            .send(Event::Connected { link, host, position, commands: command_sender })
            .await
            .ok();
        let (mirror, resume_after) = match command_receiver.recv().await {
            Some(LinkCommand::Send(mirror, resume_after)) => (mirror, resume_after),
            Some(LinkCommand::Refuse(refusal)) => return Err(Failure::Refused(refusal)),
            Some(LinkCommand::AskToTakeOver) | None => {
                return Err(Failure::Refused(CopyRefusal::NotRecorded));
            }
        };
        let start = MirrorStart {
            master: context.master,
            epoch: self.epoch(),
            copy_epoch: context.copy_epoch,
            mirror,
        };
        write_message(send_stream, &Reply::Mirror(start)).await?;
        let read_progress = async {
            while let Ok(progress) = read_message(recv_stream).await {
                context
                    .events
                    .send(Event::Input(PrimaryInput::Progress(link, progress)))
                    .await
                    .ok();
            }
        };
        tokio::select! {
            () = read_progress => {}
            _ = self.send_signals(send_stream, command_receiver) => {}
            _ = self.send_state(resume_after) => {}
        }
        Err(Failure::Interrupted)
    }

    /// Sends heartbeats and take-over requests until mirroring ends or the owner removes the
    /// standby's host from the allowed list.
    async fn send_signals(
        &self,
        send_stream: &mut SendStream,
        mut commands: mpsc::Receiver<LinkCommand>,
    ) -> Result<(), TransferError> {
        // Raise the priority, so that signals do not queue behind a large file.
        send_stream.set_priority(1).ok();
        let was_listed = self.is_listed_or_own_host();
        // `was_listed` is false for a host that was admitted because it holds the authority key.
        // Such a host was never on the allowed list, so changes to the list do not end this loop.
        while self.is_listed_or_own_host() || !was_listed {
            let signal = match timeout(HEARTBEAT_INTERVAL, commands.recv()).await {
                Ok(None) => break,
                Ok(Some(LinkCommand::AskToTakeOver)) => Signal::TakeOver,
                Ok(Some(LinkCommand::Send(..) | LinkCommand::Refuse(_))) | Err(_) => {
                    Signal::Heartbeat
                }
            };
            write_message(send_stream, &signal).await?;
        }
        if was_listed && !self.is_listed_or_own_host() {
            self.context.feed.lock().is_standby_denied = true;
        }
        Ok(())
    }

    /// Accepts a second stream, on which the standby lists the files that it already has. Then
    /// sends the master's records and the missing files on that stream.
    async fn send_state(&self, resume_after: Option<Lsn>) -> Result<(), TransferError> {
        let (mut send_stream, mut recv_stream) =
            self.link.accept().await.map_err(|_| TransferError::ConnectionLost)?;
        let mut standby_digests = BTreeSet::new();
        for _ in 0..stream::read_length(&mut recv_stream).await? {
            let mut digest = Digest([0; 32]);
            stream::read_exact(&mut recv_stream, &mut digest.0).await?;
            standby_digests.insert(digest);
        }
        let context = Arc::clone(&self.context);
        let (output, send) = pipe::to_stream(&mut send_stream);
        let (read_result, send_result) = tokio::join!(
            async {
                spawn_long("mirror", move || {
                    sender::send_mirror(&context, resume_after, standby_digests, output)
                })
                .await?
            },
            send
        );
        if let (Err(error), Ok(())) = (read_result, send_result) {
            tracing::warn!(%error, "the state cannot be sent to the standby");
        }
        send_result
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

/// A guard that prevents the master from deleting files while a backup runs.
struct DeletionGuard<'a>(&'a MirrorFeed);

impl DeletionGuard<'_> {
    fn new(feed: &MirrorFeed) -> DeletionGuard<'_> {
        feed.lock().backups += 1;
        DeletionGuard(feed)
    }
}

impl Drop for DeletionGuard<'_> {
    fn drop(&mut self) {
        self.0.change(|state| state.backups -= 1);
    }
}

/// The time that a peer has to send its request, and to read the last bytes of the answer.
const PEER_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for a standby or the catalog to answer. It allows for a fallback to TCP or a leader
/// election.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);
