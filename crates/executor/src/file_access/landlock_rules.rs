//! Confines a task with Landlock. Landlock rules can only grant access, so a directory is hidden by
//! granting access to its siblings and to the siblings of its ancestors. As a result, the task
//! cannot create files directly in those ancestors.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use landlock::{
    ABI, Access as _, AccessFs, BitFlags, CompatLevel, Compatible as _, PathBeneath, Ruleset,
    RulesetAttr as _, RulesetCreated, RulesetCreatedAttr as _, RulesetError, RulesetStatus, Scope,
};
use muster_proto::protection::Protection;
use rustix::fs::{FileType, Mode, OFlags};

use super::{Access, Restriction};

/// The file system rights of this Landlock ABI version are restricted, as far as the kernel
/// supports them. The device and socket rights of later versions stay unrestricted.
const LANDLOCK_ABI: ABI = ABI::V3;

pub(super) fn is_available() -> bool {
    let strict_ruleset = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    strict_ruleset.handle_access(AccessFs::from_all(ABI::V1)).and_then(Ruleset::create).is_ok()
}

pub(super) fn restrict(restriction: &Restriction) -> io::Result<()> {
    let writable_proc_dir =
        (restriction.protection == Protection::Confined).then(writable_part_of_proc);
    let apply_rules = || -> Result<RulesetStatus, RulesetError> {
        let mut rules = Ruleset::default()
            .handle_access(AccessFs::from_all(LANDLOCK_ABI))?
            .scope(Scope::Signal)?
            .create()?;
        for (path, access) in &restriction.allowed {
            allow_except(&mut rules, path, rights_of(*access), &restriction.hidden)?;
        }
        for (path, access) in &restriction.always_allowed {
            allow(&mut rules, path, rights_of(*access))?;
        }
        if let Some(path) = &writable_proc_dir {
            let rights = AccessFs::WriteFile | AccessFs::Truncate;
            allow_except(&mut rules, path, rights, &restriction.hidden)?;
        }
        Ok(rules.restrict_self()?.ruleset)
    };
    match apply_rules() {
        Ok(RulesetStatus::FullyEnforced | RulesetStatus::PartiallyEnforced) => Ok(()),
        Ok(RulesetStatus::NotEnforced) | Err(_) => Err(io::Error::from_raw_os_error(libc::EPERM)),
    }
}

/// Returns the part of `/proc` that a confined task may write to. Write access is needed because
/// threads set their names through `/proc/PID/task/TID/comm`, and CUDA does not start if that
/// fails.
///
/// A rule cannot name the directories of future processes, so the rule covers all of `/proc`.
/// Landlock still denies access to the memory and open files of processes outside the task.
///
/// A task that runs as root could also change kernel settings in `/proc`, so this function remounts
/// those settings read-only. If the remount fails, only `/proc/self/task` is returned.
fn writable_part_of_proc() -> PathBuf {
    let is_writable = |path: &str| rustix::fs::access(path, rustix::fs::Access::WRITE_OK).is_ok();
    let is_privileged = rustix::process::geteuid().is_root() || is_writable("/proc/sysrq-trigger");
    if is_privileged && super::mounts::protect_kernel_settings().is_err() {
        return fs::canonicalize("/proc/self/task").unwrap_or_default();
    }
    PathBuf::from("/proc")
}

fn rights_of(access: Access) -> BitFlags<AccessFs> {
    match access {
        Access::Read => AccessFs::from_read(LANDLOCK_ABI),
        Access::Write => AccessFs::from_all(LANDLOCK_ABI),
    }
}

/// Grants `rights` below `path`, except for the `hidden` paths.
fn allow_except(
    rules: &mut RulesetCreated,
    path: &Path,
    rights: BitFlags<AccessFs>,
    hidden: &[PathBuf],
) -> Result<(), RulesetError> {
    if hidden.iter().any(|hidden_path| path.starts_with(hidden_path)) {
        return Ok(());
    }
    if !hidden.iter().any(|hidden_path| hidden_path.starts_with(path)) {
        return allow(rules, path, rights);
    }
    // `path` contains a hidden path, so allow only listing here, and decide entry by entry.
    allow(rules, path, AccessFs::ReadDir.into())?;
    let mut entries = fs::read_dir(path).into_iter().flatten().flatten();
    entries.try_for_each(|entry| allow_except(rules, &entry.path(), rights, hidden))
}

/// Grants access to a file or a tree. Symbolic links are skipped, because their targets have their
/// own rules or are hidden.
fn allow(
    rules: &mut RulesetCreated,
    path: &Path,
    rights: BitFlags<AccessFs>,
) -> Result<(), RulesetError> {
    let Ok(file) =
        rustix::fs::open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
    else {
        return Ok(());
    };
    let rights = match rustix::fs::fstat(&file).map(|stat| FileType::from_raw_mode(stat.st_mode)) {
        Ok(FileType::Directory) => rights,
        Ok(FileType::Symlink) | Err(_) => return Ok(()),
        Ok(_) => rights & AccessFs::from_file(LANDLOCK_ABI),
    };
    rules.add_rule(PathBeneath::new(file, rights)).map(drop)
}
