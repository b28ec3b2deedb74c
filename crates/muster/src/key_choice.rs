//! Chooses the key directory for a command, so that users need not pass `--keys`.
//!
//! A key directory holds the credentials for one federation. A Unix account normally has one key
//! directory. An account that hosts a site for another federation also has a directory for that
//! site, with the *site keys*. For example, `muster foreman --site campus` uses the site keys of
//! `campus` if they exist.

use std::path::PathBuf;

use clap::ArgMatches;
use muster_proto::Role;
use muster_session::connect::site_keys;
use muster_session::connect::site_keys::SiteKeys;
use muster_study::dirs;

/// Switches this process to a site's keys if the command line refers to a site that this account
/// hosts.
pub fn select(matches: &ArgMatches) {
    if let Some(site) = choose(matches) {
        site.select();
    }
}

/// Returns the site keys that the command needs, or `None` to leave the key directory unchanged.
fn choose(matches: &ArgMatches) -> Option<SiteKeys> {
    let (command, command_args) = matches.subcommand()?;
    let (subcommand, args) = command_args.subcommand().unwrap_or(("", command_args));
    let option_value =
        |id| args.try_get_raw(id).ok()??.next()?.to_str().filter(|text| !text.is_empty());
    // The given or default key directory may already belong to a site.
    let given_keys = option_value("keys").map(PathBuf::from);
    if let Some(site) =
        given_keys.clone().or_else(|| dirs::keys().ok()).and_then(|keys| SiteKeys::owning(&keys))
    {
        return Some(site);
    }
    if given_keys.is_some() || option_value("identity").is_some() {
        return None;
    }
    // Finds the site whose keys may run a standby master for `project`.
    let site_hosting_standby = |project| {
        site_keys::for_project(Some(project)).filter(|site| {
            site.has_role(Role::Master)
                && site.has_project(project)
                && !has_project_outside_site(site, project)
        })
    };
    match (command, subcommand) {
        // These commands create a new federation if they find no keys. If the account has only site
        // keys, select the site keys, so that the commands fail instead.
        ("key", "invite" | "list" | "revoke" | "rotate") | ("site", "add" | "remove")
            if !site_keys::account_has_keys() =>
        {
            site_keys::for_project(None)
        }
        ("key" | "join" | "site" | "service" | "sim" | "bench" | "__site", _) => None,
        ("up" | "down", _) => match option_value("name") {
            Some(name) => SiteKeys::find(name).or_else(|| site_hosting_standby(name)),
            None => site_keys::for_project(None),
        },
        ("master", "") if args.get_flag("standby") => {
            site_keys::for_project(option_value("project"))
        }
        ("master", "") => site_hosting_standby(option_value("project")?),
        ("foreman", _) | ("catalog", "start") => SiteKeys::find(option_value("site")?),
        ("worker" | "pool" | "drain" | "undrain", _)
            if option_value("site").and_then(SiteKeys::find).is_some() =>
        {
            SiteKeys::find(option_value("site")?)
        }
        // Any other command uses the keys of the project that it contacts. A local run contacts no
        // project.
        _ => site_keys::for_project(
            option_value("project").or(option_value("on")).or(option_value("master")),
        )
        .filter(|_| !runs_locally(command) || option_value("on").is_some()),
    }
}

/// Returns whether `command` starts its own master when `--on` is not given.
fn runs_locally(command: &str) -> bool {
    matches!(command, "run" | "makeflow" | "allpairs" | "wavefront" | "sand" | "demo")
        || command.starts_with("work_queue_")
        || command.starts_with("__")
}

/// Returns whether the account has its own project of this name, distinct from the site's. That is
/// so if the account's master state belongs to another federation, or if the site keeps a separate
/// master state under the same name.
fn has_project_outside_site(site: &SiteKeys, project: &str) -> bool {
    let own_federation = dirs::state()
        .ok()
        .and_then(|state| site_keys::federation_in(&state.join("masters").join(project)));
    own_federation.is_some()
        && (own_federation != site_keys::federation_in(&site.dir())
            || site.root.join("masters").join(project).exists())
}
