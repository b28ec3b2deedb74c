//! `muster master hand-over`, `allow-standby` and `deny-standby`: manage a project's standby.

use clap::Args;
use muster_deploy::cluster::primary;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_proto::wire::copies::{CopyRequest, Reply};
use muster_proto::{Digest, Role};
use muster_report::escape::escape_control;
use muster_study::dirs;
use muster_transport::identity::{Authority, JoinedMember};
use muster_transport::keys::Keys;

use crate::args::MasterAddressArgs;
use crate::output::print;

/// Swap the roles of the primary master and its standby
#[derive(Args, Debug)]
pub struct HandOverArgs {
    #[command(flatten)]
    master: MasterAddressArgs,
}

/// Allow a host to be the project's standby, and list the allowed hosts
#[derive(Args, Debug)]
pub struct AllowArgs {
    /// The standby's key, as printed by the rejected standby and by `muster status`. On the host
    /// that holds the federation's key, you can also give a name from `muster key list`
    host: Option<String>,
    #[command(flatten)]
    master: MasterAddressArgs,
}

/// Revoke a host's standby permission, and stop mirroring to that host
#[derive(Args, Debug)]
pub struct DenyArgs {
    /// The standby's key or name, as for allow-standby
    host: String,
    #[command(flatten)]
    master: MasterAddressArgs,
}

/// The name matches no host that may run a master, or more than one.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0} names no single host that may run masters: give the key of 64 digits that the standby or `muster status` prints"
)]
struct UnknownHost(String);

impl Diagnostic for UnknownHost {
    fn code(&self) -> &'static str {
        "MU0210"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

/// Swaps the primary and the standby, and waits until the new primary answers.
pub fn hand_over(args: &HandOverArgs) -> Result<ExitCode, CommandError> {
    let (address, epoch) = primary::hand_over(&args.master.location())?;
    print(&format!("The master at {address} is the primary, with epoch {epoch}.\n"))
}

/// Allows the given host to be the standby. Without a host, only lists the allowed hosts.
pub fn allow(args: &AllowArgs) -> Result<ExitCode, CommandError> {
    let members = members(&args.master);
    let key = args.host.as_deref().map(|host| find_key(host, &members)).transpose()?;
    change_hosts(
        &args.master,
        &key.map_or(CopyRequest::ListStandbyHosts, CopyRequest::AllowStandby),
        &members,
    )
}

pub fn deny(args: &DenyArgs) -> Result<ExitCode, CommandError> {
    let members = members(&args.master);
    change_hosts(&args.master, &CopyRequest::DenyStandby(find_key(&args.host, &members)?), &members)
}

fn change_hosts(
    master: &MasterAddressArgs,
    request: &CopyRequest,
    members: &[JoinedMember],
) -> Result<ExitCode, CommandError> {
    let (project, reply) = primary::request(&master.location(), request)?;
    let keys = if let Reply::StandbyHosts(keys) = reply { keys } else { Vec::new() };
    if let CopyRequest::AllowStandby(key) | CopyRequest::DenyStandby(key) = request
        && let Some(authority) = authority(master)
    {
        authority.set_standby(*key, &project, keys.contains(key))?;
    }
    let mut text =
        "These hosts may be the standby:\nhosts with the same keys as the primary\n".to_owned();
    for key in keys {
        let member = members.iter().find(|member| member.key == key);
        let name = member
            .map_or_else(String::new, |member| format!("  {}", escape_control(&member.peer.name)));
        text += &format!("{key}{name}\n");
    }
    print(&text)
}

/// Returns the federation's members, or an empty list if this host lacks the signing key.
fn members(master: &MasterAddressArgs) -> Vec<JoinedMember> {
    authority(master).and_then(|authority| authority.members().ok()).unwrap_or_default()
}

fn authority(master: &MasterAddressArgs) -> Option<Box<Authority>> {
    match Keys::open(&master.keys.clone().or_else(|| dirs::keys().ok())?) {
        Ok(Keys::Authority(authority)) => Some(authority),
        Ok(Keys::Joined(_)) | Err(_) => None,
    }
}

fn find_key(host: &str, members: &[JoinedMember]) -> Result<Digest, UnknownHost> {
    if let Ok(key) = host.parse() {
        return Ok(key);
    }
    let may_run_masters = |member: &&JoinedMember| {
        matches!(member.peer.role, Role::Master | Role::User) && member.revoked.is_none()
    };
    let matches_host = |member: &&JoinedMember| {
        member.peer.name == host
            || member.peer.to_string() == host
            || host.len() >= KEY_DIGITS_MIN && member.key.to_string().starts_with(host)
    };
    match members.iter().filter(may_run_masters).filter(matches_host).collect::<Vec<_>>()[..] {
        [member] => Ok(member.key),
        _ => Err(UnknownHost(host.to_owned())),
    }
}

/// Minimum length of a key prefix that identifies a member.
const KEY_DIGITS_MIN: usize = 8;
