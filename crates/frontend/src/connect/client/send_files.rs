//! Sends files to a master.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use muster_proto::Digest;
use muster_proto::task::FileRef;
use muster_proto::wire::bulk::BulkRequest;
use muster_store::Stamp;
use muster_transfer::carrier::{Sink, Source as _, Streams};
use muster_transfer::fetch::send_request;
use muster_transfer::ranges::{accept_range, is_sent_in_ranges};
use muster_transfer::store_handle::blocking;
use muster_transfer::stream::{self, RefusalReason, TransferError};
use muster_transfer::{CHUNK_BYTES, PACK_BYTES, SMALL_BYTES};
use muster_transport::endpoint::{Link, RateLimiter, on_transfer_thread};
use rustix::fs::OFlags;

use super::ClientError;
use super::files::{TransferFailure, file_error};
use super::local_store::LocalStore;

/// Sends the files that the master lacks. A store on this host gets copies. Otherwise small files share a stream, and a
/// large one has its own.
pub(super) async fn send_missing(
    link: &Link,
    local_store: Option<LocalStore>,
    files: &[(Digest, PathBuf)],
    sent_bytes: &Arc<AtomicU64>,
    offer_lock: &tokio::sync::Mutex<()>,
) -> Result<(), TransferFailure> {
    let mut missing = find_missing(link, files).await?;
    if let Some(local_store) = local_store
        && !missing.is_empty()
    {
        local_store.put(&missing, sent_bytes).await;
        missing = find_missing(link, &missing).await?;
    }
    let mut outgoing = Vec::new();
    for (digest, path) in &missing {
        outgoing.push(OutgoingFile::open(*digest, path).await?);
    }
    let mut outgoing = outgoing.into_iter().peekable();
    while let Some(first) = outgoing.next() {
        if link.prefers_tcp(first.bytes)
            && let Some(sent) = send_over_tcp(link, &first, sent_bytes).await
        {
            sent?;
            continue;
        }
        if is_sent_in_ranges(link, first.bytes) {
            let _alone = offer_lock.lock().await;
            offer_file(link, &first, sent_bytes).await?;
            continue;
        }
        let mut bytes = first.bytes;
        let mut pack = vec![first];
        while let Some(next) =
            outgoing.next_if(|next| next.bytes <= SMALL_BYTES && bytes <= PACK_BYTES)
        {
            bytes += next.bytes;
            pack.push(next);
        }
        let request = BulkRequest::Put(pack.iter().map(|file| file.digest).collect());
        send_files(Streams::request(link, &request).await?, &pack, sent_bytes).await?;
    }
    Ok(())
}

/// Returns the `files` that the master does not have.
async fn find_missing(
    link: &Link,
    files: &[(Digest, PathBuf)],
) -> Result<Vec<(Digest, PathBuf)>, TransferFailure> {
    let request = BulkRequest::Have(files.iter().map(|(digest, _)| *digest).collect());
    let (_, mut answer) = send_request(link, &request).await?;
    let mut held = vec![0; files.len()];
    stream::read_exact(&mut answer, &mut held).await?;
    let missing = files.iter().zip(held).filter(|(_, held)| *held == 0);
    Ok(missing.map(|(file, _)| file.clone()).collect())
}

/// A file to send.
#[derive(Clone)]
struct OutgoingFile {
    digest: Digest,
    path: PathBuf,
    bytes: u64,
}

impl OutgoingFile {
    fn changed(&self) -> ClientError {
        let path = self.path.clone();
        ClientError::InputChanged { path }
    }

    async fn open(digest: Digest, path: &Path) -> Result<OutgoingFile, ClientError> {
        let path = path.to_owned();
        let file = path.clone();
        let metadata = blocking(move || std::fs::metadata(file))
            .await
            .map_err(file_error(&path))?;
        let bytes = metadata.len();
        Ok(OutgoingFile {
            digest,
            path,
            bytes,
        })
    }
}

/// Uploads a large file on a transfer thread. Returns `None` if there is no TCP stream.
async fn send_over_tcp(
    link: &Link,
    file: &OutgoingFile,
    sent_bytes: &Arc<AtomicU64>,
) -> Option<Result<(), TransferFailure>> {
    let (link, file, sent_bytes) = (link.clone(), file.clone(), Arc::clone(sent_bytes));
    on_transfer_thread(Box::pin(async move {
        let streams =
            Streams::request_over_tcp(&link, &BulkRequest::Put(vec![file.digest])).await?;
        Some(send_files(streams, &[file], &sent_bytes).await)
    }))
    .await
}

/// Sends the contents that follow a `Put` request, and waits for the master's answer.
async fn send_files(
    mut streams: Streams,
    files: &[OutgoingFile],
    sent_bytes: &AtomicU64,
) -> Result<(), TransferFailure> {
    let sent = async {
        for file in files {
            stream::write(&mut streams.sending, &file.bytes.to_le_bytes()).await?;
            let mut source = InputReader::open(file).await?;
            source
                .send(&mut streams.sending, file.bytes, sent_bytes)
                .await?;
        }
        Ok(())
    }
    .await;
    if let Err(failure) = sent {
        if let TransferFailure::Connection(error) = failure {
            streams.fall_back_after(error);
        }
        streams.refuse(RefusalReason::WrongContents);
        return Err(failure);
    }
    streams.sending.finish();
    let mut accepted = [0];
    stream::read_exact(&mut streams.receiving, &mut accepted).await?;
    match accepted {
        [1] => Ok(()),
        _ => Err(TransferError::Protocol.into()),
    }
}

/// Offers a large file, and sends the ranges that the master requests.
async fn offer_file(
    link: &Link,
    file: &OutgoingFile,
    sent_bytes: &AtomicU64,
) -> Result<(), TransferFailure> {
    let offered = FileRef {
        digest: file.digest,
        bytes: file.bytes,
    };
    let mut source = InputReader::open(file).await?;
    let credit = link.window().send(file.bytes);
    let (_, mut answer) = send_request(link, &BulkRequest::Offer(offered)).await?;
    let send = async {
        while source.remaining > 0 {
            let (mut sending, bytes) =
                accept_range(link, offered, file.bytes - source.remaining).await?;
            credit.renew();
            source.send(&mut sending, bytes, sent_bytes).await?;
        }
        Ok::<(), TransferFailure>(())
    };
    // The master watches the progress, and its answer says why it has stopped a range.
    let mut accepted = Vec::new();
    tokio::select! {
        Err(failure @ (TransferFailure::Permanent(_) | TransferFailure::Connection(TransferError::Stalled))) = send => return Err(failure),
        answered = answer.read_arrived(1, &mut accepted) => answered?,
    };
    match accepted[..] {
        [1] => Ok(()),
        _ => Err(TransferError::ConnectionLost.into()),
    }
}

/// Reads a file and hashes it on the way. If it changed after it was hashed, the transfer fails
/// before its last bytes (X4), even if the bytes sent are the old ones.
struct InputReader<'a> {
    file: &'a OutgoingFile,
    source: Arc<File>,
    stamp: Stamp,
    hasher: Box<blake3::Hasher>,
    remaining: u64,
}

impl<'a> InputReader<'a> {
    async fn open(file: &'a OutgoingFile) -> Result<InputReader<'a>, ClientError> {
        let path = file.path.clone();
        let opened = blocking(move || open_file(&path)).await;
        let (source, stamp) = opened
            .map_err(file_error(&file.path))?
            .ok_or_else(|| file.changed())?;
        Ok(InputReader {
            file,
            source: Arc::new(source),
            stamp,
            hasher: Box::default(),
            remaining: file.bytes,
        })
    }

    /// Sends the next `bytes` of the file.
    async fn send(
        &mut self,
        sending: &mut impl Sink,
        mut bytes: u64,
        sent_bytes: &AtomicU64,
    ) -> Result<(), TransferFailure> {
        loop {
            let length = bytes.min(CHUNK_BYTES as u64);
            stream::write_owned(sending, self.read(length).await?, &RateLimiter::default()).await?;
            sent_bytes.fetch_add(length, Ordering::Relaxed);
            bytes -= length;
            if bytes == 0 {
                return Ok(());
            }
        }
    }

    async fn read(&mut self, bytes: u64) -> Result<Vec<u8>, ClientError> {
        self.remaining -= bytes;
        let (source, mut hasher) = (Arc::clone(&self.source), std::mem::take(&mut self.hasher));
        let path_at_end = (self.remaining == 0).then(|| self.file.path.clone());
        let (digest, stamp) = (self.file.digest, self.stamp);
        let read = blocking(move || {
            let mut chunk = Vec::with_capacity(bytes as usize);
            (&*source).take(bytes).read_to_end(&mut chunk)?;
            hasher.update(&chunk);
            let is_unchanged = path_at_end.is_none_or(|path| {
                *hasher.finalize().as_bytes() == digest.0
                    && std::fs::metadata(path).is_ok_and(|now| Stamp::of(&now) == stamp)
            });
            Ok((is_unchanged && chunk.len() as u64 == bytes).then_some((hasher, chunk)))
        });
        let read = read.await.map_err(file_error(&self.file.path))?;
        let (hasher, chunk) = read.ok_or_else(|| self.file.changed())?;
        self.hasher = hasher;
        Ok(chunk)
    }
}

/// Opens a file. `None` if it is no longer a regular file; a pipe does not block.
fn open_file(path: &Path) -> io::Result<Option<(File, Stamp)>> {
    let mut options = File::options();
    options
        .read(true)
        .custom_flags(OFlags::NONBLOCK.bits() as i32);
    let file = options.open(path)?;
    let metadata = file.metadata()?;
    Ok(metadata.is_file().then(|| (file, Stamp::of(&metadata))))
}
