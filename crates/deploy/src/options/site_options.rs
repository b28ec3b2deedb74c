//! The pool and data options that `muster up` and `muster site add` share.

use std::collections::BTreeMap;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use serde::{Deserialize, Serialize};

use super::offered_data::OfferedDataArgs;
use crate::options::pool::PoolOptions;

// No doc comment: clap would use it as the description of each command.
#[derive(Args, Debug)]
pub struct SiteOptions {
    #[command(flatten)]
    pub data: OfferedDataArgs,
    #[command(flatten)]
    pub pool: PoolOptions,
}

/// [`SiteOptions`] as the user typed them. Parsing is deferred because paths can only be checked on
/// the site's host. The arguments are grouped by option, for example `--cores=4` under the key
/// `--cores`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct GivenOptions {
    named: BTreeMap<String, Vec<String>>,
    /// The options for the batch system.
    batch: Vec<String>,
}

impl GivenOptions {
    /// Groups arguments by option name. Values must be written as `--name=value`.
    pub fn from_words(arguments: impl IntoIterator<Item = String>) -> GivenOptions {
        let mut arguments = arguments.into_iter();
        let mut given = GivenOptions::default();
        for argument in arguments.by_ref().take_while(|argument| argument != "--") {
            let option = argument.split('=').next().unwrap_or_default().to_owned();
            given.named.entry(option).or_default().push(argument);
        }
        given.batch.extend(arguments);
        given
    }

    /// Returns whether any option describes a pool.
    pub fn has_pool_options(&self) -> bool {
        !self.batch.is_empty()
            || self
                .named
                .values()
                .flatten()
                .any(|argument| !OfferedDataArgs::is_data_argument(argument))
    }

    /// Merges in the `previous` options, except those that `self` overrides or conflicts with.
    #[must_use]
    pub fn or(mut self, mut previous: GivenOptions) -> GivenOptions {
        let command = parser();
        // For example, a new `--memory` removes a previous `--no-memory`. clap may record a
        // conflict on only one of the two options, so check both directions.
        for first in command.get_arguments() {
            for second in command.get_arg_conflicts_with(first) {
                for (given, other) in [(first, second), (second, first)] {
                    if self.named.contains_key(&long_flag(given)) {
                        previous.named.remove(&long_flag(other));
                    }
                }
            }
        }
        previous.named.append(&mut self.named);
        if !self.batch.is_empty() {
            previous.batch = self.batch;
        }
        previous
    }

    /// Parses the options on this host.
    pub fn parse(&self) -> Result<SiteOptions, clap::Error> {
        let separator = "--".to_owned();
        let arguments = self.named.values().flatten().chain([&separator]).chain(&self.batch);
        SiteOptions::from_arg_matches(&parser().try_get_matches_from(arguments)?)
    }
}

impl Args for GivenOptions {
    fn augment_args(command: Command) -> Command {
        // Rename the pool's `--address`, because `site add` uses that name for the master's
        // address.
        let options = parser().mut_arg("address", |option| option.long("pool-address"));
        command.args(options.get_arguments().cloned().map(|option| {
            // These options take paths on the site's host, so do not validate them here.
            if ["data", "writable_data", "allow_read", "allow_write"]
                .contains(&option.get_id().as_str())
            {
                option.value_parser(clap::value_parser!(String))
            } else {
                option
            }
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        GivenOptions::augment_args(command)
    }
}

impl FromArgMatches for GivenOptions {
    fn from_arg_matches(matches: &ArgMatches) -> Result<GivenOptions, clap::Error> {
        let mut given = GivenOptions::default();
        for option in parser().get_arguments() {
            let id = option.get_id().as_str();
            let name = long_flag(option);
            if matches.value_source(id) != Some(ValueSource::CommandLine) {
                continue;
            }
            let values = matches
                .get_raw(id)
                .into_iter()
                .flatten()
                .map(|value| value.to_string_lossy().into_owned());
            if option.is_positional() {
                given.batch.extend(values);
            } else if option.get_action().takes_values() {
                given
                    .named
                    .insert(name.clone(), values.map(|value| format!("{name}={value}")).collect());
            } else {
                given.named.insert(name.clone(), vec![name]);
            }
        }
        Ok(given)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = GivenOptions::from_arg_matches(matches)?.or(self.clone());
        Ok(())
    }
}

/// Gives a command access to its site options as unparsed text. This type declares no arguments, so
/// the command must also declare [`SiteOptions`].
#[derive(Debug)]
pub struct AsGiven(pub GivenOptions);

impl Args for AsGiven {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

impl FromArgMatches for AsGiven {
    fn from_arg_matches(matches: &ArgMatches) -> Result<AsGiven, clap::Error> {
        GivenOptions::from_arg_matches(matches).map(AsGiven)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.update_from_arg_matches(matches)
    }
}

fn parser() -> Command {
    SiteOptions::augment_args(Command::new("muster site add").no_binary_name(true))
}

fn long_flag(option: &Arg) -> String {
    format!("--{}", option.get_long().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use muster_pool::systems::KubernetesSettings;
    use muster_pool::{BatchSystem, Definition, ProgramUrl};

    use super::*;
    use crate::options::overlay::OverlayName;
    use crate::options::pool_words::pool_arguments;

    fn options_from(line: &str) -> GivenOptions {
        GivenOptions::from_words(line.split_whitespace().map(str::to_owned))
    }

    fn define_pool(options: &GivenOptions) -> Definition {
        let pool =
            options.parse().unwrap().pool.definition("p", BatchSystem::Slurm, Path::new("/"));
        Definition { id: String::new(), ..pool.unwrap() }
    }

    #[test]
    fn every_option_of_a_pool_is_restored_from_its_definition() {
        let lines = [
            "--max-workers=8 --nodes=2 --min-workers=2 --backlog=3 --max-queue-time=90m --time-limit=1.5s \
             --idle-timeout=2d --cores=4 --memory=1500M --gpus=1 --feature=a --feature=b --resource=r=2 \
             --disk=3G --prolog=a --epilog=b --wrap=c --job-dir=/ --scratch=$S --address=h \
             --overlay=never --for=carol --hide=/a --confine --allow-read=/ --allow-write=/ -- -p x",
            "--no-memory --pin --hide-keys=never --max-task-nodes=4 --max-workers=10 -- -N 2",
            "",
        ];
        for line in lines {
            let pool = define_pool(&options_from(line));
            assert_eq!(
                define_pool(&GivenOptions::from_words(pool_arguments(&pool, OverlayName::Auto))),
                pool
            );
        }
        let covered = lines.concat() + &KUBERNETES_OPTIONS.concat();
        for option in PoolOptions::augment_args(Command::new("")).get_arguments().map(long_flag) {
            assert!(
                option == "--for-me" || covered.contains(&option),
                "no test line covers {option}"
            );
        }
    }

    const KUBERNETES_OPTIONS: [&str; 7] = [
        "--image=i",
        "--init-image=b",
        "--context=c",
        "--namespace=n",
        "--pod-template=spec: {}\n",
        "--program-url=http://h/muster",
        "--program-sha256=0000000000000000000000000000000000000000000000000000000000000000",
    ];

    #[test]
    fn every_option_of_a_kubernetes_pool_is_restored_from_its_definition() {
        let program = ProgramUrl { url: "http://h/muster".to_owned(), sha256: "0".repeat(64) };
        let settings = KubernetesSettings {
            image: "i".to_owned(),
            init_image: "b".to_owned(),
            context: Some("c".to_owned()),
            namespace: "n".to_owned(),
            program: Some(program),
            template: Some("spec: {}\n".to_owned()),
            pod: KubernetesSettings::default_pod(),
        };
        let pool = Definition::new("p", "0", BatchSystem::Kubernetes(Box::new(settings)));

        let arguments = pool_arguments(&pool, OverlayName::Auto);

        assert_eq!(arguments, KUBERNETES_OPTIONS);
        assert!(GivenOptions::from_words(arguments).parse().is_ok());
    }

    #[test]
    fn merge_keeps_previous_options_unless_overridden_or_conflicting() {
        let merged = options_from("--cores=2 --memory=1G")
            .or(options_from("--cores=8 --no-memory --gpus=1 -- -A bio"));
        assert_eq!(
            define_pool(&merged),
            define_pool(&options_from("--cores=2 --memory=1G --gpus=1 -- -A bio"))
        );
    }
}
