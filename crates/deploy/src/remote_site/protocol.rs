//! The messages between a session and its agent. Each is a line of JSON after a marker, because
//! login scripts print to the same stream.

use std::io::{self, BufRead, Write};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cluster::batch_system::PoolChoice;
use crate::options::site_options::GivenOptions;

/// A request to the agent. The answer is a `Result<T, Failure>`; each variant names its `T`.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Check the options, and listen where a new replica or standby would: `Vec<Listening>`.
    Check(Wanted),
    /// Join with these tokens, each under its `SITE/ROLE`, and start everything: `Vec<Step>`.
    SetUp(Wanted, Vec<(String, String)>),
    /// List the site's standbys: `Vec<Standby>`.
    ListStandbys,
    /// Start no more tasks, and wait until the masters have all results: `()`.
    Drain,
    /// Remove the pools, the foreman and the standbys: `Vec<Step>`.
    RemoveServices,
    /// Remove the replica, which has left the catalog, and the keys: `Vec<Step>`.
    RemoveRest,
}

/// The site that `muster site add` wants.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Wanted {
    pub project: String,
    pub pool: PoolChoice,
    pub options: GivenOptions,
    pub has_replica: bool,
    pub has_standby: bool,
}

/// A master that was installed as a standby.
#[derive(Debug, Serialize, Deserialize)]
pub struct Standby {
    pub project: String,
    /// Whether it has taken over.
    pub is_primary: bool,
}

/// The reason why the agent has failed.
#[derive(Debug, Serialize, Deserialize)]
pub enum Failure {
    /// The site does not reach the federation.
    NoRoute(String),
    Other(String),
}

impl From<muster_proto::diagnostic::CommandError> for Failure {
    fn from(error: muster_proto::diagnostic::CommandError) -> Failure {
        Failure::Other(error.to_string())
    }
}

/// The agent's first message.
#[derive(Debug, Serialize, Deserialize)]
pub struct Hello {
    /// The login node on which it runs.
    pub host: String,
}

/// Writes a message.
pub fn send(output: &mut dyn Write, message: &impl Serialize) -> io::Result<()> {
    output.write_all(format!("\n{MARKER}{}\n", serde_json::to_string(message)?).as_bytes())?;
    output.flush()
}

/// Writes an empty line, which fails if the session has ended.
pub(super) fn keep_alive() -> io::Result<()> {
    io::stdout().write_all(b"\n")
}

/// Reads the next message. Returns `None` at the end of the stream, or for another type of message.
pub fn receive<T: DeserializeOwned>(input: &mut dyn BufRead) -> Option<T> {
    let line = input
        .split(b'\n')
        .map_while(Result::ok)
        .find(|line| line.starts_with(MARKER.as_bytes()))?;
    serde_json::from_slice(&line[MARKER.len()..]).ok()
}

const MARKER: &str = "muster-site-message ";
