//! `muster join`: joins a federation with an invitation token.

use std::fs;
use std::io::{self, BufRead as _, IsTerminal as _, Read as _, Write as _};
use std::path::{Path, PathBuf};

use clap::Args;
use muster_deploy::joining::{JoinError, join_as, join_with_free_name};
use muster_deploy::replace_keys::check_replaceable;
use muster_deploy::tunnel::person::join_through;
use muster_plan::arguments::plain_text;
use muster_proto::Role;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_session::FileError;
use muster_session::connect::joined;
use muster_study::dirs;
use muster_transport::identity::{Authority, IdentityError, InvalidToken, Token};
use muster_transport::keys::added_by_file;
use muster_transport::keys::{JoinedHost, confirm_role, role_joined_with};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use crate::args::KeysArgs;
use crate::args::values::{parse_host, parse_name};
use crate::output::print;

/// Join a federation using a token from `muster key invite`
///
/// This host generates its own key and receives a certificate for it. The token is read from the
/// terminal or from standard input. Your account keeps any other roles that it has in the
/// federation.
#[derive(Args, Debug)]
pub struct JoinArgs {
    /// Read the token from this file
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Name to join under, if the invitation does not set one [default: derived from the host name
    /// or your login name]
    #[arg(long, value_parser = parse_name)]
    name: Option<String>,
    /// Reach the federation through an ssh login at this host, now and in later commands. If you
    /// have already joined, give an empty token
    #[arg(long, value_name = "USER@HOST", value_parser = parse_host)]
    ssh: Option<String>,
    /// Move the existing keys of this host aside, with all their roles, even if they are in use
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    keys: KeysArgs,
    /// Do nothing, and leave the token unused, if this account already has the role.
    #[arg(long, hide = true, value_name = "SITE/ROLE")]
    unless_joined: Option<String>,
    /// Always rejected, because other users can see a token in the arguments.
    #[arg(hide = true, value_name = "TOKEN")]
    visible_token: Option<String>,
}

/// The reason why this host cannot join.
#[derive(Debug, thiserror::Error)]
enum CannotJoin {
    #[error(transparent)]
    Token(#[from] InvalidToken),
    #[error(
        "others on this host can see a command's arguments, and the shell's history keeps them: \
         run `muster join` without the token and paste it when asked, or use --token-file. Anyone \
         who has seen this token can use it, so ask for a new token"
    )]
    Visible,
}

impl Diagnostic for CannotJoin {
    fn code(&self) -> &'static str {
        "MU0104"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

/// Joins the federation, and prints the command to run next.
pub fn join(args: &JoinArgs) -> Result<ExitCode, CommandError> {
    if args.visible_token.is_some() {
        return Err(CannotJoin::Visible.into());
    }
    let text = read_token(args.token_file.as_deref())?;
    let dir = args.keys.dir()?;
    let ssh = args.ssh.as_deref();
    // With `--ssh` and an empty token, a host that has already joined only sets up the tunnel.
    if let (Some(login), Some(host), "") = (ssh, joined::host(Some(&dir)), text.trim()) {
        join_through(&dir, ssh, &[], || Ok(host))?;
        return print(&format!("Commands reach the federation through {login}.\n"));
    }
    let token: Token = text.parse().map_err(CannotJoin::Token)?;
    check_replaceable(&dir, args.replace)?;
    if (args.unless_joined.as_ref()).is_some_and(|role| confirm_role(&dir, &token, role).is_some())
    {
        return Ok(ExitCode::Success);
    }
    let previous_join = role_joined_with(&dir, &token).filter(|_| !args.replace);
    let joined = join_through(&dir, ssh, &token.addresses, || {
        let joined = match (previous_join, &args.name) {
            (Some(joined), _) => Ok(joined),
            (None, Some(name)) => join_as(&dir, &token, name, args.replace),
            (None, None) => join_with_free_name(&dir, &token, args.replace),
        };
        Ok(joined.map_err(|error| match error {
            JoinError::Identity(IdentityError::Unreachable(reason)) if ssh.is_none() => {
                IdentityError::Unreachable(format!(
                    "{reason} (if you can reach that host only by ssh, add --ssh USER@HOST)"
                ))
                .into()
            }
            error @ (JoinError::Identity(_) | JoinError::Other(_)) => error,
        })?)
    })?;
    trust_own_federation(&dir, joined.credentials.federation())?;
    let peer = joined.credentials.peer();
    let mut text = format!("This host has joined as {peer}.\n");
    for other in joined.roles().iter().map(|role| role.credentials.peer()) {
        if other != peer {
            text += &format!("It stays {other} too.\n");
        }
    }
    print(&format!("{text}{}\n", next_step(&joined, &dir)))
}

/// Makes workers with the keys in `dir` trust the federation's owner, if that is this account.
fn trust_own_federation(dir: &Path, federation: &str) -> Result<(), FileError> {
    let authority = dirs::keys().ok().and_then(|keys| Authority::open(&keys).ok()?);
    if authority.is_some_and(|authority| authority.federation() == federation) {
        let path = dir.join(added_by_file(federation));
        std::fs::write(&path, "").map_err(|source| FileError::new(&path, source))?;
    }
    Ok(())
}

fn next_step(joined: &JoinedHost, dir: &Path) -> String {
    let peer = joined.credentials.peer();
    let project_option = || match &joined::projects(Some(dir))[..] {
        [only] => format!("--project {only}"),
        [] => joined
            .parents()
            .first()
            .map_or("--project NAME".to_owned(), |address| format!("--master {address}")),
        _ => "--project NAME".to_owned(),
    };
    match peer.role {
        Role::Foreman => format!("Start its foreman:  muster foreman --site {}", peer.site),
        Role::Worker => format!("Start a worker:  muster worker --site {}", peer.site),
        Role::Master => "Start a master:  muster master --project NAME".to_owned(),
        Role::Catalog => {
            format!("Start the replica:  muster catalog start{}", site_option(&peer.site))
        }
        Role::User | Role::Submitter => {
            format!("Submit tasks:  muster submit {} PROGRAM", project_option())
        }
        Role::Observer => format!("Look at the tasks:  muster status {}", project_option()),
    }
}

/// Returns the `--site` option for a suggested command, or nothing for the default site.
fn site_option(site: &str) -> String {
    match site {
        "home" => String::new(),
        site => format!(" --site {site}"),
    }
}

fn read_token(file: Option<&Path>) -> Result<String, CommandError> {
    let stdin = io::stdin();
    match file {
        Some(path) if path.as_os_str() != "-" => {
            Ok(plain_text(&fs::read(path).map_err(|source| FileError::new(path, source))?))
        }
        None if stdin.is_terminal() => {
            eprint!("Token: ");
            io::stderr().flush().ok();
            Ok(read_hidden().map_err(|source| FileError::new("the terminal", source))?)
        }
        Some(_) | None => {
            let mut text = Vec::new();
            let read = stdin.take(TOKEN_BYTES_MAX).read_to_end(&mut text);
            read.map_err(|source| FileError::new("standard input", source))?;
            Ok(plain_text(&text))
        }
    }
}

/// Reads a line from the terminal with echo disabled. Terminals limit a line to 4 095 characters.
fn read_hidden() -> io::Result<String> {
    let original_settings = tcgetattr(io::stdin())?;
    let mut no_echo_settings = original_settings.clone();
    no_echo_settings.local_modes.remove(LocalModes::ECHO);
    tcsetattr(io::stdin(), OptionalActions::Flush, &no_echo_settings)?;
    let mut text = String::new();
    let read = io::stdin().lock().read_line(&mut text);
    tcsetattr(io::stdin(), OptionalActions::Now, &original_settings)?;
    eprintln!();
    read.map(|_| text)
}

/// Maximum bytes read from standard input. A real token has about 200 characters.
const TOKEN_BYTES_MAX: u64 = 64 << 10;
