//! `muster key`: invites hosts and people, lists them, and shuts them out.

use clap::{Args, Subcommand};
use muster_client::find_master;
use muster_proto::certificates::PEOPLE;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::{Role, Span};
use muster_report::escape::escape_control;
use muster_report::text_table::Align::Left;
use muster_report::text_table::TextTable;
use muster_transport::clock::wall_ms;
use muster_transport::identity::{IdentityError, Invitation, Member};
use serde_json::json;

use crate::args::KeysArgs;
use crate::args::MasterAddressArgs;
use crate::args::values::{parse_name, parse_span};
use crate::output::format_minutes;
use crate::output::print;

/// Invite hosts and people to a federation, list them, and shut them out
#[derive(Subcommand, Debug)]
pub enum KeyCommand {
    Invite(Box<InviteArgs>),
    List(ListArgs),
    Revoke(Box<RevokeArgs>),
    Rotate(Box<RotateArgs>),
}

/// Print a token, by which `muster join` gets a certificate on another host
#[derive(Args, Debug)]
pub struct InviteArgs {
    /// What the host or person may do: run a foreman, a worker, a master or a replica of the catalog; or, by commands, be an owner,
    /// submit tasks, or observe
    #[arg(long, value_parser = parse_role)]
    role: Role,
    /// Site of the host [default: home]
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    site: Option<String>,
    /// Name of the host or person [default: as it chooses]
    #[arg(long, value_parser = parse_name)]
    name: Option<String>,
    /// How long the token is valid
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_span)]
    valid: Span,
    /// How many hosts may use it
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    uses: u32,
    /// Where the other host reaches a master, foreman or replica that runs [default: the catalog, and the masters of this host]
    #[arg(long = "address", value_name = "ADDR:PORT", value_delimiter = ',')]
    addresses: Vec<String>,
    #[command(flatten)]
    catalog: crate::args::CatalogAddressArgs,
    #[command(flatten)]
    keys: KeysArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// List the hosts and people that have joined, and the open invitations
#[derive(Args, Debug)]
pub struct ListArgs {
    #[command(flatten)]
    keys: KeysArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Shut hosts or people out: their links end, and new ones are refused
///
/// The key is revoked, not the name, so they can be invited again.
#[derive(Args, Debug)]
pub struct RevokeArgs {
    /// A name, a site, SITE/ROLE/NAME or the beginning of a key, as `muster key list` shows them
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    /// The reason, which those who are refused are told
    #[arg(long, value_name = "TEXT", default_value = "no reason was given")]
    reason: String,
    #[command(flatten)]
    master: MasterAddressArgs,
}

/// Replace the key that signs all certificates, without stopping work
///
/// Hosts that have joined get new certificates by themselves. Afterwards, --finish shuts out all others, such as hosts with a copy of
/// the old key.
#[derive(Args, Debug)]
pub struct RotateArgs {
    /// Trust certificates of the new key only
    #[arg(long)]
    finish: bool,
    #[command(flatten)]
    master: MasterAddressArgs,
}

/// Runs a subcommand.
pub fn run(command: &KeyCommand) -> Result<ExitCode, CommandError> {
    match command {
        KeyCommand::Invite(args) => invite(args),
        KeyCommand::List(args) => list(args),
        KeyCommand::Revoke(args) => revoke(args),
        KeyCommand::Rotate(args) => rotate(args),
    }
}

fn invite(args: &InviteArgs) -> Result<ExitCode, CommandError> {
    let catalog = args.catalog.replicas();
    let addresses = match &args.addresses[..] {
        [] => {
            let mut known = catalog.clone().unwrap_or_default();
            known.extend(find_master::advertised_by_masters_here()?);
            known
        }
        given => given.to_vec(),
    };
    if addresses.is_empty() {
        eprintln!(
            "muster: no master of yours runs on this host, so the other one could not join: start one, or give --address ADDR:PORT"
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
        expires_ms: wall_ms() + args.valid.0 / 1_000,
    };
    let authority = args.keys.authority()?;
    let token = authority.invite(&invitation, args.uses, addresses.clone())?;
    if args.json {
        let json = json!({
            "schema": "muster.invitation/1",
            "token": token.to_string(),
            "role": args.role.as_str(),
            "site": invitation.site,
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
        "On the other host, run `muster join` and paste this token when it asks. It can be used {times} within {valid}, for {}, and \
         whoever has it can do so: send it as you would a password.",
        described(&invitation)
    );
    if addresses.iter().all(|address| address.starts_with("127.")) {
        eprintln!("The masters here accept connections from this host only.");
    }
    print(&format!("{token}\n"))
}

/// What an invitation or a certificate is for.
fn described(invitation: &Invitation) -> String {
    match &invitation.name {
        Some(name) => format!("{}/{}/{name}", invitation.site, invitation.role),
        None => format!("role {} at site {}", invitation.role, invitation.site),
    }
}

fn list(args: &ListArgs) -> Result<ExitCode, CommandError> {
    let authority = args.keys.authority()?;
    let (members, invitations) = (authority.members()?, authority.invitations()?);
    let is_rotating = authority.is_rotating();
    if args.json {
        let members = members.iter().map(|member| {
            json!({
                "name": member.peer.to_string(),
                "key": member.key.to_string(),
                "expires_ms": member.expires_ms,
                "revoked": member.revoked,
                "needs_new_certificate": is_rotating && member.is_of_earlier,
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
    let mut text = match members.is_empty() {
        true => "No host has joined by an invitation.\n".to_owned(),
        false => member_table(&members, is_rotating),
    };
    for (invitation, uses) in &invitations {
        let left = invitation.expires_ms.saturating_sub(wall_ms());
        let state = match left {
            0 => "expired".to_owned(),
            left => format!("open for {}", format_minutes(left)),
        };
        text += &format!(
            "invitation for {}: {state}, {uses} left\n",
            described(invitation)
        );
    }
    let dir = args.keys.dir()?;
    text += &format!(
        "\nThe key that signs all certificates is in {}. Tasks that run on this host under your account can read it.\n",
        escape_control(&dir.display().to_string())
    );
    print(&text)
}

fn member_table(members: &[Member], is_rotating: bool) -> String {
    let mut table = TextTable::new([Left; 3]);
    table.row([&"name", &"key", &"certificate"]);
    for member in members {
        let left = member.expires_ms.saturating_sub(wall_ms());
        let state = match (&member.revoked, left) {
            (Some(reason), _) => format!("revoked: {}", escape_control(reason)),
            (None, 0) => "expired; renewed when it connects within a year".to_owned(),
            (None, left) if is_rotating && member.is_of_earlier => {
                format!("of the old key, for {}", format_minutes(left))
            }
            (None, left) => format!("valid for {}, then renewed", format_minutes(left)),
        };
        let key = member.key.to_string()[..KEY_DIGITS].to_owned();
        table.row([&member.peer, &key, &state]);
    }
    table.to_string()
}

/// Whether a name on the command line means a member.
fn is_meant(name: &str, member: &Member) -> bool {
    let peer = &member.peer;
    let is_key = name.len() >= KEY_DIGITS / 2 && member.key.to_string().starts_with(name);
    is_key || [&peer.to_string(), &peer.site, &peer.name].contains(&&name.to_owned())
}

fn revoke(args: &RevokeArgs) -> Result<ExitCode, CommandError> {
    let keys = KeysArgs {
        keys: args.master.keys.clone(),
    };
    let authority = keys.authority()?;
    let members = authority.members()?;
    let mut meant = Vec::new();
    for name in &args.names {
        let found = members.iter().filter(|member| is_meant(name, member));
        let found: Vec<Member> = found.cloned().collect();
        if found.is_empty() {
            let text = format!(
                "{} has not joined by an invitation, so it has no key of its own to revoke. If that host has a copy of your keys, \
                 `muster key rotate` shuts out all copies",
                escape_control(name)
            );
            return Err(IdentityError::NothingToRevoke(text).into());
        }
        meant.extend(found);
    }
    authority.revoke(&meant, &args.reason)?;
    let names = meant
        .iter()
        .map(|member| format!("revoked {}\n", member.peer));
    tell(&args.master);
    print(&names.collect::<String>())
}

fn rotate(args: &RotateArgs) -> Result<ExitCode, CommandError> {
    let keys = KeysArgs {
        keys: args.master.keys.clone(),
    };
    let authority = keys.authority()?;
    if args.finish {
        let late = authority.members()?;
        let late =
            { late.iter() }.filter(|member| member.is_of_earlier && member.revoked.is_none());
        let late: Vec<String> = late.map(|member| member.peer.to_string()).collect();
        authority.finish_rotation()?;
        tell(&args.master);
        if !late.is_empty() {
            eprintln!(
                "These had no certificate of the new key, and need an invitation: {}",
                late.join(", ")
            );
        }
        return print("Only certificates of the new key are trusted.\n");
    }
    authority.rotate()?;
    tell(&args.master);
    print(
        "There is a new key. Hosts that have joined get new certificates within a minute of their next connection; `muster key list` \
         shows which have. Then `muster key rotate --finish` shuts out everything that has only the old key.\n",
    )
}

/// Tells the master, if one is reached. Others learn it from this one, or from the files of this host.
fn tell(master: &MasterAddressArgs) {
    // The list is exchanged whenever two processes connect.
    if let Err(error) = master.with_client(async |_| Ok(())) {
        eprintln!(
            "muster: no master was told ({error}); those that run with these keys find out by themselves, others with the next command \
             that connects from here"
        );
    }
}

/// Reads a role. For people, [`Role::User`] is called `owner`.
fn parse_role(text: &str) -> Result<Role, String> {
    match text {
        "owner" => Ok(Role::User),
        text => text.parse().map_err(|_| {
            "it is foreman, worker, master, catalog, owner, submitter or observer".to_owned()
        }),
    }
}

/// Digits of a key that are shown.
const KEY_DIGITS: usize = 16;
