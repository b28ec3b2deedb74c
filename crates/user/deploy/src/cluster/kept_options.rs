//! Completes the options of `muster up` and `muster site add` with the site's previous options.
//!
//! While a site runs, the previous options are read from its foreman and its pool. When `muster
//! down` or `--pool none` removes the pool, they are saved in `STOPPED_FILE`.

use clap::ValueEnum as _;
use muster_proto::diagnostic::CommandError;

use super::batch_system::PoolChoice;
use super::daemon::Daemon;
use super::site_plan::{NO_POOL_FILE, SiteKind, SitePlan, has_custom_options};
use crate::options::offered_data::OfferedDataArgs;
use crate::options::pool_words::pool_arguments;
use crate::options::site_options::GivenOptions;
use crate::pool_site::Site;
use crate::private_file;
use crate::remote_site::SiteError;

/// Plans the site's foreman and pool. `choice` is the value of `--pool`, and `given` has the other
/// options on the command line. Omitted options keep their previous values.
pub fn plan(
    site: &Site,
    kind: SiteKind,
    mut choice: PoolChoice,
    given: &GivenOptions,
) -> Result<SitePlan, CommandError> {
    let (previous_system, arguments) = previous_options(site, kind, choice)?;
    let previous = GivenOptions::from_words(arguments);
    if choice == PoolChoice::Auto {
        // `--pool auto` keeps the previous choice, but options after `--` ask for a batch system.
        let is_pool_declined = kind == SiteKind::OfProject
            && site.state_dir.join(NO_POOL_FILE).exists()
            && kind.main_pool(site, choice)?.is_none();
        if is_pool_declined && !given.has_batch_options() {
            choice = PoolChoice::None;
        } else if previous_system != PoolChoice::Local || !given.has_batch_options() {
            choice = previous_system;
        }
    }
    let kept = if choice == previous_system {
        previous.clone()
    } else {
        previous.clone().moved_to(choice)
    };
    let options = given.clone().or(kept).parse().map_err(|error| usage_error(&error))?;
    let mut plan = SitePlan::new(&site.name, kind, choice, &options)?;
    if plan.pool().is_none() && given.has_pool_options() {
        let message = "the options describe a pool, but the site would get none: name its batch system, or `local`, with --pool";
        return Err(SiteError::Usage(message.to_owned()).into());
    }
    if let Some(pool) = plan.pool().filter(|_| previous_system != PoolChoice::Auto) {
        let current = GivenOptions::from_words(pool_arguments(pool, kind.default_overlay()));
        plan.option_changes = current.pool_changes_since(&previous);
    }
    Ok(plan)
}

/// Saves the options of a site whose pool is about to be removed.
pub fn remember(site: &Site, kind: SiteKind) -> Result<(), CommandError> {
    // An account that runs only a master has no site.
    if !site.state_dir.exists() {
        return Ok(());
    }
    let (system, mut arguments) = previous_options(site, kind, PoolChoice::Auto)?;
    if system == PoolChoice::Auto {
        // `--pool` cannot name this pool's system, so the next pool has another system.
        arguments = GivenOptions::from_words(arguments).moved_to(system).to_words();
    }
    Ok(private_file::write(&site.state_dir.join(STOPPED_FILE), &(system, arguments))?)
}

/// Deletes the saved options once the site runs again or is removed.
pub fn forget(site: &Site) -> Result<(), CommandError> {
    Ok(private_file::remove(&site.state_dir.join(STOPPED_FILE))?)
}

/// Returns the site's `--pool` value and its other options. If the site has several pools, the pool
/// that `choice` names is preferred.
fn previous_options(
    site: &Site,
    kind: SiteKind,
    choice: PoolChoice,
) -> Result<(PoolChoice, Vec<String>), CommandError> {
    let saved: Option<(PoolChoice, Vec<String>)> =
        private_file::read(&site.state_dir.join(STOPPED_FILE))?;
    let (mut system, saved_arguments) = saved.unwrap_or((PoolChoice::Auto, Vec::new()));
    let (mut data, mut pool_options): (Vec<String>, Vec<String>) =
        saved_arguments.into_iter().partition(|word| OfferedDataArgs::is_data_argument(word));
    let foreman = Daemon::foreman(site)?;
    if kind == SiteKind::OfProject && has_custom_options(&foreman, kind) {
        // `muster up` leaves this service alone.
        data.clear();
    } else if foreman.installed.is_some() {
        data = OfferedDataArgs::data_arguments_in(foreman.arguments());
    }
    if let Some(pool) = kind.main_pool(site, choice)?.or(kind.main_pool(site, PoolChoice::Auto)?) {
        system = PoolChoice::from_str(pool.system.name(), true).unwrap_or(PoolChoice::Auto);
        pool_options = pool_arguments(&pool, kind.default_overlay());
    }
    Ok((system, [data, pool_options].concat()))
}

/// Converts clap's complaint about the merged options into one sentence.
fn usage_error(error: &clap::Error) -> SiteError {
    let text = error.to_string();
    let lines = Vec::from_iter(text.lines().take_while(|line| !line.is_empty()).map(str::trim));
    SiteError::Usage(format!(
        "{}; omitted options keep their previous values, and an empty value (--OPTION=) unsets an option",
        lines.join(" ").trim_start_matches("error: ")
    ))
}

/// The file in the foreman's state directory that stores the options of a removed pool, and the data
/// options of a stopped site.
const STOPPED_FILE: &str = "stopped-options";
