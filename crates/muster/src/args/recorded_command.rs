//! What `muster retry` needs of a recorded `muster run` or `muster submit`.

use std::any::TypeId;
use std::cell::RefCell;
use std::collections::HashMap;
use std::io;

use muster_plan::ensemble::EnsembleSpec;
use muster_plan::in_place::DirectoryMarker;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::os_text::local_path;
use muster_session::FileError;
use muster_session::run::RunPlan;
use muster_study::records::run_record::RunStart;

use super::ReceiveArgs;

/// The options of a command that submits a step.
pub trait RecordedCommand {
    /// Describes the tasks. Also returns the marker of the directory, if they run in place.
    fn to_spec(&self) -> Result<(Option<DirectoryMarker>, EnsembleSpec), CommandError>;
    /// Plans the tasks of `spec` for the run that `start` begins.
    fn to_plan(&self, spec: &EnsembleSpec, start: RunStart) -> Result<RunPlan, CommandError>;
    /// Makes the master apply `--max-fails` to the tasks of `plan`.
    fn limit_failures(&self, plan: &mut RunPlan);
    /// Returns whether the command is a `muster run`, which can [`execute`](Self::execute) a plan.
    fn is_run(&self) -> bool {
        false
    }
    /// Runs the tasks, and waits for them.
    fn execute(&self, _plan: RunPlan) -> Result<ExitCode, CommandError> {
        unreachable!("only `muster run` executes plans")
    }
    /// Returns the options of `muster submit --wait`.
    fn receive_args(&self) -> Option<&ReceiveArgs> {
        None
    }
}

/// A function that parses recorded arguments.
pub type ParseRecorded = fn(&[String]) -> Result<Box<dyn RecordedCommand>, FileError>;

/// Parses recorded arguments as the options `T`.
///
/// # Errors
/// Fails if this release refuses the arguments.
pub fn parse_recorded<T: clap::Args + RecordedCommand + 'static>(
    arguments: &[String],
) -> Result<Box<dyn RecordedCommand>, FileError> {
    thread_local! {
        /// Building a parser takes longer than everything else that a small step needs.
        static PARSERS: RefCell<HashMap<TypeId, clap::Command>> = RefCell::default();
    }
    let matches = PARSERS.with_borrow_mut(|parsers| {
        let build = || T::augment_args(clap::Command::new("muster").no_binary_name(true));
        let parser = parsers.entry(TypeId::of::<T>()).or_insert_with(build);
        parser.try_get_matches_from_mut(arguments.iter().map(local_path))
    });
    match matches.and_then(|mut matches| T::from_arg_matches_mut(&mut matches)) {
        Ok(args) => Ok(Box::new(args)),
        Err(error) => Err(FileError::new("the recorded arguments", io::Error::other(error))),
    }
}
