//! `muster site forget`: stops the warnings about a site that is permanently gone.

use clap::Args;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::wire::StatusReply;

use crate::args::MasterAddressArgs;
use crate::args::values::parse_name;
use crate::output::print;

/// Remove a lost site from a project's status, web dashboard and metrics
///
/// The site reappears if it reconnects. To prevent that, use `muster key revoke`.
#[derive(Args, Debug)]
pub struct ForgetArgs {
    /// Name of the site
    #[arg(value_name = "SITE", value_parser = parse_name)]
    site: String,
    #[command(flatten)]
    master: MasterAddressArgs,
}

/// Removes a lost site from the master. Fails if the site is connected or may still deliver
/// results.
pub fn forget(args: &ForgetArgs) -> Result<ExitCode, CommandError> {
    let name = &args.site;
    // Returns `None` if the master does not know the site.
    let is_lost = |status: StatusReply| {
        let mut sites = status.activity?.sites.into_iter();
        Some(sites.find(|activity| activity.site == *name)?.is_lost())
    };
    let refusal = args.master.with_client(async |client| {
        match is_lost(client.status().await?) {
            None => {
                return Ok(Some("is not known to this project; `muster status` lists the sites"));
            }
            Some(false) => return Ok(Some("is connected, or its results may still arrive")),
            Some(true) => client.forget_site(name.clone()).await?,
        }
        // Check that the master no longer lists the site.
        Ok(is_lost(client.status().await?)
            .map(|_| "is still known: the master may run an earlier release"))
    })?;
    if let Some(refusal) = refusal {
        eprintln!("muster: the site {name} {refusal}");
        return Ok(ExitCode::Failed);
    }
    print(&format!("{name} is forgotten.\n"))
}
