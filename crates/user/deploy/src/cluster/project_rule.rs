//! Restricts a site to one project, through the `projects` rule in the site's rules file. This
//! stops other projects from using the site's compute allocation and data until the operator allows
//! them.

use std::io;

use muster_node::site_rules::{RulesFile, rules_path};
use muster_plan::arguments::read_text;
use muster_pool::{BatchSystem, Definition};
use muster_proto::diagnostic::CommandError;
use muster_session::FileError;

use crate::foreman_dir::NoSite;
use crate::pool_site::Site;
use crate::private_file;
use crate::step::Step;

/// Returns whether a pool's batch jobs have options that might charge an account or allocation.
pub fn has_batch_options(pool: &Definition) -> bool {
    !pool.options.is_empty()
        || matches!(pool.system, BatchSystem::Command(_) | BatchSystem::Kubernetes(_))
        || pool.system == BatchSystem::Slurm && pool.environment.contains_key("SBATCH_ACCOUNT")
}

/// Adds a `projects` rule that allows only `project`. An existing `projects` rule is left
/// unchanged.
pub fn restrict(site: &Site, project: &str) -> Result<(), CommandError> {
    if read_projects_rule(site)?.is_some() {
        return Ok(());
    }
    let path = rules_path(&site.state_dir);
    let existing_rules = match read_text(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        result => result,
    };
    // The rule is a regular expression, so escape dots. Put it first, because a line appended to
    // the file could end up inside a TOML table.
    let line = format!("projects = \"{}\"\n", project.replace('.', "[.]"));
    let write_result = existing_rules
        .and_then(|existing_rules| private_file::write_text(&path, &(line + &existing_rules)));
    Ok(write_result.map_err(|source| FileError::new(&path, source))?)
}

/// Returns a line for the command's report that says which projects the site serves, or nothing if
/// it serves all projects.
pub fn describe(site: &Site) -> Result<Vec<Step>, CommandError> {
    let rule = read_projects_rule(site)?.filter(|rule| rule != ".*");
    let rules = rules_path(&site.state_dir).display().to_string();
    Ok(Vec::from_iter(rule.map(|pattern| Step::ProjectsRestricted { pattern, rules })))
}

fn read_projects_rule(site: &Site) -> Result<Option<String>, NoSite> {
    Ok(RulesFile::read(&site.state_dir).map_err(NoSite::Rules)?.projects)
}
