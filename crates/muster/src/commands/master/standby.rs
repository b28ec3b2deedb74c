//! `muster master hand-over`, `allow-standby` and `deny-standby`: the owner's commands about a standby.

use std::time::Duration;

use clap::Args;
use muster_frontend::records::dirs;
use muster_node::copy_request::{CopyRequestError, ask};
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_proto::wire::CloseCode;
use muster_proto::wire::copies::{CopyRefusal, CopyRequest, Reply};
use muster_proto::{Digest, Role};
use muster_report::escape::escape_control;
use muster_transport::identity::JoinedMember;
use muster_transport::keys::Keys;
use tokio::time::{sleep, timeout};

use crate::args::MasterAddressArgs;
use crate::output::print;
use crate::runtime::runtime;

/// Make the standby the primary, and the primary its standby
#[derive(Args, Debug)]
pub struct HandOverArgs {
    #[command(flatten)]
    master: MasterAddressArgs,
}

/// Allow a host as the project's standby, and list those that are allowed
#[derive(Args, Debug)]
pub struct AllowArgs {
    /// The key that the refused standby and `muster status` print; or, on the host of the federation's key, the name in `muster key list`
    host: Option<String>,
    #[command(flatten)]
    master: MasterAddressArgs,
}

/// Allow a host as the standby no longer; its mirror ends
#[derive(Args, Debug)]
pub struct DenyArgs {
    /// Its key or its name, as for allow-standby
    host: String,
    #[command(flatten)]
    master: MasterAddressArgs,
}

/// A name is not that of exactly one host.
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

/// Asks for a hand-over, and returns when the new primary answers.
pub fn hand_over(args: &HandOverArgs) -> Result<ExitCode, CommandError> {
    let text = runtime()?.block_on(async {
        let client = args.master.connect(HAND_OVER_TIMEOUT).await?;
        let epoch = client.status().await?.epoch;
        match ask(
            client.current_address(),
            client.credentials(),
            &CopyRequest::HandOver,
        )
        .await
        {
            // The old primary closes all connections when it has a successor.
            Ok(_) | Err(CopyRequestError::Interrupted(_)) => {}
            Err(error) => return Err(error.into()),
        }
        let taken_over = async {
            loop {
                let status = client.status().await?;
                if status.epoch > epoch {
                    return Ok::<_, CommandError>(status.epoch);
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let epoch = timeout(HAND_OVER_TIMEOUT, taken_over)
            .await
            .map_err(|_| CopyRequestError::Refused(CopyRefusal::NotTakenOver))??;
        let text = format!(
            "The master at {} is the primary, with epoch {epoch}.\n",
            client.current_address()
        );
        client.close().await;
        Ok::<_, CommandError>(text)
    })?;
    print(&text)
}

/// Allows a host, if one is named.
pub fn allow(args: &AllowArgs) -> Result<ExitCode, CommandError> {
    let members = members(&args.master);
    let key = args
        .host
        .as_deref()
        .map(|host| find_key(host, &members))
        .transpose()?;
    change_hosts(
        &args.master,
        &key.map_or(CopyRequest::ListStandbyHosts, CopyRequest::AllowStandby),
        &members,
    )
}

/// Denies a host.
pub fn deny(args: &DenyArgs) -> Result<ExitCode, CommandError> {
    let members = members(&args.master);
    change_hosts(
        &args.master,
        &CopyRequest::DenyStandby(find_key(&args.host, &members)?),
        &members,
    )
}

fn change_hosts(
    master: &MasterAddressArgs,
    request: &CopyRequest,
    members: &[JoinedMember],
) -> Result<ExitCode, CommandError> {
    let keys = master.with_address(async |address, credentials| {
        let accepted = ask(address, credentials, request).await?;
        accepted.link.finish(CloseCode::Done).await;
        Ok(if let Reply::StandbyHosts(keys) = accepted.reply {
            keys
        } else {
            Vec::new()
        })
    })?;
    let mut text =
        "These hosts may be the standby:\nthose with the same keys as the primary\n".to_owned();
    for key in keys {
        let member = members.iter().find(|member| member.key == key);
        let name = member.map_or_else(String::new, |member| {
            format!("  {}", escape_control(&member.peer.name))
        });
        text += &format!("{key}{name}\n");
    }
    print(&text)
}

/// Returns the members of the federation, if this host has its key.
fn members(master: &MasterAddressArgs) -> Vec<JoinedMember> {
    let dir = master.keys.clone().or_else(|| dirs::keys().ok());
    match dir.map(|dir| Keys::open(&dir)) {
        Some(Ok(Keys::Authority(authority))) => authority.members().unwrap_or_default(),
        Some(Ok(Keys::Joined(_)) | Err(_)) | None => Vec::new(),
    }
}

fn find_key(host: &str, members: &[JoinedMember]) -> Result<Digest, UnknownHost> {
    if let Ok(key) = host.parse() {
        return Ok(key);
    }
    let may_run_masters = |member: &&JoinedMember| {
        matches!(member.peer.role, Role::Master | Role::User) && member.revoked.is_none()
    };
    let is_named = |member: &&JoinedMember| {
        member.peer.name == host
            || member.peer.to_string() == host
            || host.len() >= KEY_DIGITS_MIN && member.key.to_string().starts_with(host)
    };
    match members
        .iter()
        .filter(may_run_masters)
        .filter(is_named)
        .collect::<Vec<_>>()[..]
    {
        [member] => Ok(member.key),
        _ => Err(UnknownHost(host.to_owned())),
    }
}

/// The time in which the new primary has read its journal and answers.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The least digits by which the beginning of a key names a member.
const KEY_DIGITS_MIN: usize = 8;
