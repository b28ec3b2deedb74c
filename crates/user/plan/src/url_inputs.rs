//! Fetches input files that are given by URL. The master is also told the URLs, so that sites can
//! download the files directly.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use muster_proto::SourceUrl;
use muster_proto::sync::Locked as _;
use muster_proto::task::FileRef;
use muster_store::DiskHashCache;
use muster_transfer::curl::{Curl, is_transient};

/// Files fetched from URLs. Each URL is fetched once. Dropping this value removes the files.
#[derive(Debug)]
pub struct UrlInputs {
    dir: PathBuf,
    fetched: Mutex<BTreeMap<String, FetchedFile>>,
    /// The URLs that have not been sent to the master yet.
    source_urls: Mutex<Vec<(FileRef, SourceUrl)>>,
}

/// A file fetched from a URL.
#[derive(Clone, Debug)]
pub struct FetchedFile {
    pub path: PathBuf,
    pub file: FileRef,
}

impl UrlInputs {
    /// Creates a cache that stores files in `dir`. Removes any files that are already in `dir`.
    pub fn new(dir: PathBuf) -> UrlInputs {
        for leftover in fs::read_dir(&dir).into_iter().flatten().flatten() {
            // Ignore errors, because a leftover file is simply overwritten later.
            drop(fs::remove_file(leftover.path()));
        }
        UrlInputs { dir, fetched: Mutex::default(), source_urls: Mutex::default() }
    }

    /// Returns the file that `url` names; fetches it with `curl` the first time.
    ///
    /// # Errors
    /// Fails if `curl` fails, or the file cannot be written.
    pub fn fetch(&self, url: &str) -> io::Result<FetchedFile> {
        // The lock is held while fetching, so that concurrent callers fetch a URL once.
        let mut fetched = self.fetched.locked();
        if let Some(cached) = fetched.get(url) {
            return Ok(cached.clone());
        }
        let path = self.dir.join(fetched.len().to_string());
        download(url, &path)?;
        let (digest, bytes) = DiskHashCache::default().hash(&path)?;
        let file = FileRef { digest, bytes };
        if let Some(source_url) = SourceUrl::new(url) {
            self.source_urls.locked().push((file, source_url));
        }
        let fetched_file = FetchedFile { path, file };
        fetched.insert(url.to_owned(), fetched_file.clone());
        Ok(fetched_file)
    }

    /// Returns the URLs fetched since the last call. Only URLs from which sites may download
    /// directly are included.
    pub fn take_source_urls(&self) -> Vec<(FileRef, SourceUrl)> {
        std::mem::take(&mut self.source_urls.locked())
    }
}

impl Drop for UrlInputs {
    fn drop(&mut self) {
        for fetched in self.fetched.locked().values() {
            // Ignore errors. A leftover file is removed with the directory, or by the next
            // `UrlInputs::new`.
            drop(fs::remove_file(&fetched.path));
        }
    }
}

/// Downloads `url` to `path`, and starts over after a transient error. `curl --retry` cannot do
/// this, because `curl` writes to a pipe and cannot take back the bytes of a failed attempt.
fn download(url: &str, path: &Path) -> io::Result<()> {
    let mut waits = RETRY_WAITS_S.into_iter();
    loop {
        let (curl, mut contents) = Curl::for_user(url)?;
        io::copy(&mut contents, &mut File::create(path)?)?;
        match (curl.finish(), waits.next()) {
            (Err(error), Some(wait)) if is_transient(&error) => {
                thread::sleep(Duration::from_secs(wait))
            }
            (result, _) => return result,
        }
    }
}

/// The delay before each retry of a download, in seconds.
const RETRY_WAITS_S: [u64; 4] = [1, 2, 4, 8];

/// Returns `text` if it is a URL and not a path.
pub fn parse_url(text: &str) -> Option<&str> {
    let (scheme, _) = text.split_once("://")?;
    let is_scheme = !scheme.is_empty() && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_scheme.then_some(text)
}
