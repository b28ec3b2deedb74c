//! Starts workers without a batch system, either locally or on other hosts over SSH.
//!
//! Each worker runs in its own session (`setsid`), so it outlives the SSH connection. A job is
//! simply the worker's process, which the pool finds by its `--name` argument in the host's process
//! list.

use std::collections::BTreeMap;

use muster_proto::text::shell::quote;

use super::JobShape;
use super::handler::{Delivery, Handler};
use super::{CommandInput, CommandLine, JobSubmission, ListCommand};
use crate::ssh::SshLine;
use crate::{BatchSystem, Definition, ENDED_MAX, Job, ListedJob, ListedState};

pub(super) struct Hosts {
    pub is_local: bool,
}

impl Handler for Hosts {
    fn name(&self) -> &'static str {
        if self.is_local { "local" } else { "ssh" }
    }

    fn submit(&self, submission: &JobSubmission<'_>) -> Vec<CommandLine> {
        let version = &submission.program.version;
        let definition = submission.definition;
        let name = &submission.files.name;
        let host = submission.job.host.as_deref().unwrap_or("localhost");
        // Start the job script in the background and print its process id. `$s` is `setsid`, if the
        // host has it. `$r` is the `systemd-run` prefix from `SYSTEMD_SCOPE_SETUP`, and is always
        // empty for SSH pools.
        let start = format!(
            "s=$(command -v setsid)\n$s $r sh ./script --name={name} < /dev/null > output 2>&1 &\necho \"$!\"\n"
        );
        if definition.system == BatchSystem::Local {
            let script = format!(
                "cd {} || exit 1\n{SYSTEMD_SCOPE_SETUP}{start}",
                quote(&submission.files.directory)
            );
            return vec![script_on(definition, host, script)];
        }
        // Copy the executable from stdin, unless the host already has this version. It is written
        // under a temporary name and then renamed, so that no job sees a partial file.
        let copy = format!(
            "{}; umask 077; p=\"{REMOTE_DIR}/muster-{version}\"; test -x \"$p\" || {{ mkdir -p \"${{p%/*}}\" && cat > \"$p.$$\" && chmod 700 \"$p.$$\" && mv \"$p.$$\" \"$p\"; }}",
            check_machine(submission)
        );
        vec![
            on_host(definition, host, &["sh", "-c", &copy]).with_input(CommandInput::Program),
            script_on(definition, host, format!("{}r=\n{start}", write_files_script(submission))),
        ]
    }

    fn trial(&self, submission: &JobSubmission<'_>) -> Option<CommandLine> {
        if self.is_local {
            return None;
        }
        let script = check_machine(submission) + "\nuname -sm\n";
        Some(script_on(submission.definition, submission.job.host.as_deref()?, script))
    }

    fn list(
        &self,
        definition: &Definition,
        _jobs: &BTreeMap<u64, Job>,
        _user: u32,
    ) -> Vec<ListCommand> {
        let prefix = definition.job_prefix();
        // The `[m]` keeps `grep` from matching its own command line. The final `end` shows that the
        // output is complete.
        let pattern = format!("--name=[m]{}[0-9]*", prefix.trim_start_matches('m'));
        let script =
            format!("grep -ao -e {} /proc/[0-9]*/cmdline 2>/dev/null\necho end\n", quote(&pattern));
        let hosts = definition.system.hosts().unwrap_or_default();
        let list_host = |host: &str| ListCommand {
            line: script_on(definition, host, script.clone()),
            host: Some(host.to_owned()),
            cluster: None,
        };
        hosts.into_iter().map(list_host).collect()
    }

    fn listed(
        &self,
        _definition: &Definition,
        _jobs: &BTreeMap<u64, Job>,
        stdout: &str,
    ) -> Result<Vec<ListedJob>, String> {
        if stdout.lines().next_back() != Some("end") {
            return Err("the list of processes is not complete".to_owned());
        }
        let mut jobs = BTreeMap::new();
        for line in stdout.lines() {
            let found = line.strip_prefix("/proc/").and_then(|rest| {
                let (pid, name) = rest.split_once("/cmdline:--name=")?;
                Some((name, pid.parse::<u32>().ok()?))
            });
            if let Some((name, pid)) = found {
                // Several processes may have the job's name. Keep the lowest process id, assuming
                // that this process is the parent of the others.
                let lowest_pid = jobs.entry(name).or_insert(pid);
                *lowest_pid = pid.min(*lowest_pid);
            }
        }
        let to_listed_job = |(name, pid): (&str, u32)| ListedJob {
            granted: None,
            name: name.to_owned(),
            id: pid.to_string(),
            cluster: None,
            state: ListedState::Running,
            reason: format!("process {pid}"),
        };
        Ok(jobs.into_iter().map(to_listed_job).collect())
    }

    fn cancel(
        &self,
        definition: &Definition,
        jobs: &[(String, &Job)],
        at_once: bool,
    ) -> Vec<CommandLine> {
        let signal = if at_once { "KILL" } else { "TERM" };
        let mut scripts: BTreeMap<&str, String> = BTreeMap::new();
        for (name, job) in jobs {
            if let Some(id) = &job.id {
                let host = job.host.as_deref().unwrap_or("localhost");
                // Check the name, because the process id may have been reused.
                *scripts.entry(host).or_default() += &format!(
                    "grep -qzxF -e --name={name} /proc/{id}/cmdline 2>/dev/null && kill -{signal} {id}\n"
                );
            }
        }
        let command =
            |(host, script): (&str, String)| script_on(definition, host, script + "true\n");
        scripts.into_iter().map(command).collect()
    }

    fn job_shape(&self, _definition: &Definition) -> JobShape {
        JobShape::WHOLE_HOST
    }

    fn has_whole_hosts(&self) -> bool {
        true
    }

    fn list_interval_ms(&self) -> u64 {
        3_000
    }

    /// Returns the paths of the executable and the identity file, relative to the job's directory
    /// on a remote host.
    fn delivery(&self) -> Delivery {
        if self.is_local { Delivery::Shared } else { Delivery::Ssh }
    }

    fn output(&self, definition: &Definition, name: &str, job: &Job) -> Option<CommandLine> {
        let host = job.host.as_deref().filter(|_| !self.is_local)?;
        Some(script_on(
            definition,
            host,
            format!("tail -c 1000000 \"{REMOTE_DIR}/{name}/output\"\n"),
        ))
    }
}

/// The directory for worker files on remote hosts.
const REMOTE_DIR: &str = "${XDG_CACHE_HOME:-$HOME/.cache}/muster/pools";

/// Returns a command that runs `args` on `host`. Passes only quoted arguments and no shell syntax,
/// because the remote login shell may be tcsh.
fn on_host(definition: &Definition, host: &str, args: &[&str]) -> CommandLine {
    if definition.system == BatchSystem::Local
        || host == "localhost" && definition.options.is_empty()
    {
        return CommandLine::new(args.iter().copied());
    }
    let mut line = CommandLine::new(["ssh"]);
    let ssh = SshLine::default().args(definition.options.iter().map(String::as_str));
    line.words.extend(ssh.unattended().to(host));
    line.words.extend(args.iter().map(|arg| quote(arg)));
    line
}

/// Returns the command that runs a script on a host.
fn script_on(definition: &Definition, host: &str, script: String) -> CommandLine {
    on_host(definition, host, &["sh", "-s"]).with_input(CommandInput::Text(script))
}

/// Returns a shell line that exits if the host's OS or architecture does not match the executable.
fn check_machine(submission: &JobSubmission<'_>) -> String {
    let platform = format!("Linux {}", submission.program.machine);
    format!(
        "test \"$(uname -sm)\" = \"{platform}\" || {{ echo \"the host is $(uname -sm), and the program is for {platform}\" >&2; exit 1; }}"
    )
}

/// Shell code that sets `$r` to a `systemd-run` prefix if the foreman runs under systemd. In its
/// own scope, the worker outlives the foreman's unit and can create cgroups for its tasks.
const SYSTEMD_SCOPE_SETUP: &str = "r='systemd-run --user --scope --quiet --collect --property=Delegate=yes'\n\
                         test -n \"${INVOCATION_ID-}\" && $r true < /dev/null > /dev/null 2>&1 || r=\n";

/// Returns shell code that writes a job's files on its host and removes the files of all but the
/// latest finished jobs. Hosts that share a home directory also share these files.
fn write_files_script(submission: &JobSubmission<'_>) -> String {
    let name = &submission.files.name;
    let prefix = submission.definition.job_prefix();
    let to_name = |number: &u64| submission.definition.job_name(*number);
    let unfinished = Vec::from_iter(submission.unfinished.iter().map(to_name)).join(" -e ");
    format!(
        "umask 077\nd=\"{REMOTE_DIR}/{name}\"\nmkdir -p \"$d\" && cd \"$d\" || exit 1\n\
         (cd .. && ls -dt \"{prefix}\"* | grep -vxF -e {unfinished} | tail -n +{} | xargs rm -rf)\n\
         cat > identity <<'END-{name}'\n{}\nEND-{name}\n\
         cat > script <<'END-{name}'\n{}\nEND-{name}\n",
        ENDED_MAX + 1,
        submission.identity.trim_end(),
        submission.script.trim_end(),
    )
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::{JobFiles, JobRequest};

    #[test]
    fn cleanup_keeps_the_files_of_running_jobs() {
        let cache = tempfile::tempdir().expect("the directory is created");
        let definition = Definition::new("p", "0a", BatchSystem::Local);
        let pools = cache.path().join("muster/pools");
        // Jobs 1 to 25 keep running, and each later job finishes before the next job starts.
        for number in 1..=50 {
            let submission = JobSubmission {
                definition: &definition,
                job: &Job::new(0, JobRequest::default(), None),
                files: &JobFiles { name: definition.job_name(number), ..JobFiles::default() },
                script: "",
                identity: "",
                excluded: &[],
                unfinished: &Vec::from_iter((1..=25).chain([number])),
                program: &super::super::Program::default(),
            };
            let status = Command::new("sh")
                .args(["-c", &write_files_script(&submission)])
                .env("XDG_CACHE_HOME", cache.path())
                .status();
            assert!(status.expect("the shell starts").success());
        }

        let exists =
            |number: &u64| pools.join(definition.job_name(*number)).join("identity").exists();
        assert_eq!((1..=25).filter(exists).count(), 25);
        assert_eq!((26..50).filter(exists).count(), ENDED_MAX);
    }
}
