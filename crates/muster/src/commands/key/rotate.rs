//! `muster key rotate`: replaces the key that signs all certificates.

use clap::Args;
use muster_deploy::key_spread::KeyDistribution;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_transport::identity::Authority;

use crate::args::{KeysArgs, MasterAddressArgs};
use crate::output::{confirm, print};
use crate::runtime::runtime;

/// Replace the key that signs all certificates, without stopping work
///
/// Hosts that joined by invitation get new certificates automatically. Afterwards, run the command
/// with --finish to revoke all other hosts, for example hosts that use a copy of the old key.
#[derive(Args, Debug)]
pub struct RotateArgs {
    /// Trust only certificates signed by the new key. Members that would lose access are listed
    /// first, and on a terminal you are asked to confirm
    #[arg(long)]
    finish: bool,
    /// Do not ask for confirmation
    #[arg(long, requires = "finish")]
    yes: bool,
    #[command(flatten)]
    master: MasterAddressArgs,
}

pub fn rotate(args: &RotateArgs) -> Result<ExitCode, CommandError> {
    let authority = KeysArgs { keys: args.master.keys.clone() }.authority()?;
    if !args.finish {
        authority.rotate()?;
    } else if confirm_finish(&authority, args.yes)? {
        authority.finish_rotation()?;
    } else {
        eprintln!(
            "Nothing has changed. Each of these hosts gets a certificate of the new key with its \
             next command, or through a daemon that runs there."
        );
        return Ok(ExitCode::Failed);
    }
    runtime()?.block_on(KeyDistribution::run(&authority, &args.master.location()))?;
    print(if args.finish {
        "Only certificates of the new key are trusted.\n"
    } else {
        "There is a new key. Hosts that have joined get new certificates within seconds if a \
         daemon runs there, and otherwise with their next command; `muster key list` shows which hosts have them. Then `muster key rotate --finish` revokes every certificate of the old key. Make a \
         new `muster key backup` now.\n"
    })
}

/// Lists the members that would lose access, and returns whether to finish the rotation anyway.
/// Without a terminal to ask on, the answer is yes.
fn confirm_finish(authority: &Authority, is_confirmed: bool) -> Result<bool, CommandError> {
    let mut unrenewed_members = authority.members()?;
    unrenewed_members.retain(|member| {
        member.predates_rotation && !member.has_untrusted_issuer && member.revoked.is_none()
    });
    if unrenewed_members.is_empty() || !authority.is_rotating() {
        return Ok(true);
    }
    eprintln!(
        "These members have no certificate of the new key. Finishing the rotation revokes them, \
         and they then need a new invitation:"
    );
    unrenewed_members.iter().for_each(|member| eprintln!("  {}", member.peer));
    Ok(is_confirmed || confirm("Finish the rotation?").unwrap_or(true))
}
