//! Helpers for the end-to-end tests, which start real `muster` processes, kill them, cut their
//! network, and check Muster's guarantees. The tests are in `tests/quick`, `tests/slow` and
//! `tests/soak`.
//!
//! Tests can run in parallel because each test has its own keys, state and loopback ports (see
//! [`fixture`]), and leaves no process behind. Results are checked against independent evidence: a
//! log file that tasks append to ([`ledger`]), contents that the test computes, or `/proc`.
//!
//! `MUSTER_BIN` selects the binary under test; without it, the binary is built first. With
//! `MUSTER_SOAK` set, the fault injection tests run for minutes. Name prefixes such as `u1_` refer
//! to `docs/reference/guarantees.md`.
//!
//! Tests of a single process are next to that process's code.
//!
//! The tests use the terms of `muster-proto`. A fixture's *mark* is a unique string in the command
//! line or environment of its processes. An *observer* is a read-only user.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]
#![allow(clippy::new_without_default, reason = "the constructors create directories")]

pub mod daemon;
pub mod fixture;
pub mod hosts;
pub mod ledger;
pub mod net;
pub mod pages;
pub mod proc;
pub mod rng;
pub mod scripted_host;
pub mod wait;
pub mod web;
