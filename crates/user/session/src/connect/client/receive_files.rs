//! Downloads files from a master, verifies their digests, and publishes them by renaming them to
//! their final names.
//!
//! Small files are requested together, as a *pack* that shares one stream. A pack is written to
//! disk and published in one or more *batches*. Large downloads resume after an interruption.
//!
//! A direct output is moved instead of downloaded.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_plan::parallel_files;
use muster_proto::limits::SMALL_FILE_BYTES_MAX;
use muster_proto::task::FileRef;
use muster_proto::wire::bulk::{ABSENT, BulkRequest};
use muster_store::Durability;
use muster_transfer::carrier::Streams;
use muster_transfer::ranges::{RangeReader, is_sent_in_ranges};
use muster_transfer::store_handle::blocking;
use muster_transfer::stream::{self, RefusalReason, TransferError};
use muster_transfer::{CHUNK_BYTES, PACK_BYTES, PACK_FILES, SMALL_BYTES};
use muster_transport::endpoint::{Link, RateLimiter, on_transfer_thread};

use super::ClientError;
use super::files::{TransferFailure, file_error};
use super::local_store::LocalStore;
use super::write_files::{DownloadDir, TempFile, next_batch, path_of, publish_all};
use crate::places::{ResultFile, ResultPlaces};

/// Files that are being downloaded into one directory.
pub(super) struct Download<'a> {
    root: Arc<DownloadDir>,
    root_path: PathBuf,
    /// Files that are not written yet, in order.
    remaining: &'a [ResultFile],
    /// The partially received next file, kept so that a retry resumes the transfer (guarantee X3).
    partial_file: Option<TempFile>,
    /// The most files to request at once.
    request_files_max: usize,
}

impl<'a> Download<'a> {
    /// Prepares to download `targets` into `root`, creating the directory if necessary.
    pub(super) async fn new(
        root: &Path,
        places: &Arc<ResultPlaces>,
        targets: &'a [ResultFile],
        durability: Durability,
    ) -> Result<Download<'a>, ClientError> {
        let path = root.to_owned();
        let places = Arc::clone(places);
        let root_dir = blocking(move || DownloadDir::open(&path, &places, durability)).await;
        Ok(Download {
            root: Arc::new(root_dir.map_err(file_error(root))?),
            root_path: root.to_owned(),
            remaining: targets,
            partial_file: None,
            request_files_max: PACK_FILES,
        })
    }

    /// Returns the number of files that are still missing.
    pub(super) fn remaining(&self) -> usize {
        self.remaining.len()
    }

    /// Returns how many bytes of the next file have been received.
    pub(super) fn resume_offset(&self) -> u64 {
        self.partial_file.as_ref().map_or(0, TempFile::written_bytes)
    }

    /// Requests fewer files at once, to find a file that the master cannot read. Returns false if
    /// the last request was for the next file alone.
    pub(super) fn narrow_requests(&mut self) -> bool {
        let count = self.request_files_max.min(self.remaining.len());
        self.request_files_max = (count / 2).max(1);
        count > 1
    }

    pub(super) fn widen_requests(&mut self) {
        self.request_files_max = (self.request_files_max * 2).min(PACK_FILES);
    }

    /// Skips the next file and returns it.
    pub(super) fn skip(&mut self) -> Option<&'a ResultFile> {
        let (first, rest) = self.remaining.split_first()?;
        self.remaining = rest;
        self.discard_partial();
        Some(first)
    }

    /// Moves the next files into place if they are direct outputs. Returns false if the next file
    /// is not a direct output.
    pub(super) async fn move_direct_outputs(&mut self) -> Result<bool, ClientError> {
        let batch = next_batch(self.remaining).iter();
        let batch =
            Vec::from_iter(batch.map_while(|file| Some((file.clone(), file.direct_path.clone()?))));
        if batch.is_empty() {
            return Ok(false);
        }
        let root = Arc::clone(&self.root);
        // Yields one result per file: `Ok(true)` if it was moved, or `Ok(false)` if it is lost.
        let move_batch = move || {
            let mut temp_files = Vec::new();
            let mut failure = None;
            root.prefetch_names(batch.iter().map(|(file, _)| file));
            for move_result in parallel_files::map(&batch, |(file, source)| {
                root.take_direct(file, source)?.map(|file| root.flush_early(file)).transpose()
            }) {
                match move_result {
                    Ok(Some(file)) => temp_files.push(file),
                    other => {
                        failure = Some(other.map(|_| false));
                        break;
                    }
                }
            }
            let published = publish_all(&temp_files).into_iter().zip(&temp_files);
            let published = published.map(|(result, file)| result.map(|()| file.remove_origin()));
            let results =
                Vec::from_iter(published.map(|result| result.map(|()| true)).chain(failure));
            root.close(temp_files);
            Ok(results)
        };
        for result in blocking(move_batch).await.map_err(file_error(&self.root_path))? {
            let next = &self.remaining[0];
            if !result.map_err(file_error(&self.root_path.join(path_of(&next.target.name))))? {
                let digest = next.digest();
                return Err(ClientError::ContentMissing { digest });
            }
            self.remaining = &self.remaining[1..];
        }
        Ok(true)
    }

    /// Receives as many files as fit into one stream, or copies files from a store on this host.
    pub(super) async fn receive_some(
        &mut self,
        link: &Link,
        local_store: Option<LocalStore>,
    ) -> Result<(), TransferFailure> {
        let non_direct_files = self.remaining.iter().take_while(|file| file.direct_path.is_none());
        let candidates = &self.remaining[..non_direct_files.take(self.request_files_max).count()];
        // If the master is on this host, copy large files straight from its store. Small files
        // always use the connection, because the store keeps many of them in one file.
        let large_count =
            candidates.iter().take_while(|file| file.bytes() > SMALL_FILE_BYTES_MAX).count();
        if let Some(local_store) = local_store
            && large_count > 0
            && self.partial_file.is_none()
        {
            let copied_count = local_store.get(&self.root, &candidates[..large_count]).await;
            self.remaining = &self.remaining[copied_count..];
            if copied_count > 0 {
                return Ok(());
            }
        }
        if self.resume(link).await? {
            return Ok(());
        }
        // Fill the pack with at least one file, and with more up to `PACK_BYTES`. Each size is
        // capped so that the sum cannot overflow.
        let mut bytes = 0;
        let mut count = 0;
        while let Some(target) = candidates.get(count)
            && (count == 0 || bytes + target.bytes().min(PACK_BYTES + 1) <= PACK_BYTES)
        {
            bytes += target.bytes().min(PACK_BYTES + 1);
            count += 1;
        }
        let pack = &self.remaining[..count];
        if let [single_file] = pack
            && link.prefers_tcp(single_file.bytes())
            && let Some(receive_result) = self.receive_over_tcp(link, single_file).await
        {
            receive_result?;
            self.skip();
            return Ok(());
        }
        let mut response = match pack {
            [single_file] if is_sent_in_ranges(link, single_file.bytes()) => {
                let digest = single_file.digest();
                let bytes = single_file.bytes();
                FileResponse::Ranges(Box::new(RangeReader::new(link, FileRef { digest, bytes })))
            }
            _ => {
                let request = BulkRequest::Get(pack.iter().map(ResultFile::digest).collect());
                FileResponse::Stream(Streams::request(link, &request).await?)
            }
        };
        let mut pending_files = pack;
        while let batch @ [_, ..] = next_batch(pending_files) {
            self.receive_batch(&mut response, batch).await?;
            pending_files = &pending_files[batch.len()..];
        }
        Ok(())
    }

    /// Resumes a partial download of the next file. Returns false if the file must be downloaded
    /// from the start.
    async fn resume(&mut self, link: &Link) -> Result<bool, TransferFailure> {
        let root = Arc::clone(&self.root);
        let next = &self.remaining[..1];
        if self.partial_file.is_none() && next[0].bytes() > PACK_BYTES {
            let file = next[0].clone();
            let path = self.root_path.join(path_of(&next[0].target.name));
            self.partial_file =
                Some(blocking(move || root.resume_file(&file)).await.map_err(file_error(&path))?);
        }
        if self.resume_offset() == 0 {
            return Ok(false);
        }
        let ranges = RangeReader::new(link, next[0].target.file).starting_at(self.resume_offset());
        match self.receive_batch(&mut FileResponse::Ranges(Box::new(ranges)), next).await {
            // Start over, because a power cut may have damaged the part that was already on disk.
            Err(TransferFailure::Permanent(ClientError::Transfer(TransferError::Refused(
                RefusalReason::WrongContents,
            )))) => {
                self.discard_partial();
                Ok(false)
            }
            receive_result => receive_result.map(|()| true),
        }
    }

    fn discard_partial(&mut self) {
        if let Some(mut file) = self.partial_file.take() {
            file.keep_on_drop = false;
        }
    }

    /// Downloads a large file on a transfer thread. Returns `None` if there is no TCP stream.
    async fn receive_over_tcp(
        &mut self,
        link: &Link,
        file: &ResultFile,
    ) -> Option<Result<(), TransferFailure>> {
        let link = link.clone();
        let batch = [file.clone()];
        let root = Arc::clone(&self.root);
        let root_path = self.root_path.clone();
        let request = BulkRequest::Get(vec![file.digest()]);
        let partial = self.partial_file.take();
        let (receive_result, partial) = on_transfer_thread(Box::pin(async move {
            let Some(streams) = Streams::request_over_tcp(&link, &request).await else {
                return (None, partial);
            };
            let mut response = FileResponse::Stream(streams);
            let mut download = Download {
                root,
                root_path,
                remaining: &batch,
                partial_file: partial,
                request_files_max: 1,
            };
            let receive_result = download.receive_batch(&mut response, &batch).await;
            if let (Err(TransferFailure::Connection(error)), FileResponse::Stream(streams)) =
                (&receive_result, response)
            {
                streams.fall_back_after(*error);
            }
            (Some(receive_result), download.partial_file)
        }))
        .await;
        self.partial_file = partial;
        receive_result
    }

    /// Receives the files in `batch`, stopping at the first failure, and publishes them together.
    async fn receive_batch(
        &mut self,
        response: &mut FileResponse,
        batch: &[ResultFile],
    ) -> Result<(), TransferFailure> {
        let mut received_files = Vec::new();
        let mut receive_result = Ok(());
        for target in batch {
            receive_result = self
                .receive_file(response, target)
                .await
                .map(|file| received_files.push((target.clone(), file)));
            if receive_result.is_err() {
                break;
            }
        }
        let root = Arc::clone(&self.root);
        let published = blocking(move || Ok(write_batch(&root, received_files)))
            .await
            .map_err(file_error(&self.root_path))?;
        for (file, publish_result) in batch.iter().zip(published) {
            publish_result.map_err(file_error(&self.root_path.join(path_of(&file.target.name))))?;
            self.remaining = &self.remaining[1..];
        }
        receive_result
    }

    async fn receive_file(
        &mut self,
        response: &mut FileResponse,
        expected: &ResultFile,
    ) -> Result<ReceivedFile, TransferFailure> {
        let path = self.root_path.join(path_of(&expected.target.name));
        let check_intact = |received, is_intact: bool| {
            is_intact
                .then_some(received)
                .ok_or_else(|| TransferError::Refused(RefusalReason::WrongContents).into())
        };
        let mut temp_file = if let Some(temp_file) = self.partial_file.take() {
            temp_file
        } else {
            let first_chunk = response.read(expected, expected.bytes()).await?;
            if first_chunk.len() as u64 == expected.bytes() {
                let is_intact = *blake3::hash(&first_chunk).as_bytes() == expected.digest().0;
                return check_intact(ReceivedFile::InMemory(first_chunk), is_intact);
            }
            let root = Arc::clone(&self.root);
            let expected = expected.clone();
            blocking(move || write(root.create_file(&expected)?, &first_chunk))
                .await
                .map_err(file_error(&path))?
        };
        while temp_file.written_bytes() < expected.bytes() {
            match response.read(expected, expected.bytes() - temp_file.written_bytes()).await {
                Ok(chunk) => {
                    temp_file = blocking(move || write(temp_file, &chunk))
                        .await
                        .map_err(file_error(&path))?
                }
                Err(failure) => {
                    self.partial_file = Some(temp_file);
                    return Err(failure);
                }
            }
        }
        temp_file.keep_on_drop = false;
        let is_intact = temp_file.matches(expected.digest());
        check_intact(ReceivedFile::Written(Box::new(temp_file)), is_intact)
    }
}

/// A completely received file that matches its digest.
enum ReceivedFile {
    InMemory(Vec<u8>),
    Written(Box<TempFile>),
}

/// Writes and publishes files, and returns one `io::Result` per file. Stops after the first file
/// that cannot be created.
fn write_batch(
    root: &DownloadDir,
    received_files: Vec<(ResultFile, ReceivedFile)>,
) -> Vec<io::Result<()>> {
    root.prefetch_names(received_files.iter().map(|(target, _)| target));
    let written = parallel_files::map_owned(received_files, |(target, file)| {
        let file = match file {
            ReceivedFile::InMemory(contents) => write(root.create_file(&target)?, &contents)?,
            ReceivedFile::Written(file) => *file,
        };
        root.flush_early(file.complete()?)
    });
    let mut failure = None;
    let files = Vec::from_iter(
        written.into_iter().map_while(|file| file.map_err(|error| failure = Some(error)).ok()),
    );
    let mut results = publish_all(&files);
    root.close(files);
    results.extend(failure.map(Err));
    results
}

/// The master's response to a download request.
enum FileResponse {
    /// One stream with each file's length and contents.
    Stream(Streams),
    /// A single file, sent as separate byte ranges.
    Ranges(Box<RangeReader>),
}

impl FileResponse {
    /// Reads the next chunk of `file`, of which `remaining` bytes are still unread.
    async fn read(
        &mut self,
        file: &ResultFile,
        remaining: u64,
    ) -> Result<Vec<u8>, TransferFailure> {
        let missing_error = || ClientError::ContentMissing { digest: file.digest() }.into();
        let receiving = match self {
            FileResponse::Ranges(ranges) => return ranges.read().await?.ok_or_else(missing_error),
            FileResponse::Stream(streams) => &mut streams.receiving,
        };
        let mut chunk_bytes_max = CHUNK_BYTES as u64;
        // At the start of a file, the stream has the file's length.
        if remaining == file.bytes() {
            match stream::read_length(receiving).await? {
                ABSENT => return Err(missing_error()),
                bytes if bytes != remaining => return Err(TransferError::Protocol.into()),
                _ => chunk_bytes_max = SMALL_BYTES,
            }
        }
        Ok(stream::read_small(receiving, remaining.min(chunk_bytes_max), &RateLimiter::default())
            .await?)
    }
}

fn write(mut file: TempFile, bytes: &[u8]) -> io::Result<TempFile> {
    file.write(bytes).inspect_err(|_| file.keep_on_drop = false)?;
    Ok(file)
}
