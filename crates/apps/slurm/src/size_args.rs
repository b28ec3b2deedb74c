//! Adds Slurm's resource options, such as `--mem` and `--gpus`, to the emulated `sbatch` and
//! `srun`. The options are defined in `SlurmSize`, because worker pools parse them too.

use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Args, Command, Error, FromArgMatches};
use muster_pool::systems::SlurmSize;

#[derive(Debug, Default)]
pub struct SizeArgs(pub SlurmSize);

impl Args for SizeArgs {
    fn augment_args(command: Command) -> Command {
        command.args(SlurmSize::OPTIONS.map(|option| {
            let name = option.names[0];
            let check = move |text: &str| {
                (option.set)(&mut SlurmSize::default(), text).map(|()| text.to_owned())
            };
            let argument = Arg::new(name)
                .long(name)
                .aliases(&option.names[1..])
                .short(option.short)
                .value_name("VALUE")
                .help(option.help)
                .value_parser(check);
            match name {
                "mem" => argument.overrides_with("mem-per-cpu"),
                "gpus" => argument.overrides_with("gpus-per-node"),
                _ => argument,
            }
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for SizeArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let mut size = SizeArgs::default();
        size.update_from_arg_matches(matches)?;
        Ok(size)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        let invalid = |message| Error::raw(ErrorKind::ValueValidation, message);
        for option in SlurmSize::OPTIONS {
            if let Some(text) = matches.get_one::<String>(option.names[0]) {
                (option.set)(&mut self.0, text).map_err(invalid)?;
            }
        }
        if self.0.has_other_gres() {
            return Err(invalid("--gres: gpu is the only generic resource that Muster supports"));
        }
        Ok(())
    }
}
