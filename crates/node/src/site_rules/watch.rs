//! Keeps a foreman informed of the rules of its site.

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use muster_proto::diagnostic::{CommandError, Diagnostic};
use tokio::sync::watch;

use super::{RulesFile, StopOrder, Weight};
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
    let (sender, rules) = watch::channel(first.now(StopOrder::read(&state_dir).as_ref()));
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
            sender.send_replace(known.now(StopOrder::read(&state_dir).as_ref()));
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
