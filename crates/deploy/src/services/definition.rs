//! The file that says what a service runs.

use std::io::ErrorKind;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs, thread};

use muster_frontend::FileError;
use muster_frontend::records::site_keys::SiteKeys;
use muster_frontend::records::{dirs, site_keys};
use muster_node::daemon::DaemonError;
use muster_node::daemon::service_dir::{self, DEFINITION_FILE as FILE};
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_store::{DirLock, LockError, LockHolder};
use serde::{Deserialize, Serialize};

use super::environment::{self, ProcessSettings, Variables};
use crate::private_file;

/// A service's command and environment, as stored in its directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ServiceDefinition {
    name: String,
    /// The `muster` executable, which gets `words` as its arguments.
    program: PathBuf,
    words: Vec<String>,
    directory: PathBuf,
    environment: Variables,
    /// Earlier releases stored no settings and only a few variables. Their services inherit the rest.
    #[serde(default)]
    settings: Option<ProcessSettings>,
    /// The host on which the service was installed. Other hosts may share the home directory.
    #[serde(default)]
    host: Option<String>,
    #[serde(skip)]
    place: PathBuf,
}

impl ServiceDefinition {
    /// Defines a service that runs `muster` with the arguments `words` in the current directory.
    pub fn new(name: &str, words: &[String]) -> Result<ServiceDefinition, CommandError> {
        let mut environment = environment::stored_variables();
        environment.extend(
            site_keys::selected()
                .map(|site| ("MUSTER_KEYS".to_owned(), site.dir().display().to_string())),
        );
        Ok(ServiceDefinition {
            name: name.to_owned(),
            program: env::current_exe().map_err(DaemonError::System)?,
            words: words.to_vec(),
            directory: env::current_dir().map_err(DaemonError::System)?,
            environment,
            settings: Some(ProcessSettings::current()),
            host: Some(this_host()),
            place: services()?.join(name),
        })
    }

    /// Makes the service independent of the current directory, which the user may delete.
    pub fn without_directory(mut self) -> ServiceDefinition {
        for name in ["MUSTER_STATE", "MUSTER_KEYS", "MUSTER_SCRATCH"] {
            if let Some(path) = self
                .environment
                .get_mut(name)
                .filter(|path| !path.is_empty())
            {
                *path = self.directory.join(&*path).to_string_lossy().into_owned();
            }
        }
        self.directory = PathBuf::from("/");
        self
    }

    /// Returns the same service with this program and these arguments.
    pub fn with_command(&self, words: &[String]) -> Result<ServiceDefinition, CommandError> {
        let program = env::current_exe().map_err(DaemonError::System)?;
        Ok(ServiceDefinition {
            program,
            words: words.to_vec(),
            ..self.clone()
        })
    }

    /// Gives the service the environment of this process. It keeps the variables of Muster and of
    /// proxies that this process lacks, because the daemon may not work without them.
    pub fn renew_environment(&mut self) -> Result<(), CommandError> {
        let current = ServiceDefinition::new(&self.name, &self.words)?.without_directory();
        self.environment.retain(|name, _| {
            name.starts_with("MUSTER_") || name.to_ascii_lowercase().ends_with("_proxy")
        });
        self.environment.extend(current.environment);
        self.settings = current.settings;
        Ok(())
    }

    /// Gives the service the ssh agent and the Kerberos tickets of this login, if it has any.
    #[must_use]
    pub fn with_current_login(mut self) -> ServiceDefinition {
        self.environment
            .extend(environment::of_login(&environment::all_variables()));
        self
    }

    pub fn login_variables(&self) -> Variables {
        environment::of_login(&self.environment)
    }

    /// Gives the service another state directory than the account's.
    #[must_use]
    pub fn with_state(mut self, dir: &Path) -> ServiceDefinition {
        self.environment
            .insert("MUSTER_STATE".to_owned(), dir.display().to_string());
        self
    }

    /// Returns whether the service and this process belong to the same site, or both to the account.
    pub fn has_current_keys(&self) -> bool {
        self.environment
            .get("MUSTER_KEYS")
            .and_then(|keys| SiteKeys::owning(Path::new(keys)))
            .as_ref()
            == site_keys::selected()
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn program(&self) -> &Path {
        &self.program
    }

    /// The arguments of the program.
    pub fn words(&self) -> &[String] {
        &self.words
    }

    /// Returns the `muster` arguments that start the service. They include the services directory,
    /// because cron and systemd lack the variables that locate it.
    pub fn start_words(&self) -> [String; 5] {
        let dir = self.place.parent().unwrap_or(&self.place).to_string_lossy();
        ["service", "start", &self.name, "--dir", &dir].map(str::to_owned)
    }

    /// Returns the path of the service's log file.
    pub fn log(&self) -> PathBuf {
        self.place.join("log")
    }

    /// Writes the definition file.
    pub fn save(&self) -> Result<(), FileError> {
        private_file::write(&self.place.join(FILE), self)
    }

    /// Removes the definition file, so that the service can no longer start.
    pub fn disable(&self) -> Result<(), FileError> {
        let path = self.place.join(FILE);
        fs::remove_file(&path).map_err(|source| FileError::new(&path, source))
    }

    /// Removes the service's directory, including its log.
    pub fn delete(&self) -> Result<(), FileError> {
        let mut attempts = 0;
        loop {
            match fs::remove_dir_all(&self.place) {
                // Cron may be starting the service right now, which recreates the log.
                Err(error)
                    if error.kind() == ErrorKind::DirectoryNotEmpty && attempts < LOCK_ATTEMPTS =>
                {
                    attempts += 1;
                    thread::sleep(LOCK_INTERVAL);
                }
                ended => return ended.map_err(|source| FileError::new(&self.place, source)),
            }
        }
    }

    /// Waits up to `END_TIMEOUT` for the service's process `pid` to exit. Returns whether it did.
    pub fn wait_for_end(&self, pid: u32) -> Result<bool, CommandError> {
        let mut waited = Duration::ZERO;
        while self.whereabouts()? == ServiceLocation::Process(pid) {
            if waited >= END_TIMEOUT {
                return Ok(false);
            }
            thread::sleep(LOCK_INTERVAL);
            waited += LOCK_INTERVAL;
        }
        Ok(true)
    }

    /// Returns the service's address if it is running and has reported that it is ready.
    pub fn ready_address(&self) -> Option<String> {
        let (pid, address) = service_dir::last_ready(&self.place)?;
        (self.whereabouts().ok()? == ServiceLocation::Process(pid)).then_some(address)
    }

    /// Returns the address at which the service was last ready.
    pub fn last_address(&self) -> Option<String> {
        Some(service_dir::last_ready(&self.place)?.1)
    }

    /// Returns whether the service is running as `wanted`, and its executable has not been
    /// replaced.
    pub fn runs_as(&self, wanted: &ServiceDefinition) -> bool {
        let Ok(ServiceLocation::Process(pid)) = self.whereabouts() else {
            return false;
        };
        // The link of a program that was replaced ends in "(deleted)".
        fs::read_link(format!("/proc/{pid}/exe"))
            .is_ok_and(|executable| executable == wanted.program)
            && (&self.words, &self.directory) == (&wanted.words, &wanted.directory)
            && self.settings == wanted.settings
            && environment::are_alike(&self.environment, &wanted.environment)
    }

    /// Returns whether the service's arguments or environment name a catalog.
    pub fn names_catalog(&self) -> bool {
        self.environment
            .get("MUSTER_CATALOG")
            .is_some_and(|catalog| !catalog.is_empty())
            || self.words.iter().any(|word| word.starts_with("--catalog"))
    }

    /// Finds out where the service runs.
    pub fn whereabouts(&self) -> Result<ServiceLocation, CommandError> {
        if let Some(host) = self.other_host() {
            return Ok(ServiceLocation::Elsewhere(host.to_owned()));
        }
        match DirLock::acquire(&self.place) {
            Ok(_) | Err(LockError::Held { by: None }) => Ok(ServiceLocation::Stopped),
            Err(LockError::Held {
                by: Some(LockHolder {
                    host: Some(host), ..
                }),
            }) => Ok(ServiceLocation::Elsewhere(host)),
            Err(LockError::Held {
                by: Some(LockHolder { pid, .. }),
            }) if self.may_be_run_by(pid) => Ok(ServiceLocation::Process(pid)),
            Err(LockError::Held { .. }) => Ok(ServiceLocation::Elsewhere(
                "another host or container of this name".to_owned(),
            )),
            Err(source) => Err(self.locked(source)),
        }
    }

    fn other_host(&self) -> Option<&str> {
        self.host.as_deref().filter(|host| *host != this_host())
    }

    /// Returns whether the local process `pid` is the service, which may be starting or exiting. In
    /// a container, the PID in the lock file may belong to an unrelated process.
    fn may_be_run_by(&self, pid: u32) -> bool {
        let Ok(line) = fs::read(format!("/proc/{pid}/cmdline")) else {
            return false;
        };
        let line = String::from_utf8_lossy(&line);
        line.is_empty()
            || line.ends_with(&format!("\0{}\0", self.words.join("\0")))
            || line.contains("\0service\0")
    }

    /// Replaces this process with the service, or exits if the service is already running. Returns
    /// only on failure.
    pub fn start(&self) -> CommandError {
        if let Some(host) = self.other_host() {
            return OtherHost {
                name: self.name.clone(),
                host: host.to_owned(),
            }
            .into();
        }
        let mut attempts = 0;
        let lock = loop {
            match DirLock::acquire(&self.place) {
                Ok(lock) => break lock,
                Err(LockError::Held { by }) if attempts < self.lock_attempts(by.as_ref()) => {
                    attempts += 1;
                    thread::sleep(LOCK_INTERVAL);
                }
                Err(LockError::Held { .. }) => std::process::exit(0),
                Err(source) => return self.locked(source),
            }
        };
        // The service may have been removed while this process waited for the lock.
        if !self.place.join(FILE).exists() {
            std::process::exit(0);
        }
        // The service keeps the lock as its standard input. Any other descriptor would pass on to the
        // workers of its pools, which outlive it.
        let input = match lock.duplicate() {
            Ok(file) => file,
            Err(error) => return DaemonError::System(error).into(),
        };
        // `setsid` fails if this process already leads a session, which is fine.
        let _ = rustix::process::setsid();
        // If the disk is full, the service still starts and logs to its inherited streams.
        if let Ok(log) = fs::File::options()
            .create(true)
            .append(true)
            .open(self.log())
        {
            rustix::stdio::dup2_stdout(&log)
                .and_then(|()| rustix::stdio::dup2_stderr(&log))
                .ok();
        }
        self.settings.iter().for_each(ProcessSettings::apply);
        DaemonError::System(self.command().stdin(input).exec()).into()
    }

    /// Returns how often to try the lock. A command that checks on the service holds the lock while it
    /// writes the lock file, which can take seconds on a busy disk.
    fn lock_attempts(&self, holder: Option<&LockHolder>) -> u32 {
        let ending = format!("\0{}\0", self.words.join("\0"));
        let is_service = |holder: &LockHolder| {
            holder.host.is_some()
                || fs::read(format!("/proc/{}/cmdline", holder.pid))
                    .is_ok_and(|line| line.ends_with(ending.as_bytes()))
        };
        if holder.is_some_and(is_service) {
            LOCK_ATTEMPTS
        } else {
            20 * LOCK_ATTEMPTS
        }
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        if self.settings.is_some() {
            command.env_clear().envs(environment::unstored_variables());
        }
        command
            .args(&self.words)
            .envs(&self.environment)
            .current_dir(&self.directory);
        // Some hosts give each login a directory that a reboot removes.
        if self
            .environment
            .get("TMPDIR")
            .is_some_and(|dir| !self.directory.join(dir).is_dir())
        {
            command.env_remove("TMPDIR");
        }
        command
    }

    fn locked(&self, source: LockError) -> CommandError {
        let path = self.place.clone();
        DaemonError::Locked { path, source }.into()
    }
}

/// Where a service runs.
#[derive(Debug, PartialEq, Eq)]
pub enum ServiceLocation {
    /// The service belongs to this host, but is not running.
    Stopped,
    /// The service runs on this host with the given PID.
    Process(u32),
    /// The service belongs to the named other host.
    Elsewhere(String),
}

/// Returns the name of this host, as systemd compares it.
pub fn this_host() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned()
}

/// Reads the definition of a service in `dir`, or else in the state directory.
pub fn open(name: &str, dir: Option<&Path>) -> Result<ServiceDefinition, CommandError> {
    let known = all(dir)?;
    let found = known.into_iter().find(|definition| definition.name == name);
    Ok(found.ok_or_else(|| UnknownService(name.to_owned()))?)
}

/// Reads the definitions of all services, in the order of their names.
pub fn all(dir: Option<&Path>) -> Result<Vec<ServiceDefinition>, CommandError> {
    let entries = fs::read_dir(dir.map_or_else(services, |dir| Ok(dir.to_owned()))?);
    let mut places: Vec<PathBuf> = entries
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .filter(|place| place.join(FILE).exists())
        .collect();
    places.sort();
    let read = |place: PathBuf| {
        let path = place.join(FILE);
        let text = fs::read(&path);
        let definition =
            text.and_then(|text| Ok(serde_json::from_slice::<ServiceDefinition>(&text)?));
        let definition = definition.map_err(|source| FileError::new(&path, source))?;
        Ok(ServiceDefinition {
            place,
            ..definition
        })
    };
    places.into_iter().map(read).collect()
}

/// Reads the services of the selected site, or else the account's own services.
pub fn of_current_keys() -> Result<Vec<ServiceDefinition>, CommandError> {
    Ok(all(None)?
        .into_iter()
        .filter(ServiceDefinition::has_current_keys)
        .collect())
}

fn services() -> Result<PathBuf, dirs::NoHome> {
    let services = dirs::state()?.join("services");
    Ok(std::path::absolute(&services).unwrap_or(services))
}

/// There is no service of this name.
#[derive(Debug, thiserror::Error)]
#[error("there is no service {0}; `muster service list` lists the services")]
struct UnknownService(String);

impl Diagnostic for UnknownService {
    fn code(&self) -> &'static str {
        "MU0204"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

/// A service belongs to another host that shares the home directory.
#[derive(Debug, thiserror::Error)]
#[error(
    "the service {name} belongs to {host}: run this command on that host; if that host is gone, use `muster service remove --force`"
)]
pub struct OtherHost {
    pub name: String,
    pub host: String,
}

impl Diagnostic for OtherHost {
    fn code(&self) -> &'static str {
        "MU0204"
    }
}

/// Attempts to lock a service before it counts as running.
const LOCK_ATTEMPTS: u32 = 10;
const LOCK_INTERVAL: Duration = Duration::from_millis(50);
/// SIGTERM ends a daemon within ten seconds.
const END_TIMEOUT: Duration = Duration::from_secs(11);
