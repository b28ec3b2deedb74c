//! Uploads input files to a master.
//!
//! A file is either pushed in a `Put` request or *offered*, in which case the master requests it
//! range by range. Interrupted uploads of large files are resumed.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use muster_host::runtime::{join_blocking, spawn_blocking};
use muster_plan::parallel_files;
use muster_proto::Digest;
use muster_proto::limits::SMALL_FILE_BYTES_MAX;
use muster_proto::task::FileRef;
use muster_proto::wire::bulk::BulkRequest;
use muster_store::Stamp;
use muster_transfer::carrier::{Sink, Source, Streams};
use muster_transfer::fetch::send_request;
use muster_transfer::ranges::{accept_range, is_sent_in_ranges};
use muster_transfer::store_handle::blocking;
use muster_transfer::stream::{self, ReadStatus, RefusalReason, TransferError};
use muster_transfer::{CHUNK_BYTES, PACK_BYTES, SMALL_BYTES};
use muster_transport::endpoint::{Link, RateLimiter, on_transfer_thread};
use rustix::fs::OFlags;

use super::ClientError;
use super::files::{TransferFailure, file_error};
use super::local_store::LocalStore;

/// State shared by all uploads of one client.
#[derive(Debug, Default)]
pub(super) struct Uploads {
    /// Bytes of files sent so far, for the progress display.
    pub sent_bytes: Arc<AtomicU64>,
    /// The offset at which an upload was last resumed. A change shows that retries make progress.
    pub resumed_at: AtomicU64,
    /// Allows only one offered file at a time. The sender of an offered file reads every range
    /// request on the connection, so two senders would take each other's requests.
    offer_lock: tokio::sync::Mutex<()>,
}

/// Uploads the files that the master lacks. Small files share a stream. Each large file gets its
/// own stream, or is copied if the master's store is on this host.
pub(super) async fn send_missing(
    link: &Link,
    local_store: Option<LocalStore>,
    files: &[(Digest, PathBuf)],
    uploads: &Uploads,
) -> Result<(), TransferFailure> {
    let missing = find_missing(link, files).await?;
    let sent_bytes = &uploads.sent_bytes;
    let mut outgoing =
        map_in_parallel(missing, |(digest, path)| OutgoingFile::from_path(*digest, path)).await?;
    // A file of up to `SMALL_FILE_BYTES_MAX` cannot be copied into a local store. The store appends
    // such files to shared segment files, which only the master can write.
    let is_copyable = |file: &OutgoingFile| file.bytes > SMALL_FILE_BYTES_MAX;
    if let Some(local_store) = local_store
        && outgoing.iter().any(is_copyable)
    {
        let copyable_files = Vec::from_iter(
            outgoing
                .iter()
                .filter(|file| is_copyable(file))
                .map(|file| (file.digest, file.path.clone())),
        );
        local_store.put(&copyable_files, sent_bytes).await;
        let uncopied = BTreeMap::from_iter(find_missing(link, &copyable_files).await?);
        outgoing.retain(|file| !is_copyable(file) || uncopied.contains_key(&file.digest));
    }
    let mut outgoing = outgoing.into_iter().peekable();
    while let Some(first) = outgoing.next() {
        if first.bytes > PACK_BYTES && resume_upload(link, &first, uploads).await? {
            continue;
        }
        if link.prefers_tcp(first.bytes)
            && let Some(send_result) = send_over_tcp(link, &first, sent_bytes).await
        {
            send_result?;
            continue;
        }
        if is_sent_in_ranges(link, first.bytes) {
            let _offer_guard = uploads.offer_lock.lock().await;
            let reader = InputReader::open(&first).await?;
            let (_, answer) = send_request(link, &BulkRequest::Offer(first.file_ref())).await?;
            send_ranges(link, reader, answer, sent_bytes).await?;
            continue;
        }
        // Send the following small files in the same request, up to about `PACK_BYTES`.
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

/// Runs the blocking function `work` on all files in parallel. Returns the results, or the first
/// error.
async fn map_in_parallel<T: Send + Sync + 'static, R: Send + 'static>(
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
    // The master answers with one byte per file, which is 0 if it lacks the file.
    let mut presence = vec![0; files.len()];
    stream::read_exact(&mut answer, &mut presence).await?;
    let missing = files.iter().zip(presence).filter(|(_, presence)| *presence == 0);
    Ok(missing.map(|(file, _)| file.clone()).collect())
}

#[derive(Clone)]
struct OutgoingFile {
    digest: Digest,
    path: PathBuf,
    bytes: u64,
}

impl OutgoingFile {
    fn changed_error(&self) -> ClientError {
        let path = self.path.clone();
        ClientError::InputChanged { path }
    }

    fn file_ref(&self) -> FileRef {
        FileRef { digest: self.digest, bytes: self.bytes }
    }

    fn from_path(digest: Digest, path: &Path) -> Result<OutgoingFile, ClientError> {
        let bytes = std::fs::metadata(path).map_err(file_error(path))?.len();
        Ok(OutgoingFile { digest, path: path.to_owned(), bytes })
    }

    /// Reads a small file and encodes it for a `Put` request: its length, then its verified
    /// contents.
    fn read_framed(&self) -> Result<Vec<u8>, ClientError> {
        let (source, _) = open_file(&self.path)
            .map_err(file_error(&self.path))?
            .filter(|(_, stamp)| stamp.size == self.bytes)
            .ok_or_else(|| self.changed_error())?;
        let length = self.bytes.to_le_bytes();
        let mut framed = Vec::with_capacity(length.len() + self.bytes as usize);
        framed.extend(length);
        source.take(self.bytes).read_to_end(&mut framed).map_err(file_error(&self.path))?;
        if *blake3::hash(&framed[length.len()..]).as_bytes() == self.digest.0 {
            Ok(framed)
        } else {
            Err(self.changed_error())
        }
    }
}

/// Uploads a large file over TCP instead of QUIC. Returns `None` if no TCP stream is available.
async fn send_over_tcp(
    link: &Link,
    file: &OutgoingFile,
    sent_bytes: &Arc<AtomicU64>,
) -> Option<Result<(), TransferFailure>> {
    let link = link.clone();
    let file = file.clone();
    let sent_bytes = Arc::clone(sent_bytes);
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
    let (large_files, small_files) =
        files.split_at(files.partition_point(|file| file.bytes > SMALL_BYTES));
    let send_result = async {
        for file in large_files {
            stream::write(&mut streams.sending, &file.bytes.to_le_bytes()).await?;
            let mut reader = InputReader::open(file).await?;
            reader.send(&mut streams.sending, file.bytes, sent_bytes).await?;
        }
        for group in small_files.chunks(READ_FILES_MAX) {
            for framed in map_in_parallel(group.to_vec(), OutgoingFile::read_framed).await? {
                let bytes = (framed.len() - size_of::<u64>()) as u64;
                stream::write_owned(&mut streams.sending, framed, &RateLimiter::default()).await?;
                sent_bytes.fetch_add(bytes, Ordering::Relaxed);
            }
        }
        Ok(())
    }
    .await;
    if let Err(failure) = send_result {
        if let TransferFailure::Connection(error) = failure {
            streams.fall_back_after(error);
        }
        streams.refuse(RefusalReason::WrongContents);
        return Err(failure);
    }
    streams.sending.finish();
    // The master confirms the upload with the single byte 1.
    let mut ack = [0];
    stream::read_exact(&mut streams.receiving, &mut ack).await?;
    match ack {
        [1] => Ok(()),
        _ => Err(TransferError::Protocol.into()),
    }
}

/// Resumes an interrupted upload (guarantee X3). Returns false if the file must be sent from the
/// start.
async fn resume_upload(
    link: &Link,
    file: &OutgoingFile,
    uploads: &Uploads,
) -> Result<bool, TransferFailure> {
    let _offer_guard = uploads.offer_lock.lock().await;
    let (_, mut answer) = send_request(link, &BulkRequest::Resume(file.file_ref())).await?;
    // The master replies with the length of its partial file, as 8 bytes. It hashes that file
    // first, which can be slow, so wait for as long as the connection stays alive.
    let mut reply = Vec::new();
    while reply.len() < 8 && answer.read_arrived(1, &mut reply).await? == ReadStatus::Data {}
    let offset = u64::from_le_bytes(reply.try_into().map_err(|_| TransferError::ConnectionLost)?);
    if offset == 0 {
        return Ok(false);
    }
    uploads.resumed_at.store(offset, Ordering::Relaxed);
    let mut reader = InputReader::open(file).await?;
    reader.remaining = file.bytes.checked_sub(offset).ok_or(TransferError::Protocol)?;
    (&*reader.handle).seek(SeekFrom::Start(offset)).map_err(file_error(&file.path))?;
    match send_ranges(link, reader, answer, &uploads.sent_bytes).await {
        // Either the master's partial file is damaged or the local file has changed. Upload the
        // whole file to find out.
        Err(TransferFailure::Permanent(ClientError::Transfer(TransferError::Refused(
            RefusalReason::WrongContents,
        )))) => Ok(false),
        send_result => send_result.map(|()| true),
    }
}

/// Sends the ranges of an offered file that the master requests, and waits for its `answer`.
async fn send_ranges(
    link: &Link,
    mut reader: InputReader<'_>,
    mut answer: impl Source,
    sent_bytes: &AtomicU64,
) -> Result<(), TransferFailure> {
    // `credit` reserves space for this file in the connection's send window.
    let file_ref = reader.file.file_ref();
    let credit = link.window().reserve_send(reader.remaining);
    let send = async {
        while reader.remaining > 0 {
            let (mut sending, bytes) =
                accept_range(link, file_ref, file_ref.bytes - reader.remaining).await?;
            credit.renew();
            reader.send(&mut sending, bytes, sent_bytes).await?;
        }
        Ok::<(), TransferFailure>(())
    };
    // If the stream of one range breaks, keep waiting for the master's answer, which says why the
    // transfer stopped.
    let mut ack = Vec::new();
    tokio::select! {
        Err(failure @ (TransferFailure::Permanent(_) | TransferFailure::Connection(TransferError::Stalled))) = send => return Err(failure),
        answered = answer.read_arrived(1, &mut ack) => answered?,
    };
    match ack[..] {
        [1] => Ok(()),
        _ => Err(TransferError::ConnectionLost.into()),
    }
}

/// Reads an input file for upload and verifies it. If the file has changed since it was hashed, the
/// read fails before the last chunk, even if the bytes read so far match. Tasks therefore never see
/// a mixture of two versions (guarantee X4).
struct InputReader<'a> {
    file: &'a OutgoingFile,
    handle: Arc<File>,
    /// The file's metadata when it was opened, used to detect changes.
    stamp: Stamp,
    hasher: Box<blake3::Hasher>,
    remaining: u64,
}

impl<'a> InputReader<'a> {
    async fn open(file: &'a OutgoingFile) -> Result<InputReader<'a>, ClientError> {
        let path = file.path.clone();
        let opened = blocking(move || open_file(&path)).await;
        let (handle, stamp) =
            opened.map_err(file_error(&file.path))?.ok_or_else(|| file.changed_error())?;
        Ok(InputReader {
            file,
            handle: Arc::new(handle),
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
        let handle = Arc::clone(&self.handle);
        let mut hasher = std::mem::take(&mut self.hasher);
        // Check for changes only when reading the last chunk.
        let path_to_check = (self.remaining == 0).then(|| self.file.path.clone());
        let expected = self.file.file_ref();
        let stamp = self.stamp;
        let read = blocking(move || {
            let mut chunk = Vec::with_capacity(bytes as usize);
            (&*handle).take(bytes).read_to_end(&mut chunk)?;
            hasher.update(&chunk);
            let is_unchanged = path_to_check.is_none_or(|path| {
                // Skip the digest check for a resumed upload, where only the master can hash the
                // whole file.
                (hasher.count() < expected.bytes
                    || *hasher.finalize().as_bytes() == expected.digest.0)
                    && std::fs::metadata(path).is_ok_and(|metadata| Stamp::of(&metadata) == stamp)
            });
            Ok((is_unchanged && chunk.len() as u64 == bytes).then_some((hasher, chunk)))
        });
        let read = read.await.map_err(file_error(&self.file.path))?;
        let (hasher, chunk) = read.ok_or_else(|| self.file.changed_error())?;
        self.hasher = hasher;
        Ok(chunk)
    }
}

/// Opens a file, or returns `None` if it is no longer a regular file. Does not block on a named
/// pipe.
fn open_file(path: &Path) -> io::Result<Option<(File, Stamp)>> {
    let mut options = File::options();
    options.read(true).custom_flags(OFlags::NONBLOCK.bits() as i32);
    let file = options.open(path)?;
    let metadata = file.metadata()?;
    Ok(metadata.is_file().then(|| (file, Stamp::of(&metadata))))
}

/// Maximum number of small files read into memory before they are sent.
const READ_FILES_MAX: usize = 64;
