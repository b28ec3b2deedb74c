//! `muster site add`: sets up a foreman on a host with an ssh login.

use std::fs::File;
use std::io::{self, Write as _};
use std::process::{Command, Stdio};

use clap::Args;
use muster_frontend::FileError;
use muster_frontend::connect::find_master::CONNECT_TIMEOUT;
use muster_proto::Role;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_transport::clock::wall_ms;
use muster_transport::identity::{Authority, Invitation};

use super::redundancy::{allow_standby, has_standby, has_voter, warn_of_other_standbys};
use crate::args::KeysArgs;
use crate::args::MasterAddressArgs;
use crate::args::values::parse_name;
use crate::defaults::standby_name;
use crate::output::{print, shell_quote};
use crate::runtime::runtime;
use crate::services::own_catalog;
use muster_frontend::records::dirs;

/// Set up a foreman on another host: install this program, join, start it, and add a pool for the batch system there
///
/// All steps share one ssh connection, so you log in once.
#[derive(Args, Debug)]
pub struct AddArgs {
    /// Name of the new site
    #[arg(value_name = "SITE", value_parser = parse_name)]
    site: String,
    /// The host, as ssh knows it
    #[arg(long, value_name = "USER@HOST")]
    ssh: String,
    /// The pool to add: slurm, sge, condor, local, none, or what is found there
    #[arg(long, value_name = "SYSTEM", default_value = "auto")]
    pool: String,
    /// Run a replica of the catalog there too; without a catalog, the first replica is started here
    #[arg(long)]
    replica: bool,
    /// Run the project's standby there too
    #[arg(long)]
    standby: bool,
    /// Where that host reaches the master [default: the catalog, and the masters of this host]
    #[arg(long = "address", value_name = "ADDR:PORT", value_delimiter = ',')]
    addresses: Vec<String>,
    #[command(flatten)]
    master: MasterAddressArgs,
}

/// What runs on the host. It has no `~`.
const SCRIPT: &str = include_str!("add.sh");
/// The life of the invitation: the time to log in, and to send the program over a slow line.
const VALID_MS: u64 = 3_600_000;
/// The times that each daemon is looked for, a second apart.
const LOOKS_MAX: u32 = 60;

/// Sets up a foreman, and waits until its master has it.
pub fn add(args: &AddArgs) -> Result<ExitCode, CommandError> {
    let knows_catalog = args
        .master
        .catalog
        .replicas_or_joined(args.master.keys.as_deref())
        .is_some();
    let project = args.standby.then(|| args.master.name()).transpose()?;
    if (args.replica || args.standby) && !knows_catalog {
        if args
            .master
            .keys
            .as_ref()
            .is_some_and(|keys| dirs::keys().is_ok_and(|own| own != *keys))
        {
            eprintln!("muster: with --keys, start the first replica yourself, and give --catalog");
            return Ok(ExitCode::Usage);
        }
        print(&format!(
            "started the first replica of the catalog on this host\n{}",
            own_catalog::found()?
        ))?;
    }
    let (catalog, keys) = (&args.master.catalog, args.master.keys.as_deref());
    let (mut replicas, others) = catalog.token_addresses(&args.addresses, keys)?;
    if replicas.is_empty() && (args.replica || args.standby) {
        // Otherwise the new replica would found a second catalog.
        replicas = catalog.token_addresses(&[], keys)?.0;
    }
    if replicas.is_empty() && others.is_empty() {
        eprintln!(
            "muster: no master of yours runs on this host: start one, or give --address ADDR:PORT"
        );
        return Ok(ExitCode::Usage);
    }
    let keys = KeysArgs {
        keys: args.master.keys.clone(),
    };
    let authority = Authority::open_or_create(&keys.dir()?)?;
    if args.standby {
        warn_of_other_standbys(&authority, &args.site, &args.master)?;
    }
    let (mut tokens, mut lines) = (Vec::new(), String::new());
    for invitation in invitations(args) {
        let token = authority.invite(&invitation, 1, &replicas, &others)?;
        lines += &format!("{}/{}={token}\n", invitation.site, invitation.role.as_str());
        tokens.push(token);
    }
    let is_set_up = run_there(args, project.as_deref(), &lines);
    // The host uses no token for a role that it has already.
    tokens
        .iter()
        .try_for_each(|token| authority.withdraw(token))?;
    if !is_set_up? {
        eprintln!(
            "muster: setting up the host failed; it is safe to run this command again. If that host reaches \
             this one at another address, as behind NAT, give --address"
        );
        return Ok(ExitCode::Failed);
    }
    if args.standby {
        allow_standby(&authority, &args.site, &args.master)?;
    }
    wait_until_complete(args)
}

fn wait_until_complete(args: &AddArgs) -> Result<ExitCode, CommandError> {
    let is_complete = wait_for("the foreman has not connected", || is_linked(args))?
        && (!args.replica
            || wait_for("the replica has no vote", || {
                has_voter(&args.site, &args.master)
            })?)
        && (!args.standby || wait_for("the standby is not in sync", || has_standby(&args.master))?);
    if is_complete {
        print(&format!(
            "{} is linked. Its tasks and workers: muster status\n",
            args.site
        ))
    } else {
        Ok(ExitCode::Failed)
    }
}

/// Returns an invitation for each role of the host.
fn invitations(args: &AddArgs) -> Vec<Invitation> {
    let of_site = |role| Invitation {
        role,
        site: args.site.clone(),
        name: None,
        expires_ms: wall_ms() + VALID_MS,
    };
    let standby = Invitation {
        site: "home".to_owned(),
        name: Some(standby_name(&args.site)),
        ..of_site(Role::Master)
    };
    let further = [
        args.replica.then(|| of_site(Role::Catalog)),
        args.standby.then_some(standby),
    ];
    Vec::from_iter(
        [of_site(Role::Foreman)]
            .into_iter()
            .chain(further.into_iter().flatten()),
    )
}

/// Waits until something is so. Says what is `missing` otherwise.
fn wait_for(
    missing: &str,
    is_so: impl Fn() -> Result<bool, CommandError>,
) -> Result<bool, CommandError> {
    for _ in 0..LOOKS_MAX {
        if is_so()? {
            return Ok(true);
        }
        std::thread::park_timeout(std::time::Duration::from_secs(1));
    }
    eprintln!(
        "muster: {missing} yet. `muster net check --all`, here or on that host, names the step that fails"
    );
    Ok(false)
}

/// Runs the script on the host, and gives it the tokens and this program.
fn run_there(args: &AddArgs, standby_of: Option<&str>, tokens: &str) -> Result<bool, CommandError> {
    let machine = std::env::consts::ARCH;
    let words = [
        "sh",
        "-c",
        r#"eval "$(printf %s "$0" | tr '~' '\n')""#,
        // Login shells have no common way to quote the end of a line.
        &SCRIPT.replace('\n', "~"),
        &args.site,
        machine,
        &args.pool,
        if args.replica { "replica" } else { "" },
        standby_of.unwrap_or_default(),
    ];
    let words = words.map(str::to_owned);
    let failed = |source: io::Error| FileError::new("ssh", source);
    let mut ssh = Command::new("ssh")
        .args([&args.ssh, "--"])
        .arg(shell_quote(&words))
        .stdin(Stdio::piped())
        .spawn()
        .map_err(failed)?;
    let mut program = File::open("/proc/self/exe").map_err(failed)?;
    if let Some(mut input) = ssh.stdin.take() {
        // The host may refuse before it has read everything. It says why.
        writeln!(input, "{tokens}")
            .and_then(|()| io::copy(&mut program, &mut input).map(drop))
            .ok();
    }
    Ok(ssh.wait().map_err(failed)?.success())
}

fn is_linked(args: &AddArgs) -> Result<bool, CommandError> {
    runtime()?.block_on(async {
        let client = args.master.location().connect(CONNECT_TIMEOUT).await?;
        let status = client.status().await;
        client.close().await;
        Ok(status?.links.iter().any(|link| link.peer.site == args.site))
    })
}
