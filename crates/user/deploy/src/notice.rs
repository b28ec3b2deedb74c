//! Progress and problems that the user should see while an operation is still running.

use std::sync::OnceLock;

/// A progress message or warning that does not stop the operation. `Display` formats it for
/// standard error.
#[derive(Debug, thiserror::Error)]
pub enum Notice {
    /// The current executable is about to be installed as a long-running service.
    #[error("muster: installing a service")]
    Installing,
    #[error("muster: your services now keep running after you log out (loginctl enable-linger)")]
    LingerEnabled,
    #[error("muster: the earlier command of {service} runs again")]
    ServiceRestored { service: String },
    #[error("muster: the previous service is not restored: {error}")]
    ServiceNotRestored { error: String },
    #[error(
        " note: the service {service} runs another build of Muster, {program}; to switch it to this build, \
         repeat `muster up` or `muster service install`"
    )]
    OtherBuild { service: String, program: String },
    #[error(
        "muster: warning: the {name} limit is lower than in the shell that set up this service"
    )]
    LowerLimit { name: &'static str },
    #[error(
        "muster: warning: the limit on {option}, is {value} on this host, and will end a daemon that \
         reaches it. Raise the limit and repeat this command, or use a host without it"
    )]
    FatalLimit { option: &'static str, value: u64 },
    #[error("muster: waiting for {event}")]
    Waiting { event: String },
    #[error("muster: warning: jobs with the earlier options are still in the batch queue")]
    EarlierJobsQueued,
    #[error("muster: warning: {note}")]
    ProjectExcluded { note: String },
    #[error("muster: {note}")]
    StandbyUnreachable { note: String },
    #[error(
        "muster: warning: the site {site} could not be reached, and may still start {tasks} from its reserve, for up to 24 hours. To prevent that, run `muster site stop` on its login node"
    )]
    ReserveNotWithdrawn { site: String, tasks: String },
    #[error(
        "muster: warning: the foreman of {site} does not answer, and keeps its reserve for its next start"
    )]
    ReserveKept { site: String },
    #[error(
        " note: these variables look like secrets and are not stored: {names}. The foreman and its tasks \
         lack them whenever systemd or cron has started it; --env NAME passes one to a task"
    )]
    SecretsNotStored { names: String },
    #[error(
        "muster: the master and the foreman stop when this batch job ends; run `muster down` before then"
    )]
    EndsWithBatchJob,
    #[error(
        "muster: neither systemd nor cron restarts the services on this host; repeat this command after a reboot"
    )]
    NoServiceManager,
    #[error(
        "muster: warning: the services of {site} run on {host}, and ssh from {here} to there fails. To \
         restart or upgrade them, name that login node with --ssh. If it is gone, `muster site add` moves the site"
    )]
    OtherLoginNode { site: String, here: String, host: String },
    #[error("muster: no foreman runs on {from} any more, so {site} moves to {to}")]
    SiteMoved { site: String, from: String, to: String },
    #[error("muster: warning: the site's login shell runs no command, so its profile is not used")]
    NoLoginShell,
    #[error("muster: upgrading; if this is interrupted, repeat the command")]
    Upgrading,
    #[error(
        "muster: warning: the site {site} has joined by invitation, so its operator must upgrade it: \
         install this release there, and run `muster up {site}`"
    )]
    InvitedSiteNotUpgraded { site: String },
    #[error("muster: warning: workers of the replaced build may still run, in the pool {error}")]
    JobsNotEnded { error: String },
    #[error("muster: {message}")]
    Draining { message: String },
    #[error("muster: logging in at {host}")]
    LoggingIn { host: String },
    #[error("muster: copying Muster to {host}")]
    Uploading { host: String },
    #[error("muster: warning: the site's services cannot be started: {error}")]
    RepairFailed { error: String },
    #[error(
        "muster: warning: the backup lacks the addresses of the catalog, which does not answer"
    )]
    CatalogNotSaved,
    #[error(
        "muster: warning: {name} is the project's standby already, and only one standby follows \
         the master at a time. To move it to {site}, run `muster master deny-standby {name}`"
    )]
    OtherStandby { name: String, site: String },
    #[error("No process has confirmed the change: no master, foreman or replica was reached.")]
    NoKeyConfirmation,
    #[error("Confirmed: {peers}.")]
    KeysConfirmed { peers: String },
    #[error(
        "Not confirmed: {peers}. They learn of the change when they next reach a process that \
         has it."
    )]
    KeysUnconfirmed { peers: String },
    #[error("The keys that this host had are in {dir}.")]
    KeysSetAside { dir: String },
    #[error("muster: warning: no worker can start on {count} of the hosts at present:\n{answers}")]
    HostsRefuse { count: usize, answers: String },
    #[error(
        "muster: warning: the pool is added untested, because its test pod has not run: {reason}"
    )]
    PoolUntested { reason: String },
    #[error(
        "muster: warning: the pool cannot list its jobs, and keeps trying (`muster pool remove NAME --keep-jobs` gives up): {error}"
    )]
    JobsNotListed { error: String },
    #[error(
        "muster: warning: the foreman's only known address is {parent}, which other hosts \
         cannot reach; give a reachable one with --address"
    )]
    OnlyLoopback { parent: String },
    #[error(
        "muster: warning: `pbsnodes -a` does not report node sizes, so jobs may get one core of each \
         node; give --cores and --memory"
    )]
    NoNodeSizes,
    #[error(
        "muster: warning: {option} is more than the options after `--` request, so tasks may exceed their job; omit {option}"
    )]
    LargerThanJob { option: &'static str },
    #[error("muster: warning: cannot read the data {name} at {remote}: {error}")]
    DataUnreadable { name: String, remote: String, error: String },
}

/// Sets the function that receives the notices of this process. Only the first call has an effect.
pub fn set_listener(listener: fn(&Notice)) {
    LISTENER.get_or_init(|| listener);
}

pub(crate) fn notify(notice: &Notice) {
    if let Some(listener) = LISTENER.get() {
        listener(notice);
    }
}

static LISTENER: OnceLock<fn(&Notice)> = OnceLock::new();
