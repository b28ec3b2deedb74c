//! The developer commands of this workspace, such as `cargo xtask test` and `cargo xtask lint`.
//!
//! [`USAGE`] lists the commands, and `tests/README.md` describes them.
//!
//! This package has few dependencies, because it is compiled before everything else.

use std::process::ExitCode;

mod cargo;
mod clock;
mod compat;
mod costs;
mod failures;
mod fuzz;
mod guest;
mod lint;
mod python;
mod runner;
mod rust_tests;
mod skips;
mod soak;
mod steps;
mod suite;
mod test_build;
mod tidy;

const USAGE: &str = "\
usage: cargo xtask test            the quick tests, unoptimised
       cargo xtask test --slow     the slow tests, optimised; cargo doc and the book
       cargo xtask test CRATE [--slow]   the quick or the slow tests of one crate
       cargo xtask lint            rustfmt, tidy, ruff, mypy and Clippy
       cargo xtask tidy            the project's own rules for dependencies, sources and documents
       cargo xtask rust-tests [--optimised] ARGUMENT...   such as `-p muster-tests --test slow disk_full`
       cargo xtask pytest [--optimised] ARGUMENT...       such as `crates/capi/tests -k lua`
       cargo xtask integrations [PYTEST_OPTION...]   Snakemake, Toil, Parsl and others on Muster
       cargo xtask compat REVISION NAME   archives the state that a revision writes, for the tests
       cargo xtask guest           cgroup v2 and `muster service` under systemd, in an emulated Debian
       cargo xtask release [PROCESSOR...]   tested archives, wheels and checksums in target/dist
       cargo xtask fuzz [TARGET...] [--seconds N]
       cargo xtask soak [--seeds N] [--rounds N]
       cargo xtask soak year       a federation in which 400 days pass
       cargo xtask soak parallel   2 000 generated commands beside GNU parallel
       cargo xtask soak resume     500 sequences of runs, interruptions and edits
       cargo xtask soak nfs        home, state and outputs on NFS 3 and 4.2 with a quota; as root
       cargo xtask soak objects    200 tasks read and write an object store, while processes are killed
       cargo xtask soak campuses   a federation grows on separate networks, and its hosts fail; as root
       cargo xtask soak campaign [--seed N]   45 unattended minutes on three sites; as root
       cargo xtask soak folding    Folding@Work on Slurm and HTCondor, with faults; as root";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let result = match args.as_slice() {
        ["lint"] => lint::run(),
        ["tidy"] => tidy::run(),
        ["test", names @ ..] => suite::run(names),
        ["rust-tests", selection @ ..] => suite::run_rust_tests(selection),
        ["pytest", selection @ ..] if !selection.is_empty() => suite::run_pytest(selection),
        [runner::SUBCOMMAND, program, arguments @ ..] => runner::run_test(program, arguments),
        ["integrations", options @ ..] => suite::run_integrations(options),
        ["compat", revision, name] => compat::run(revision, name),
        ["guest"] => guest::run("guest"),
        ["soak", "nfs"] => guest::run("nfs"),
        ["soak", "year"] => soak::run_test(&soak::YEAR),
        ["soak", "parallel"] => soak::run_test(&soak::PARALLEL),
        ["soak", "objects"] => soak::run_test(&soak::OBJECTS),
        ["soak", "campuses"] => soak::run_test(&soak::CAMPUSES),
        ["soak", "resume"] => soak::run_models(),
        ["soak", "campaign", options @ ..] => soak::run_campaign(options),
        ["soak", "folding"] => soak::run_folding(),
        ["soak", options @ ..] => soak::run(options),
        ["fuzz", args @ ..] => fuzz::run(args),
        ["release" | "package", processors @ ..] => python::release(processors),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match result {
        Ok(code) => code,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Parses `--name value` options with positive integer values. `defaults` lists the option names with
/// their default values. The values are returned in the same order.
fn parse_numeric_options<const N: usize>(
    options: &[&str],
    defaults: [(&str, u64); N],
) -> anyhow::Result<[u64; N]> {
    let mut values = defaults.map(|(_, default)| default);
    for pair in options.chunks(2) {
        let index = defaults.iter().position(|(name, _)| *name == pair[0]);
        match (index, pair.get(1).map(|value| value.parse())) {
            (Some(index), Some(Ok(value))) if value > 0 => values[index] = value,
            (Some(_), _) => anyhow::bail!("{} wants a whole number above zero\n{USAGE}", pair[0]),
            (None, _) => anyhow::bail!("{} is not an option here\n{USAGE}", pair[0]),
        }
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use super::parse_numeric_options;

    #[test]
    fn option_overrides_only_its_own_default() {
        let values =
            parse_numeric_options(&["--rounds", "3"], [("--seeds", 5000), ("--rounds", 20)])
                .unwrap();
        assert_eq!(values, [5000, 3]);
    }

    #[test]
    fn invalid_options_are_rejected() {
        for invalid_options in
            [&["--rounds"][..], &["--rounds", "0"], &["--rounds", "few"], &["--sleep", "3"]]
        {
            assert!(
                parse_numeric_options(invalid_options, [("--rounds", 20)]).is_err(),
                "{invalid_options:?} was accepted"
            );
        }
    }
}
