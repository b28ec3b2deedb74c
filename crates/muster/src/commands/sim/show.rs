//! `muster sim show`: prints a scenario that ships with Muster.

use clap::Args;
use muster_experiments::shipped_scenario;
use muster_proto::diagnostic::{CommandError, ExitCode};

use crate::output::print;

/// Print a scenario as TOML, as a starting point for your own scenario
#[derive(Args, Debug)]
pub struct ShowArgs {
    /// Name of the scenario
    name: String,
}

pub fn show(args: &ShowArgs) -> Result<ExitCode, CommandError> {
    print(shipped_scenario(&args.name)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_name_is_a_usage_error() {
        let name = "milion".to_owned();
        let error = show(&ShowArgs { name }).expect_err("the misspelled name is rejected");
        assert_eq!((error.code(), error.exit_code()), ("MU0601", ExitCode::Usage));
    }
}
