//! Looks up inputs in site storage.

use std::path::Path;
use std::{fmt, io};

use muster_proto::task::{DataPlace, FileRef, InputKind};
use muster_proto::wire::DataUnavailable;

/// Answers lookups in site storage, by asking a master.
pub trait SiteStorage: fmt::Debug + Send + Sync {
    /// Looks up a file, and blocks until the site has read it. The outer error means that the
    /// request failed. The inner result is the site's answer.
    fn request_file(&self, site: &str, path: &str) -> io::Result<Result<FileRef, DataUnavailable>>;
}

/// Looks up `place` as a file. If there is no such file, looks it up as a directory, which the site
/// returns as an archive.
///
/// The outer error means that the request failed. The inner result is the site's answer.
pub fn find_site_input<E>(
    place: &DataPlace,
    look_up: impl Fn(DataPlace) -> Result<Result<FileRef, DataUnavailable>, E>,
) -> Result<Result<(FileRef, InputKind), DataUnavailable>, E> {
    Ok(match (look_up(place.clone())?, place.all_below()) {
        (Err(DataUnavailable::NoFile), Some(directory)) => {
            look_up(directory)?.map(|file| (file, InputKind::Archive))
        }
        (found, _) => found.map(|file| (file, InputKind::Data)),
    })
}

/// Parses `text` as a path in site storage, unless a local file has that name.
pub fn parse_site_path(text: &str) -> Option<DataPlace> {
    DataPlace::parse_input(text).filter(|_| !Path::new(text).exists())
}
