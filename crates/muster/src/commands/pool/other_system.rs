//! The options of `muster pool add command`.

use clap::Args;
use muster_pool::ListedState;
use muster_pool::systems::CommandSettings;

use super::PoolError;

/// Options for a pool on a batch system that Muster does not know.
#[derive(Args, Debug)]
#[command(next_help_heading = "Other batch systems (`command`)")]
pub struct CommandArgs {
    /// The command that submits {script} and prints the job's number
    #[arg(long, value_name = "COMMAND", requires_all = ["list", "cancel"])]
    submit: Option<String>,
    /// The command that lists jobs, one name or number per line
    #[arg(long, value_name = "COMMAND")]
    list: Option<String>,
    /// The command that cancels job {id}
    #[arg(long, value_name = "COMMAND")]
    cancel: Option<String>,
    /// The command that prints the output of job {id} [default: read the file {output}]
    #[arg(long, value_name = "COMMAND")]
    logs: Option<String>,
    /// Words of the listing that mean waiting, running, stuck or ended, as in PEND=waiting,RUN=running
    #[arg(long = "state", value_name = "WORD=STATE", value_delimiter = ',', value_parser = parse_state)]
    states: Vec<(String, ListedState)>,
    /// Put all files of a job in one {directory}, which --submit may copy to a node that shares no
    /// disk with this host
    #[arg(long)]
    relocatable: bool,
}

impl CommandArgs {
    /// Returns whether any option was given beyond the three commands that every pool needs.
    pub fn has_extras(&self) -> bool {
        self.logs.is_some() || !self.states.is_empty() || self.relocatable
    }

    pub fn settings(&self) -> Result<CommandSettings, PoolError> {
        let require = |option: &Option<String>| {
            let message = "a pool for another batch system needs --submit, --list and --cancel";
            option.clone().ok_or_else(|| PoolError::BadOption(message.to_owned()))
        };
        Ok(CommandSettings {
            submit: require(&self.submit)?,
            list: require(&self.list)?,
            cancel: require(&self.cancel)?,
            logs: self.logs.clone(),
            states: self.states.iter().cloned().collect(),
            is_relocatable: self.relocatable,
        })
    }
}

fn parse_state(text: &str) -> Result<(String, ListedState), &'static str> {
    let expected = "expected WORD=waiting, WORD=running, WORD=stuck or WORD=ended";
    let (word, state) = text.split_once('=').ok_or(expected)?;
    let state = match state {
        _ if word.is_empty() || word.contains(char::is_whitespace) => return Err(expected),
        "waiting" => ListedState::Waiting,
        "running" => ListedState::Running,
        "stuck" => ListedState::Stuck,
        "ended" => ListedState::Ended,
        _ => return Err(expected),
    };
    Ok((word.to_owned(), state))
}
