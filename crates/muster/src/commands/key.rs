//! `muster key`: invites, lists and revokes hosts and people.

mod backup;
mod list;
mod revoke;
mod rotate;

use clap::{Args, Subcommand};
use muster_deploy::cluster::catalog_addresses::token_addresses;
use muster_host::clock::wall_ms;
use muster_proto::certificates::PEOPLE;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::{Role, Span};
use muster_session::connect::find_master::MasterLocation;
use muster_transport::identity::Invitation;
use serde_json::json;

use crate::args::values::{parse_name, parse_span};
use crate::args::{CatalogAddressArgs, KeysArgs};
use crate::output::{format_minutes, print};

/// Invite hosts and people to a federation, list them, and revoke their keys
#[derive(Subcommand, Debug)]
pub enum KeyCommand {
    Invite(Box<InviteArgs>),
    List(list::ListArgs),
    Revoke(Box<revoke::RevokeArgs>),
    Rotate(Box<rotate::RotateArgs>),
    Backup(backup::BackupArgs),
    Restore(backup::RestoreArgs),
}

/// Invite a host or person: print a token to use with `muster join` on the other host
#[derive(Args, Debug)]
pub struct InviteArgs {
    /// Role to grant: `foreman`, `worker`, `master` or `catalog` for a host; `owner`, `submitter`
    /// or `observer` for a person
    #[arg(long, value_parser = parse_role)]
    role: Role,
    /// Site of the host [default: home]
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    site: Option<String>,
    /// Name of the host or person. You can reuse a member's name, for example for a second computer
    /// [default: an unused name chosen when joining]
    #[arg(long, value_parser = parse_name)]
    name: Option<String>,
    /// Project for which the role holds; may be repeated. A person's own projects need not be named
    /// [default: no others for `master`, and all projects for other roles]
    #[arg(long = "project", value_name = "NAME", value_parser = parse_name)]
    projects: Vec<String>,
    /// How long the token is valid
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_span)]
    valid: Span,
    /// Number of hosts that may use the token
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    uses: u32,
    /// Addresses at which the invited host can reach a running master, foreman or replica [default:
    /// the catalog, and the masters on this host]
    #[arg(long = "address", value_name = "ADDR:PORT", value_delimiter = ',')]
    addresses: Vec<String>,
    #[command(flatten)]
    catalog: CatalogAddressArgs,
    #[command(flatten)]
    keys: KeysArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub fn run(command: &KeyCommand) -> Result<ExitCode, CommandError> {
    match command {
        KeyCommand::Invite(args) => invite(args),
        KeyCommand::List(args) => list::list(args),
        KeyCommand::Revoke(args) => revoke::revoke(args),
        KeyCommand::Rotate(args) => rotate::rotate(args),
        KeyCommand::Backup(args) => backup::backup(args),
        KeyCommand::Restore(args) => backup::restore(args),
    }
}

fn invite(args: &InviteArgs) -> Result<ExitCode, CommandError> {
    let location = MasterLocation {
        catalog: args.catalog.replicas(),
        keys: args.keys.keys.clone(),
        ..MasterLocation::default()
    };
    let (replicas, other_addresses) = token_addresses(&location, &args.addresses)?;
    let addresses = [&replicas[..], &other_addresses].concat();
    if addresses.is_empty() {
        eprintln!(
            "muster: no master of yours runs on this host, so the invited host would have no \
             address to join at: start a master, or give --address ADDR:PORT"
        );
        return Ok(ExitCode::Usage);
    }
    let invitation = Invitation {
        role: args.role,
        site: match (&args.site, args.role.is_person()) {
            (Some(site), _) => site.clone(),
            (None, true) => PEOPLE.to_owned(),
            (None, false) => "home".to_owned(),
        },
        name: args.name.clone(),
        projects: args.projects.clone(),
        expires_ms: wall_ms() + args.valid.0 / 1_000,
    };
    let authority = args.keys.authority()?;
    let token = authority.invite(&invitation, args.uses, &replicas, &other_addresses)?;
    if args.json {
        let json = json!({
            "schema": "muster.invitation/1",
            "token": token.to_string(),
            "role": args.role.as_str(),
            "site": invitation.site,
            "projects": invitation.projects,
            "expires_ms": invitation.expires_ms,
            "uses": args.uses,
            "addresses": addresses,
        });
        return print(&format!("{json}\n"));
    }
    let times = match args.uses {
        1 => "once".to_owned(),
        uses => format!("{uses} times"),
    };
    let valid = format_minutes(args.valid.0 / 1_000);
    eprintln!(
        "On the other host, run `muster join` and paste this token when it asks. It can be used \
         {times} within {valid}, for {}, by anyone who has it: send it as you would a password.",
        describe_invitee(&invitation)
    );
    if addresses.iter().all(|address| address.starts_with("127.")) {
        eprintln!("The masters here accept connections from this host only.");
    }
    print(&format!("{token}\n"))
}

/// Describes whom an invitation is for.
fn describe_invitee(invitation: &Invitation) -> String {
    let invitee = match &invitation.name {
        Some(name) => format!("{}/{}/{name}", invitation.site, invitation.role),
        None => format!("role {} at site {}", invitation.role, invitation.site),
    };
    match &invitation.projects[..] {
        [] if invitation.role.is_person() => format!("{invitee} in all projects"),
        [] => invitee,
        projects => format!("{invitee} in {}", projects.join(", ")),
    }
}

/// Parses a role name. On the command line, [`Role::User`] is called `owner`.
fn parse_role(text: &str) -> Result<Role, String> {
    match text {
        "owner" => Ok(Role::User),
        text => text.parse().map_err(|_| {
            "expected foreman, worker, master, catalog, owner, submitter or observer".to_owned()
        }),
    }
}

/// Number of leading digits shown for a key.
const KEY_DIGITS: usize = 16;
