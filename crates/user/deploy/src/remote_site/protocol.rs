//! The messages between commands such as `muster site add` and the agent.
//!
//! Each message is one line of JSON. It starts with a marker, because login scripts print to the
//! same stream.

use std::io::{self, BufRead, BufReader, Write};

use muster_transport::route::RouteSettings;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cluster::batch_system::PoolChoice;
use crate::options::site_options::GivenOptions;
use crate::services::definition::this_host;
use crate::upgrade::phase::Phase;

/// A request to the agent. The reply is a `Result<T, Failure>`, where `T` depends on the request.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Validates the options, and opens the ports of a new catalog replica or standby master for a
    /// reachability test. Returns `Vec<Listening>`.
    Check(Wanted),
    /// Joins the federation with the given `(SITE/ROLE, invitation token)` pairs, and starts all
    /// services. Returns `Vec<Step>`, a report of what was done.
    SetUp(Wanted, Vec<(String, String)>),
    /// Lists the site's standby masters. Returns `Vec<Standby>`.
    ListStandbys,
    /// Stops starting tasks, and waits until the masters have all results. Returns `()`.
    Drain,
    /// Removes the pools, the foreman and the standbys. Returns `Vec<Step>`.
    RemoveServices,
    /// Removes the site's keys and its catalog replica. The replica must already have left the
    /// catalog. Returns `Vec<Step>`.
    RemoveRest,
    /// Starts any installed services that are not running. Returns `Repaired`.
    Repair(CurrentAddresses),
    /// Checks that the agent can stop the site's outdated services. Returns `Vec<String>`, the
    /// projects that have a master at the site.
    PrepareUpgrade { federation: String },
    /// Carries out one phase of an upgrade. Returns `()`.
    Upgrade(Phase),
}

/// The addresses at which a site without an ssh tunnel can reach the federation now.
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

/// The site configuration that `muster site add` requests.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Wanted {
    pub project: String,
    pub pool: PoolChoice,
    pub options: GivenOptions,
    /// Whether the site should run a catalog replica.
    pub has_replica: bool,
    /// Whether the site should run a standby master, which can take over the project.
    pub has_standby: bool,
    pub federation: String,
    /// The tunnel settings, if the site connects through an ssh tunnel.
    pub route: Option<RouteSettings>,
}

/// A master that was installed as a standby.
#[derive(Debug, Serialize, Deserialize)]
pub struct Standby {
    pub project: String,
    /// Whether the standby has taken over as primary.
    pub is_primary: bool,
}

/// An error that the agent reports.
#[derive(Debug, Serialize, Deserialize)]
pub enum Failure {
    /// The site cannot connect to the federation.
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
    /// The agent's release.  It is empty if the agent sends none.
    #[serde(default)]
    pub release: String,
    /// A loopback port on which the relay of a user's tunnel accepts one connection, to test
    /// whether sshd allows port forwarding. A site's agent opens no such port, and sends 0.
    #[serde(default)]
    pub probe_port: u16,
}

impl Hello {
    pub fn new(probe_port: u16) -> Hello {
        Hello { host: this_host(), release: super::install::RELEASE.clone(), probe_port }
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

/// Reads the next message. Returns `None` at the end of the stream, or if the message is not a `T`.
pub fn receive<T: DeserializeOwned>(input: &mut dyn BufRead) -> Option<T> {
    let line = input
        .split(b'\n')
        .map_while(Result::ok)
        .find(|line| line.starts_with(MARKER.as_bytes()))?;
    serde_json::from_slice(&line[MARKER.len()..]).ok()
}

/// Reads the next message without consuming any bytes after it.
pub fn receive_unbuffered<T: DeserializeOwned>(input: &mut dyn io::Read) -> Option<T> {
    receive(&mut BufReader::with_capacity(1, input))
}

const MARKER: &str = "muster-site-message ";
