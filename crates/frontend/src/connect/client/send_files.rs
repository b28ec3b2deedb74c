//! Sends files to a master.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use muster_proto::Digest;
use muster_proto::limits::SMALL_FILE_BYTES_MAX;
use muster_proto::task::FileRef;
use muster_proto::wire::RESUME_VERSION;
use muster_proto::wire::bulk::BulkRequest;
use muster_store::Stamp;
use muster_transfer::carrier::{Sink, Source, Streams};
use muster_transfer::fetch::send_request;
use muster_transfer::ranges::{accept_range, is_sent_in_ranges};
use muster_transfer::store_handle::blocking;
use muster_transfer::stream::ReadStatus;
use muster_transfer::stream::{self, RefusalReason, TransferError};
use muster_transfer::{CHUNK_BYTES, PACK_BYTES, SMALL_BYTES};
use muster_transport::endpoint::{Link, RateLimiter, on_transfer_thread};
use muster_transport::runtime::spawn_blocking;
use rustix::fs::OFlags;

use super::ClientError;
use super::files::{TransferFailure, file_error};
use super::local_store::LocalStore;
use crate::parallel_files;
use crate::submit::submit_ensemble::join_blocking;

/// State shared by all uploads of one client.
#[derive(Debug, Default)]
pub(super) struct Uploads {
    /// Bytes of files sent so far, for the progress display.
    pub sent_bytes: Arc<AtomicU64>,
    /// The offset at which an upload was last resumed. A change shows that retries make progress.
    pub resumed_at: AtomicU64,
    can_resume: AtomicBool,
    /// Held while a file is offered, because its sender takes all requests of the master.
    offer_lock: tokio::sync::Mutex<()>,
}

impl Uploads {
    /// Notes the master's wire version.
    pub(super) fn set_version(&self, version: u16) {
        self.can_resume
            .store(version >= RESUME_VERSION, Ordering::Relaxed);
    }
}

/// Sends the files that the master lacks. Small files share a stream. A large file has its own, or is
/// copied if the master's store is on this host.
pub(super) async fn send_missing(
    link: &Link,
    local_store: Option<LocalStore>,
    files: &[(Digest, PathBuf)],
    uploads: &Uploads,
) -> Result<(), TransferFailure> {
    let (missing, sent_bytes) = (find_missing(link, files).await?, &uploads.sent_bytes);
    let mut outgoing = on_each(missing, |(digest, path)| {
        OutgoingFile::measure(*digest, path)
    })
    .await?;
    // Only the master can append to the segments in which it keeps small files.
    let is_large = |file: &OutgoingFile| file.bytes > SMALL_FILE_BYTES_MAX;
    if let Some(local_store) = local_store
        && outgoing.iter().any(is_large)
    {
        let large = Vec::from_iter(
            outgoing
                .iter()
                .filter(|file| is_large(file))
                .map(|file| (file.digest, file.path.clone())),
        );
        local_store.put(&large, sent_bytes).await;
        let uncopied = BTreeMap::from_iter(find_missing(link, &large).await?);
        outgoing.retain(|file| !is_large(file) || uncopied.contains_key(&file.digest));
    }
    let mut outgoing = outgoing.into_iter().peekable();
    while let Some(first) = outgoing.next() {
        if first.bytes > PACK_BYTES && resume_upload(link, &first, uploads).await? {
            continue;
        }
        if link.prefers_tcp(first.bytes)
            && let Some(sent) = send_over_tcp(link, &first, sent_bytes).await
        {
            sent?;
            continue;
        }
        if is_sent_in_ranges(link, first.bytes) {
            let _alone = uploads.offer_lock.lock().await;
            let source = InputReader::open(&first).await?;
            let (_, answer) = send_request(link, &BulkRequest::Offer(first.contents())).await?;
            send_ranges(link, source, answer, sent_bytes).await?;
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

/// Applies blocking `work` to several files at once, and returns the first error.
async fn on_each<T: Send + Sync + 'static, R: Send + 'static>(
    files: Vec<T>,
    work: fn(&T) -> Result<R, ClientError>,
) -> Result<Vec<R>, ClientError> {
    if files.is_empty() {
        return Ok(Vec::new());
    }
    join_blocking(spawn_blocking(move || parallel_files::map(&files, work)))
        .await
        .into_iter()
        .collect()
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

    fn contents(&self) -> FileRef {
        FileRef {
            digest: self.digest,
            bytes: self.bytes,
        }
    }

    fn measure(digest: Digest, path: &Path) -> Result<OutgoingFile, ClientError> {
        let bytes = std::fs::metadata(path).map_err(file_error(path))?.len();
        Ok(OutgoingFile {
            digest,
            path: path.to_owned(),
            bytes,
        })
    }

    /// Returns a small file as a `Put` request sends it: its length, and then its verified contents.
    fn read_framed(&self) -> Result<Vec<u8>, ClientError> {
        let (source, _) = open_file(&self.path)
            .map_err(file_error(&self.path))?
            .filter(|(_, stamp)| stamp.size == self.bytes)
            .ok_or_else(|| self.changed())?;
        let length = self.bytes.to_le_bytes();
        let mut framed = Vec::with_capacity(length.len() + self.bytes as usize);
        framed.extend(length);
        source
            .take(self.bytes)
            .read_to_end(&mut framed)
            .map_err(file_error(&self.path))?;
        if *blake3::hash(&framed[length.len()..]).as_bytes() == self.digest.0 {
            Ok(framed)
        } else {
            Err(self.changed())
        }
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
    // Only the first file of a request can be large.
    let (large, small) = files.split_at(files.partition_point(|file| file.bytes > SMALL_BYTES));
    let sent = async {
        for file in large {
            stream::write(&mut streams.sending, &file.bytes.to_le_bytes()).await?;
            let mut source = InputReader::open(file).await?;
            source
                .send(&mut streams.sending, file.bytes, sent_bytes)
                .await?;
        }
        for group in small.chunks(READ_FILES_MAX) {
            for framed in on_each(group.to_vec(), OutgoingFile::read_framed).await? {
                let bytes = (framed.len() - size_of::<u64>()) as u64;
                stream::write_owned(&mut streams.sending, framed, &RateLimiter::default()).await?;
                sent_bytes.fetch_add(bytes, Ordering::Relaxed);
            }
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

/// Completes an interrupted upload (X3). Returns false if the file has to be sent from its start.
async fn resume_upload(
    link: &Link,
    file: &OutgoingFile,
    uploads: &Uploads,
) -> Result<bool, TransferFailure> {
    if !uploads.can_resume.load(Ordering::Relaxed) {
        return Ok(false);
    }
    let _alone = uploads.offer_lock.lock().await;
    let (_, mut answer) = send_request(link, &BulkRequest::Resume(file.contents())).await?;
    // The master first hashes what it has, so only the connection's timeout applies.
    let mut offset = Vec::new();
    while offset.len() < 8 && answer.read_arrived(1, &mut offset).await? == ReadStatus::Data {}
    let offset = u64::from_le_bytes(
        offset
            .try_into()
            .map_err(|_| TransferError::ConnectionLost)?,
    );
    if offset == 0 {
        return Ok(false);
    }
    uploads.resumed_at.store(offset, Ordering::Relaxed);
    let mut source = InputReader::open(file).await?;
    source.remaining = file
        .bytes
        .checked_sub(offset)
        .ok_or(TransferError::Protocol)?;
    (&*source.source)
        .seek(SeekFrom::Start(offset))
        .map_err(file_error(&file.path))?;
    match send_ranges(link, source, answer, &uploads.sent_bytes).await {
        // Either the master's part is damaged or the file has changed. A whole upload tells which.
        Err(TransferFailure::Permanent(ClientError::Transfer(TransferError::Refused(
            RefusalReason::WrongContents,
        )))) => Ok(false),
        sent => sent.map(|()| true),
    }
}

/// Sends the ranges of an offered file that the master requests, and waits for its `answer`.
async fn send_ranges(
    link: &Link,
    mut source: InputReader<'_>,
    mut answer: impl Source,
    sent_bytes: &AtomicU64,
) -> Result<(), TransferFailure> {
    let (offered, credit) = (source.file.contents(), link.window().send(source.remaining));
    let send = async {
        while source.remaining > 0 {
            let (mut sending, bytes) =
                accept_range(link, offered, offered.bytes - source.remaining).await?;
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
        let (whole, stamp) = (self.file.contents(), self.stamp);
        let read = blocking(move || {
            let mut chunk = Vec::with_capacity(bytes as usize);
            (&*source).take(bytes).read_to_end(&mut chunk)?;
            hasher.update(&chunk);
            let is_unchanged = path_at_end.is_none_or(|path| {
                // After a resume, only the master can hash the whole file.
                (hasher.count() < whole.bytes || *hasher.finalize().as_bytes() == whole.digest.0)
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

/// Small files that are read together before they are sent.
const READ_FILES_MAX: usize = 64;
