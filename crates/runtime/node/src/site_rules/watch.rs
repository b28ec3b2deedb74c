//! Reloads a site's rules from the foreman's state directory while the foreman runs.

use std::path::PathBuf;

use muster_host::runtime::housekeeping;
use muster_host::runtime::stalls::Disk;
use muster_host::tasks::Tasks;
use muster_proto::diagnostic::{CommandError, Diagnostic};
use tokio::sync::watch;

use super::{RulesFile, StopOrder, Weight, drains};
use crate::daemon::ForemanRules;

/// Watches the rules file and the drain orders, and keeps their last valid contents.
#[derive(Clone, Debug)]
pub struct RulesWatch {
    state_dir: PathBuf,
    command_line_weights: Vec<(String, Weight)>,
    file: RulesFile,
    /// The error from the last read of the rules file, if it failed.
    error: Option<String>,
    current: ForemanRules,
}

impl RulesWatch {
    /// Reads the rules, and adds `weights`: the masters' relative shares of the site, as given on
    /// the command line.
    ///
    /// # Errors
    /// Fails if a file cannot be read or is invalid.
    pub fn open(
        state_dir: PathBuf,
        weights: Vec<(String, Weight)>,
    ) -> Result<RulesWatch, CommandError> {
        let file = RulesFile::read(&state_dir).map_err(BadRules)?;
        drains::read(&state_dir)
            .map_err(|error| BadRules(format!("the drains in {}: {error}", state_dir.display())))?;
        let mut watch = RulesWatch {
            state_dir,
            command_line_weights: weights,
            file,
            error: None,
            current: ForemanRules::default(),
        };
        watch.update();
        Ok(watch)
    }

    /// Reads the files every two seconds, and publishes each change.
    pub(crate) fn follow(mut self, tasks: &mut Tasks) -> watch::Receiver<ForemanRules> {
        let (sender, rules) = watch::channel(self.current.clone());
        let disk = Disk::of(&self.state_dir);
        let poll = move || {
            match RulesFile::read(&self.state_dir) {
                Ok(file) => (self.file, self.error) = (file, None),
                Err(error) if Some(&error) != self.error.as_ref() => {
                    tracing::warn!(%error, "cannot read the site's rules; keeping the previous rules");
                    self.error = Some(error);
                }
                Err(_) => {}
            }
            if self.update() {
                sender.send_replace(self.current.clone());
            }
            housekeeping::INTERVAL
        };
        tasks.spawn("rule files", housekeeping::repeat(disk, poll));
        rules
    }

    /// Recomputes the rules that apply now, and returns whether they have changed.
    fn update(&mut self) -> bool {
        self.file.weights.extend(self.command_line_weights.iter().cloned());
        let mut rules = self.file.current_rules(StopOrder::read(&self.state_dir).as_ref());
        rules.site.drains =
            drains::read(&self.state_dir).unwrap_or_else(|_| self.current.site.drains.clone());
        rules.site.is_outdated = self.error.is_some();
        let previous = std::mem::replace(&mut self.current, rules);
        previous.site != self.current.site
            || previous.projects.for_tasks() != self.current.projects.for_tasks()
    }
}

/// The site's rules file is unreadable or invalid.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct BadRules(String);

impl Diagnostic for BadRules {
    fn code(&self) -> &'static str {
        "MU0101"
    }
}
