//! Keeps a foreman informed of the rules of its site.

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use muster_proto::diagnostic::{CommandError, Diagnostic};
use tokio::sync::watch;

use super::{RulesFile, StopOrder, Weight, drains};
use crate::daemon::ForemanRules;

/// Reads the rules of the site every second. The first reading must succeed; later, the last valid ones apply.
pub fn follow_rules(
    state_dir: PathBuf,
    weights: Vec<(String, Weight)>,
) -> Result<watch::Receiver<ForemanRules>, CommandError> {
    let read = move |dir: &PathBuf| {
        let mut rules = RulesFile::read(dir)?;
        rules.weights.extend(weights.iter().cloned());
        Ok(rules)
    };
    let first = read(&state_dir).map_err(BadRules)?;
    let mut known_drains = drains::read(&state_dir)
        .map_err(|error| BadRules(format!("the drains in {}: {error}", state_dir.display())))?;
    let mut present = move |known: &RulesFile, dir: &PathBuf| {
        if let Ok(read) = drains::read(dir) {
            known_drains = read;
        }
        let mut rules = known.now(StopOrder::read(dir).as_ref());
        rules.site.drains.clone_from(&known_drains);
        rules
    };
    let (sender, rules) = watch::channel(present(&first, &state_dir));
    thread::spawn(move || {
        let mut last_error = String::new();
        let mut known = first;
        while !sender.is_closed() {
            thread::park_timeout(RULES_INTERVAL);
            match read(&state_dir) {
                Ok(rules) => known = rules,
                Err(error) if error != last_error => {
                    tracing::warn!(%error, "cannot read the site's rules; keeping the previous rules");
                    last_error = error;
                }
                Err(_) => {}
            }
            sender.send_replace(present(&known, &state_dir));
        }
    });
    Ok(rules)
}

/// The file with the rules of the site cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct BadRules(String);

impl Diagnostic for BadRules {
    fn code(&self) -> &'static str {
        "MU0101"
    }
}

/// The interval at which the rules of the site are read.
const RULES_INTERVAL: Duration = Duration::from_secs(1);
