//! Converts a Makeflow rule into a job.
//!
//! A job runs either in a sandbox, to which its files are transferred, or in place. A *local* rule
//! runs on this host instead of on a worker.

use crate::makeflow::directories::directories_above;
use crate::makeflow::up_to_date::nested_context_hash;
use crate::makeflow::{Action, BATCH_OPTIONS, Rule, RuleFile, RuleResources};
use muster_node::runtime::SystemError;
use muster_proto::diagnostic::CommandError;
use muster_proto::os_text::local_path;
use muster_proto::text::shell::quote;
use muster_proto::{Resources, Span};

use super::engine::Engine;
use super::host_files::HostFiles;
use super::nested_command::{nested_command, own_program};
use super::nesting::Nesting;
use super::source::process_variable;
use super::starts::RunningRule;
use crate::engine::Workers;
use crate::engine::jobs::{JobFile, JobSource, WorkflowJob};

impl Engine<'_> {
    /// Builds the job for a rule.
    pub fn build_job(
        &self,
        number: u32,
        rule: &Rule,
        placement: &RunningRule<'_>,
    ) -> Result<WorkflowJob, CommandError> {
        let requested = self.makeflow.resources(rule);
        let is_local = self.is_local(number);
        // When invoked as `makeflow`, follow the original tool: local rules have no time limit.
        let wall_time =
            requested.wall_time.filter(|_| !(is_local && self.options.has_original_name));
        let mut job = WorkflowJob {
            number: u64::from(number),
            command: self.command(number, rule, is_local || placement.is_in_place)?,
            environment: self
                .environment(number, requested, is_local || placement.is_in_place)
                .into(),
            needs_local_sandbox: is_local && placement.has_sandbox,
            in_place: self
                .shared_directory
                .as_ref()
                .filter(|_| placement.is_in_place)
                .map(|shared| shared.place.clone()),
            batch_options: self.batch_options(rule),
            resources: self.resources(requested),
            wall_max: wall_time.map(Span::secs),
            // If the user named a project, its master does the retries, so that dependent tasks see
            // only the final failure. Otherwise this process does them.
            retries: if self.has_project() { self.options.retries } else { 0 },
            category: rule.category.to_string(),
            has_side_effects: self.has_side_effects(number),
            ..WorkflowJob::default()
        };
        if !placement.is_in_place {
            self.add_files(number, rule, &mut job)?;
        }
        Ok(job)
    }

    /// Adds the files that the rule, its wrappers and any nested workflow need or produce.
    fn add_files(
        &self,
        number: u32,
        rule: &Rule,
        job: &mut WorkflowJob,
    ) -> Result<(), CommandError> {
        let is_local = self.is_local(number);
        let wrapper_files = |names: &[String]| {
            let names = names.iter().map(|name| name.replace("%%", &number.to_string()));
            Vec::from_iter(
                names
                    .filter(|name| !name.starts_with('/'))
                    .map(|name| JobFile::path(&local_path(&name), &name)),
            )
        };
        job.inputs =
            [self.job_files(&rule.inputs, is_local), wrapper_files(&self.options.wrapper_inputs)]
                .concat();
        job.outputs =
            [self.job_files(&rule.outputs, is_local), wrapper_files(&self.options.wrapper_outputs)]
                .concat();
        if self.has_project() && !is_local {
            job.outputs_kept_at_site = self.site_output_names(number);
            // If another submitted job will produce an input, let the master pass the file on.
            let sources = rule.inputs.iter().filter_map(|input| {
                let sandbox_name = input.sandbox_name.as_deref();
                let sandbox_name = sandbox_name.unwrap_or_else(|| self.makeflow.name(input));
                Some((sandbox_name, self.producing_job(input)?))
            });
            for (sandbox_name, source) in sources {
                let inputs = job.inputs.iter_mut();
                inputs
                    .filter(|input| input.sandbox_name == sandbox_name)
                    .for_each(|input| input.source = source.clone());
            }
        }
        // A nested workflow in a sandbox also needs this executable and its workflow file.
        if let Action::Workflow { file, .. } = &rule.action
            && (!is_local || job.needs_local_sandbox)
        {
            let program = std::env::current_exe().map_err(SystemError)?;
            for (source_path, sandbox_name) in [(program, "makeflow"), (local_path(file), file)] {
                let is_known = job.inputs.iter().any(|input| input.sandbox_name == sandbox_name);
                if !is_known {
                    job.inputs.push(JobFile {
                        source: JobSource::Path(source_path),
                        sandbox_name: sandbox_name.to_owned(),
                    });
                }
            }
        }
        Ok(())
    }

    /// Returns whether a rule writes outside its sandbox.
    pub fn has_side_effects(&self, number: u32) -> bool {
        let mut outputs = self.makeflow.rules[number as usize].outputs.iter();
        outputs.any(|output| self.sandbox_name_of(output).starts_with('/'))
    }

    /// Returns the sandbox names of the outputs that are kept at the worker's site instead of being
    /// downloaded.
    pub fn site_output_names(&self, number: u32) -> Vec<String> {
        let site_outputs = self.outputs_to_keep_at_site(number).into_iter();
        site_outputs.map(|output| self.sandbox_name_of(output).to_owned()).collect()
    }

    fn resources(&self, requested: RuleResources) -> Resources {
        // Batch systems measure memory and disk in MiB, whereas Work Queue workers use MB.
        let bytes_per_megabyte = if matches!(self.options.place.workers, Workers::Batch { .. }) {
            1 << 20
        } else {
            1_000_000
        };
        let to_u32 = |amount: u64| u32::try_from(amount).unwrap_or(u32::MAX);
        Resources {
            cores_milli: to_u32(requested.cores.unwrap_or(1).saturating_mul(1_000)),
            gpus: to_u32(requested.gpus.unwrap_or(0)),
            memory_bytes: requested.memory.unwrap_or(0).saturating_mul(bytes_per_megabyte),
            disk_bytes: requested.disk.unwrap_or(0).saturating_mul(bytes_per_megabyte),
        }
    }

    /// Returns a rule's environment variables. In a sandbox, the worker sets resource variables
    /// such as `CORES`. A rule that inherits this process's environment gets them from this
    /// function instead.
    fn environment(
        &self,
        number: u32,
        mut requested: RuleResources,
        inherits_environment: bool,
    ) -> Vec<(String, String)> {
        let rule = &self.makeflow.rules[number as usize];
        let mut variables = Vec::new();
        if inherits_environment {
            // If the rule requests no cores, set `OMP_NUM_THREADS` and `CORES` to 1, unless they
            // are already set.
            let threads =
                requested.cores.or(process_variable(THREADS_VARIABLE).is_none().then_some(1));
            variables.extend(threads.map(|count| (THREADS_VARIABLE.to_owned(), count.to_string())));
            requested.cores = requested.cores.or(process_variable("CORES").is_none().then_some(1));
            for name in RuleResources::NAMES {
                let amount = requested.get_mut(name).and_then(|amount| *amount);
                variables.extend(amount.map(|amount| (name.to_owned(), amount.to_string())));
            }
            variables.retain(|(name, _)| rule.variable(name).is_none());
        }
        variables.extend(rule.environment.iter().cloned());
        if inherits_environment || matches!(rule.action, Action::Workflow { .. }) {
            // Tell a nested workflow which workflows enclose it. Also pass it a hash for this rule:
            // if that hash changes, the nested workflow reruns its rules.
            variables.push(self.nesting.variable());
            let mut files = HostFiles::new(self.makeflow, &self.options.log);
            let context = nested_context_hash(self.makeflow, self.graph, number, &mut files);
            variables.extend(context.map(Nesting::context_variable));
        }
        variables
    }

    /// Returns a rule's `BATCH_OPTIONS`, which default to those in this process's environment. If
    /// only other rules set the variable, this rule gets an empty string. Returns `None` if the
    /// variable is set nowhere, or if no batch system is used.
    pub fn batch_options(&self, rule: &Rule) -> Option<String> {
        let explicit = rule
            .variable(BATCH_OPTIONS)
            .map(str::to_owned)
            .or_else(|| process_variable(BATCH_OPTIONS));
        explicit
            .or_else(|| self.has_batch_options.then(String::new))
            .filter(|_| matches!(self.options.place.workers, Workers::Batch { .. }))
    }

    /// Adds setup and checks to a rule's command, because they must run on the same host as the
    /// command.
    ///
    /// The setup deletes outputs that a lost attempt left behind. In a sandbox, it also removes the
    /// outputs' parent directories if the rule expects to create them itself. The checks verify
    /// afterwards that the outputs outside a sandbox exist.
    pub fn guarded_command(
        &self,
        number: u32,
        command: &str,
        placement: &RunningRule<'_>,
    ) -> String {
        let mut setup = String::new();
        let mut checks = String::new();
        for output in &self.makeflow.rules[number as usize].outputs {
            let name = output.sandbox_name.as_deref().unwrap_or_else(|| self.makeflow.name(output));
            let quoted = quote(name);
            if !self.is_local(number) && (placement.is_in_place || name.starts_with('/')) {
                let is_new = self.outputs.owns_everything_at(number, name)
                    && local_path(name).symlink_metadata().is_err();
                // Delete recursively only in the user's directory. Another path may exist only on
                // the worker, where this process cannot check its contents.
                let flags = if placement.is_in_place { "-rf" } else { "-f" };
                setup += &if is_new {
                    format!("rm {flags} -- {quoted} 2> /dev/null; ")
                } else {
                    String::new()
                };
                // `! echo` prints the message and then fails.
                checks += &format!(
                    " && {{ [ -e {quoted} ] || [ -L {quoted} ] || ! echo did not make {quoted} >&2; }}"
                );
            }
            if self.options.refuses_empty_outputs {
                // Fail if the output is empty.
                checks += &format!(" && {{ [ -s {quoted} ] || ! echo left {quoted} empty >&2; }}");
            }
            let rule_dirs = directories_above(name)
                .skip_while(|directory| !placement.dirs_left_to_rule.contains(directory));
            for directory in
                Vec::from_iter(rule_dirs.filter(|_| placement.has_sandbox)).into_iter().rev()
            {
                setup += &format!("rmdir -- {} 2> /dev/null; ", quote(directory));
            }
        }
        if setup.is_empty() && checks.is_empty() {
            return command.to_owned();
        }
        format!("{setup}/bin/sh -c {}{checks}", quote(command))
    }

    /// Converts a rule's files to job files.
    pub fn job_files(&self, files: &[RuleFile], is_local: bool) -> Vec<JobFile> {
        let named = files.iter().map(|file| (self.makeflow.name(file), file));
        // Absolute paths are assumed to be visible on workers, and are transferred only if renamed.
        let transferred = named.filter(|(name, file)| {
            is_local || file.sandbox_name.is_some() || !name.starts_with('/')
        });
        let file = |(name, file): (&str, &RuleFile)| JobFile {
            source: JobSource::Path(local_path(name)),
            sandbox_name: file.sandbox_name.as_deref().unwrap_or(name).to_owned(),
        };
        transferred.map(file).collect()
    }

    /// Returns a rule's command inside the user's wrapper commands. In a wrapper, `{}` stands for
    /// the command, `[]` for the quoted command, and `%%` for the rule's number.
    fn command(&self, number: u32, rule: &Rule, is_local: bool) -> Result<String, CommandError> {
        let mut command = if matches!(rule.action, Action::Workflow { .. }) {
            let program = if is_local {
                own_program().map_err(SystemError)?
            } else {
                vec!["./makeflow".to_owned()]
            };
            nested_command(program, self.makeflow, number, &self.nested_uses)
        } else {
            rule.command().to_string()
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

const THREADS_VARIABLE: &str = "OMP_NUM_THREADS";
