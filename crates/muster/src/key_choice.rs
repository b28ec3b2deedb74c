//! Chooses between the account's keys and the keys of its sites, so that no command needs `--keys`.

use std::path::PathBuf;

use clap::ArgMatches;
use muster_frontend::records::site_keys::SiteKeys;
use muster_frontend::records::{dirs, site_keys};
use muster_proto::Role;

/// Selects the keys of the site that a command is about, if it is about a site of this account.
pub fn select(matches: &ArgMatches) {
    if let Some(site) = choose(matches) {
        site.select();
    }
}

fn choose(matches: &ArgMatches) -> Option<SiteKeys> {
    let (command, outer) = matches.subcommand()?;
    let (subcommand, args) = outer.subcommand().unwrap_or(("", outer));
    let value = |id| {
        args.try_get_raw(id)
            .ok()??
            .next()?
            .to_str()
            .filter(|text| !text.is_empty())
    };
    let given_keys = value("keys").map(PathBuf::from);
    if let Some(site) = given_keys
        .clone()
        .or_else(|| dirs::keys().ok())
        .and_then(|keys| SiteKeys::owning(&keys))
    {
        return Some(site);
    }
    if given_keys.is_some() || value("identity").is_some() {
        return None;
    }
    let with_standby = |project| {
        site_keys::for_project(Some(project)).filter(|site| {
            site.has_role(Role::Master)
                && site.has_project(project)
                && !has_own_state(site, project)
        })
    };
    match (command, subcommand) {
        // With a site's keys, these commands refuse, instead of creating a new federation.
        ("key", "invite" | "list" | "revoke" | "rotate") | ("site", "add" | "remove")
            if !site_keys::account_has_keys() =>
        {
            site_keys::for_project(None)
        }
        ("key" | "join" | "site" | "service" | "sim" | "bench" | "__site", _) => None,
        ("up" | "down", _) => match value("name") {
            Some(name) => SiteKeys::find(name).or_else(|| with_standby(name)),
            None => site_keys::for_project(None),
        },
        ("master", "") if args.get_flag("standby") => site_keys::for_project(value("project")),
        ("master", "") => with_standby(value("project")?),
        ("foreman", _) | ("catalog", "start") => SiteKeys::find(value("site")?),
        ("worker" | "pool" | "drain" | "undrain", _)
            if value("site").and_then(SiteKeys::find).is_some() =>
        {
            SiteKeys::find(value("site")?)
        }
        _ => site_keys::for_project(value("project").or(value("on")).or(value("master")))
            .filter(|_| !runs_locally(command) || value("on").is_some()),
    }
}

/// Returns whether a command may start a master of the account's own, unless it has `--on`.
fn runs_locally(command: &str) -> bool {
    matches!(
        command,
        "run" | "makeflow" | "allpairs" | "wavefront" | "sand" | "demo"
    ) || command.starts_with("work_queue_")
        || command.starts_with("__")
}

/// Returns whether the account has a project of this name outside the site's federation.
fn has_own_state(site: &SiteKeys, project: &str) -> bool {
    let federation = dirs::state()
        .ok()
        .and_then(|state| site_keys::federation_in(&state.join("masters").join(project)));
    federation.is_some()
        && (federation != site_keys::federation_in(&site.dir())
            || site.root.join("masters").join(project).exists())
}
