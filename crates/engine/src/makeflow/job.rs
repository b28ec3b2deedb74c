//! Makes jobs of rules.

use muster_client::sandbox_path::local_path;
use muster_node::runtime::SystemError;
use muster_proto::diagnostic::CommandError;
use muster_proto::shell::quote;
use muster_proto::{Resources, Span};
use muster_workflow::makeflow::{Action, Rule, RuleFile};

use super::engine::Engine;
use crate::jobs::{Job, JobFile, JobSource};

impl Engine<'_> {
    /// Returns a rule as a job.
    pub fn job(&self, number: u32, rule: &Rule, is_local: bool) -> Result<Job, CommandError> {
        let needs = self.makeflow.resources(rule);
        let megabytes = |amount: Option<u64>| amount.unwrap_or(0).saturating_mul(1_000_000);
        let cores = u32::try_from(needs.cores.unwrap_or(1)).unwrap_or(u32::MAX);
        let mut job = Job {
            number: u64::from(number),
            command: self.command(number, rule, is_local)?,
            environment: rule.environment.clone(),
            inputs: self.job_files(&rule.inputs, is_local),
            outputs: self.job_files(&rule.outputs, is_local),
            is_apart: is_local && (rule.renames() || self.options.sandbox),
            resources: Resources {
                cores_milli: cores.saturating_mul(1_000),
                gpus: u32::try_from(needs.gpus.unwrap_or(0)).unwrap_or(u32::MAX),
                memory_bytes: megabytes(needs.memory),
                disk_bytes: megabytes(needs.disk),
            },
            wall_max: needs.wall_time.map(Span::secs),
            // What waits for the task at a project must not see a failure that is tried again.
            retries: if self.has_project() {
                self.options.retries
            } else {
                0
            },
            category: rule.category.to_string(),
        };
        if is_local || matches!(rule.action, Action::Workflow { .. }) {
            let own = rule.environment.iter().cloned();
            job.environment = own.chain([self.nesting.variable()]).collect();
        }
        if self.has_project() && !is_local {
            let sources = rule.inputs.iter().filter_map(|input| {
                let there = input.name_there.as_deref();
                let there = there.unwrap_or_else(|| self.makeflow.name(input));
                Some((there, self.source_at_project(input)?))
            });
            for (there, source) in sources {
                let inputs = job.inputs.iter_mut();
                inputs
                    .filter(|input| input.there == there)
                    .for_each(|input| input.here = source.clone());
            }
        }
        if let Action::Workflow { file, .. } = &rule.action
            && (!is_local || job.is_apart)
        {
            let program = std::env::current_exe().map_err(SystemError)?;
            for (here, there) in [(program, "makeflow"), (local_path(file), file)] {
                let is_known = job.inputs.iter().any(|input| input.there == there);
                if !is_known {
                    job.inputs.push(JobFile {
                        here: JobSource::Path(here),
                        there: there.to_owned(),
                    });
                }
            }
        }
        Ok(job)
    }

    /// Returns files of a rule as a job has them.
    pub fn job_files(&self, files: &[RuleFile], is_local: bool) -> Vec<JobFile> {
        let named = files.iter().map(|file| (self.makeflow.name(file), file));
        // Workers see what has an absolute path, or the rule says by which other name they get it.
        let sent = named
            .filter(|(name, file)| is_local || file.name_there.is_some() || !name.starts_with('/'));
        let file = |(name, file): (&str, &RuleFile)| JobFile {
            here: JobSource::Path(local_path(name)),
            there: file.name_there.as_deref().unwrap_or(name).to_owned(),
        };
        sent.map(file).collect()
    }

    /// Returns the command of a rule with what is around it.
    fn command(&self, number: u32, rule: &Rule, is_local: bool) -> Result<String, CommandError> {
        let mut command = match &rule.action {
            Action::Command(command) => command.clone(),
            Action::Workflow {
                file,
                directory,
                arguments,
            } => {
                let program = match is_local {
                    true => {
                        let program = std::env::current_exe().map_err(SystemError)?;
                        let mut words = vec![program.display().to_string()];
                        // The copy at a worker is the subcommand by its name.
                        if !program.ends_with("makeflow") {
                            words.push("makeflow".to_owned());
                        }
                        words
                    }
                    false => vec!["./makeflow".to_owned()],
                };
                nested(program, file, directory.as_deref(), arguments.as_deref())
            }
        };
        for wrapper in &self.options.wrappers {
            let wrapper = wrapper.replace("%%", &number.to_string());
            let quoted = quote(&command);
            command = match (wrapper.contains("{}"), wrapper.contains("[]")) {
                (true, _) => wrapper.replace("{}", &command),
                (false, true) => wrapper.replace("[]", &quoted),
                (false, false) => format!("{wrapper} /bin/sh -c {quoted}"),
            };
        }
        Ok(command)
    }
}

/// Returns the command that runs another workflow.
fn nested(
    program: Vec<String>,
    file: &str,
    directory: Option<&str>,
    arguments: Option<&str>,
) -> String {
    let mut words = program;
    if let Some(directory) = directory {
        words.extend(["-X".to_owned(), directory.to_owned()]);
    }
    if let Some(arguments) = arguments {
        words.push("--jx".to_owned());
        let fields: Option<serde_json::Map<String, serde_json::Value>> =
            serde_json::from_str(arguments).ok();
        for (name, value) in fields.into_iter().flatten() {
            words.extend(["--jx-define".to_owned(), format!("{name}={value}")]);
        }
    }
    words.push(file.to_owned());
    let words: Vec<String> = words.iter().map(|word| quote(word)).collect();
    words.join(" ")
}
