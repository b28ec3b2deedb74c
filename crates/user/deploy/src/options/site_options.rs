//! The pool and data options that `muster up` and `muster site add` share.

use std::collections::BTreeMap;
use std::ffi::OsStr;

use clap::builder::{PossibleValue, Resettable, TypedValueParser};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use serde::{Deserialize, Serialize};

use super::kubernetes::KubernetesOptions;
use super::offered_data::OfferedDataArgs;
use super::program::ProgramOptions;
use crate::cluster::batch_system::PoolChoice;
use crate::options::pool::PoolOptions;
use crate::step::Step;

// No doc comment: clap would use it as the description of each command.
#[derive(Args, Debug)]
pub struct SiteOptions {
    #[command(flatten)]
    pub data: OfferedDataArgs,
    #[command(flatten)]
    pub pool: PoolOptions,
}

/// [`SiteOptions`] as the user typed them. Parsing is deferred because the site's previous options
/// are added first, and because paths can only be checked on the site's host. The arguments are
/// grouped by option, for example `--cores=4` under the key `--cores`.
///
/// The user unsets an option with an empty value, or a flag with `=no`. The option then has a key
/// without arguments.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct GivenOptions {
    named: BTreeMap<String, Vec<String>>,
    /// The options for the batch system. One empty argument unsets them.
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

    /// Returns the arguments in the form that [`GivenOptions::from_words`] reads.
    pub fn to_words(&self) -> Vec<String> {
        let mut words = Vec::from_iter(self.named.values().flatten().cloned());
        words.extend(self.batch_words());
        words
    }

    /// Returns whether there are options for the batch system.
    pub fn has_batch_options(&self) -> bool {
        !self.batch.is_empty() && self.batch != [""]
    }

    /// Returns whether any option describes a pool.
    pub fn has_pool_options(&self) -> bool {
        self.has_batch_options()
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
                    if self.named.get(&long_flag(given)).is_some_and(|words| !words.is_empty()) {
                        previous.named.remove(&long_flag(other));
                    }
                }
            }
        }
        for (option, derived) in DERIVED_OPTIONS {
            if self.named.contains_key(option) {
                previous.named.remove(derived);
            }
        }
        previous.named.append(&mut self.named);
        if !self.batch.is_empty() {
            previous.batch = self.batch;
        }
        previous
    }

    /// Removes the options that do not apply once the pool has moved to another `system`. All other
    /// options stay, so a new kind of protection is kept without being listed here.
    #[must_use]
    pub fn moved_to(mut self, system: PoolChoice) -> GivenOptions {
        self.batch.clear();
        let specific =
            ProgramOptions::augment_args(KubernetesOptions::augment_args(Command::new("")));
        for option in specific.get_arguments() {
            self.named.remove(&long_flag(option));
        }
        if system.system().is_none_or(|system| system.node_variable().is_none()) {
            self.named.remove("--nodes");
        }
        if system == PoolChoice::Local {
            self.named.retain(|option, _| !CLUSTER_SIZES.contains(&option.as_str()));
        } else if system == PoolChoice::None {
            self.named.retain(|_, words| {
                words.iter().all(|word| OfferedDataArgs::is_data_argument(word))
            });
        }
        self
    }

    /// Returns how the pool options differ from the `previous` options, if they do.
    pub fn pool_changes_since(&self, previous: &GivenOptions) -> Option<Step> {
        let added = self.pool_words_missing_from(previous);
        let removed = previous.pool_words_missing_from(self);
        (!added.is_empty() || !removed.is_empty())
            .then_some(Step::OptionsChanged { added, removed })
    }

    /// Parses the options on this host.
    pub fn parse(&self) -> Result<SiteOptions, clap::Error> {
        SiteOptions::from_arg_matches(&parser().try_get_matches_from(self.to_words())?)
    }

    fn pool_words_missing_from(&self, other: &GivenOptions) -> Vec<String> {
        let mut words = Vec::from_iter(self.named.values().flatten().cloned());
        words.retain(|word| {
            !OfferedDataArgs::is_data_argument(word)
                && !other.named.values().any(|others| others.contains(word))
        });
        if self.batch != other.batch {
            words.extend(self.batch_words());
        }
        words
    }

    fn batch_words(&self) -> Vec<String> {
        if self.has_batch_options() {
            [&["--".to_owned()], &self.batch[..]].concat()
        } else {
            Vec::new()
        }
    }
}

impl Args for GivenOptions {
    fn augment_args(command: Command) -> Command {
        command.args(parser().get_arguments().cloned().map(|option| {
            // The relations between options are checked once the previous options have been added.
            let option = option.requires(Resettable::Reset).conflicts_with(Resettable::Reset);
            if !option.get_action().takes_values() {
                option
                    .action(ArgAction::Set)
                    .num_args(0..=1)
                    .require_equals(true)
                    .value_name("yes|no")
                    .value_parser(["yes", "no", ""])
                    .hide_possible_values(true)
                    .default_missing_value("yes")
            } else if option.is_positional() || PATH_OPTIONS.contains(&option.get_id().as_str()) {
                option.value_parser(clap::value_parser!(String))
            } else {
                option.clone().value_parser(ValueOrEmpty(option))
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
            let mut values = matches
                .get_raw(id)
                .into_iter()
                .flatten()
                .map(|value| value.to_string_lossy().into_owned());
            if option.is_positional() {
                given.batch.extend(values);
            } else if option.get_action().takes_values() {
                let values = values.filter(|value| !value.is_empty());
                let words = values.map(|value| format!("{name}={value}")).collect();
                given.named.insert(name, words);
            } else {
                let words = values.any(|value| value == "yes").then(|| name.clone());
                given.named.insert(name, Vec::from_iter(words));
            }
        }
        Ok(given)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = GivenOptions::from_arg_matches(matches)?.or(self.clone());
        Ok(())
    }
}

/// Accepts the values that an option accepts, and also the empty value that unsets the option.
#[derive(Clone)]
struct ValueOrEmpty(Arg);

impl TypedValueParser for ValueOrEmpty {
    type Value = ();

    fn parse_ref(
        &self,
        _: &Command,
        given: Option<&Arg>,
        value: &OsStr,
    ) -> Result<(), clap::Error> {
        if value.is_empty() {
            return Ok(());
        }
        // clap runs an option's value parser only as part of a command. The command that the user
        // typed may have renamed the option.
        let option =
            given.unwrap_or(&self.0).clone().value_parser(self.0.get_value_parser().clone());
        let argument = [long_flag(&option).as_ref(), value].join(OsStr::new("="));
        Command::new("muster")
            .no_binary_name(true)
            .arg(option)
            .try_get_matches_from([argument])
            .map(drop)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        self.0.get_value_parser().possible_values()
    }
}

fn parser() -> Command {
    SiteOptions::augment_args(Command::new("muster").no_binary_name(true))
}

fn long_flag(option: &Arg) -> String {
    format!("--{}", option.get_long().unwrap_or_default())
}

/// The IDs of the options that take paths on the site's host, which cannot be checked elsewhere.
const PATH_OPTIONS: [&str; 4] = ["data", "writable_data", "allow_read", "allow_write"];
/// Pairs of an option and another option that a pool derives from it and stores.
const DERIVED_OPTIONS: [(&str, &str); 2] =
    [("--for-me", "--for"), ("--program-url", "--program-sha256")];
/// The options whose values for a cluster would overload the host of a local pool.
const CLUSTER_SIZES: [&str; 6] =
    ["--min-workers", "--max-workers", "--cores", "--memory", "--gpus", "--disk"];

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
             --overlay=never --for=carol --trust=dave --hide=/a --confine --allow-read=/ --allow-write=/ -- -p x",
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
            pod: muster_pool::systems::default_pod(),
        };
        let pool = Definition::new("p", "0", BatchSystem::Kubernetes(Box::new(settings)));

        let arguments = pool_arguments(&pool, OverlayName::Auto);

        assert_eq!(arguments, KUBERNETES_OPTIONS);
        assert!(GivenOptions::from_words(arguments).parse().is_ok());
    }

    #[test]
    fn every_option_can_be_unset() {
        let command = GivenOptions::augment_args(Command::new("up"));
        for option in parser().get_arguments().filter(|option| !option.is_positional()) {
            let name = long_flag(option);
            let matches = command.clone().get_matches_from(["up", &format!("{name}="), "--", ""]);
            let given = GivenOptions::from_arg_matches(&matches).unwrap();

            let merged = given.or(options_from(&format!("{name}=1 -- -A bio")));

            assert!(merged.to_words().is_empty(), "{name}");
        }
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
