//! `muster join`: joins a federation by an invitation.

use std::fs;
use std::io::{self, BufRead as _, IsTerminal as _, Read as _, Write as _};
use std::path::{Path, PathBuf};

use clap::Args;
use muster_client::{FileError, dirs};
use muster_node::daemon::host_name;
use muster_proto::Role;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_proto::peer::is_name;
use muster_transport::clock::wall_ms;
use muster_transport::identity::{InvalidToken, Token};
use muster_transport::keys::{JoinedHost, join_host};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use crate::args::KeysArgs;
use crate::args::values::parse_name;
use crate::output::print;

/// Join a federation by the token that `muster key invite` has printed
///
/// This host makes a key of its own and gets a certificate for it. The token is read from the terminal, or from standard input.
#[derive(Args, Debug)]
pub struct JoinArgs {
    /// Read the token from this file
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Name of this host or of yourself, if the invitation has none [default: made of the host's name, or your login name]
    #[arg(long, value_parser = parse_name)]
    name: Option<String>,
    /// Keep the keys that this host has aside, even if they are in use
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    keys: KeysArgs,
    /// A token that others can see.
    #[arg(hide = true, value_name = "TOKEN")]
    visible_token: Option<String>,
}

/// The reason why this host cannot join.
#[derive(Debug, thiserror::Error)]
enum CannotJoin {
    #[error(transparent)]
    Token(#[from] InvalidToken),
    #[error(
        "others on this host can see the words of a command, and the shell keeps them: run `muster join` without the token and paste it \
         when asked, or use --token-file. Whoever has seen this one can use it, so ask for another"
    )]
    Visible,
    #[error(
        "this host has keys of its own in {}, and processes that use them. With --replace they are kept aside, and the host joins; or \
         choose another directory by --keys",
        .0.display()
    )]
    HasKeys(PathBuf),
}

impl Diagnostic for CannotJoin {
    fn code(&self) -> &'static str {
        "MU0104"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

/// Joins, and says what to do next.
pub fn join(args: &JoinArgs) -> Result<ExitCode, CommandError> {
    if args.visible_token.is_some() {
        return Err(CannotJoin::Visible.into());
    }
    let token: Token = read_token(args.token_file.as_deref())?
        .parse()
        .map_err(CannotJoin::Token)?;
    let dir = args.keys.dir()?;
    set_aside(&dir, args.replace)?;
    let name = args.name.clone().unwrap_or_else(own_name);
    let joined = join_host(&dir, &token, (None, &name))?;
    let peer = joined.peer();
    let next = match peer.role {
        Role::Foreman => format!("Start its foreman:  muster foreman --site {}", peer.site),
        Role::Worker => format!("Start a worker:  muster worker --site {}", peer.site),
        Role::Master => "Start a master:  muster master --project NAME".to_owned(),
        Role::Catalog => "Start the replica:  muster catalog start --join ADDR:PORT".to_owned(),
        Role::User | Role::Submitter => {
            format!(
                "Submit tasks:  muster submit --master {} PROGRAM",
                token.addresses[0]
            )
        }
        Role::Observer => format!(
            "Look at the tasks:  muster status --master {}",
            token.addresses[0]
        ),
    };
    print(&format!("This host has joined as {peer}.\n{next}\n"))
}

fn read_token(file: Option<&Path>) -> Result<String, CommandError> {
    let stdin = io::stdin();
    match file {
        Some(path) if path.as_os_str() != "-" => {
            Ok(fs::read_to_string(path).map_err(|source| FileError::new(path, source))?)
        }
        None if stdin.is_terminal() => {
            eprint!("Token: ");
            io::stderr().flush().ok();
            Ok(read_hidden().map_err(|source| FileError::new("the terminal", source))?)
        }
        Some(_) | None => {
            let mut text = String::new();
            let read = stdin.take(TOKEN_BYTES_MAX).read_to_string(&mut text);
            read.map_err(|source| FileError::new("standard input", source))?;
            Ok(text)
        }
    }
}

/// Reads a line from the terminal, which does not show it. The terminal cannot take more than 4 095 characters.
fn read_hidden() -> io::Result<String> {
    let shown = tcgetattr(io::stdin())?;
    let mut hidden = shown.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    tcsetattr(io::stdin(), OptionalActions::Flush, &hidden)?;
    let mut text = String::new();
    let read = io::stdin().lock().read_line(&mut text);
    tcsetattr(io::stdin(), OptionalActions::Now, &shown)?;
    eprintln!();
    read.map(|_| text)
}

/// Keeps an authority aside that this host has. One that no process has used is of no value.
fn set_aside(dir: &Path, is_wanted: bool) -> Result<(), CommandError> {
    if !dir.join("authority.key").exists() {
        // A host that has joined may be invited again.
        JoinedHost::open(dir)?;
        return Ok(());
    }
    let state = dirs::state()?;
    let is_used = ["masters", "foremen", "workers", "catalog"]
        .iter()
        .any(|name| state.join(name).exists());
    if is_used && !is_wanted {
        return Err(CannotJoin::HasKeys(dir.to_owned()).into());
    }
    let aside = dir.with_extension(format!("until-{}", wall_ms() / 1_000));
    fs::rename(dir, &aside).map_err(|source| FileError::new(dir, source))?;
    eprintln!("The keys that this host had are in {}.", aside.display());
    Ok(())
}

/// A name for this host that others are unlikely to have.
fn own_name() -> String {
    let host = host_name();
    let login = std::env::var("USER").unwrap_or_default();
    let name = format!("{login}-{host}");
    if is_name(&name) { name } else { host }
}

/// A token has about 200 characters.
const TOKEN_BYTES_MAX: u64 = 64 << 10;
