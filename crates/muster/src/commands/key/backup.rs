//! `muster key backup` and `restore`: save the federation's signing key, members and revocations to
//! one file, and restore them.

use std::fs::File;
use std::io::Read as _;
use std::path::PathBuf;

use clap::Args;
use muster_deploy::replace_host::Deployment;
use muster_deploy::replace_keys::{check_replaceable, set_aside};
use muster_plan::arguments::decode_text;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::text::quantity::counted;
use muster_session::FileError;
use muster_study::dirs;
use muster_transport::identity::{BackupSummary, IdentityError, restore_backup};

use crate::args::KeysArgs;
use crate::error::JsonError;
use crate::output::print;

/// Back up the federation's signing key, members, revocations and site records to a file
///
/// Keep the file secret, because anyone who can read it controls the federation. Make a new backup
/// after each new site, revocation or key rotation.
#[derive(Args, Debug)]
pub struct BackupArgs {
    /// File to write
    file: PathBuf,
    #[command(flatten)]
    keys: KeysArgs,
}

/// Restore the federation's signing key on this host from a file written by `muster key backup`
#[derive(Args, Debug)]
pub struct RestoreArgs {
    /// File that `muster key backup` wrote
    file: PathBuf,
    /// Move the existing keys of this host aside, even if they are in use
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    keys: KeysArgs,
}

pub fn backup(args: &BackupArgs) -> Result<ExitCode, CommandError> {
    let dir = args.keys.dir()?;
    if !dir.join("authority.key").exists() {
        return Err(IdentityError::Backup(format!(
            "{} has no signing key: run this command on the host that issues invitations",
            dir.display()
        ))
        .into());
    }
    // A `Deployment` lists the sites that this user has set up. They belong to the federation in
    // the user's usual key directory, so leave them out if `--keys` names another directory.
    let deployment = if dirs::keys().is_ok_and(|account_keys| account_keys == dir) {
        Deployment::current()?
    } else {
        Deployment::default()
    };
    let summary = args
        .keys
        .authority()?
        .write_backup(&args.file, &serde_json::to_string(&deployment).map_err(JsonError)?)?;
    print(&format!("Saved {}. Keep the file as secret as a password.\n", describe(&summary)))
}

pub fn restore(args: &RestoreArgs) -> Result<ExitCode, CommandError> {
    let dir = args.keys.dir()?;
    let mut bytes = Vec::new();
    let text = File::open(&args.file)
        .and_then(|file| file.take(BACKUP_BYTES_MAX).read_to_end(&mut bytes))
        .and_then(|_| decode_text(&bytes))
        .map_err(|source| FileError::new(&args.file, source))?;
    let summary = restore_backup(&text, &dir, || {
        check_replaceable(&dir, args.replace).and_then(|()| set_aside(&dir))
    })?;
    if let Some(text) = &summary.deployment
        && dirs::keys().is_ok_and(|account_keys| account_keys == dir)
    {
        let deployment: Deployment =
            serde_json::from_str(text).map_err(|error| FileError::new(&args.file, error.into()))?;
        let sites = Vec::from_iter(deployment.sites.keys().cloned()).join(", ");
        deployment.restore()?;
        if !sites.is_empty() {
            print(&format!(
                "Restored the records of the sites {sites}; `muster up PROJECT` connects them to this host.\n"
            ))?;
        }
    }
    print(&format!(
        "Restored {}. Start a master or a replica here, so that certificates are renewed.\n",
        describe(&summary)
    ))
}

fn describe(summary: &BackupSummary) -> String {
    format!(
        "the key of federation {}, {} and {}",
        summary.federation,
        counted(summary.members, "member"),
        counted(summary.revocations, "revocation")
    )
}

/// Maximum size of a backup file. Each member takes about a kilobyte.
const BACKUP_BYTES_MAX: u64 = 256 << 20;
