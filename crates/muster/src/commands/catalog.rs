//! `muster catalog`: runs, uses and administers the catalog.
//!
//! Exit statuses follow the convention of key-value stores: 0 if the operation was applied, 1 if it
//! was not, and 3 if that is unknown.

use clap::Subcommand;
use muster_proto::diagnostic::{CommandError, ExitCode};

use crate::args::DaemonArgs;

mod item;
mod list;
mod members;
mod settings;
mod snapshot;
mod start;
mod status;
mod watch;

/// Run, use and administer the catalog, which masters, foremen and workers use to find each other
#[derive(Subcommand, Debug)]
pub enum Catalog {
    Start(Box<start::StartArgs>),
    Status(status::StatusArgs),
    Members(members::MembersArgs),
    Add(members::AddArgs),
    Remove(members::RemoveArgs),
    Snapshot(snapshot::SnapshotArgs),
    Restore(snapshot::RestoreArgs),
    Get(settings::GetArgs),
    Put(settings::PutArgs),
    Cas(settings::CasArgs),
    Del(settings::DelArgs),
    List(list::ListArgs),
    Watch(watch::WatchArgs),
}

impl Catalog {
    /// Returns the daemon options, if the command runs a daemon.
    pub fn daemon(&self) -> Option<&DaemonArgs> {
        match self {
            Catalog::Start(args) => Some(&args.daemon),
            Catalog::Status(_)
            | Catalog::Members(_)
            | Catalog::Add(_)
            | Catalog::Remove(_)
            | Catalog::Snapshot(_)
            | Catalog::Restore(_)
            | Catalog::Get(_)
            | Catalog::Put(_)
            | Catalog::Cas(_)
            | Catalog::Del(_)
            | Catalog::List(_)
            | Catalog::Watch(_) => None,
        }
    }
}

pub fn run(command: &Catalog) -> Result<ExitCode, CommandError> {
    match command {
        Catalog::Start(args) => start::start(args).map(|()| ExitCode::Success),
        Catalog::Status(args) => status::status(args),
        Catalog::Members(args) => members::members(args),
        Catalog::Add(args) => members::add(args),
        Catalog::Remove(args) => members::remove(args),
        Catalog::Snapshot(args) => snapshot::snapshot(args),
        Catalog::Restore(args) => snapshot::restore(args),
        Catalog::Get(args) => settings::get(args),
        Catalog::Put(args) => settings::put(args),
        Catalog::Cas(args) => settings::cas(args),
        Catalog::Del(args) => settings::del(args),
        Catalog::List(args) => list::list(args),
        Catalog::Watch(args) => watch::watch(args),
    }
}
