//! The options of `muster makeflow`, which match the original Makeflow.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use muster_plan::arguments::Shell;
use muster_proto::text::shell::quote_line;
use muster_workflow::engine::Unsupported;
use muster_workflow::engine::makeflow::{CleanWhat, Language, MakeflowOptions, default_log};
use muster_workflow::makeflow::Collection;

use super::other_options::OtherOptions;
use crate::args::{DebugArgs, PlaceArgs};

/// Run a Makeflow workflow locally or on workers; repeat the command to resume after an
/// interruption
#[derive(Args, Debug)]
#[command(version, disable_version_flag = true)]
pub struct MakeflowArgs {
    /// The workflow: rules as in a Makefile, JSON, or JX [default: Makeflow]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    pub language: LanguageArgs,
    #[command(flatten)]
    pub place: PlaceArgs,
    /// Retry failed rules up to this many times
    #[arg(short = 'r', long = "retry-count", value_name = "N", default_value_t = 0)]
    retry_count: u16,
    /// Retry failed rules up to 5 times
    #[arg(short = 'R', long)]
    retry: bool,
    /// Remove the log and the files created by rules: all, outputs or intermediates
    #[arg(long, value_name = "WHAT", num_args = 0..=1, require_equals = true, default_missing_value = "all")]
    pub clean: Option<CleanArg>,
    /// Whether to delete intermediate files: `ref_cnt` deletes a file when no remaining rule needs
    /// it, and `none` keeps all files. `on_demand` and `all` mean the same as `ref_cnt`
    #[arg(short = 'g', long, value_name = "TYPE", value_parser = ["none", "ref_cnt", "on_demand", "all"])]
    pub gc: Option<String>,
    /// With --gc, wait until N intermediate files are no longer needed, and then delete them
    #[arg(short = 'G', long, value_name = "N")]
    pub gc_count: Option<u32>,
    /// Maximum bytes that the workflow's files may occupy at once; declare file sizes with
    /// `.SIZE FILE BYTES`
    #[arg(long, value_name = "BYTES")]
    storage_limit: Option<u64>,
    /// 0 or 1 enforces --storage-limit; 3 ignores it
    #[arg(long, value_name = "N", default_value_t = 0, hide = true)]
    storage_type: u8,
    /// Log file [default: FILE.makeflowlog]
    #[arg(short = 'l', long = "makeflow-log", value_name = "FILE")]
    pub log: Option<PathBuf>,
    /// Change to this directory first
    #[arg(short = 'X', long, value_name = "DIR")]
    pub change_directory: Option<PathBuf>,
    /// Run each rule in a separate directory that contains its input files
    #[arg(long)]
    pub sandbox: bool,
    /// Make workers run rules in the current directory, like batch jobs [default for slurm, sge and
    /// pbs when invoked as `makeflow`]
    #[arg(long, conflicts_with = "sandbox")]
    in_place: bool,
    /// Fail a rule if one of its output files is empty
    #[arg(short = 'z', long)]
    zero_length_error: bool,
    /// Total memory in megabytes that rules may use on this host [default: all]
    #[arg(long, value_name = "MB")]
    local_memory: Option<u64>,
    /// The same as --project-name
    #[arg(short = 'M', long, hide = true, value_parser = crate::args::values::parse_name)]
    manager_name: Option<String>,
    /// File that the wrappers need
    #[arg(long, value_name = "FILE")]
    wrapper_input: Vec<String>,
    /// File that the wrappers make; %% is the rule's number
    #[arg(long, value_name = "FILE")]
    wrapper_output: Vec<String>,
    /// Options for docker run
    #[arg(
        long,
        value_name = "OPTIONS",
        allow_hyphen_values = true,
        default_value = "",
        hide_default_value = true
    )]
    docker_opt: String,
    /// Options for apptainer exec
    #[arg(
        long,
        value_name = "OPTIONS",
        allow_hyphen_values = true,
        default_value = "",
        hide_default_value = true
    )]
    singularity_opt: String,
    /// Wrap each command in this command; {} or [] is replaced by the rule's command, and %% by the
    /// rule's number
    #[arg(long, value_name = "COMMAND")]
    pub wrapper: Vec<String>,
    /// Shell that runs the commands of rules, such as bash [default: sh]
    #[arg(long, value_name = "PROGRAM", value_parser = Shell::parse)]
    shell: Option<Shell>,
    /// Run each command in this Docker image
    #[arg(long, value_name = "IMAGE")]
    docker: Option<String>,
    /// Run each command in this Apptainer or Singularity image
    #[arg(long, value_name = "IMAGE")]
    singularity: Option<String>,
    #[command(flatten)]
    _debug: DebugArgs,
    /// Print the version
    #[arg(short = 'v', long, action = clap::ArgAction::Version)]
    version: Option<bool>,
    #[command(flatten)]
    pub other: OtherOptions,
}

/// The language of a workflow.
#[derive(Args, Clone, Debug, Default)]
pub struct LanguageArgs {
    /// The workflow is JSON
    #[arg(long)]
    pub json: bool,
    /// The workflow is JX: JSON with variables, loops and functions
    #[arg(long)]
    pub jx: bool,
    /// File with variables for JX; may be repeated
    #[arg(long, alias = "jx-context", value_name = "FILE")]
    pub jx_args: Vec<PathBuf>,
    /// Variable for JX
    #[arg(long, value_name = "NAME=VALUE")]
    pub jx_define: Vec<String>,
}

/// What `--clean` removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum CleanArg {
    /// All files created by rules.
    All,
    /// Files that no rule needs.
    Outputs,
    /// Files that other rules need.
    Intermediates,
    /// Nothing: there is no cache.
    Cache,
}

impl From<CleanArg> for CleanWhat {
    fn from(arg: CleanArg) -> CleanWhat {
        match arg {
            CleanArg::All => CleanWhat::All,
            CleanArg::Outputs => CleanWhat::Outputs,
            CleanArg::Intermediates => CleanWhat::Intermediates,
            CleanArg::Cache => CleanWhat::Cache,
        }
    }
}

impl LanguageArgs {
    pub fn language(&self) -> Language {
        Language {
            is_jx: self.jx || self.json,
            jx_args: self.jx_args.clone(),
            jx_define: self.jx_define.clone(),
        }
    }
}

impl MakeflowArgs {
    /// Converts the command line to options for the workflow engine.
    pub fn options(&self) -> Result<MakeflowOptions, Unsupported> {
        self.other.check()?;
        let file = self.file.clone().unwrap_or_else(|| "Makeflow".into());
        let mut place = self.place.place()?;
        place.listen.name = place.listen.name.or_else(|| self.manager_name.clone());
        Ok(MakeflowOptions {
            log: self.log.clone().unwrap_or_else(|| default_log(&file)),
            file,
            language: self.language.language(),
            place,
            retries: self.retries(),
            collection: self.garbage_collection(),
            storage_limit: self.storage_limit.filter(|_| self.storage_type < 3),
            sandbox: self.sandbox,
            wrappers: self.wrappers(),
            wrapper_inputs: self.wrapper_input.clone(),
            wrapper_outputs: self.wrapper_output.clone(),
            in_place: self.in_place,
            // True if this program was invoked through a symbolic link named `makeflow`.
            has_original_name: std::env::args_os()
                .next()
                .is_some_and(|path| Path::new(&path).ends_with("makeflow")),
            refuses_empty_outputs: self.zero_length_error,
            local_cores: self
                .place
                .local_cores
                .map_or(muster_host::machine::cores().into(), |cores| cores as u64),
            local_memory: self
                .local_memory
                .unwrap_or_else(|| muster_host::machine::memory_bytes() >> 20),
        })
    }

    fn garbage_collection(&self) -> Collection {
        match self.gc.as_deref() {
            None | Some("none") => Collection::None,
            Some(_) => Collection::AtCount(self.gc_count.unwrap_or(1).max(1)),
        }
    }

    /// The number of times that a failed rule is tried again.
    fn retries(&self) -> u16 {
        if self.retry { self.retry_count.max(5) } else { self.retry_count }
    }

    /// Returns the commands that wrap each rule's command, innermost first. `[]` is the placeholder
    /// for the wrapped command.
    fn wrappers(&self) -> Vec<String> {
        let docker = self.docker.as_ref().map(|image| {
            format!(
                "docker run --rm -v \"$PWD:$PWD\" -w \"$PWD\" {} {image} /bin/sh -c []",
                self.docker_opt
            )
        });
        let singularity = self.singularity.as_ref().map(|image| {
            format!(
                "$(command -v apptainer || echo singularity) exec {} {image} /bin/sh -c []",
                self.singularity_opt
            )
        });
        let images = docker.into_iter().chain(singularity);
        let shell = self.shell.iter().map(|shell| format!("{} []", quote_line(&shell.words())));
        shell.chain(self.wrapper.iter().cloned()).chain(images).collect()
    }
}
