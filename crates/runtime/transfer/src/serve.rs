//! The server side of a bulk connection: sends files from this process's content store to peers,
//! and receives uploads from users.
//!
//! Each request has its own QUIC stream, although the peer can ask for the file data to be sent
//! over TCP. A successful upload is acknowledged with the single byte 1. Files are read from and
//! written to the store in packs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use muster_host::tasks::{BoxFuture, Tasks};
use muster_proto::limits::OUTPUT_BYTES_MAX;
use muster_proto::machine::StoreEvent;
use muster_proto::task::FileRef;
use muster_proto::wire::bulk::{
    ABSENT, BulkRequest, GROUP_BYTES, Groups, PUSHED, SitePeer, encode_proof, encode_source_url,
};
use muster_proto::{Digest, Peer, Role};
use muster_store::content::Upload;
use muster_transport::endpoint::{CloseReason, Link, RateLimiter, SendCredit, on_transfer_thread};
use quinn::{RecvStream, SendStream};
use tokio::time::sleep;

use super::carrier::{Direction, Source as _, Streams};
use super::fetch::{ReceiveError, receive};
use super::parts::{self, POLL_INTERVAL};
use super::push::Pushes;
use super::ranges::{RangeReader, begin_range};
use super::store_handle::{StoreHandle, StoreResult};
use super::stream::{self, RefusalReason, TransferError};
use super::{CHUNK_BYTES, ConnectionPool, PACK_BYTES, PACK_FILES, SMALL_BYTES};
use crate::open_files::{FileReader, IncomingFile, OutgoingFile};

/// Answers a peer's requests until its bulk connection closes.
///
/// Concurrent requests are bounded by the transport's limit on open streams. `connections` holds
/// the connections to all peers that are served from `store`.
pub fn serve(
    link: Link,
    connections: Arc<ConnectionPool>,
    store: StoreHandle,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut streams = Tasks::new();
        let pushes = connections.pushes(link.peer());
        if let Some(pushes) = pushes.clone() {
            let link = link.clone();
            let store = store.clone();
            streams.spawn("pushes", async move { pushes.send(&link, &store).await });
        }
        let uploader = Arc::new(Uploader {
            number: NEXT_UPLOADER_NUMBER.fetch_add(1, Ordering::Relaxed),
            was_refused: AtomicBool::new(false),
        });
        while let Ok((sending, receiving)) = link.accept().await {
            let handler = RequestHandler {
                uploader: Arc::clone(&uploader),
                link: link.clone(),
                connections: Arc::clone(&connections),
                store: store.clone(),
                pushes: pushes.clone(),
            };
            streams.spawn("bulk stream", handler.handle(Streams::quic(sending, receiving)));
        }
        if link.peer().role.may_submit() {
            // Tell the master whether the user may reconnect to continue uploading. That is
            // expected only if the connection broke unexpectedly and no upload was refused.
            let was_closed_deliberately = matches!(link.closed().await, CloseReason::Closed(_));
            store.report(StoreEvent::SenderGone {
                sender: uploader.number,
                may_return: !was_closed_deliberately
                    && !uploader.was_refused.load(Ordering::Relaxed),
            });
        }
    })
}

/// Per-connection state for a user's uploads.
struct Uploader {
    /// Identifies this connection in the events that are reported to the master.
    number: u64,
    /// Whether an upload was refused for lack of disk space.
    was_refused: AtomicBool,
}

impl Uploader {
    /// Waits briefly for the master to free enough disk space for an upload of `bytes`, and fails
    /// otherwise. Does not wait if an earlier upload on this connection was already refused.
    async fn wait_for_free_space(
        &self,
        store: &StoreHandle,
        bytes: u64,
    ) -> Result<(), RequestError> {
        for _ in 0..FREE_SPACE_POLLS_MAX {
            let content_store = Arc::clone(store.contents());
            if store
                .threads()
                .run(move || Ok(content_store.admits_input(bytes)))
                .await
                .unwrap_or(true)
            {
                return Ok(());
            }
            if self.was_refused.load(Ordering::Relaxed) {
                break;
            }
            sleep(FREE_SPACE_POLL_INTERVAL).await;
        }
        self.was_refused.store(true, Ordering::Relaxed);
        Err(RequestError::Local(RefusalReason::Disk))
    }
}

static NEXT_UPLOADER_NUMBER: AtomicU64 = AtomicU64::new(0);

/// The maximum number of polls for free space before an upload is refused. The polls take three
/// seconds in total, and a master measures its disk at least every two seconds.
const FREE_SPACE_POLLS_MAX: u32 = 12;
const FREE_SPACE_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Handles the requests of one peer.
struct RequestHandler {
    uploader: Arc<Uploader>,
    link: Link,
    connections: Arc<ConnectionPool>,
    store: StoreHandle,
    pushes: Option<Arc<Pushes>>,
}

impl RequestHandler {
    /// Reads and answers the request on one stream.
    async fn handle(self, mut streams: Streams) {
        let request = stream::read_request(&mut streams.receiving).await;
        if !matches!(request, Ok(BulkRequest::OverTcp)) {
            return self.answer(request, streams).await;
        }
        on_transfer_thread(Box::pin(async move {
            if let Some(request) = streams.accept_tcp(&self.link).await {
                self.answer(Ok(request), streams).await;
            }
        }))
        .await;
    }

    /// Answers a request. A protocol violation is logged and aborts only this stream.
    async fn answer(&self, request: Result<BulkRequest, TransferError>, mut streams: Streams) {
        let result = match request {
            Ok(request) => {
                // Exempt the long-lived push stream from the disk stall check, because pushed files
                // only go to memory.
                let needs_disk = !matches!(request, BulkRequest::Push);
                tokio::select! {
                    biased;
                    result = self.respond(request, &mut streams.sending, &mut streams.receiving) => result,
                    () = self.store.threads().wait_for_stall(), if needs_disk => Err(RequestError::Local(RefusalReason::Busy)),
                }
            }
            Err(error) => Err(error.into()),
        };
        match result {
            Ok(()) => streams.sending.finish(),
            // The TCP stream failed. Send no refusal, so that the peer requests the rest again over
            // QUIC.
            Err(RequestError::Peer(error)) if streams.fall_back_after(error) => {}
            Err(RequestError::Peer(error)) => {
                if error == TransferError::Stalled {
                    // The peer has stopped reading, possibly because its disk has stalled. `Busy`
                    // makes the peer retry later.
                    return streams.refuse(RefusalReason::Busy);
                }
                if error == TransferError::Protocol {
                    tracing::warn!(role = %self.link.peer().role, "a peer violated the transfer protocol");
                }
                streams.refuse(RefusalReason::Protocol);
            }
            Err(RequestError::Local(reason)) => streams.refuse(reason),
        }
    }

    async fn respond(
        &self,
        request: BulkRequest,
        sending: &mut Direction<SendStream>,
        receiving: &mut Direction<RecvStream>,
    ) -> Result<(), RequestError> {
        let link = &self.link;
        let connections = &self.connections;
        let store = &self.store;
        let role = link.peer().role;
        match request {
            BulkRequest::Get(digests) => {
                // Send small files (priority 1) before large transfers (0 or lower). This fails
                // only if the stream has ended.
                sending.quic.set_priority(1).ok();
                let reserve = || link.window().reserve_send(PACK_BYTES);
                let credit = link.is_distant().then(reserve);
                self.answer_get(&digests, sending).await?;
                finish_answer(sending, credit).await;
                Ok(())
            }
            BulkRequest::Push => {
                let pushes = self.pushes.as_ref().ok_or(TransferError::Protocol)?;
                Ok(pushes.receive(&mut receiving.quic, link).await?)
            }
            BulkRequest::Parts { digest, groups } => {
                self.answer_parts(digest, &groups, sending, receiving).await
            }
            BulkRequest::Range { digest, offset, bytes } => {
                self.answer_range(digest, offset, bytes.into(), sending).await
            }
            BulkRequest::Offer(file) if role.may_submit() => {
                self.receive_offered(file).await?;
                Ok(stream::write(sending, &[1]).await?)
            }
            BulkRequest::Resume(file) if role.may_submit() => {
                self.resume_upload(file, sending).await
            }
            BulkRequest::Verify(digest) if role.may_submit() => {
                let is_intact = store.verify(digest, link.peer()).await?;
                Ok(stream::write(sending, &[u8::from(is_intact)]).await?)
            }
            BulkRequest::Have(digests) => self.answer_have(digests, sending).await,
            BulkRequest::SitePeers { digest, port } if role == Role::Worker => {
                let encoded_peers = SitePeer::encode(&connections.site_peers(link, digest, port));
                Ok(stream::write(sending, &encoded_peers).await?)
            }
            // Only roles that may submit tasks may upload, because uploaded files determine what is
            // run. Foremen and workers send outputs only on request.
            BulkRequest::Put(digests) if role.may_submit() => {
                receive_files(digests, store, &self.uploader, receiving).await?;
                Ok(stream::write(sending, &[1]).await?)
            }
            BulkRequest::SourceUrl(digest) if role == Role::Foreman => {
                let source_url = store.url_sources().get(digest);
                Ok(stream::write(sending, &encode_source_url(source_url.as_ref())).await?)
            }
            BulkRequest::Proof { digest, groups } if role == Role::Foreman => {
                let proof_hashes = parts::read_proof(digest, &groups, store).await?;
                Ok(stream::write(sending, &encode_proof(&proof_hashes)).await?)
            }
            BulkRequest::PutSourceUrl(digest, source_url) if role.may_submit() => {
                store.url_sources().put(digest, source_url);
                Ok(stream::write(sending, &[1]).await?)
            }
            BulkRequest::SitePeers { .. }
            | BulkRequest::OverTcp
            | BulkRequest::Put(_)
            | BulkRequest::Offer(_)
            | BulkRequest::Resume(_)
            | BulkRequest::Verify(_)
            | BulkRequest::SourceUrl(_)
            | BulkRequest::Proof { .. }
            | BulkRequest::PutSourceUrl(..) => Err(TransferError::Protocol.into()),
        }
    }

    /// Sends parts of a large file. If the peer rejects them as corrupt, verifies the stored file.
    async fn answer_parts(
        &self,
        digest: Digest,
        groups: &[Groups],
        sending: &mut Direction<SendStream>,
        receiving: &mut Direction<RecvStream>,
    ) -> Result<(), RequestError> {
        let bytes = groups.iter().map(|range| u64::from(range.count) * GROUP_BYTES).sum();
        let _credit = sending.tcp.is_none().then(|| self.link.window().reserve_send(bytes));
        let mut send_result = parts::send(digest, groups, &self.store, &self.link, sending).await;
        if send_result.is_ok() {
            sending.finish();
            // Wait for the peer to accept or reject the parts. Use no stall timeout, because they
            // may take a long time to cross a slow network.
            let answer = receiving.read_arrived(1, &mut Vec::new()).await;
            send_result = answer.map(drop).map_err(Into::into);
        }
        if let Err(RequestError::Peer(TransferError::Refused(RefusalReason::WrongContents))) =
            send_result
        {
            self.store.verify(digest, self.link.peer()).await?;
        }
        send_result
    }

    async fn answer_range(
        &self,
        digest: Digest,
        offset: u64,
        bytes: u64,
        sending: &mut Direction<SendStream>,
    ) -> Result<(), RequestError> {
        let credit = self.link.window().reserve_send(bytes);
        let mut file = match open_pack(&self.store, vec![digest], self.link.peer()).await?.pop() {
            Some(OutgoingFile::Large(file)) => file,
            Some(OutgoingFile::Unreadable) => return Err(RequestError::UNREADABLE),
            Some(_) | None => return Ok(stream::write(sending, &ABSENT.to_le_bytes()).await?),
        };
        begin_range(&mut sending.quic, file.remaining(), offset).await?;
        file.limit_to(offset, bytes);
        send_large(file, &self.store, &self.link, sending).await?;
        finish_answer(sending, Some(credit)).await;
        Ok(())
    }

    /// Receives a large file that a user offers, by requesting it from the user in ranges.
    async fn receive_offered(&self, offered: FileRef) -> Result<(), RequestError> {
        self.uploader.wait_for_free_space(&self.store, offered.bytes).await?;
        let file = IncomingFile::create(&self.store, offered).await.map_err(RequestError::Local)?;
        self.receive_ranges(file, offered).await
    }

    /// Replies with the offset at which an upload continues, and receives the rest of the file. If
    /// no part of the file has arrived before, replies with 0 and ends the request. The client then
    /// has to start a new upload.
    async fn resume_upload(
        &self,
        offered: FileRef,
        sending: &mut Direction<SendStream>,
    ) -> Result<(), RequestError> {
        let content_store = Arc::clone(self.store.contents());
        let exists =
            self.store.threads().run(move || Ok(Upload::exists(&content_store, offered.digest)));
        if exists.await.unwrap_or(false) {
            let file =
                IncomingFile::resume(&self.store, offered).await.map_err(RequestError::Local)?;
            if let offset @ 1.. = file.received_bytes() {
                self.uploader.wait_for_free_space(&self.store, offered.bytes - offset).await?;
                stream::write(sending, &offset.to_le_bytes()).await?;
                self.receive_ranges(file, offered).await?;
                return Ok(stream::write(sending, &[1]).await?);
            }
        }
        Ok(stream::write(sending, &0_u64.to_le_bytes()).await?)
    }

    async fn receive_ranges(
        &self,
        mut file: IncomingFile,
        offered: FileRef,
    ) -> Result<(), RequestError> {
        let mut ranges = RangeReader::new(&self.link, offered).starting_at(file.received_bytes());
        loop {
            let chunk = ranges.read().await?.ok_or(TransferError::Protocol)?;
            if chunk.is_empty() || file.write(chunk).await.is_err() {
                return check_stored(file.publish().await);
            }
        }
    }

    /// Replies with one byte per digest: 1 if the store has the file, and 0 otherwise.
    async fn answer_have(
        &self,
        digests: Vec<Digest>,
        sending: &mut Direction<SendStream>,
    ) -> Result<(), RequestError> {
        if self.link.peer().role.may_submit() {
            self.store.report_announced(&digests, self.uploader.number);
        }
        let is_stored = self.store.contains(digests).await;
        let is_stored = is_stored.map_err(|_| RequestError::Local(RefusalReason::Disk))?;
        let answer: Vec<u8> = is_stored.into_iter().map(u8::from).collect();
        Ok(stream::write(sending, &answer).await?)
    }

    /// Sends the requested files. For a file that was already pushed, sends only the push's
    /// sequence number.
    async fn answer_get(
        &self,
        digests: &[Digest],
        sending: &mut Direction<SendStream>,
    ) -> Result<(), RequestError> {
        let Some(pushes) = &self.pushes else {
            return send_files(digests, &self.store, &self.link, sending).await;
        };
        let mut first_unsent = 0;
        let push_numbers = pushes.record_transfers(digests);
        if push_numbers.iter().all(Option::is_some) {
            // The whole answer consists of push numbers, so send it even before the pushes
            // (priority 2). It is only a few bytes, and the peer needs it to start using the pushed
            // files.
            sending.quic.set_priority(3).ok();
        }
        for (index, number) in push_numbers.into_iter().enumerate() {
            if let Some(number) = number {
                send_files(&digests[first_unsent..index], &self.store, &self.link, sending).await?;
                let marker = [PUSHED.to_le_bytes(), number.to_le_bytes()];
                stream::write(sending, marker.as_flattened()).await?;
                first_unsent = index + 1;
            }
        }
        send_files(&digests[first_unsent..], &self.store, &self.link, sending).await
    }
}

/// The reason why a request was not answered.
pub(super) enum RequestError {
    /// The peer violated the protocol or disconnected.
    Peer(TransferError),
    /// This process cannot answer. The reason is sent to the peer.
    Local(RefusalReason),
}

impl RequestError {
    /// The requester finds out which file cannot be read by asking for fewer files.
    pub const UNREADABLE: RequestError = RequestError::Local(RefusalReason::Disk);
}

impl From<TransferError> for RequestError {
    fn from(error: TransferError) -> RequestError {
        RequestError::Peer(error)
    }
}

async fn send_files(
    digests: &[Digest],
    store: &StoreHandle,
    link: &Link,
    sending: &mut Direction<SendStream>,
) -> Result<(), RequestError> {
    let mut remaining = digests;
    while !remaining.is_empty() {
        let next = remaining.iter().take(PACK_FILES).copied().collect();
        let pack = open_pack(store, next, link.peer()).await?;
        remaining = &remaining[pack.len()..];
        for file in pack {
            match file {
                OutgoingFile::Absent(_) => stream::write(sending, &ABSENT.to_le_bytes()).await?,
                OutgoingFile::Unreadable => return Err(RequestError::UNREADABLE),
                OutgoingFile::Small(contents) => {
                    stream::write(sending, &(contents.len() as u64).to_le_bytes()).await?;
                    stream::write_owned(sending, contents, link.rate_limiter()).await?;
                }
                OutgoingFile::Large(file) => {
                    stream::write(sending, &file.remaining().to_le_bytes()).await?;
                    send_large(file, store, link, sending).await?;
                }
            }
        }
    }
    Ok(())
}

async fn send_large(
    mut file: FileReader,
    store: &StoreHandle,
    link: &Link,
    sending: &mut Direction<SendStream>,
) -> Result<(), RequestError> {
    while file.remaining() > 0 {
        let chunk = file.read(CHUNK_BYTES).await;
        let chunk = chunk.map_err(|error| store.refuse_unreadable(file.digest, &error))?;
        stream::write_owned(sending, chunk, link.rate_limiter()).await?;
    }
    Ok(())
}

/// Finishes a response, and holds `credit` (its share of the send window) until the peer has
/// received the whole response.
async fn finish_answer(sending: &mut Direction<SendStream>, credit: Option<SendCredit>) {
    sending.finish();
    if credit.is_some() {
        sending.quic.stopped().await.ok();
    }
}

/// Opens files from the start of `digests`, up to about `PACK_BYTES` in total. Waits for missing
/// files that this process is still fetching.
async fn open_pack(
    store: &StoreHandle,
    digests: Vec<Digest>,
    peer: &Peer,
) -> Result<Vec<OutgoingFile>, RequestError> {
    let disk_error = |_| RequestError::UNREADABLE;
    let mut pack = store.open_files(digests, PACK_BYTES).await.map_err(disk_error)?;
    for file in &mut pack {
        while let OutgoingFile::Absent(digest) = *file
            && store.may_arrive(digest, peer).await?
        {
            sleep(POLL_INTERVAL).await;
            let reopened = store.open_files(vec![digest], PACK_BYTES).await.map_err(disk_error)?;
            reopened.into_iter().for_each(|read| *file = read);
        }
    }
    Ok(pack)
}

async fn receive_files(
    digests: Vec<Digest>,
    store: &StoreHandle,
    uploader: &Uploader,
    receiving: &mut Direction<RecvStream>,
) -> Result<(), RequestError> {
    let mut pack = Vec::new();
    let mut pack_bytes = 0;
    for digest in digests {
        let bytes = stream::read_length(receiving).await?;
        if bytes > OUTPUT_BYTES_MAX {
            return Err(TransferError::Protocol.into());
        }
        if bytes > SMALL_BYTES {
            uploader.wait_for_free_space(store, bytes).await?;
            let mut file = IncomingFile::create(store, FileRef { digest, bytes })
                .await
                .map_err(RequestError::Local)?;
            receive(receiving, bytes, &mut file).await.map_err(
                |receive_error| match receive_error {
                    ReceiveError::Stream(error) => RequestError::Peer(error),
                    ReceiveError::WrongContents => {
                        RequestError::Local(RefusalReason::WrongContents)
                    }
                    ReceiveError::Disk => RequestError::Local(RefusalReason::Disk),
                },
            )?;
            check_stored(file.publish().await)?;
            continue;
        }
        pack.push((digest, stream::read_small(receiving, bytes, &RateLimiter::default()).await?));
        pack_bytes += bytes;
        if pack_bytes > PACK_BYTES || pack.len() == PACK_FILES {
            store_pack(std::mem::take(&mut pack), store, uploader).await?;
            pack_bytes = 0;
        }
    }
    store_pack(pack, store, uploader).await
}

async fn store_pack(
    pack: Vec<(Digest, Vec<u8>)>,
    store: &StoreHandle,
    uploader: &Uploader,
) -> Result<(), RequestError> {
    uploader
        .wait_for_free_space(store, pack.iter().map(|(_, contents)| contents.len() as u64).sum())
        .await?;
    store.store_small(pack).await.into_iter().try_for_each(check_stored)
}

fn check_stored(stored: StoreResult) -> Result<(), RequestError> {
    match stored {
        StoreResult::Stored => Ok(()),
        StoreResult::WrongContents => Err(RequestError::Local(RefusalReason::WrongContents)),
        StoreResult::DiskFailed => Err(RequestError::Local(RefusalReason::Disk)),
    }
}
