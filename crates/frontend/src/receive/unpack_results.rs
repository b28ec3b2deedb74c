//! Unpacks archives in which tasks return links, directories, and small files where there are many.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_proto::task::{FileAttributes, FileRef};
use muster_proto::{Digest, RelPath, TaskId};
use tar::{Archive, Entry, EntryType};

use crate::connect::client::write_files::{OutputDir, WriteResult, path_of};
use crate::receive::result_places::{ResultPlaces, UnplacedResult};
use crate::{DownloadTarget, ResultFile};

/// A file from an archive.
#[derive(Clone, Debug)]
pub(crate) struct UnpackedFile {
    /// Its name in the task's directory.
    pub(crate) name: RelPath,
    /// Its location.
    pub(crate) path: PathBuf,
    /// Its length.
    pub(crate) bytes: u64,
}

/// Unpacks the archive `pack` of a task. `locate` returns the directory of an entry and its name there, if it is wanted.
/// Entries that cannot be placed are noted, and the others go on.
///
/// # Errors
/// The archive cannot be read.
pub(crate) fn unpack_results(
    pack: &Path,
    task: TaskId,
    places: &Arc<ResultPlaces>,
    mut locate: impl FnMut(&RelPath) -> Option<(PathBuf, RelPath)>,
) -> io::Result<Vec<UnpackedFile>> {
    let mut archive = Archive::new(BufReader::new(File::open(pack)?));
    let mut unpacked = Vec::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        let wanted = RelPath::of_bytes(&entry.path_bytes()).ok();
        let wanted = wanted.filter(|name| name.levels_up() == 0);
        let Some((name, (dir, target))) = wanted.and_then(|name| {
            let place = locate(&name)?;
            Some((name, place))
        }) else {
            continue;
        };
        let is_file = entry.header().entry_type() == EntryType::Regular;
        let file = ResultFile {
            target: DownloadTarget {
                name: target,
                file: FileRef {
                    digest: Digest([0; 32]),
                    bytes: entry.size(),
                },
                executable: false,
            },
            task,
            attributes: Some(attributes_of(&mut entry)?),
        };
        let path = dir.join(path_of(&file.target.name));
        match place_entry(&mut entry, &dir, &file, places) {
            Ok(()) if is_file => unpacked.push(UnpackedFile {
                name,
                path,
                bytes: file.target.file.bytes,
            }),
            Ok(()) => {}
            Err(error) => {
                let error = error.to_string();
                let result = UnplacedResult {
                    task,
                    path,
                    file,
                    error,
                };
                places.note(|notes| notes.unplaced.push(result));
            }
        }
    }
    Ok(unpacked)
}

fn place_entry(
    entry: &mut Entry<'_, impl Read>,
    dir: &Path,
    file: &ResultFile,
    places: &Arc<ResultPlaces>,
) -> io::Result<()> {
    let path = dir.join(path_of(&file.target.name));
    let dir = OutputDir::open(dir, places)?;
    let attributes = file.attributes.unwrap_or_default();
    let kind = entry.header().entry_type();
    if kind.is_dir() {
        places.add_directory(file.task, path);
        return dir.create_directory(&file.target.name, attributes);
    }
    if kind.is_symlink() {
        let target = entry.link_name_bytes().unwrap_or_default();
        return dir.create_link(&file.target.name, &target, file.task);
    }
    let mut temp = dir.create_file(file)?;
    let mut hasher = blake3::Hasher::new();
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let count = entry.read(&mut chunk)?;
        if count == 0 {
            break;
        }
        hasher.update(&chunk[..count]);
        temp.write(&chunk[..count])?;
    }
    // The archive as a whole was verified when it arrived.
    match temp.finish(Digest(*hasher.finalize().as_bytes()))? {
        WriteResult::Written => Ok(()),
        WriteResult::DigestMismatch => Err(io::ErrorKind::InvalidData.into()),
    }
}

fn attributes_of(entry: &mut Entry<'_, impl Read>) -> io::Result<FileAttributes> {
    let mut modified_ns = i64::try_from(entry.header().mtime()?).unwrap_or(0) * 1_000_000_000;
    for extension in entry.pax_extensions()?.into_iter().flatten().flatten() {
        if extension.key_bytes() == b"mtime"
            && let Some(precise) = muster_store::archive::parse_time(extension.value_bytes())
        {
            modified_ns = precise;
        }
    }
    Ok(FileAttributes {
        mode: (entry.header().mode()? & 0o777) as u16,
        modified_ns,
    })
}

const CHUNK_BYTES: usize = 64 << 10;
