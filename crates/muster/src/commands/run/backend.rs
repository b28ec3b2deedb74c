//! Starts or connects to the federation that executes a `muster run`.

use muster_embedded::embedded::{EmbeddedFederation, FederationPlan};
use muster_host::output::print_warnings;
use muster_node::host::{Pinning, is_in_batch_job};
use muster_plan::ensemble::Ensemble;
use muster_plan::task_options::{InheritedVariables, select_variables};
use muster_proto::diagnostic::CommandError;
use muster_proto::nodes::WAYS_TO_SPAN_NODES;
use muster_proto::os_text::local_path;
use muster_proto::task::Template;
use muster_proto::text::script::nested_words;
use muster_report::amounts::counted;
use muster_session::places::ResultPlaces;
use muster_session::run::RunPlan;
use muster_session::run::left_results::DIRECT_DIR;
use muster_session::scratch::Scratch;
use muster_session::{Client, MasterUse};

use super::RunArgs;
use super::all_nodes::{NodeWorkers, NodesError};
use super::supervisor::{Completion, SILENCE_TIMEOUT};
use crate::allocation::Allocation;
use crate::allocation::node_plan::is_same_on_all_nodes;
use crate::args::RECONNECT_TIMEOUT;
use crate::error::InvalidOptions;

const CHECKPOINTS_END_WITH_JOB: &str = "the checkpoints of sandboxes end with this job, so --resume in \
    another job starts unfinished tasks from the beginning; with --in-place, they continue";

/// The federation that runs the tasks.
pub enum Backend {
    /// Temporary daemons on this host.
    Embedded(EmbeddedFederation),
    /// A temporary master on this host, with workers on all nodes of the current batch job.
    AllNodes(EmbeddedFederation, Box<NodeWorkers>),
    RunningMaster(Client),
}

impl RunArgs {
    /// Starts the embedded federation, or connects to the running master.
    pub(super) async fn start_backend(
        &self,
        run_plan: &mut RunPlan,
        scratch: &Scratch,
    ) -> Result<Backend, CommandError> {
        if self.on.is_some() || self.master.is_some() {
            let master = self.running_master();
            let client = master.connect(RECONNECT_TIMEOUT).await?;
            crate::output::warn_of_excluded(&client, run_plan.ensemble.excluded()).await;
            return Ok(Backend::RunningMaster(client));
        }
        if run_plan.ensemble.spans_nodes() {
            let text =
                format!("a local run has no job for a task with --nodes: {WAYS_TO_SPAN_NODES}");
            return Err(InvalidOptions(text).into());
        }
        if run_plan.ensemble.has_sandbox_checkpoints() && is_in_batch_job() {
            print_warnings([CHECKPOINTS_END_WITH_JOB.to_owned()]);
        }
        if let Some(allocation) = self.allocation() {
            // The nodes' sizes are not known yet, so assume that any number of tasks may run at
            // once.
            run_plan.start.own_slots = u32::MAX;
            super::own_federation::share_limits(run_plan.ensemble_mut())?;
            return self.start_on_nodes(&allocation, &run_plan.ensemble, scratch).await;
        }
        let plan = self.plan_federation(run_plan.ensemble_mut())?;
        let slots = (plan.workers * plan.cores_per_worker).saturating_mul(1_000)
            / run_plan.ensemble.resources().cores_milli.max(1);
        // If this run is killed, a resumed run assumes that the first `own_slots` unfinished tasks
        // had started. Double the number for several workers, because each worker has its own
        // queue, so tasks can start out of order.
        run_plan.start.own_slots = slots.max(1).saturating_mul(plan.workers.min(2));
        let plan =
            FederationPlan { is_pinned: self.pin, dir: scratch.path().join("federation"), ..plan };
        Ok(Backend::Embedded(EmbeddedFederation::start(plan).await?))
    }

    async fn start_on_nodes(
        &self,
        allocation: &Allocation,
        ensemble: &Ensemble,
        scratch: &Scratch,
    ) -> Result<Backend, CommandError> {
        let dir = scratch.path().join("federation");
        let pinning = if self.pin { Pinning::Always } else { Pinning::OnRequest };
        let (federation, workers) = NodeWorkers::start(allocation, dir, pinning).await?;
        match workers.wait_for_start(federation.client(), ensemble).await {
            Ok(_) if self.quiet => {}
            Ok(count) => eprintln!(
                " workers on {}",
                counted(u32::try_from(count).unwrap_or(u32::MAX), "node", "nodes")
            ),
            Err(error) => {
                workers.stop().await;
                return Err(error);
            }
        }
        Ok(Backend::AllNodes(federation, Box::new(workers)))
    }

    /// Returns where results are written. An embedded federation may bypass its file caches,
    /// because everything runs on this host. It does not if `--sites` asks for several sites, which
    /// is meant for trying out a distributed setup.
    pub(super) fn result_places(
        &self,
        ensemble: &mut Ensemble,
        backend: &Backend,
        scratch: &Scratch,
    ) -> ResultPlaces {
        let is_local = matches!(backend, Backend::Embedded(_)) && self.sites <= 1;
        let dir = is_local.then(|| ensemble.use_direct_files(&scratch.path().join(DIRECT_DIR)));
        ResultPlaces::begin(&local_path(&self.output_dir)).with_direct_dir(dir.flatten())
    }

    /// Adapts the task settings to `--all-nodes`.
    ///
    /// Local workers are sized to run only `--jobs` tasks at once, and inherit this command's
    /// environment. Workers on other nodes do neither. The task settings therefore carry the
    /// `--jobs` limit and, with `--in-place`, the environment.
    pub(super) fn adapt_to_nodes(&self, settings: &mut Template) {
        settings.running_max = self.tasks.jobs.or(self.tasks.array_limit());
        if settings.in_place.is_some() {
            let explicit = std::mem::take(&mut settings.environment);
            let mut inherited = select_variables(&[], InheritedVariables::All);
            inherited.retain(|(name, _)| {
                is_same_on_all_nodes(name) && explicit.iter().all(|variable| variable.0 != *name)
            });
            settings.environment = [inherited, explicit].concat();
        }
    }

    /// Returns the current batch job if `--all-nodes` is given and the job has a node other than
    /// this host.
    pub(super) fn allocation(&self) -> Option<Allocation> {
        let allocation = self.all_nodes.then(Allocation::of_this_job).flatten();
        allocation.filter(Allocation::has_other_hosts)
    }

    /// Refuses `--all-nodes` outside a batch job. Inside a job with several nodes, warns if
    /// `--all-nodes` is missing.
    pub(super) fn check_nodes(&self, command: &[String]) -> Result<(), NodesError> {
        let mut words = command.iter().flat_map(|argument| nested_words(argument));
        // Do not warn if the tasks call `srun`, because they then use the other nodes themselves.
        let calls_srun = words.any(|word| word.literal().as_deref() == Some("srun"));
        match Allocation::of_this_job() {
            None if self.all_nodes && !self.planning.dry_run => return Err(NodesError::NoJob),
            Some(job) if !self.all_nodes && self.is_embedded() && !calls_srun => {
                print_warnings(job.warn_of_idle_nodes());
            }
            Some(_) | None => {}
        }
        Ok(())
    }
}

impl Backend {
    pub fn client(&self) -> (&Client, MasterUse) {
        match self {
            Backend::Embedded(federation) | Backend::AllNodes(federation, _) => {
                (federation.client(), MasterUse::Exclusive)
            }
            Backend::RunningMaster(client) => (client, MasterUse::Shared),
        }
    }

    /// Completes with an error if all `--all-nodes` workers exit. Never completes for other
    /// backends.
    pub async fn failure(&self) -> CommandError {
        match self {
            Backend::AllNodes(_, workers) => workers.wait_until_all_lost().await,
            Backend::Embedded(_) | Backend::RunningMaster(_) => std::future::pending().await,
        }
    }

    /// Shuts down the embedded federation, or disconnects from the master. The federation is killed
    /// when no task needs to save state, because that is faster.
    pub async fn stop(self, completion: &Result<Completion, CommandError>) {
        match (self, completion) {
            (Backend::Embedded(federation), Ok(_)) => federation.kill().await,
            (Backend::Embedded(federation), Err(_)) => federation.stop().await,
            (Backend::AllNodes(federation, workers), _) => {
                workers.stop().await;
                federation.kill().await;
            }
            (Backend::RunningMaster(client), Ok(Completion::Interrupted)) => {
                // Use a timeout, because the client would keep trying to reach a dead master.
                tokio::time::timeout(SILENCE_TIMEOUT, client.close()).await.ok();
            }
            (Backend::RunningMaster(client), _) => client.close().await,
        }
    }
}
