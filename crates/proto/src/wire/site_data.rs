//! Requests for files in the directories that a site's foreman offers.

use serde::{Deserialize, Serialize};

use crate::ids::MasterId;
use crate::path::RelPath;
use crate::task::FileRef;

/// Looks up a file at a site. The request is forwarded to the site's foreman, and the reply takes
/// the same route back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindData {
    /// The number of the request, chosen by the sender and used once on a link; the reply repeats it.
    pub ask: u64,
    /// The master whose tasks need the file. Users leave it out.
    pub master: Option<MasterId>,
    /// The site that offers the file.
    pub site: String,
    /// The name of the offered directory, and the path below it. `DIR/*` asks for a tar archive.
    pub path: RelPath,
    /// The person who asks, which the master fills in. It is missing when a master reads a lost file
    /// again, and from masters of earlier releases. It is sent as a tagged field.
    #[serde(skip)]
    pub person: Option<String>,
}

/// The answer to a [`FindData`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundData {
    /// The number of the request.
    pub ask: u64,
    /// The contents, which the site has ready, or the reason why there are none.
    pub found: Result<FileRef, DataUnavailable>,
}

/// The paths at which some site has inputs of the next tasks. A foreman that offers data of the same
/// name looks there before it asks its parent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataPaths {
    /// The master of the tasks.
    pub master: MasterId,
    /// The contents, each with its path.
    pub files: Vec<(crate::Digest, RelPath)>,
}

/// The reason why a site has no such file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum DataUnavailable {
    /// No foreman of this site is linked.
    #[error("no foreman of that site is connected to the master")]
    NoSite,
    /// The foreman offers no such directory.
    #[error("that site offers no directory of this name; start its foreman with --data NAME=DIR")]
    NotOffered,
    /// There is no such file in the directory, or it cannot be read.
    #[error("that site's directory has no such file, or the foreman cannot read the file")]
    NoFile,
    /// The site has no free space for a copy.
    #[error("that site has no space for a copy")]
    NoRoom,
    /// The object store fails. Since version 10.
    #[error(
        "that site's object store fails or refuses access; the log of its foreman has the cause"
    )]
    Storage,
    /// An open task has the path as a destination. Since version 10.
    #[error(
        "a task that has not ended will write this file; wait for that task, or take its output with --input-from TASK:NAME"
    )]
    BeingWritten,
    /// The site's rules exclude the project or the person. Since version 10.
    #[error("the rules of that site do not allow this project or person; ask the site's operator")]
    NotAllowed,
}
