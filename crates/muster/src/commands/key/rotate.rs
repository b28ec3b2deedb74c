//! `muster key rotate`: replaces the key that signs all certificates.

use clap::Args;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_transport::identity::Authority;

use crate::args::{KeysArgs, MasterAddressArgs};
use crate::key_spread::Spread;
use crate::output::confirm;
use crate::output::print;
use crate::runtime::runtime;

/// Replace the key that signs all certificates, without stopping work
///
/// Hosts that have joined get new certificates by themselves. Afterwards, --finish revokes all
/// others, such as hosts with a copy of the old key.
#[derive(Args, Debug)]
pub struct RotateArgs {
    /// Trust certificates of the new key only. If that revokes members, list them first, and ask on
    /// a terminal
    #[arg(long)]
    finish: bool,
    /// Do not ask
    #[arg(long, requires = "finish")]
    yes: bool,
    #[command(flatten)]
    master: MasterAddressArgs,
}

pub fn rotate(args: &RotateArgs) -> Result<ExitCode, CommandError> {
    let authority = KeysArgs {
        keys: args.master.keys.clone(),
    }
    .authority()?;
    if !args.finish {
        authority.rotate()?;
    } else if may_finish(&authority, args.yes)? {
        authority.finish_rotation()?;
    } else {
        eprintln!(
            "Nothing has changed. Each of these hosts gets a certificate of the new key with its \
             next command, or through a daemon that runs there."
        );
        return Ok(ExitCode::Failed);
    }
    runtime()?.block_on(Spread::run(&authority, &args.master))?;
    print(if args.finish {
        "Only certificates of the new key are trusted.\n"
    } else {
        "There is a new key. Hosts that have joined get new certificates within seconds if a \
         daemon runs there, and otherwise with their next command; `muster key list` shows which \
         have. Then `muster key rotate --finish` revokes every certificate of the old key. Make a \
         new `muster key backup` now.\n"
    })
}

fn may_finish(authority: &Authority, is_confirmed: bool) -> Result<bool, CommandError> {
    let mut late = authority.members()?;
    late.retain(|member| member.is_of_earlier && !member.is_shut_out && member.revoked.is_none());
    if late.is_empty() || !authority.is_rotating() {
        return Ok(true);
    }
    eprintln!(
        "These members have no certificate of the new key. Finishing the rotation revokes them, \
         and they then need a new invitation:"
    );
    late.iter()
        .for_each(|member| eprintln!("  {}", member.peer));
    Ok(is_confirmed || confirm("Finish the rotation?").unwrap_or(true))
}
