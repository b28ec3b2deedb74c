//! Runs the command `true` at a site, to test the site or to load input files into its cache.

use std::env;
use std::process::Command;

use muster_proto::diagnostic::CommandError;
use muster_session::FileError;

use crate::args::MasterAddressArgs;

/// Runs `true` as a task at `site`. The inner result is the worker's name, or the reason why the
/// task did not run there.
pub fn probe_site(
    site: &str,
    inputs: &[String],
    master: &MasterAddressArgs,
) -> Result<Result<String, String>, CommandError> {
    let to_file_error = |source| FileError::new("muster submit", source);
    let mut submit = Command::new(env::current_exe().map_err(to_file_error)?);
    submit.arg("submit").args(master.location().to_arguments()?);
    submit.args(["--algorithm", "hosts", "--prefer", site, "--wait", "--timeout", TIMEOUT]);
    submit.args(inputs.iter().map(|input| format!("--input={input}")));
    let output = submit.args(["--json", "--", "true"]).output().map_err(to_file_error)?;
    let text = String::from_utf8_lossy(&output.stdout);
    let outcome = text.lines().last().and_then(|line| serde_json::from_str(line).ok());
    let outcome: serde_json::Value = outcome.unwrap_or_default();
    let field = |name: &str| outcome[name].as_str().unwrap_or_default().to_owned();
    Ok(match (output.status.success(), field("site") == site) {
        (true, true) => Ok(field("worker")),
        // `--prefer` is not binding, and another site has run the task.
        (true, false) => Err("the site has no free worker".to_owned()),
        (false, _) => {
            let text = String::from_utf8_lossy(&output.stderr);
            Err(match text.lines().last() {
                Some(line) => line.trim_start_matches("muster: ").to_owned(),
                None => "no worker there has run the task in time".to_owned(),
            })
        }
    })
}

/// How long a site has to run the task.
const TIMEOUT: &str = "10m";
