//! The sandbox of a local job: a temporary directory inside the user's directory.
//!
//! The sandbox has directories of its own, and hard links to the input files. `cp -r` would copy a
//! symbolic link as a link, so a job that edits or deletes its copy would change the source.

use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Component, Path};
use std::process::{Command, Stdio};
use std::{fs, io};

use tempfile::TempDir;

use super::{JobSource, WorkflowJob};

const NAME_PREFIX: &str = ".makeflow-";

/// A sandbox, which is deleted when it is dropped.
#[derive(Debug)]
pub struct LocalSandbox(TempDir);

impl LocalSandbox {
    /// Creates a sandbox with the job's inputs, and the parent directories of its outputs.
    pub fn create(job: &WorkflowJob) -> io::Result<LocalSandbox> {
        let current_dir = std::env::current_dir()?;
        let sandbox = tempfile::Builder::new().prefix(NAME_PREFIX).tempdir_in(&current_dir)?;
        muster_store::create_private(sandbox.path())?;
        for input in &job.inputs {
            let sandbox_path = sandbox.path().join(&input.sandbox_name);
            create_parent_dir(&sandbox_path)?;
            match &input.source {
                JobSource::Path(path) if leads_down(Path::new(&input.sandbox_name)) => {
                    link_tree(&current_dir.join(path).canonicalize()?, &sandbox_path)?;
                }
                JobSource::Path(path) => link_symbolically(&current_dir.join(path), &sandbox_path)?,
                JobSource::Bytes(bytes) => fs::write(sandbox_path, bytes)?,
                JobSource::OutputOf(_) => {
                    return Err(io::Error::other(format!(
                        "the input {} has not been created yet",
                        input.sandbox_name
                    )));
                }
            }
        }
        for output in &job.outputs {
            create_parent_dir(&sandbox.path().join(&output.sandbox_name))?;
        }
        Ok(LocalSandbox(sandbox))
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Moves the output `name` to `destination`.
    pub fn move_out(&self, name: &str, destination: &Path) -> io::Result<()> {
        let output = self.path().join(name);
        fs::symlink_metadata(&output)?;
        create_parent_dir(destination)?;
        merge_path(&output, destination)
    }
}

/// Repeats the file or directory `source` at `copy`, without copying any contents.
fn link_tree(source: &Path, copy: &Path) -> io::Result<()> {
    let mut pending = vec![(source.to_owned(), copy.to_owned())];
    while let Some((from, to)) = pending.pop() {
        let kind = fs::symlink_metadata(&from)?.file_type();
        if is_same_file(&from, &to) {
            // Another input of the job contains this path.
        } else if kind.is_dir()
            && let Ok(entries) = fs::read_dir(&from)
        {
            fs::create_dir_all(&to)?;
            for entry in entries {
                let name = entry?.file_name();
                // The source may be the user's directory, which contains the sandboxes.
                if !name.as_encoded_bytes().starts_with(NAME_PREFIX.as_bytes()) {
                    pending.push((from.join(&name), to.join(&name)));
                }
            }
        } else if kind.is_symlink() && !leads_down(&fs::read_link(&from)?) {
            link_symbolically(&from, &to)?;
        } else {
            // A hard link fails for another file system, and for most files of other users.
            fs::hard_link(&from, &to).or_else(|_| link_symbolically(&from, &to))?;
        }
    }
    Ok(())
}

fn link_symbolically(target: &Path, link: &Path) -> io::Result<()> {
    if is_same_file(target, link) { Ok(()) } else { symlink(target, link) }
}

/// Returns whether a path is relative and has no `..`.
fn leads_down(path: &Path) -> bool {
    path.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
}

fn is_same_file(left: &Path, right: &Path) -> bool {
    let inode = |path| fs::metadata(path).ok().map(|stat| (stat.dev(), stat.ino()));
    inode(right).is_some_and(|right| inode(left) == Some(right))
}

fn create_parent_dir(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)
}

/// Moves a file, or merges a directory's contents into the directory `to`, keeping the other files
/// there.
fn merge_path(from: &Path, to: &Path) -> io::Result<()> {
    // An output directory may contain an input, whose link must not replace the input.
    if is_same_file(from, to) {
        return Ok(());
    }
    if !fs::symlink_metadata(from)?.is_dir() || !to.is_dir() {
        return move_path(from, to);
    }
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        merge_path(&from.join(&name), &to.join(&name))?;
    }
    Ok(())
}

/// Moves a file or directory, even across file systems.
///
/// # Errors
/// Fails if the path cannot be moved.
pub fn move_path(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            let status = Command::new("mv")
                .args(["-f", "-T", "--"])
                .arg(from)
                .arg(to)
                .stdin(Stdio::null())
                .status()?;
            status.success().then_some(()).ok_or(error)
        }
        result => result,
    }
}
