//! Sends files to a master.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use muster_proto::Digest;
use muster_proto::wire::bulk::BulkRequest;
use muster_store::Stamp;
use muster_transfer::fetch::send_request;
use muster_transfer::store_handle::blocking;
use muster_transfer::stream::{self, RefusalReason, TransferError};
use muster_transfer::{CHUNK_BYTES, PACK_BYTES, SMALL_BYTES};
use muster_transport::endpoint::Link;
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
        let mut bytes = first.bytes;
        let mut pack = vec![first];
        while let Some(next) =
            outgoing.next_if(|next| next.bytes <= SMALL_BYTES && bytes <= PACK_BYTES)
        {
            bytes += next.bytes;
            pack.push(next);
        }
        send_files(link, pack, sent_bytes).await?;
    }
    Ok(())
}

/// Returns those of `files` that the master lacks.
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
struct OutgoingFile {
    digest: Digest,
    path: PathBuf,
    bytes: u64,
}

impl OutgoingFile {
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

async fn send_files(
    link: &Link,
    files: Vec<OutgoingFile>,
    sent_bytes: &AtomicU64,
) -> Result<(), TransferFailure> {
    let request = BulkRequest::Put(files.iter().map(|file| file.digest).collect());
    let (mut sending, mut answer) = link
        .open()
        .await
        .map_err(|_| TransferError::ConnectionLost)?;
    let sent = async {
        stream::write(&mut sending, &request.encode()).await?;
        for file in &files {
            send_file(&mut sending, file, sent_bytes).await?;
        }
        sending
            .finish()
            .map_err(|_| TransferError::ConnectionLost)?;
        Ok(())
    }
    .await;
    if let Err(failure) = sent {
        stream::refuse(&mut sending, &mut answer, RefusalReason::WrongContents);
        return Err(failure);
    }
    let mut accepted = [0];
    stream::read_exact(&mut answer, &mut accepted).await?;
    match accepted {
        [1] => Ok(()),
        _ => Err(TransferError::Protocol.into()),
    }
}

/// Sends one file and hashes it on the way. If it changed after it was hashed, the transfer fails (X4), even if the
/// bytes sent are the old ones.
async fn send_file(
    sending: &mut quinn::SendStream,
    file: &OutgoingFile,
    sent_bytes: &AtomicU64,
) -> Result<(), TransferFailure> {
    stream::write(sending, &file.bytes.to_le_bytes()).await?;
    let path = file.path.clone();
    let source = blocking(move || open_file(&path)).await;
    let changed = || {
        let path = file.path.clone();
        TransferFailure::Permanent(ClientError::InputChanged { path })
    };
    let (mut source, stamp) = source
        .map_err(file_error(&file.path))?
        .ok_or_else(changed)?;
    let mut hasher = blake3::Hasher::new();
    let mut remaining = file.bytes;
    while remaining > 0 {
        let most = remaining.min(CHUNK_BYTES as u64);
        let read = blocking(move || {
            let mut chunk = Vec::new();
            (&source).take(most).read_to_end(&mut chunk)?;
            hasher.update(&chunk);
            Ok((source, hasher, chunk))
        });
        let chunk;
        (source, hasher, chunk) = read.await.map_err(file_error(&file.path))?;
        if chunk.is_empty() {
            break;
        }
        remaining -= chunk.len() as u64;
        stream::write(sending, &chunk).await?;
        sent_bytes.fetch_add(chunk.len() as u64, Ordering::Relaxed);
    }
    if remaining > 0 || *hasher.finalize().as_bytes() != file.digest.0 {
        return Err(changed());
    }
    let path = file.path.clone();
    let now = blocking(move || std::fs::metadata(path)).await;
    match now {
        Ok(now) if Stamp::of(&now) == stamp => Ok(()),
        Ok(_) | Err(_) => Err(changed()),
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
