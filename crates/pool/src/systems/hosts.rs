//! Workers that are started without a batch system: on this host, or on others by ssh.
//!
//! A worker is a session of its own, which outlives the connection. It is found by its name among the host's processes.

use std::collections::BTreeMap;

use muster_proto::shell::quote;

use super::{CommandLine, Input, Submission};
use crate::{BatchSystem, Definition, ENDED_MAX, Job, ListedJob, ListedState};

/// Where files of workers are on their hosts.
const PLACE: &str = "${XDG_CACHE_HOME:-$HOME/.cache}/muster/pools";

/// A shell on a host, which reads its script from standard input.
fn shell_on(host: &str) -> Vec<String> {
    let mut words = Vec::new();
    if host != "localhost" {
        let ssh = [
            "ssh",
            "-o",
            "BatchMode=yes",
            "-o",
            "ConnectTimeout=10",
            host,
        ];
        words.extend(ssh.map(str::to_owned));
    }
    words.extend(["sh".to_owned(), "-s".to_owned()]);
    words
}

/// Returns the command that prints what a job has written.
pub(super) fn output(host: &str, name: &str) -> CommandLine {
    let script = format!("cat \"{PLACE}/{name}/output\"\n");
    CommandLine::new(shell_on(host)).reading(Input::Text(script))
}

pub(super) fn trial(host: &str) -> CommandLine {
    CommandLine::new(shell_on(host)).reading(Input::Text("uname -sm\n".to_owned()))
}

pub(super) fn submit(submission: &Submission<'_>, version: &str) -> Vec<CommandLine> {
    let host = submission.job.host.as_deref().unwrap_or("localhost");
    let options = &submission.definition.options;
    let name = &submission.files.name;
    let mut commands = Vec::new();
    if submission.definition.system != BatchSystem::Local {
        let program = format!("{PLACE}/muster-{version}");
        // It is sent once.
        let copy = format!(
            "umask 077; p=\"{program}\"; test -x \"$p\" || {{ mkdir -p \"${{p%/*}}\" && cat > \"$p.$$\" && chmod 700 \"$p.$$\" && mv \"$p.$$\" \"$p\"; }}"
        );
        let mut words = shell_on(host);
        words.truncate(words.len() - 2);
        words.splice(1..1, options.iter().cloned());
        words.push(copy);
        commands.push(CommandLine::new(words).reading(Input::Program));
    }
    let start = match submission.definition.system == BatchSystem::Local {
        true => format!("cd {} || exit 1\n", quote(&submission.files.directory)),
        false => files(submission),
    };
    let start = format!(
        "{start}s=$(command -v setsid)\n$s sh ./script --name={name} < /dev/null > output 2>&1 &\necho \"$!\"\n"
    );
    let mut words = shell_on(host);
    if host != "localhost" {
        words.splice(1..1, options.iter().cloned());
    }
    commands.push(CommandLine::new(words).reading(Input::Text(start)));
    commands
}

/// Writes the files of a job on its host, and removes those of old ones.
fn files(submission: &Submission<'_>) -> String {
    let name = &submission.files.name;
    let prefix = submission.definition.job_prefix();
    format!(
        "umask 077\nd=\"{PLACE}/{name}\"\nmkdir -p \"$d\" && cd \"$d\" || exit 1\n\
         ls -dt \"{PLACE}/{prefix}\"* | tail -n +{} | xargs rm -rf\n\
         cat > identity <<'END-{name}'\n{}\nEND-{name}\n\
         cat > script <<'END-{name}'\n{}\nEND-{name}\n",
        ENDED_MAX + 1,
        submission.identity.trim_end(),
        submission.script.trim_end(),
    )
}

pub(super) fn list(definition: &Definition) -> Vec<(Option<String>, CommandLine)> {
    let prefix = definition.job_prefix();
    // The brackets keep the search from finding itself.
    let pattern = format!("--name=[m]{}[0-9]*", prefix.trim_start_matches('m'));
    let script = format!(
        "grep -ao -e {} /proc/[0-9]*/cmdline 2>/dev/null\necho end\n",
        quote(&pattern)
    );
    let hosts = definition.system.hosts().unwrap_or_default();
    let ask = |host: &str| {
        let command = CommandLine::new(shell_on(host)).reading(Input::Text(script.clone()));
        (Some(host.to_owned()), command)
    };
    hosts.into_iter().map(ask).collect()
}

pub(super) fn listed(printed: &str) -> Result<Vec<ListedJob>, String> {
    if printed.lines().next_back() != Some("end") {
        return Err("the list of processes is not complete".to_owned());
    }
    let mut jobs = BTreeMap::new();
    for line in printed.lines() {
        let found = line.strip_prefix("/proc/").and_then(|rest| {
            let (process, name) = rest.split_once("/cmdline:--name=")?;
            Some((name, process.parse::<u32>().ok()?))
        });
        if let Some((name, process)) = found {
            // The first process has started the others.
            let first = jobs.entry(name).or_insert(process);
            *first = process.min(*first);
        }
    }
    let job = |(name, process): (&str, u32)| ListedJob {
        name: name.to_owned(),
        id: process.to_string(),
        state: ListedState::Running,
        reason: format!("process {process}"),
    };
    Ok(jobs.into_iter().map(job).collect())
}

pub(super) fn cancel(jobs: &[(String, &Job)], at_once: bool) -> Vec<CommandLine> {
    let signal = if at_once { "KILL" } else { "TERM" };
    let mut scripts: BTreeMap<&str, String> = BTreeMap::new();
    for (name, job) in jobs {
        if let Some(id) = &job.id {
            let host = job.host.as_deref().unwrap_or("localhost");
            // Another process may have the number by now.
            *scripts.entry(host).or_default() += &format!(
                "grep -qa -e --name={name} /proc/{id}/cmdline 2>/dev/null && kill -{signal} {id}\n"
            );
        }
    }
    let command = |(host, script): (&str, String)| {
        CommandLine::new(shell_on(host)).reading(Input::Text(script + "true\n"))
    };
    scripts.into_iter().map(command).collect()
}
