//! The Landlock rules of confined tasks. Rules can only grant access, so a directory is hidden by
//! granting access to its siblings and to the siblings of its ancestors.

use std::fs;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use landlock::{
    ABI, Access as _, AccessFs, BitFlags, CompatLevel, Compatible as _, PathBeneath, Ruleset,
    RulesetAttr as _, RulesetCreated, RulesetCreatedAttr as _, RulesetError, Scope,
};
use rustix::fs::{FileType, Mode, OFlags};

use super::{Access, AllowedPaths, PROCESSES, TERMINALS, is_privileged};

/// The file system rights of this Landlock ABI version are restricted, as far as the kernel
/// supports them. The device and network rights of later versions stay unrestricted.
const LANDLOCK_ABI: ABI = ABI::V3;

/// Returns whether the kernel has any version of Landlock.
pub fn has_landlock() -> bool {
    supports(ABI::V1)
}

/// Returns whether the kernel's Landlock protects the account's files. Before Linux 6.2, it lets a
/// task truncate any of them.
pub fn can_confine_guests() -> bool {
    supports(LANDLOCK_ABI)
}

fn supports(abi: ABI) -> bool {
    let strict_ruleset = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    strict_ruleset.handle_access(AccessFs::from_all(abi)).and_then(Ruleset::create).is_ok()
}

/// A ruleset that any number of processes can apply to themselves.
#[derive(Debug)]
pub(super) struct LandlockRules(OwnedFd);

impl LandlockRules {
    /// Returns the rules for a namespace, whose mounts cover the hidden paths and kernel settings.
    pub fn in_namespace(
        paths: &AllowedPaths,
        scratch_dirs: &[OwnedFd],
    ) -> io::Result<LandlockRules> {
        LandlockRules::new(paths, &[], scratch_dirs, AccessFs::WriteFile | AccessFs::Truncate)
    }

    /// Returns the rules for a process that sees all of the host's mounts.
    pub fn on_host(paths: &AllowedPaths) -> io::Result<LandlockRules> {
        let hidden = [&paths.hidden[..], &[TERMINALS.into()]].concat();
        let in_proc = if is_privileged() {
            AccessFs::ReadFile.into()
        } else {
            AccessFs::WriteFile | AccessFs::Truncate
        };
        LandlockRules::new(paths, &hidden, &[], in_proc)
    }

    fn new(
        paths: &AllowedPaths,
        hidden: &[PathBuf],
        scratch_dirs: &[OwnedFd],
        in_proc: BitFlags<AccessFs>,
    ) -> io::Result<LandlockRules> {
        let create = || -> Result<RulesetCreated, RulesetError> {
            let mut rules = Ruleset::default()
                .handle_access(AccessFs::from_all(LANDLOCK_ABI))?
                .scope(Scope::Signal | Scope::AbstractUnixSocket)?
                .create()?;
            for (path, access) in &paths.shared {
                allow_except(&mut rules, path, rights_of(*access), hidden)?;
            }
            for (path, access) in &paths.own {
                allow(&mut rules, path, rights_of(*access))?;
            }
            for dir in scratch_dirs {
                (&mut rules).add_rule(PathBeneath::new(dir, rights_of(Access::Write)))?;
            }
            allow(&mut rules, Path::new(PROCESSES), in_proc)?;
            Ok(rules)
        };
        let ruleset: Option<OwnedFd> = create().map_err(io::Error::other)?.into();
        ruleset.map(LandlockRules).ok_or_else(|| io::Error::from_raw_os_error(libc::EPERM))
    }

    /// Restricts this process, which must have `no_new_privs`.
    pub fn apply(&self) -> io::Result<()> {
        // SAFETY: the call takes no pointer.
        match unsafe { libc::syscall(libc::SYS_landlock_restrict_self, self.0.as_raw_fd(), 0_u32) }
        {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }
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
