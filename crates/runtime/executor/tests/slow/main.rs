//! The executor's tests that run many tasks: the hostile cases, and random uses of reused inputs.
//!
//! In a task's script, `$PROTECTED` is the protected tree: a directory outside the sandbox that
//! must not change.

#![cfg(test)]

use std::fs;
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_executor::*;
use muster_proto::outcome::CapturedStream;
use muster_proto::task::{
    Argv, FileAttributes, FileRef, InputFile, InputKind, OutputFile, OutputLocation, OutputNeed,
    ReturnWhen,
};
use muster_proto::{Digest, RelPath};
use muster_store::content::{CheckoutMode, ContentStore, FileUse};
use muster_testkit::require_root;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open};

use self::harness::*;

#[expect(dead_code, reason = "the quick tests use the rest")]
#[path = "../../src/tests/harness.rs"]
mod harness;
mod hostile;
mod reused_inputs;
mod trees;
