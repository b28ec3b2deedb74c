//! Requests for input files in site storage.

use serde::{Deserialize, Serialize};

use crate::ids::MasterId;
use crate::path::RelPath;
use crate::task::FileRef;

/// Looks up a file at a site. The request is forwarded to the site's foreman, and the reply takes
/// the same route back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindData {
    /// A request id, unique on its link, that the sender chooses and the reply echoes.
    pub ask: u64,
    /// The master whose tasks need the file. `None` in a user's request.
    pub master: Option<MasterId>,
    /// The site that offers the file.
    pub site: String,
    /// The name of the offered directory, and the path below it. `DIR/*` asks for a tar archive.
    pub path: RelPath,
    /// The requesting person, filled in by the master. `None` if the master itself asks, to read a
    /// lost file again.
    pub person: Option<String>,
}

/// The answer to a [`FindData`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundData {
    /// The id of the request.
    pub ask: u64,
    /// The file, which the site is now ready to serve, or the reason why it is unavailable.
    pub found: Result<FileRef, DataUnavailable>,
}

/// Tells a foreman the storage paths from which the inputs of upcoming tasks were read.
///
/// For example, an input was read from `genomes/hg38.fa` at another site. If this foreman also has
/// storage named `genomes`, it looks there before downloading the file from its parent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataPaths {
    /// The master of the tasks.
    pub master: MasterId,
    /// Each file's digest and storage path.
    pub files: Vec<(crate::Digest, RelPath)>,
}

/// Why a site cannot provide a file.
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
    /// The object store fails.
    #[error(
        "that site's object store fails or refuses access; the log of its foreman has the cause"
    )]
    Storage,
    /// An unfinished task will write to this path.
    #[error(
        "a task that has not ended will write this file; wait for that task, or take its output with --input-from TASK:NAME"
    )]
    BeingWritten,
    /// The site's rules exclude the project or the person.
    #[error("the rules of that site do not allow this project or person; ask the site's operator")]
    NotAllowed,
}
