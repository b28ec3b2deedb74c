//! `muster key list`: shows the federation's members and unused invitations.

use clap::Args;
use muster_host::clock::wall_ms;
use muster_proto::certificates::RENEWABLE_MS;
use muster_proto::certificates::life_cycle::WARNING_MS;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_report::escape::escape_control;
use muster_report::text_table::Align::Left;
use muster_report::text_table::TextTable;
use muster_transport::identity::{Authority, JoinedMember};
use serde_json::json;

use super::{KEY_DIGITS, describe_invitee};
use crate::args::KeysArgs;
use crate::output::{format_minutes, print};

/// List the hosts and people that have joined, and the open invitations
#[derive(Args, Debug)]
pub struct ListArgs {
    #[command(flatten)]
    keys: KeysArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub fn list(args: &ListArgs) -> Result<ExitCode, CommandError> {
    let authority = args.keys.authority()?;
    let members = authority.members()?;
    let invitations = authority.invitations()?;
    let is_rotating = authority.is_rotating();
    if args.json {
        let members = members.iter().map(|member| {
            let contact = authority.last_contact(member);
            json!({
                "host": contact.map(|contact| contact.host),
                "last_contact_ms": contact.map(|contact| contact.at_ms),
                "name": member.peer.to_string(),
                "key": member.key.to_string(),
                "expires_ms": member.expires_ms,
                "revoked": member.revoked,
                "shut_out": member.has_untrusted_issuer,
                "expires_soon": is_expiring(member),
                "needs_new_certificate": is_rotating && member.predates_rotation,
            })
        });
        let invitations = invitations.iter().map(|(invitation, uses)| {
            json!({
                "role": invitation.role.as_str(),
                "site": invitation.site,
                "name": invitation.name,
                "expires_ms": invitation.expires_ms,
                "uses": uses,
            })
        });
        let json = json!({
            "schema": "muster.keys/1",
            "members": members.collect::<Vec<_>>(),
            "invitations": invitations.collect::<Vec<_>>(),
        });
        return print(&format!("{json}\n"));
    }
    let mut text = if members.is_empty() {
        "No host has joined by an invitation.\n".to_owned()
    } else {
        member_table(&authority, &members)
    };
    for (invitation, uses) in &invitations {
        let remaining_ms = invitation.expires_ms.saturating_sub(wall_ms());
        let state = match remaining_ms {
            0 => "expired".to_owned(),
            remaining_ms => format!("open for {}", format_minutes(remaining_ms)),
        };
        text += &format!("invitation for {}: {state}, {uses} left\n", describe_invitee(invitation));
    }
    let dir = args.keys.dir()?;
    text += &format!(
        "\nThe key that signs all certificates is in {}. Your own tasks on this host can read it. `muster key backup` saves it.\n",
        escape_control(&dir.display().to_string())
    );
    print(&text)
}

fn member_table(authority: &Authority, members: &[JoinedMember]) -> String {
    let is_rotating = authority.is_rotating();
    let mut table = TextTable::new([Left; 5]);
    table.row([&"name", &"key", &"host", &"last contact", &"certificate"]);
    for member in members {
        let remaining_ms = member.expires_ms.saturating_sub(wall_ms());
        let state = match (&member.revoked, remaining_ms) {
            (Some(reason), _) => format!("revoked: {}", escape_control(reason)),
            (None, _) if member.has_untrusted_issuer => {
                "revoked by a key rotation; it needs a new invitation".to_owned()
            }
            (None, 0) if member.expires_ms + RENEWABLE_MS < wall_ms() => {
                "warning: expired over a year ago; it needs an invitation".to_owned()
            }
            (None, 0) => "warning: expired; renewed when it connects within a year".to_owned(),
            (None, remaining_ms) if is_expiring(member) => format!(
                "warning: expires in {}; it has not asked for a renewal",
                format_minutes(remaining_ms)
            ),
            (None, remaining_ms) if is_rotating && member.predates_rotation => {
                format!("signed by the old key, valid for {}", format_minutes(remaining_ms))
            }
            (None, remaining_ms) => {
                format!("valid for {}, then renewed", format_minutes(remaining_ms))
            }
        };
        let key = member.key.to_string()[..KEY_DIGITS].to_owned();
        let contact = authority.last_contact(member);
        let host = contact.map_or("-".to_owned(), |contact| contact.host.to_string());
        let ago = |at_ms| format!("{} ago", format_minutes(wall_ms().saturating_sub(at_ms)));
        let last_contact = contact.map_or("-".to_owned(), |contact| ago(contact.at_ms));
        table.row([&member.peer, &key, &host, &last_contact, &state]);
    }
    table.to_string()
}

/// Whether an active member's certificate has expired or expires within a week.
fn is_expiring(member: &JoinedMember) -> bool {
    member.revoked.is_none()
        && !member.has_untrusted_issuer
        && member.expires_ms <= wall_ms() + WARNING_MS
}
