//! The baseline for the file transfer benchmark. It runs the tasks, and copies their files between
//! directories that stand for the master, the sites and the workers. The directory `work` stands
//! for the user's directory, where inputs start and outputs end up.

use std::fs;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use anyhow::{Context as _, Result};

use super::super::{in_parallel, run_program};
use super::load::{FileWorkload, input, output};
use super::{Measurement, recreate_dir};
use crate::clock::Stopwatch;

/// The tool that copies a file.
#[derive(Clone, Copy)]
pub enum Tool {
    /// One `cp` process per file.
    Program,
    /// `fs::copy`, called in this process.
    Call,
}

impl Tool {
    fn copy(self, source: &Path, target: &Path) -> Result<()> {
        match self {
            Self::Program => run_program(Command::new("cp").arg(source).arg(target)),
            Self::Call => fs::copy(source, target)
                .map(drop)
                .with_context(|| format!("{} cannot be copied", source.display())),
        }
    }
}

/// The directories that represent the hosts.
struct Hierarchy<'a> {
    load: &'a FileWorkload,
    folder: &'a Path,
    tool: Tool,
}

/// Runs the workload with one concurrent copy per core.
pub fn measure(load: &FileWorkload, folder: &Path, tool: Tool) -> Result<Measurement> {
    let hierarchy = Hierarchy { load, folder, tool };
    let workers = load.sites * load.workers_per_site;
    for worker in 0..workers {
        recreate_dir(&hierarchy.worker_dir(worker))?;
    }
    for site in 0..load.sites {
        recreate_dir(&hierarchy.site_dir(site))?;
    }
    recreate_dir(&hierarchy.master_dir())?;
    let stopwatch = Stopwatch::start();
    let shared = Path::new(FileWorkload::SHARED);
    let work = folder.join("work");
    in_parallel(cores(), load.sites, |site| {
        tool.copy(&work.join(shared), &hierarchy.site_dir(site).join(shared))
    })?;
    in_parallel(cores(), workers, |worker| {
        let site = hierarchy.site_dir(worker / load.workers_per_site);
        tool.copy(&site.join(shared), &hierarchy.worker_dir(worker).join(shared))
    })?;
    in_parallel(cores(), load.tasks, |task| hierarchy.run_task(task % workers, task + 1))?;
    Ok(Measurement { seconds: stopwatch.elapsed().as_secs_f64(), sent_ratio: None })
}

impl Hierarchy<'_> {
    /// Copies a task's input to `worker`, runs the task, and copies its output back.
    fn run_task(&self, worker: u64, task: u64) -> Result<()> {
        let worker_folder = self.worker_dir(worker);
        let site = self.site_dir(worker / self.load.workers_per_site);
        let sandbox = worker_folder.join(format!("box.{task}"));
        let work = self.folder.join("work");
        fs::create_dir(&sandbox)?;
        self.copy_through(&input(task), [&work, &site, &worker_folder, &sandbox])?;
        fs::hard_link(
            worker_folder.join(FileWorkload::SHARED),
            sandbox.join(FileWorkload::SHARED),
        )?;
        let mut shell = Command::new("sh");
        shell.args(["-c", &self.load.command(&task.to_string())]);
        run_program(shell.current_dir(&sandbox))?;
        let master = self.master_dir();
        let return_path = [&sandbox, &worker_folder, &site, &master, &work];
        self.copy_through(&output(task), return_path)?;
        Ok(fs::remove_dir_all(&sandbox)?)
    }

    /// Copies a file from each folder to the next.
    fn copy_through<const N: usize>(&self, name: &str, folders: [&PathBuf; N]) -> Result<()> {
        folders
            .windows(2)
            .try_for_each(|pair| self.tool.copy(&pair[0].join(name), &pair[1].join(name)))
    }

    fn master_dir(&self) -> PathBuf {
        self.folder.join("master")
    }

    fn site_dir(&self, site: u64) -> PathBuf {
        self.folder.join(format!("site.{site}"))
    }

    fn worker_dir(&self, worker: u64) -> PathBuf {
        self.folder.join(format!("worker.{worker}"))
    }
}

/// Returns the number of cores, which is also the number of concurrent copies.
pub fn cores() -> usize {
    thread::available_parallelism().map_or(1, NonZero::get)
}

#[cfg(test)]
mod tests {
    use super::super::load::tests::small_workload;
    use super::*;

    #[test]
    fn both_copy_tools_deliver_every_output() {
        let load = small_workload("copies");
        load.create_inputs().unwrap();
        for (name, tool) in [("program", Tool::Program), ("call", Tool::Call)] {
            let folder = load.scratch.join(name);
            let work = folder.join("work");
            fs::create_dir_all(&work).unwrap();
            load.link_inputs(&work).unwrap();
            measure(&load, &folder, tool).unwrap();
            load.check(&work).unwrap();
            assert!(
                folder.join("site.1/out.2").exists(),
                "the output passes through the task's site"
            );
        }
        fs::remove_dir_all(&load.scratch).unwrap();
    }
}
