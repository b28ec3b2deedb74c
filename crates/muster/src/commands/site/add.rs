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

use crate::args::KeysArgs;
use crate::args::MasterAddressArgs;
use crate::args::values::parse_name;
use crate::output::{print, shell_quote};
use crate::runtime::runtime;
use crate::site_probe::probe_site;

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
    /// Where that host reaches the master [default: the catalog, and the masters of this host]
    #[arg(long = "address", value_name = "ADDR:PORT", value_delimiter = ',')]
    addresses: Vec<String>,
    #[command(flatten)]
    master: MasterAddressArgs,
}

/// What runs on the host.
const SCRIPT: &str = include_str!("add.sh");
/// The life of the invitation: the time to log in, and to send the program over a slow line.
const VALID_MS: u64 = 3_600_000;
/// The seconds in which the foreman has to connect.
const LINK_SECONDS: u32 = 30;

/// Sets up a foreman, and waits until its master has it.
pub fn add(args: &AddArgs) -> Result<ExitCode, CommandError> {
    let (replicas, others) = args.master.catalog.token_addresses(&args.addresses)?;
    if replicas.is_empty() && others.is_empty() {
        eprintln!(
            "muster: no master of yours runs on this host: start one, or give --address ADDR:PORT"
        );
        return Ok(ExitCode::Usage);
    }
    let invitation = Invitation {
        role: Role::Foreman,
        site: args.site.clone(),
        name: None,
        expires_ms: wall_ms() + VALID_MS,
    };
    let keys = KeysArgs {
        keys: args.master.keys.clone(),
    };
    let authority = Authority::open_or_create(&keys.dir()?)?;
    let token = authority.invite(&invitation, 1, &replicas, &others)?;
    if !run_there(args, &token.to_string())? {
        eprintln!("muster: setting up the host failed; it is safe to run this command again");
        return Ok(ExitCode::Failed);
    }
    for _ in 0..LINK_SECONDS {
        if is_linked(args)? {
            return try_task(args);
        }
        std::thread::park_timeout(std::time::Duration::from_secs(1));
    }
    eprintln!(
        "muster: the foreman has not connected yet. On its host, `muster net check ADDR:PORT` names the step that fails"
    );
    Ok(ExitCode::Failed)
}

/// Runs the script on the host, and gives it the token and this program.
fn run_there(args: &AddArgs, token: &str) -> Result<bool, CommandError> {
    let machine = std::env::consts::ARCH;
    let words = [
        "sh",
        "-c",
        SCRIPT,
        "muster-site-add",
        &args.site,
        machine,
        &args.pool,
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
        writeln!(input, "{token}")
            .and_then(|()| io::copy(&mut program, &mut input).map(drop))
            .ok();
    }
    Ok(ssh.wait().map_err(failed)?.success())
}

/// Runs a task that prefers the new site, and says where it ran. Its workers may have to wait in a queue first.
fn try_task(args: &AddArgs) -> Result<ExitCode, CommandError> {
    print(&format!(
        "{} is linked. Its tasks and workers: muster status\n",
        args.site
    ))?;
    match probe_site(&args.site, &[], &args.master)? {
        Ok(worker) => print(&format!("A test task has run at {worker}.\n")),
        Err(why) => print(&format!(
            "A test task has not run there yet ({why}). On that host, `muster pool list` says more.\n"
        )),
    }
}

fn is_linked(args: &AddArgs) -> Result<bool, CommandError> {
    runtime()?.block_on(async {
        let client = args.master.location().connect(CONNECT_TIMEOUT).await?;
        let status = client.status().await;
        client.close().await;
        Ok(status?.links.iter().any(|link| link.peer.site == args.site))
    })
}
