//! Remembers the options of a site that joined by invitation and has no master of its own.
//!
//! `muster site add` and `muster up` reuse the previous value of any omitted option, even after
//! `muster down` has removed the site's foreman and pool. While the site runs, the previous values
//! are read from its foreman and pool. While it is stopped, they are kept in `STOPPED_FILE`.

use clap::ValueEnum as _;
use muster_proto::diagnostic::CommandError;

use super::batch_system::PoolChoice;
use super::daemon::Daemon;
use super::site_plan::{SiteKind, SitePlan};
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
    mut choice: PoolChoice,
    given: &GivenOptions,
) -> Result<SitePlan, CommandError> {
    let saved: Option<(PoolChoice, Vec<String>)> =
        private_file::read(&site.state_dir.join(STOPPED_FILE))?;
    let (previous_system, mut arguments) =
        saved.map_or_else(|| current_options(site, choice), Ok)?;
    // `--pool auto` keeps the previous batch system, unless the pool was local and the user now
    // passes options for a batch system.
    if choice == PoolChoice::Auto
        && (previous_system != PoolChoice::Local
            || !given.parse().is_ok_and(|options| options.pool.has_batch_options()))
    {
        choice = previous_system;
    } else if ![PoolChoice::Auto, previous_system].contains(&choice) {
        // The user chose another batch system. Discard the old pool's options, and keep only the
        // data options such as `--data`.
        arguments.retain(|argument| OfferedDataArgs::is_data_argument(argument));
    }
    let kind = SiteKind::Joined;
    let previous = GivenOptions::from_words(arguments);
    let options = given.clone().or(previous).parse().map_err(|error| {
        let message = error.to_string();
        SiteError::Usage(
            message.lines().next().unwrap_or_default().trim_start_matches("error: ").to_owned(),
        )
    })?;
    let plan = SitePlan::new(&site.name, kind, choice, &options)?;
    if plan.pool().is_none() && given.has_pool_options() {
        let message = "the options describe a pool, but the site would get none: name its batch system, or `local`, with --pool";
        return Err(SiteError::Usage(message.to_owned()).into());
    }
    Ok(plan)
}

/// Saves the options of a site that `muster down` is about to stop.
pub fn remember(site: &Site) -> Result<(), CommandError> {
    let path = site.state_dir.join(STOPPED_FILE);
    if !path.exists() {
        private_file::write(&path, &current_options(site, PoolChoice::Auto)?)?;
    }
    Ok(())
}

/// Deletes the saved options once the site runs again or is removed.
pub fn forget(site: &Site) -> Result<(), CommandError> {
    Ok(private_file::remove(&site.state_dir.join(STOPPED_FILE))?)
}

/// Reconstructs the site's `--pool` value and other options from its foreman and pool.
fn current_options(
    site: &Site,
    choice: PoolChoice,
) -> Result<(PoolChoice, Vec<String>), CommandError> {
    let kind = SiteKind::Joined;
    let mut arguments = OfferedDataArgs::data_arguments_in(Daemon::foreman(site)?.arguments());
    let pool = kind.main_pool(site, choice)?;
    arguments.extend(
        // Turn the pool's definition back into command-line options.
        pool.iter().flat_map(|pool| pool_arguments(pool, kind.default_overlay())),
    );
    let system = pool.and_then(|pool| PoolChoice::from_str(pool.system.name(), true).ok());
    Ok((system.unwrap_or(PoolChoice::Auto), arguments))
}

/// The file in the foreman's state directory that stores a stopped site's options.
const STOPPED_FILE: &str = "stopped-options";
