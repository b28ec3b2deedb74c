//! The executor's quick tests. The hostile cases are in `crates/runtime/executor/tests/slow`.

use std::fs;
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use muster_proto::limits::TAIL_BYTES_MAX;
use muster_proto::outcome::CapturedStream;
use muster_proto::task::{
    Argv, FileAttributes, FileRef, InputFile, InputKind, OutputFile, OutputLocation, OutputNeed,
    ReturnWhen,
};
use muster_proto::{Digest, RelPath, Span};
use muster_store::content::{CheckoutMode, ContentStore, FileUse};
use muster_testkit::require_root;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open};

use self::harness::*;
use super::*;

mod deaths;
mod disk_quota;
mod files;
mod grace;
mod harness;
mod in_place;
mod placement;
mod races;
mod running;
mod servers;
mod software;
mod unpack;

const WORKER: &str = "a-worker-to-be-killed";

/// Not a test: this is the entry point of a worker that the [`deaths`] tests kill. It starts a task
/// that spawns daemons, and prints its fork server's PID.
#[test]
fn worker_process() {
    let argv: Vec<String> = std::env::args().collect();
    let Some(index) = argv.iter().position(|arg| arg == WORKER) else {
        return;
    };
    // From `index` on, the arguments are `WORKER --skip DIR --skip MARKER --skip N`, where `N` is
    // an index into `CONFINEMENTS`. The `--skip` options make the test harness accept the values.
    let confinement =
        CONFINEMENTS[argv[index + 6].parse::<usize>().expect("the confinement index is a number")];
    let world = World::at(PathBuf::from(&argv[index + 2]), confinement);
    let mut supervisor = world.supervisor(0);
    supervisor.start(&task_with_daemons(&argv[index + 4]));
    println!("ready {}", world.fork_server.pid());
    // Block until this process is killed, or until the fork server's death closes the connection.
    supervisor.receive();
}
