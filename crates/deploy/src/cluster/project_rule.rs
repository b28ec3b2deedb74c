//! Keeps other projects away from a site's allocation and data until its operator admits them.

use std::{fs, io};

use muster_frontend::FileError;
use muster_node::site_rules::{RulesFile, rules_path};
use muster_pool::{BatchSystem, Definition};
use muster_proto::diagnostic::CommandError;

use crate::foreman_dir::NoSite;
use crate::pool_site::Site;
use crate::private_file;
use crate::step::Step;

/// Returns whether the jobs of a pool have options that may name an account or an allocation.
pub fn has_batch_options(pool: &Definition) -> bool {
    !pool.options.is_empty()
        || matches!(pool.system, BatchSystem::Command { .. })
        || pool.system == BatchSystem::Slurm && pool.environment.contains_key("SBATCH_ACCOUNT")
}

/// Adds a `projects` rule for one project, unless the site has such a rule.
pub fn restrict(site: &Site, project: &str) -> Result<(), CommandError> {
    if rule(site)?.is_some() {
        return Ok(());
    }
    let path = rules_path(&site.state_dir);
    let others = match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        read => read,
    };
    // The rule goes first, because the file may end with a TOML table.
    let line = format!("projects = \"{}\"\n", project.replace('.', "[.]"));
    let written = others.and_then(|others| {
        private_file::write_text(&path, &(line + others.trim_start_matches('\u{feff}')))
    });
    Ok(written.map_err(|source| FileError::new(&path, source))?)
}

/// Says which projects the site serves, unless it serves all.
pub fn describe(site: &Site) -> Result<Vec<Step>, CommandError> {
    let rule = rule(site)?.filter(|rule| rule != ".*");
    let rules = rules_path(&site.state_dir).display().to_string();
    Ok(Vec::from_iter(rule.map(|pattern| {
        Step::ProjectsRestricted { pattern, rules }
    })))
}

fn rule(site: &Site) -> Result<Option<String>, NoSite> {
    Ok(RulesFile::read(&site.state_dir)
        .map_err(NoSite::Rules)?
        .projects)
}
