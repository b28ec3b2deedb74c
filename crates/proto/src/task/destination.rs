//! Destinations for outputs that are written to site storage instead of being sent to the master.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::limits::DESTINATIONS_BYTES_MAX;
use crate::outcome::{ReturnedFile, RunResult};
use crate::peer::is_name;
use crate::{HERE, RelPath, os_text};

/// A place is a file or directory in site storage, written as `SITE:NAME/PATH`. For example,
/// `hpc:scratch/run1/a.dat` is the file `run1/a.dat` in the storage `scratch` of the site `hpc`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DataPlace {
    pub site: String,
    /// The `NAME/PATH` part: the name of the site's directory or bucket, then the path below it.
    pub path: RelPath,
}

impl DataPlace {
    /// A final path component that means all files in the directory.
    pub const ALL_BELOW: &str = "*";

    /// Parses the place of an input. A directory may end in `/` or `/*`.
    pub fn parse_input(text: &str) -> Option<DataPlace> {
        DataPlace::parse(text.strip_suffix("/*").unwrap_or(text).trim_end_matches('/'))
    }

    /// Parses `SITE:NAME/PATH`. Returns `None` if the text is not a valid storage path.
    pub fn parse(text: &str) -> Option<DataPlace> {
        let (site, path) = text.split_once(':')?;
        let site = site.to_owned();
        let path = RelPath::new(path).ok()?;
        Some(DataPlace { site, path }).filter(DataPlace::is_valid)
    }

    /// Whether this names a path inside a site's storage.
    pub fn is_valid(&self) -> bool {
        let path = self.path.as_bytes();
        is_name(&self.site)
            && is_name(self.storage())
            && path.contains(&b'/')
            && self.path.parts().all(|part| part != HERE)
            && path.split(|byte| *byte == b'/').all(|part| !matches!(part, b"" | b"." | b".."))
    }

    /// Appends `/*` to a directory. The resulting place stands for an archive of all its files.
    pub fn all_below(&self) -> Option<DataPlace> {
        let path = RelPath::new(&format!("{}/{}", self.path.as_str(), Self::ALL_BELOW)).ok()?;
        Some(DataPlace { site: self.site.clone(), path })
    }

    /// Returns the `NAME` part, which names the site's directory or bucket.
    pub fn storage(&self) -> &str {
        self.path.parts().next().unwrap_or_default()
    }
}

impl fmt::Display for DataPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.site, os_text::display(self.path.as_str()))
    }
}

/// An output, and the place to which it must be written before its task is done.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SiteDestination {
    /// The file or directory in the sandbox. The task also declares it as an output that stays at
    /// the site.
    pub name: RelPath,
    pub place: DataPlace,
}

impl SiteDestination {
    /// Returns the result's files that belong to this destination, each with its place. The place
    /// is `None` if its path would be too long or invalid.
    pub fn files_of<'a>(
        &'a self,
        result: &'a RunResult,
    ) -> impl Iterator<Item = (&'a ReturnedFile, Option<DataPlace>)> {
        let files = result.outputs.iter().filter(|output| self.covers(output));
        files.map(|file| {
            let site = self.place.site.clone();
            let path = file.name.moved(&self.name, &self.place.path);
            (file, path.map(|path| DataPlace { site, path }).filter(DataPlace::is_valid))
        })
    }

    /// Whether a returned file belongs to this destination.
    pub fn covers(&self, file: &ReturnedFile) -> bool {
        !file.is_archive() && file.name.below(&self.name).is_some()
    }

    /// Returns an upper bound on the encoded size of a list in bytes.
    pub fn weight_of(destinations: &[SiteDestination]) -> usize {
        let name_bytes = |destination: &Self| {
            destination.name.as_str().len()
                + destination.place.site.len()
                + destination.place.path.as_str().len()
        };
        destinations.iter().map(|destination| name_bytes(destination) + 16).sum()
    }

    /// Whether all destinations are valid, and the list is within its size limit.
    pub(crate) fn are_valid(destinations: &[SiteDestination]) -> bool {
        Self::weight_of(destinations) <= DESTINATIONS_BYTES_MAX
            && destinations.iter().all(|destination| destination.place.is_valid())
    }
}

impl RunResult {
    /// Returns the outputs that were written to site storage, each with its place.
    pub fn stored(&self) -> impl Iterator<Item = (&ReturnedFile, DataPlace)> {
        let files = self.stored_at.iter().flat_map(|destination| destination.files_of(self));
        files.filter_map(|(file, place)| Some((file, place?)))
    }
}
