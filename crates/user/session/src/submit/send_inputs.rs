//! Uploads input files to a master, and reports the files that cannot be uploaded.

use std::collections::BTreeMap;
use std::path::PathBuf;

use muster_proto::task::FileRef;
use muster_proto::{Digest, SourceUrl};
use muster_study::dirs;
use muster_transfer::stream::{RefusalReason, TransferError};

use crate::{Client, ClientError};

/// Uploads the files that the master lacks, with their source URLs if any. Returns an error for
/// each file that has changed since it was read or does not fit on the master's disk.
pub(crate) async fn send_inputs(
    client: &Client,
    files: &[(Digest, PathBuf)],
    source_urls: &[(FileRef, SourceUrl)],
) -> Result<BTreeMap<Digest, ClientError>, ClientError> {
    let mut batches = vec![files];
    let mut failures = BTreeMap::new();
    while let Some(batch) = batches.pop() {
        let Err(error) = client.put_files(batch).await else {
            continue;
        };
        let is_disk_full =
            matches!(error, ClientError::Transfer(TransferError::Refused(RefusalReason::Disk)));
        match batch {
            _ if !is_disk_full && error.changed_path().is_none() => return Err(error),
            [(digest, path)] if is_disk_full => {
                failures.insert(*digest, ClientError::NoRoom { path: path.clone() });
            }
            [(digest, _)] => {
                // The file no longer matches its cached digest, so clear the digest cache.
                dirs::forget_digests();
                failures.insert(*digest, error);
            }
            // Bisect to find the failing files, because several files share one stream. Files that
            // have already arrived are not sent again.
            _ => batches.extend(batch.rchunks(batch.len().div_ceil(2))),
        }
    }
    client.put_source_urls(source_urls).await?;
    Ok(failures)
}
