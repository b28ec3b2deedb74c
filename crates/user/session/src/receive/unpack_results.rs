//! Unpacks the archives in which tasks return symbolic links, directories and large numbers of
//! small files.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_plan::destinations::Destinations;
use muster_proto::outcome::OutputModes;
use muster_proto::task::{FileAttributes, FileRef, OutputLocation};
use muster_proto::{Digest, RelPath, TaskId};
use muster_store::Durability;
use tar::{Archive, Entry, EntryType};

use crate::DownloadTarget;
use crate::connect::client::write_files::{
    BATCH_FILES_MAX, DownloadDir, TempFile, path_of, publish_all,
};
use crate::places::{ResultFile, ResultPlaces};

/// A file from an archive.
#[derive(Clone, Debug)]
pub struct UnpackedFile {
    /// The file's name in the task's directory.
    pub name: RelPath,
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
}

/// The result of unpacking an archive.
#[derive(Debug, Default)]
pub(super) struct Unpacked {
    /// The regular files that were written.
    pub files: Vec<UnpackedFile>,
    /// The names of all entries.
    pub entries: Vec<RelPath>,
    /// The first entry that could not be written.
    pub failure: Option<(PathBuf, io::Error)>,
}

/// Unpacks a task's output archive. An entry that cannot be written does not block the other
/// entries.
///
/// # Errors
/// Fails if the archive cannot be read.
pub(super) fn unpack_results(
    archive_path: &Path,
    task: TaskId,
    modes: OutputModes,
    places: &Arc<ResultPlaces>,
    destinations: &Destinations,
    durability: Durability,
) -> io::Result<Unpacked> {
    let mut archive = Archive::new(BufReader::new(File::open(archive_path)?));
    let mut unpacked = Unpacked::default();
    let mut batch = Vec::new();
    let mut read_only_dirs = Vec::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        let entry_name = RelPath::of_bytes(&entry.path_bytes()).ok();
        let entry_name = entry_name.filter(|name| name.levels_up() == 0);
        let Some((name, (dir, target))) = entry_name.and_then(|name| {
            unpacked.entries.push(name.clone());
            let destination = destinations.locate(&name, OutputLocation::Master)?;
            Some((name, destination))
        }) else {
            continue;
        };
        let is_file = entry.header().entry_type() == EntryType::Regular;
        let attributes = attributes_of(&mut entry)?;
        let mut file = ResultFile {
            direct_path: None,
            target: DownloadTarget {
                name: target,
                file: FileRef {
                    // A placeholder, because entries are not verified individually.
                    digest: Digest([0; 32]),
                    bytes: entry.size(),
                },
                executable: attributes.is_executable(),
            },
            task,
            attributes: Some(attributes),
            modes,
        };
        if entry.header().entry_type().is_dir() && attributes.mode & 0o700 != 0o700 {
            // The directory gets its mode once its entries are written.
            read_only_dirs.push((dir.clone(), file.clone()));
            file.attributes = Some(FileAttributes { mode: attributes.mode | 0o700, ..attributes });
        }
        let path = dir.join(path_of(&file.target.name));
        if !is_file || batch.len() == BATCH_FILES_MAX {
            unpacked.publish(std::mem::take(&mut batch));
        }
        match write_entry(&mut entry, &dir, &file, places, durability) {
            Ok(written) => batch
                .extend(written.map(|temp| {
                    (temp, UnpackedFile { name, path, bytes: file.target.file.bytes })
                })),
            Err(error) => {
                unpacked.failure.get_or_insert((path, error));
            }
        }
    }
    unpacked.publish(batch);
    for (dir, file) in read_only_dirs.iter().rev() {
        let opened = DownloadDir::open(dir, places, durability);
        if let Err(error) = opened.and_then(|opened| opened.create_directory(file)) {
            unpacked.failure.get_or_insert((dir.join(path_of(&file.target.name)), error));
        }
    }
    Ok(unpacked)
}

impl Unpacked {
    /// Renames written files to their final names.
    fn publish(&mut self, batch: Vec<(TempFile, UnpackedFile)>) {
        let (written, files): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        for (file, result) in files.into_iter().zip(publish_all(&written)) {
            match result {
                Ok(()) => self.files.push(file),
                Err(error) => {
                    self.failure.get_or_insert((file.path, error));
                }
            }
        }
    }
}

/// Writes one archive entry. For a regular file, returns the temporary file, which still has to be
/// published.
fn write_entry(
    entry: &mut Entry<'_, impl Read>,
    dir: &Path,
    file: &ResultFile,
    places: &Arc<ResultPlaces>,
    durability: Durability,
) -> io::Result<Option<TempFile>> {
    let path = dir.join(path_of(&file.target.name));
    let dir = DownloadDir::open(dir, places, durability)?;
    let kind = entry.header().entry_type();
    if kind.is_dir() {
        places.add_directory(file.task, path);
        return dir.create_directory(file).map(|()| None);
    }
    if kind.is_symlink() {
        let target = entry.link_name_bytes().unwrap_or_default();
        return dir.create_link(&file.target.name, &target, file.task).map(|()| None);
    }
    let mut temp = dir.create_file(file)?;

    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let count = entry.read(&mut chunk)?;
        if count == 0 {
            break;
        }

        temp.write(&chunk[..count])?;
    }
    // Skip the digest check, because the whole archive was verified when it was downloaded.
    temp.complete().map(Some)
}

fn attributes_of(entry: &mut Entry<'_, impl Read>) -> io::Result<FileAttributes> {
    let modified_s = i64::try_from(entry.header().mtime()?).unwrap_or(0);
    let mut modified_ns = modified_s.saturating_mul(1_000_000_000);
    for extension in entry.pax_extensions()?.into_iter().flatten().flatten() {
        if extension.key_bytes() == b"mtime"
            && let Some(precise_ns) = muster_store::archive::parse_time(extension.value_bytes())
        {
            modified_ns = precise_ns;
        }
    }
    Ok(FileAttributes { mode: (entry.header().mode()? & 0o777) as u16, modified_ns })
}

const CHUNK_BYTES: usize = 64 << 10;
