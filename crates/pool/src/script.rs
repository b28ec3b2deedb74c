//! The shell script of a job.

use std::fmt::Write as _;

use muster_proto::text::shell::quote;

use crate::prolog::{login_lines, prolog_lines};
use crate::{BatchSystem, Definition, Job};

/// The shell script in a job's directory that exports the foreman's environment.
pub const ENVIRONMENT_FILE: &str = "environment";

/// Names and files of a job, as its host sees them.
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
    /// The program that the job runs if `program` is in a scratch directory which its host lacks.
    pub installed_program: Option<String>,
    /// The path of the worker's identity file.
    pub identity: String,
    /// The keys and the files of the pool, which the worker hides from tasks.
    pub hidden: Vec<String>,
}

/// Returns the script that runs a worker on each node. Signals reach the worker, so that its tasks can save their work.
pub fn job_script(definition: &Definition, job: &Job, files: &JobFiles) -> String {
    // Without a shared directory, the script is a copy beside the program.
    let is_copy = !files.program.starts_with('/');
    let path = if is_copy {
        "\"$PWD/${0##*/}\"".to_owned()
    } else {
        quote(&format!("{}/script", files.directory))
    };
    let mut script = "#!/bin/sh\n".to_owned() + &definition.system.script_start(definition, files);
    if definition.system.exported_names(definition).is_some() {
        // An HTCondor job may run on a host that does not see the file.
        let file = quote(&format!("{}/{ENVIRONMENT_FILE}", files.directory));
        script += &format!("if [ \"${{1-}}\" != --login ] && [ -r {file} ]; then . {file}; fi\n");
    }
    if definition.prolog.is_some() {
        script += &login_lines(&path);
    }
    // The worker must use only its own identity file.
    script += "unset MUSTER_KEYS MUSTER_CATALOG\n";
    if matches!(
        definition.system,
        BatchSystem::Local | BatchSystem::Ssh { .. }
    ) {
        script += &format!("export MUSTER_GPU_GROUP={}\n", quote(&definition.id));
    }
    if let Some(prolog) = &definition.prolog {
        script += "muster_dir=$PWD\n";
        script += &prolog_lines(definition, prolog);
        script += if is_copy {
            "cd \"$muster_dir\" || exit 1\n"
        } else {
            ""
        };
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
        let is_letter = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
        let braced = part
            .strip_prefix('{')
            .and_then(|inner| inner.split_once('}'));
        let (name, rest) = braced.unwrap_or_else(|| {
            part.split_at(part.find(|letter| !is_letter(letter)).unwrap_or(part.len()))
        });
        let is_name =
            name.chars().all(is_letter) && name.starts_with(|first: char| !first.is_ascii_digit());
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
    let node = definition
        .nodes
        .and(definition.system.node_variable())
        .map(|variable| format!(".\"${variable}\""))
        .unwrap_or_default();
    let mut words = vec![
        if files.installed_program.is_some() {
            "\"$muster\"".to_owned()
        } else {
            quote(&files.program)
        },
        "worker".to_owned(),
        quote(&files.parent),
        quote(&format!("--site={}", files.site)),
        quote(&format!("--name={}", files.name)) + &node,
        quote(&format!("--identity={}", files.identity)) + &node,
    ];
    let mut options = life_options(definition, job);
    options.extend(
        definition
            .person
            .iter()
            .map(|person| format!("--for={person}")),
    );
    options.extend(files.hidden.iter().map(|path| format!("--hide={path}")));
    options.extend_from_slice(&definition.protection);
    options.extend(definition.overlay.clone());
    options.extend_from_slice(&definition.worker_options);
    options.extend(
        definition
            .features
            .iter()
            .map(|feature| format!("--feature={feature}")),
    );
    options.extend(
        definition
            .counted
            .iter()
            .map(|(name, amount)| format!("--resource={name}={amount}")),
    );
    words.extend(options.iter().map(|option| quote(option)));
    words.extend(size_options(definition, job));
    definition
        .wrap
        .iter()
        .cloned()
        .chain(words)
        .collect::<Vec<_>>()
        .join(" ")
}

/// Returns the options that say when the worker leaves.
fn life_options(definition: &Definition, job: &Job) -> Vec<String> {
    let mut options = Vec::new();
    if !job.stays_when_idle {
        options.push(format!(
            "--idle-timeout={}s",
            definition.idle_ms.div_ceil(1_000)
        ));
        if !definition.has_own_idle_timeout() {
            // Finished results should survive a restart or maintenance of the login node.
            options.push("--result-timeout=1h".to_owned());
        }
        // The pool ends the job when all its workers are idle.
        options.extend(
            definition
                .nodes
                .map(|_| "--stay-while-connected".to_owned()),
        );
    }
    if matches!(definition.system, BatchSystem::Ec2(_)) {
        options.push(format!(
            "--parent-timeout={}s",
            definition.parent_timeout_ms().div_ceil(1_000)
        ));
        options.push("--token-file=./token".to_owned());
    }
    options
}

/// Returns the options for the size of the worker. If the batch system reports the job's grant, the
/// worker offers that grant, except for the sizes that the user has set.
fn size_options(definition: &Definition, job: &Job) -> Vec<String> {
    let (shape, given) = (&job.shape, definition.job_shape());
    let (cores, memory_mib) = (
        shape.cores_milli / 1_000,
        shape.memory_bytes.div_ceil(1 << 20),
    );
    let has_grant = definition.system.reports_grant();
    let mut options = Vec::new();
    if has_grant {
        let stated_cores = if definition.has_whole_nodes() {
            0
        } else {
            given.cores.unwrap_or(cores)
        };
        options.push(format!(
            "--requested={},{memory_mib},{}",
            cores.max(stated_cores),
            given.gpus.unwrap_or(shape.gpus)
        ));
    }
    if cores > 0 && (definition.cores_milli.is_some() || !has_grant) {
        options.push(format!("--cores={cores}"));
    }
    if memory_mib > 0 && (definition.memory_bytes.is_some() || !has_grant) {
        options.push(format!("--memory={memory_mib}M"));
    }
    if shape.disk_bytes > 0 {
        options.push(format!("--disk={}M", shape.disk_bytes.div_ceil(1 << 20)));
    }
    if let Some(limit_ms @ 1..) = job.time_limit_ms.or(definition.time_limit_ms) {
        options.push(format!("--time-limit={}s", limit_ms.div_ceil(1_000)));
    }
    if definition.gpus.is_some() || !has_grant && !given.fixes_gpus {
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
        let _written = writeln!(
            script,
            "trap 'kill -{signal} \"$worker\" 2>/dev/null' {signal}"
        );
    }
    // A signal interrupts `wait`.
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
