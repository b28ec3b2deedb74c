//! Generates the shell script that a pool's batch job runs to start its worker.

use std::fmt::Write as _;

use muster_proto::task::variables::PROLOG_VARIABLES;
use muster_proto::text::shell::quote;

use crate::prolog::{login_lines, prolog_lines};
use crate::{BatchSystem, Definition, Job};

/// The shell script in a job's directory that exports the foreman's environment.
pub const ENVIRONMENT_FILE: &str = "environment";

/// The names and paths that a job script uses. All paths except `directory` are as the job's host
/// sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobFiles {
    /// The name of the job and its worker.
    pub name: String,
    pub site: String,
    /// The address of the foreman or master.
    pub parent: String,
    /// The directory of the job's files, as the submitting host sees it.
    pub directory: String,
    /// The path of the `muster` executable.
    pub program: String,
    /// A fallback executable, in case `program` is in a scratch directory that the job's host
    /// lacks.
    pub installed_program: Option<String>,
    /// The path of the worker's identity file.
    pub identity: String,
    /// Paths that the worker hides from tasks: the keys and the pool's files.
    pub hidden: Vec<String>,
}

/// Returns the script that runs a worker on each node. It makes sure that signals reach the worker,
/// so that tasks can save their work.
pub fn job_script(definition: &Definition, job: &Job, files: &JobFiles) -> String {
    // A relative program path means that the job's host shares no directory with the foreman. The
    // job then runs a copy of this script, in its working directory.
    let is_script_copied = !files.program.starts_with('/');
    let script_path = if is_script_copied {
        "\"$PWD/${0##*/}\"".to_owned()
    } else {
        quote(&format!("{}/script", files.directory))
    };
    let mut script = "#!/bin/sh\n".to_owned() + &definition.system.script_start(definition, files);
    if let Some(names) = definition.system.exported_names(definition) {
        if !names.is_empty() {
            // The variables that the pool's options set override a submitter's, as a prolog's do.
            script += &format!("export {PROLOG_VARIABLES}={}\n", quote(&names.join(" ")));
        }
        // Load the environment file if it is readable; an HTCondor job's host may lack it. Skip
        // this if the argument is `--login`, which means that the script has already loaded the
        // file and then re-executed itself in a login shell.
        let file = quote(&format!("{}/{ENVIRONMENT_FILE}", files.directory));
        script += &format!("if [ \"${{1-}}\" != --login ] && [ -r {file} ]; then . {file}; fi\n");
    }
    if definition.prolog.is_some() {
        script += &login_lines(&script_path);
    }
    // Unset these so that the worker uses only its own identity file.
    script += "unset MUSTER_KEYS MUSTER_CATALOG\n";
    if matches!(definition.system, BatchSystem::Local | BatchSystem::Ssh { .. }) {
        // Workers in the same group divide their host's GPUs among themselves.
        script += &format!("export MUSTER_GPU_GROUP={}\n", quote(&definition.id));
    }
    if let Some(prolog) = &definition.prolog {
        script += "muster_dir=$PWD\n";
        script += &prolog_lines(definition, prolog);
        script += if is_script_copied { "cd \"$muster_dir\" || exit 1\n" } else { "" };
    }
    if let Some(scratch) = &definition.scratch {
        script += &format!("export MUSTER_SCRATCH={}\n", quote_with_variables(scratch));
    }
    if let Some(installed) = &files.installed_program {
        script += &format!(
            "muster={}\n[ -x \"$muster\" ] || muster={}\n",
            quote(&files.program),
            quote(installed)
        );
    }
    script + &worker_lines(definition, files, &worker_command(definition, job, files))
}

/// Quotes a path so that only `$NAME` and `${NAME}` are expanded. An unset variable aborts the
/// script.
fn quote_with_variables(path: &str) -> String {
    let mut parts = path.split('$');
    let mut quoted = quote(parts.next().unwrap_or_default());
    for part in parts {
        let is_name_char = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
        let braced = part.strip_prefix('{').and_then(|inner| inner.split_once('}'));
        let (name, rest) = braced.unwrap_or_else(|| {
            part.split_at(part.find(|letter| !is_name_char(letter)).unwrap_or(part.len()))
        });
        let is_name = name.chars().all(is_name_char)
            && name.starts_with(|first: char| !first.is_ascii_digit());
        quoted += &if is_name {
            format!("\"${{{name}:?}}\"{}", quote(rest))
        } else {
            quote(&format!("${part}"))
        };
    }
    quoted
}

/// Returns the command line of the worker, quoted for the shell.
fn worker_command(definition: &Definition, job: &Job, files: &JobFiles) -> String {
    // In a multi-node job, a suffix gives each node's worker its own name and identity file.
    let node_suffix = definition
        .nodes
        .and(definition.system.node_variable())
        .map(|variable| format!(".\"${variable}\""))
        .unwrap_or_default();
    let mut args = vec![
        if files.installed_program.is_some() {
            "\"$muster\"".to_owned()
        } else {
            quote(&files.program)
        },
        "worker".to_owned(),
        quote(&files.parent),
        quote(&format!("--site={}", files.site)),
        quote(&format!("--name={}", files.name)) + &node_suffix,
        quote(&format!("--identity={}", files.identity)) + &node_suffix,
    ];
    let mut options = exit_options(definition, job);
    options.extend(definition.person.iter().map(|person| format!("--for={person}")));
    options.extend(definition.account_people.iter().map(|person| format!("--trust={person}")));
    options.extend(files.hidden.iter().map(|path| format!("--hide={path}")));
    options.extend_from_slice(&definition.protection);
    options.extend(definition.overlay.clone());
    options.extend_from_slice(&definition.worker_options);
    options.extend(definition.features.iter().map(|feature| format!("--feature={feature}")));
    options.extend(
        definition.counted.iter().map(|(name, amount)| format!("--resource={name}={amount}")),
    );
    args.extend(options.iter().map(|option| quote(option)));
    args.extend(size_options(definition, job));
    args.extend(definition.system.worker_arguments(job));
    definition.wrap.iter().cloned().chain(args).collect::<Vec<_>>().join(" ")
}

/// Returns the options that control when the worker exits.
fn exit_options(definition: &Definition, job: &Job) -> Vec<String> {
    let mut options = Vec::new();
    // A pod has no default time limit, so even a pod that stays must not outlive its foreman.
    let is_pod = matches!(definition.system, BatchSystem::Kubernetes(_));
    if !job.stays_when_idle || is_pod {
        options.push(format!("--idle-timeout={}s", definition.idle_ms.div_ceil(1_000)));
        if !definition.has_own_idle_timeout() {
            // A worker with undelivered results stays longer, so that the results survive a restart
            // or maintenance of the login node.
            options.push("--result-timeout=1h".to_owned());
        }
        // The workers of a multi-node job do not exit when idle. The pool cancels the job once all
        // its workers are idle.
        let stays = definition.nodes.is_some() || job.stays_when_idle;
        options.extend(stays.then(|| "--stay-while-connected".to_owned()));
    }
    if matches!(definition.system, BatchSystem::Ec2(_)) {
        options
            .push(format!("--parent-timeout={}s", definition.parent_timeout_ms().div_ceil(1_000)));
        options.push("--token-file=./token".to_owned());
    }
    options
}

/// Returns the options that set the worker's resources. A size in the pool's definition takes
/// precedence. Otherwise the worker offers what the batch system granted or, if the system does not
/// report that, what the job requested.
fn size_options(definition: &Definition, job: &Job) -> Vec<String> {
    let shape = &job.shape;
    let user_shape = definition.job_shape();
    let cores = shape.cores_milli / 1_000;
    let memory_mib = shape.memory_bytes.div_ceil(1 << 20);
    let reports_grant = definition.system.reports_grant();
    let layout = job.request().layout();
    let mut options = Vec::from_iter(layout.map(|layout| format!("--job-layout={layout}")));
    if reports_grant {
        // `--requested=CORES,MEMORY_MIB,GPUS` tells the worker what the job asked for. That
        // includes what the user requested through raw batch system options (`user_shape`).
        let stated_cores =
            if definition.has_whole_nodes() { 0 } else { user_shape.cores.unwrap_or(cores) };
        options.push(format!(
            "--requested={},{memory_mib},{}",
            cores.max(stated_cores),
            user_shape.gpus.unwrap_or(shape.gpus)
        ));
    }
    if cores > 0 && (definition.cores_milli.is_some() || !reports_grant) {
        options.push(format!("--cores={cores}"));
    }
    if memory_mib > 0 && (definition.memory_bytes.is_some() || !reports_grant) {
        options.push(format!("--memory={memory_mib}M"));
    }
    if shape.disk_bytes > 0 {
        options.push(format!("--disk={}M", shape.disk_bytes.div_ceil(1 << 20)));
    }
    if let Some(limit_ms @ 1..) = job.time_limit_ms.or(definition.time_limit_ms) {
        options.push(format!("--time-limit={}s", limit_ms.div_ceil(1_000)));
    }
    // Pass the GPU count if the pool defines it. Also pass it if the batch system does not report
    // what it granted, unless the user's own submit options set the GPUs.
    if definition.gpus.is_some() || !reports_grant && !user_shape.fixes_gpus {
        options.push(format!("--gpus={}", shape.gpus));
    }
    options
}

/// Returns the lines that run the worker, and then the epilog.
fn worker_lines(definition: &Definition, files: &JobFiles, worker: &str) -> String {
    let end = definition.system.script_end(definition, files);
    let mut script = String::new();
    if definition.epilog.is_none() && definition.wrap.is_none() && end.is_none() {
        script += &format!("exec {worker}\n");
        return script;
    }
    script += &format!("{worker} &\nworker=$!\n");
    for signal in ["TERM", "USR1", "USR2", "XCPU"] {
        // Writing to a String cannot fail.
        let _written = writeln!(script, "trap 'kill -{signal} \"$worker\" 2>/dev/null' {signal}");
    }
    // Call `wait` in a loop, because a signal interrupts it.
    script += "while :; do\n  wait \"$worker\"\n  code=$?\n  kill -0 \"$worker\" 2>/dev/null || break\ndone\n";
    for command in definition.epilog.iter().chain(&end) {
        script += command;
        script.push('\n');
    }
    script + "exit \"$code\"\n"
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_scratch_directory_expands_variables_and_nothing_else() {
        let quoted = super::quote_with_variables("/a b/$JOB/${USER}x/$(id)");
        assert_eq!(quoted, r#"'/a b/'"${JOB:?}"/"${USER:?}"x/'$(id)'"#);
    }
}
