//! Opens, relocates and cleans a daemon's content store.
//!
//! The store is in the state directory or in a scratch directory. In the second case, a symbolic
//! link in the state directory points to the store, so a restarted daemon finds it even without
//! `MUSTER_SCRATCH`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_foreman::{Spool, SpoolEvent};
use muster_host::random_number;
use muster_master::{DurableState, MasterEvent};
use muster_proto::Digest;
use muster_proto::task::FileRef;
use muster_proto::text::failure_text::binary_bytes;
use muster_store::content::{CompactionNeed, SmallFiles};
use muster_store::publish::{create_dirs, sync};
use muster_store::{ContentError, ContentStore, Durability, FileSystemKind};

use super::{DaemonError, state};

/// The name of the content store in a state directory.
pub const STORE_DIR: &str = "files";

/// The subdirectory of a scratch directory that holds relocated stores.
pub const STORES_DIR: &str = "stores";

/// The symbolic link from a relocated store back to its state directory, for users and `muster
/// disk`.
pub const OWNER_LINK: &str = "state";

/// An open store, and the files in it that could be listed.
pub(super) type ListedStore = (Arc<ContentStore>, Vec<FileRef>);

/// Opens a daemon's content store, and creates it if necessary.
pub(super) fn open_store(
    dir: &Path,
    durability: Durability,
    small_files: SmallFiles,
) -> Result<ListedStore, DaemonError> {
    Ok(take_over(ContentStore::open(&store_path(dir)?)?.with_durability(durability), small_files))
}

/// Opens the store of a master with the journal `events`. An absent store is not created while
/// tasks or results need its files, because its disk may only be unmounted.
pub(super) fn open_master_store(
    dir: &Path,
    durability: Durability,
    events: &[MasterEvent],
) -> Result<ListedStore, DaemonError> {
    let path = store_path(dir)?;
    if !path.exists() && DurableState::of(events).needed_files().next().is_none() {
        ContentStore::open(&path)?;
    }
    let store = ContentStore::open_existing(&path, dir)?.with_durability(durability);
    Ok(take_over(store, SmallFiles::InSegments))
}

/// Returns the directory of a store, even if the symbolic link to it is dangling.
fn store_path(dir: &Path) -> Result<PathBuf, ContentError> {
    finish_relocation(dir)?;
    Ok(dir.join(fs::read_link(dir.join(STORE_DIR)).unwrap_or_else(|_| STORE_DIR.into())))
}

/// Makes this process the owner of a store, and lists the files that can be read. Every file is
/// marked as unverified (unsealed), so that its contents are checked again before use.
fn take_over(store: ContentStore, small_files: SmallFiles) -> ListedStore {
    // Errors are only logged, because a daemon must be able to start on a full or failing disk. The
    // next start tries again.
    if store.is_fully_listed()
        && let Err(error) = store.remove_leftovers()
    {
        tracing::warn!(why = %error, "cannot tidy up the store after the last stop");
    }
    let store = store.into_owned(small_files);
    let mut files = Vec::new();
    for stored in store.list() {
        match stored.and_then(|stored| store.unseal(&stored).map(|()| stored)) {
            Ok(stored) => files.push(FileRef { digest: stored.digest, bytes: stored.size }),
            Err(error) => store.note_listing_error(&error),
        }
    }
    (Arc::new(store), files)
}

/// Moves the store of the state directory `dir` below `scratch`, keeping only the `needed` files.
/// Does nothing if the store has already been moved.
///
/// # Errors
/// Fails if either disk reports an error. The state directory then keeps its previous store.
pub(super) fn relocate_store(
    dir: &Path,
    scratch: &Path,
    needed: &BTreeSet<Digest>,
) -> Result<(), ContentError> {
    let link = dir.join(STORE_DIR);
    let new_link = dir.join(NEW_LINK);
    finish_relocation(dir)?;
    if link.is_symlink() {
        return Ok(());
    }
    let name = format!(
        "{}-{:016x}",
        dir.file_name().unwrap_or_default().to_string_lossy(),
        random_number()
    );
    let target = scratch.join(STORES_DIR).join(name);
    let create_new_store = || {
        create_dirs(&target, Durability::Synced)?;
        symlink(std::path::absolute(dir)?, target.join(OWNER_LINK))?;
        if !needed.is_empty() {
            let old = ContentStore::open(&link)?.into_owned(SmallFiles::Separate);
            let new = ContentStore::open(&target)?
                .with_durability(Durability::Synced)
                .into_owned(SmallFiles::InSegments);
            if !old.is_fully_listed() {
                return Err(io::Error::other("the old store cannot be read completely").into());
            }
            for digest in needed.iter().filter(|digest| old.contains(**digest).is_some()) {
                match old.read_small(*digest)? {
                    Some(contents) => drop(new.store_all(&[(*digest, contents)])?),
                    None => drop(new.import(&old.path(*digest))?),
                }
            }
            new.make_durable(needed)?;
        }
        Ok::<_, ContentError>(symlink(&target, &new_link)?)
    };
    create_new_store().inspect_err(|_| drop(fs::remove_dir_all(&target)))?;
    tracing::info!("moved the content store to {}", target.display());
    Ok(finish_relocation(dir)?)
}

/// Completes a relocation, which a crash may have interrupted, by replacing the old store with the
/// link to the new store.
fn finish_relocation(dir: &Path) -> io::Result<()> {
    let link = dir.join(STORE_DIR);
    let new_link = dir.join(NEW_LINK);
    if new_link.is_symlink() {
        sync(&File::open(dir)?)?;
        if link.exists() {
            fs::remove_dir_all(&link)?;
        }
        fs::rename(new_link, link)?;
        sync(&File::open(dir)?)?;
    }
    Ok(())
}

/// Warns if the store is on a network file system, and says how much space it may use. A master's
/// store has no limit.
pub(super) fn warn_if_on_network_fs(store: &ContentStore, cache_bytes_max: Option<u64>) {
    if let FileSystemKind::Network(name) = store.file_system().kind {
        let amount = match cache_bytes_max {
            Some(bytes) => format!(
                "up to {} there as a cache, plus the files of its tasks",
                binary_bytes(bytes)
            ),
            None => "space there for the files of all open tasks and undelivered results, plus \
                 --output-cache"
                .to_owned(),
        };
        let free = File::open(store.root())
            .and_then(muster_store::measure_space)
            .map_or(0, |space| space.free_bytes);
        tracing::warn!(
            "{} is on a network file system, {name}, with {} free; a quota may allow less. This \
             process may use {amount}. Set MUSTER_SCRATCH to use a local disk",
            store.root().display(),
            binary_bytes(free)
        );
    }
}

/// Returns the state in a foreman's journal.
pub(super) fn spool_of(events: &[SpoolEvent]) -> Spool {
    let mut spool = Spool::default();
    events.iter().for_each(|event| spool.apply(event));
    spool
}

/// Deletes a stopped foreman's cache. Keeps pending results and the outputs that are stored at the
/// site.
///
/// # Errors
/// Fails if the foreman is running, or its state cannot be read.
pub fn clean_stopped_foreman(dir: &Path) -> Result<(), DaemonError> {
    // Keep the journal open, so that the directory stays locked.
    let opened = state::open_journal::<SpoolEvent>(dir)?;
    let needed = spool_of(&opened.events).files();
    let (store, files) = open_store(dir, Durability::Synced, SmallFiles::Separate)?;
    for file in files.iter().filter(|file| !needed.contains(&file.digest)) {
        if !store.remove_small(file.digest) {
            store.remove(file.digest)?;
        }
    }
    while store.compact(CompactionNeed::Urgent).map_err(ContentError::from)? {}
    Ok(())
}

/// Temporary name of the link to a relocated store, used until the old store is deleted.
const NEW_LINK: &str = "files.new";
