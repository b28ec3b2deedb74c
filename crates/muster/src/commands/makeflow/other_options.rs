//! Makeflow options that Muster ignores or rejects.

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use muster_workflow::engine::Unsupported;

/// The unsupported options that were given.
#[derive(Debug, Default)]
pub struct OtherOptions {
    ignored: Vec<&'static str>,
    rejected: Vec<&'static str>,
}

impl OtherOptions {
    /// Rejects the options that cannot be ignored without changing results.
    pub fn check(&self) -> Result<(), Unsupported> {
        self.rejected.first().map_or(Ok(()), |name| Err(Unsupported(format!("--{name}"))))
    }

    /// Warns about each ignored option.
    pub fn warn(&self) {
        for name in &self.ignored {
            eprintln!("muster: warning: --{name} has no effect");
        }
    }
}

impl FromArgMatches for OtherOptions {
    fn from_arg_matches(matches: &ArgMatches) -> Result<OtherOptions, clap::Error> {
        let find_present = |list: &'static str| {
            list.split_whitespace()
                .map(long_name)
                .filter(|name| matches.contains_id(name))
                .collect()
        };
        Ok(OtherOptions {
            ignored: find_present(IGNORED_OPTIONS),
            rejected: find_present(REJECTED_OPTIONS),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        OtherOptions::from_arg_matches(matches).map(|parsed| *self = parsed)
    }
}

impl Args for OtherOptions {
    fn augment_args(command: Command) -> Command {
        let options = IGNORED_OPTIONS.split_whitespace().chain(REJECTED_OPTIONS.split_whitespace());
        command.args(options.map(|spec| {
            let short = spec.split_once(',').and_then(|(short, _)| short.chars().next());
            let option = Arg::new(long_name(spec))
                .long(long_name(spec))
                .short(short)
                .hide(true)
                .action(ArgAction::Append);
            if spec.ends_with('=') { option } else { option.num_args(0).default_missing_value("") }
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        OtherOptions::augment_args(command)
    }
}

fn long_name(spec: &'static str) -> &'static str {
    spec.rsplit(',').next().unwrap_or(spec).trim_end_matches('=')
}

/// The ignored options, each written as `[SHORT,]LONG` with a trailing `=` if it takes a value.
const IGNORED_OPTIONS: &str = "A,disable-afs-check a,advertise E,wq-estimate-capacity= L,batch-log= S,submission-timeout= \
    t,keepalive-timeout= u,keepalive-interval= m,email= f,summary-log= wq-keepalive-timeout= wq-keepalive-interval= shared-fs= \
    debug-rotate-max= local-disk= gc-size= work-queue-preferred-connection= preferred-connection= batch-mem-type= file-status= \
    file-status-interval= wait-for-files-upto= log-verbose skip-file-check do-not-save-failed-output disable-cache cache-mode= cache= \
    disable-heartbeat safe-submit-mode verbose-jobnames ignore-memory-spec send-environment keep-wrapper-stdout storage-print= \
    archive archive-read archive-write archive-dir= archive-s3= archive-s3-no-check= s3-hostname= s3-keyid= s3-secretkey= \
    monitor= monitor-exe= monitor-interval= monitor-with-time-series monitor-with-opened-files monitor-log-fmt= monitor-measure-dir \
    allocation= tlq= amazon-config= lambda-config= k8s-image= mpi-cores= mpi-memory= enforcement parrot-path= env-replace-path=";
const REJECTED_OPTIONS: &str = "mounts= working-dir= docker-tar= umbrella-spec= umbrella-binary= umbrella-log-prefix= umbrella-mode= \
    vc3-builder vc3-exe= vc3-log= vc3-options=";
