//! The shell script of a job.

use std::fmt::Write as _;

use muster_proto::shell::quote;

use crate::{Definition, Job};

/// Names and files of a job, as its host sees them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobFiles {
    /// The name of the job and its worker.
    pub name: String,
    /// Its site.
    pub site: String,
    /// The address of the foreman or master.
    pub parent: String,
    /// The directory of the job's files, as the submitting host sees it.
    pub directory: String,
    /// The program.
    pub program: String,
    /// The identity of the worker.
    pub identity: String,
}

/// Returns the script that runs a worker. Signals reach the worker, so that its tasks can save their work.
pub fn job_script(definition: &Definition, job: &Job, files: &JobFiles) -> String {
    let mut words = vec![
        files.program.clone(),
        "worker".to_owned(),
        files.parent.clone(),
        format!("--site={}", files.site),
        format!("--name={}", files.name),
        format!("--identity={}", files.identity),
    ];
    if !job.is_lasting {
        let seconds = definition.idle_ms.div_ceil(1_000);
        words.push(format!("--idle-timeout={seconds}s"));
    }
    words.extend(
        definition
            .person
            .iter()
            .map(|person| format!("--for={person}")),
    );
    let features = definition.features.iter();
    words.extend(features.map(|feature| format!("--feature={feature}")));
    let shape = &job.shape;
    let options = [
        ("cores", u64::from(shape.cores_milli / 1_000), ""),
        ("gpus", u64::from(shape.gpus), ""),
        ("memory", shape.memory_bytes >> 20, "M"),
        (
            "time-limit",
            definition.time_limit_ms.unwrap_or_default() / 1_000,
            "s",
        ),
    ];
    let options = options.into_iter().filter(|(_, value, _)| *value > 0);
    words.extend(options.map(|(name, value, unit)| format!("--{name}={value}{unit}")));
    let quoted: Vec<String> = words.iter().map(|word| quote(word)).collect();
    let mut worker = quoted.join(" ");
    if let Some(wrap) = &definition.wrap {
        worker = format!("{wrap} {worker}");
    }
    let mut script = "#!/bin/sh\n".to_owned();
    // The worker has the identity in its file and no other.
    script += "unset MUSTER_KEYS MUSTER_CATALOG\n";
    if let Some(prolog) = &definition.prolog {
        script += prolog;
        script.push('\n');
    }
    if definition.epilog.is_none() && definition.wrap.is_none() {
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
    if let Some(epilog) = &definition.epilog {
        script += epilog;
        script.push('\n');
    }
    script + "exit \"$code\"\n"
}
