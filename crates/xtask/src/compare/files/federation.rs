//! Runs the file transfer benchmark on Muster. It starts a federation (a master, foremen and
//! workers) on loopback, and submits the whole workload with one `muster run`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::super::capture_stdout;
use super::super::server::{Process, wait_until};
use super::Measurement;
use super::load::FileWorkload;
use crate::clock::Stopwatch;

/// A master, its foremen and their workers, all started with empty stores.
struct Federation<'a> {
    load: &'a FileWorkload,
    folder: &'a Path,
    processes: Vec<Process>,
    master: String,
}

/// Runs the workload on a new federation.
pub fn measure(load: &FileWorkload, folder: &Path) -> Result<Measurement> {
    let federation = Federation::start(load, folder)?;
    let before = federation.bytes_sent_by_site()?;
    let stopwatch = Stopwatch::start();
    let tasks_by_site = federation.run()?;
    let seconds = stopwatch.elapsed().as_secs_f64();
    let after = federation.bytes_sent_by_site()?;
    // The bytes sent to a site, divided by the size of the inputs that the site needed.
    let sent_ratio = |(site, sent): (String, u64)| {
        let tasks = tasks_by_site.get(&site).copied().unwrap_or(0);
        let sent = sent - before.get(&site).copied().unwrap_or(0);
        sent as f64 / (load.shared_bytes + tasks * load.own_bytes) as f64
    };
    Ok(Measurement { seconds, sent_ratio: after.into_iter().map(sent_ratio).reduce(f64::max) })
}

impl<'a> Federation<'a> {
    /// Starts all daemons, and waits until the master knows of every worker.
    fn start(load: &'a FileWorkload, folder: &'a Path) -> Result<Self> {
        let mut federation = Self { load, folder, processes: Vec::new(), master: String::new() };
        federation.master =
            federation.start_listener("master", &["master", "--project", "compare"])?;
        let master = federation.master.clone();
        for site in 0..load.sites {
            let site = format!("site.{site}");
            let args = ["foreman", "--site", &site, "--parent", &master];
            let foreman = federation.start_listener(&site, &args)?;
            for worker in 0..load.workers_per_site {
                let args = ["worker", &foreman, "--site", &site, "--cores", "1"];
                let mut command =
                    federation.daemon_command(&format!("{site}.worker.{worker}"), &args)?;
                federation.processes.push(Process::start(&mut command)?);
            }
        }
        let workers = load.sites * load.workers_per_site;
        wait_until("all workers come", READY_TIMEOUT, || {
            federation.check_alive()?;
            let status = federation.status()?;
            let sites = status["sites"].as_array().map_or(&[][..], Vec::as_slice);
            let slots = sites.iter().filter_map(|site| site["slots"].as_u64());
            Ok((slots.sum::<u64>() == workers).then_some(()))
        })?;
        Ok(federation)
    }

    /// Starts a master or foreman, and returns its listening address.
    fn start_listener(&mut self, name: &str, args: &[&str]) -> Result<String> {
        let file = self.folder.join(format!("{name}.port"));
        let mut command = self.daemon_command(name, args)?;
        command.args(["--listen", "127.0.0.1:0", "--port-file"]).arg(&file);
        self.processes.push(Process::start(&mut command)?);
        let port = wait_until("a port is known", READY_TIMEOUT, || {
            self.check_alive()?;
            let text = fs::read_to_string(&file).unwrap_or_default();
            Ok(text.trim().parse::<u16>().ok())
        })?;
        Ok(format!("127.0.0.1:{port}"))
    }

    /// Returns the command for a daemon that exits when this process does.
    fn daemon_command(&self, name: &str, args: &[&str]) -> Result<Command> {
        let log = fs::File::create(self.folder.join(format!("{name}.log")))?;
        let mut command = self.muster_command(args);
        command
            .arg("--state-dir")
            .arg(self.folder.join(name))
            .arg(format!("--with-parent={}", std::process::id()))
            .stdout(Stdio::null())
            .stderr(log);
        Ok(command)
    }

    fn muster_command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.load.muster);
        command
            .args(args)
            .current_dir(self.folder.join("work"))
            .env("MUSTER_STATE", self.folder.join("state"))
            .env("MUSTER_KEYS", self.folder.join("keys"))
            .env_remove("MUSTER_PROJECT")
            .env_remove("MUSTER_LOG")
            .stdin(Stdio::null());
        command
    }

    fn check_alive(&mut self) -> Result<()> {
        self.processes.iter_mut().try_for_each(Process::check_alive)
    }

    /// Runs all tasks, and returns how many ran at each site. Each task prints its site's name.
    fn run(&self) -> Result<BTreeMap<String, u64>> {
        let script = format!("{}; echo $MUSTER_SITE", self.load.command("{}"));
        let task_range = format!("1-{}", self.load.tasks);
        let mut command = self.muster_command(&["run", "--quiet", "--master", &self.master]);
        command
            .args(["--array", &task_range, "--input", FileWorkload::SHARED])
            .args(["--input", "in.{}", "--output", "out.{}"])
            .args(["--", "sh", "-c", &script]);
        let stdout = capture_stdout(&mut command)?;
        let mut tasks_by_site = BTreeMap::new();
        for site in stdout.lines() {
            *tasks_by_site.entry(site.to_owned()).or_default() += 1;
        }
        ensure!(
            tasks_by_site.values().sum::<u64>() == self.load.tasks,
            "not every task said where it ran"
        );
        Ok(tasks_by_site)
    }

    /// Returns the bytes that the master has sent to each site so far, including protocol overhead.
    fn bytes_sent_by_site(&self) -> Result<BTreeMap<String, u64>> {
        bytes_sent_by_site(&self.status()?)
    }

    fn status(&self) -> Result<Value> {
        let stdout = capture_stdout(&mut self.muster_command(&[
            "status",
            "--json",
            "--master",
            &self.master,
        ]))?;
        serde_json::from_str(stdout.trim()).context("muster status printed no JSON")
    }
}

impl Drop for Federation<'_> {
    fn drop(&mut self) {
        // Signal all processes before waiting for any, so that they shut down in parallel.
        self.processes.iter().rev().for_each(Process::terminate);
    }
}

fn bytes_sent_by_site(status: &Value) -> Result<BTreeMap<String, u64>> {
    ensure!(
        status["schema"] == "muster.status/1",
        "this xtask does not know the schema {}",
        status["schema"]
    );
    let links = status["links"].as_array().context("there are no links")?;
    let foremen = links.iter().filter(|link| link["role"] == "foreman");
    let site_and_bytes = |link: &Value| {
        let site = link["site"].as_str()?.to_owned();
        Some((site, link["sent_bytes"].as_u64()?))
    };
    foremen.map(|link| site_and_bytes(link).context("a link has no site or no bytes")).collect()
}

/// How long to wait for the federation to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::bytes_sent_by_site;

    #[test]
    fn bytes_sent_to_foremen_are_parsed_from_status_json() {
        let status = json!({"schema": "muster.status/1", "links": [
            {"role": "foreman", "site": "a", "sent_bytes": 7},
            {"role": "client", "site": "", "sent_bytes": 9},
            {"role": "foreman", "site": "b", "sent_bytes": 8},
        ]});
        let sent_bytes: Vec<u64> = bytes_sent_by_site(&status).unwrap().into_values().collect();
        assert_eq!(sent_bytes, [7, 8]);
        assert!(bytes_sent_by_site(&json!({"schema": "muster.status/2", "links": []})).is_err());
    }
}
