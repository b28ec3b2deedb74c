//! The messages between a session and its agent. Each is a line of JSON after a marker, because
//! login scripts print to the same stream.

use std::io::{self, BufRead, BufReader, Write};

use muster_transport::route::RouteSettings;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cluster::batch_system::PoolChoice;
use crate::options::site_options::GivenOptions;
use crate::services::definition::this_host;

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
    /// Start the installed services that do not run: `Repaired`.
    Repair(CurrentAddresses),
}

/// The addresses at which a site without a tunnel can reach the federation now.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CurrentAddresses {
    pub federation: String,
    pub replicas: Vec<String>,
    pub masters: Vec<String>,
}

/// The state of a site after a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Repaired {
    WasRunning,
    Started,
    /// `muster down` has stopped the site.
    Down,
    /// `muster site stop` has stopped the site.
    Stopped,
}

/// The site that `muster site add` wants.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Wanted {
    pub project: String,
    pub pool: PoolChoice,
    pub options: GivenOptions,
    pub has_replica: bool,
    pub has_standby: bool,
    pub federation: String,
    /// The route of a site with a tunnel.
    pub route: Option<RouteSettings>,
}

/// A master that was installed as a standby.
#[derive(Debug, Serialize, Deserialize)]
pub struct Standby {
    pub project: String,
    /// Whether the standby has taken over as primary.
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
    /// The login node on which the agent runs.
    pub host: String,
    /// Empty for release 0.5.
    #[serde(default)]
    pub release: String,
    /// A loopback port at which a relay accepts one connection, to test the forwarding policy.
    #[serde(default)]
    pub probe_port: u16,
}

impl Hello {
    pub fn new(probe_port: u16) -> Hello {
        Hello {
            host: this_host(),
            release: super::install::RELEASE.to_owned(),
            probe_port,
        }
    }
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

/// Reads the next message, and no byte beyond it.
pub fn receive_unbuffered<T: DeserializeOwned>(input: &mut dyn io::Read) -> Option<T> {
    receive(&mut BufReader::with_capacity(1, input))
}

const MARKER: &str = "muster-site-message ";
