//! `muster site forget`: stops the warnings about a site that is permanently gone.

use clap::Args;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::reason::{NoteKind, Sentence};
use muster_proto::wire::StatusReply;

use crate::args::MasterAddressArgs;
use crate::args::values::parse_name;
use crate::output::print;

/// Remove a lost site from a project's status, web dashboard and metrics
///
/// If the master is waiting for the site after its own absence, the site's tasks then run elsewhere.
/// The site reappears if it reconnects. To prevent that, use `muster key revoke`.
#[derive(Args, Debug)]
pub struct ForgetArgs {
    /// Name of the site
    #[arg(value_name = "SITE", value_parser = parse_name)]
    site: String,
    #[command(flatten)]
    master: MasterAddressArgs,
}

/// Removes a lost or late site from the master. Fails if the site is connected, or within its usual
/// grace period.
pub fn forget(args: &ForgetArgs) -> Result<ExitCode, CommandError> {
    let name = &args.site;
    // Returns `None` if the master does not know the site.
    let is_lost = |status: StatusReply| {
        let mut sites = status.activity?.sites.into_iter();
        Some(sites.find(|activity| activity.site == *name)?.is_lost())
    };
    let refusal = args.master.with_client(async |client| {
        let status = client.status().await?;
        let mut notes = status.notes.iter().filter_map(Sentence::typed);
        if notes.any(|note| matches!(&note.kind, NoteKind::SiteLate { site, .. } if site == name)) {
            client.forget_site(name.clone()).await?;
            // The answer shows that the master has handled the request.
            return client.status().await.map(|_| None).map_err(Into::into);
        }
        match is_lost(status) {
            None => {
                return Ok(Some("is not known to this project; `muster status` lists the sites"));
            }
            Some(false) => return Ok(Some("is connected, or its results may still arrive")),
            Some(true) => client.forget_site(name.clone()).await?,
        }
        // Check that the master no longer lists the site.
        Ok(is_lost(client.status().await?).map(|_| "is still known; it may have connected again"))
    })?;
    if let Some(refusal) = refusal {
        eprintln!("muster: the site {name} {refusal}");
        return Ok(ExitCode::Failed);
    }
    print(&format!("{name} is forgotten.\n"))
}
