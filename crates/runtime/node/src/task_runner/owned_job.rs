//! A batch job of several nodes that one worker owns. The worker runs on the job's first node, and
//! its tasks start their ranks with the site's own launcher.
//!
//! The worker cannot see or kill processes on the other nodes. If a task may have left some behind,
//! the worker therefore ends the job, and the batch system removes them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

use muster_executor::{ExitReason, FinishedExecution, SharedSpec};
use muster_host::machine::{read_output, variable};
use muster_proto::nodes::JobLayout;
use muster_proto::task::variables::BATCH_JOB;
use tempfile::NamedTempFile;

use crate::host::real_program;

/// How long the other nodes may take to answer. Slurm's `srun` waits 32 seconds for a silent node.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs on each node, and answers in files, because `pbsdsh` does not return the output.
const ROLL_CALL: &str = r#"node=${SLURM_NODEID-$PBS_NODENUM}
[ -e "$2" ] || : > "$1/blind/$node"
: > "$1/alive/$node""#;

#[derive(Debug)]
pub struct OwnedJob {
    pub layout: JobLayout,
    /// Whether all nodes see the worker's sandboxes.
    pub has_shared_sandbox: bool,
    /// Lists the nodes, one on each line.
    node_file: NamedTempFile,
    /// A directory that all nodes see.
    job_dir: PathBuf,
}

/// Whether a job can run a further task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JobCondition {
    Usable,
    /// Ranks of the last task may have survived, or its script has used the job's id as its own.
    Spent,
    /// A node does not answer, which explains the failure of the last task.
    LostNode,
}

impl OwnedJob {
    /// Finds the job's nodes, and checks that they answer and whether they see `state_dir`.
    ///
    /// # Errors
    /// Fails if the job has another number of nodes than `layout`, or if a node does not answer.
    pub fn open(layout: JobLayout, job_dir: &Path, state_dir: &Path) -> io::Result<OwnedJob> {
        let nodes = list_nodes()?;
        if nodes.len() != layout.nodes as usize {
            return Err(io::Error::other(format!(
                "tasks need {} nodes, but the job has {}; check the pool's options for the batch system",
                layout.nodes,
                nodes.len()
            )));
        }
        let node_file = tempfile::Builder::new().prefix("muster-nodes-").tempfile()?;
        fs::write(&node_file, nodes.join("\n") + "\n")?;
        let mut job =
            OwnedJob { layout, has_shared_sandbox: false, node_file, job_dir: job_dir.to_owned() };
        // The name is new, so that a directory with the same path on another disk lacks it.
        job.has_shared_sandbox = job.all_nodes_see(NamedTempFile::new_in(state_dir)?.path())?;
        Ok(job)
    }

    pub(super) fn node_file(&self) -> &Path {
        self.node_file.path()
    }

    /// Returns the condition in which an execution has left the job. Blocks after a failure, to ask
    /// the other nodes.
    pub(super) fn condition_after(
        &self,
        finished: &FinishedExecution,
        shared: &SharedSpec,
    ) -> JobCondition {
        // Scripts for `sbatch` name their files after `SLURM_JOB_ID`, so two must not share a job.
        let is_script = shared.user_environment.iter().any(|(name, _)| name == BATCH_JOB);
        // A shell exits with 128 + N if its child was killed by signal N.
        let has_ended_by_itself = matches!(
            finished.reason,
            ExitReason::Exited(..=128)
                | ExitReason::Recalled
                | ExitReason::NotFound
                | ExitReason::NotExecutable
                | ExitReason::NoInterpreter(_)
                | ExitReason::NoDirectory
                | ExitReason::InputMissing(_)
                | ExitReason::BadArchive { .. }
                | ExitReason::StagingFailed { .. }
        );
        let has_failed =
            matches!(finished.reason, ExitReason::Exited(1..) | ExitReason::Signalled(_))
                || matches!(finished.reason, ExitReason::Exited(0)) && !finished.missing.is_empty();
        if has_failed && let Err(error) = self.all_nodes_see(Path::new("/")) {
            tracing::warn!(%error, "the job has lost a node");
            JobCondition::LostNode
        } else if has_ended_by_itself && !is_script && finished.killed_processes.is_empty() {
            JobCondition::Usable
        } else {
            JobCondition::Spent
        }
    }

    /// Returns whether `path` exists on every node. Fails if a node does not answer.
    fn all_nodes_see(&self, path: &Path) -> io::Result<bool> {
        let answers = tempfile::Builder::new().prefix("nodes-").tempdir_in(&self.job_dir)?;
        let [alive, blind] = ["alive", "blind"].map(|name| answers.path().join(name));
        fs::create_dir(&alive).and_then(|()| fs::create_dir(&blind))?;
        let mut command = self.launcher()?;
        command.args(["/bin/sh", "-c", ROLL_CALL, "sh"]).arg(answers.path()).arg(path);
        // The launcher's complaints belong in the job's output.
        command.stderr(std::process::Stdio::inherit());
        read_output(command, ANSWER_TIMEOUT);
        let answered = fs::read_dir(alive)?.count();
        let nodes = self.layout.nodes;
        if answered < nodes as usize {
            return Err(io::Error::other(format!("{answered} of the job's {nodes} nodes answer")));
        }
        Ok(fs::read_dir(blind)?.next().is_none())
    }

    /// Returns a command that runs its further arguments on each node.
    fn launcher(&self) -> io::Result<Command> {
        if !is_slurm_job() {
            let mut command = Command::new("pbsdsh");
            command.arg("--");
            return Ok(command);
        }
        let mut command = Command::new(real_program("srun", None)?);
        let nodes = self.layout.nodes;
        command.args([format!("--nodes={nodes}"), format!("--ntasks={nodes}")]);
        command.args(["--ntasks-per-node=1", "--mpi=none", "--chdir=/"]).env("SLURM_OVERLAP", "1");
        Ok(command)
    }
}

fn is_slurm_job() -> bool {
    variable("SLURM_JOB_ID").is_some()
}

/// Returns the job's nodes, each once, in the batch system's order.
fn list_nodes() -> io::Result<Vec<String>> {
    let text = if is_slurm_job() {
        let mut command = Command::new(real_program("scontrol", None)?);
        command.args(["show", "hostnames"]);
        read_output(command, ANSWER_TIMEOUT).unwrap_or_default()
    } else {
        variable("PBS_NODEFILE").map(fs::read_to_string).transpose()?.unwrap_or_default()
    };
    let mut seen = BTreeSet::new();
    Ok(text.split_whitespace().filter(|node| seen.insert(*node)).map(str::to_owned).collect())
}
