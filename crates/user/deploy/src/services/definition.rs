//! The stored definition of a service.
//!
//! Each service has a directory with its definition, its log and a lock. The running daemon holds
//! the lock, which is how commands find out whether and where it runs.

use std::io::ErrorKind;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs, thread};

use muster_node::daemon::DaemonError;
use muster_node::daemon::service_dir::{self, DEFINITION_FILE as FILE};
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_session::FileError;
use muster_session::connect::site_keys;
use muster_session::connect::site_keys::SiteKeys;
use muster_store::{DirLock, LockError, LockHolder};
use muster_study::dirs;
use serde::{Deserialize, Serialize};

use super::environment::{self, ProcessSettings, Variables};
use crate::private_file;
use crate::upgrade::build::Build;

/// A service's command and environment, as stored in its directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ServiceDefinition {
    name: String,
    /// The `muster` executable, which gets `words` as its arguments.
    program: PathBuf,
    #[serde(alias = "arguments")]
    words: Vec<String>,
    /// The service's working directory.
    directory: PathBuf,
    environment: Variables,
    /// The umask and resource limits. A service without them inherits these settings, and the
    /// variables that it does not store, from whatever starts it.
    #[serde(default)]
    settings: Option<ProcessSettings>,
    /// The host on which the service was installed. Other hosts may share the home directory.
    #[serde(default)]
    host: Option<String>,
    /// The build that has installed the service, or has last upgraded it.
    #[serde(default)]
    pub(crate) build: Option<Build>,
    /// The directory that holds the service's definition, log and lock.
    #[serde(skip)]
    place: PathBuf,
}

impl ServiceDefinition {
    /// Defines a service that runs `muster` with `arguments` in the current directory.
    pub fn new(name: &str, arguments: &[String]) -> Result<ServiceDefinition, CommandError> {
        let mut environment = environment::stored_variables();
        environment.extend(
            site_keys::selected()
                .map(|site| ("MUSTER_KEYS".to_owned(), site.dir().display().to_string())),
        );
        Ok(ServiceDefinition {
            name: name.to_owned(),
            program: env::current_exe().map_err(DaemonError::System)?,
            words: arguments.to_vec(),
            directory: env::current_dir().map_err(DaemonError::System)?,
            environment,
            settings: Some(ProcessSettings::current()),
            host: Some(this_host()),
            build: Some(Build::current()?.clone()),
            place: services_dir()?.join(name),
        })
    }

    /// Makes the service independent of the current directory, which the user may delete.
    pub fn without_directory(mut self) -> ServiceDefinition {
        for name in ["MUSTER_STATE", "MUSTER_KEYS", "MUSTER_SCRATCH"] {
            if let Some(path) = self.environment.get_mut(name).filter(|path| !path.is_empty()) {
                *path = self.directory.join(&*path).to_string_lossy().into_owned();
            }
        }
        self.directory = PathBuf::from("/");
        self
    }

    /// Returns a copy that runs the current executable with `arguments`.
    pub fn with_command(&self, arguments: &[String]) -> Result<ServiceDefinition, CommandError> {
        let program = env::current_exe().map_err(DaemonError::System)?;
        Ok(ServiceDefinition { program, words: arguments.to_vec(), ..self.clone() })
    }

    /// Replaces the service's environment with that of this process. Stored `MUSTER_*` and proxy
    /// variables are kept even if this process lacks them, because the daemon may depend on them.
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
        self.environment.extend(environment::per_login_variables(&environment::all_variables()));
        self
    }

    pub fn login_variables(&self) -> Variables {
        environment::per_login_variables(&self.environment)
    }

    /// Assigns the service to this host.
    #[must_use]
    pub fn moved_here(self) -> ServiceDefinition {
        ServiceDefinition { host: Some(this_host()), ..self }
    }

    /// Overrides the service's state directory (`MUSTER_STATE`).
    #[must_use]
    pub fn with_state(mut self, dir: &Path) -> ServiceDefinition {
        self.environment.insert("MUSTER_STATE".to_owned(), dir.display().to_string());
        self
    }

    /// Returns whether the service uses the same key directory as this process. A Unix account has
    /// its own key directory, and may have another for each site that it hosts.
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

    /// Returns the program's arguments.
    pub fn words(&self) -> &[String] {
        &self.words
    }

    /// Returns the value of an option, such as `--site`, in the service's arguments.
    pub(crate) fn option(&self, name: &str) -> Option<&str> {
        self.words.iter().enumerate().find_map(|(index, word)| match word.strip_prefix(name)? {
            "" => self.words.get(index + 1).map(String::as_str),
            rest => rest.strip_prefix('='),
        })
    }

    /// Returns the state directory of the master or foreman that the service runs.
    pub(crate) fn state_dir(&self) -> Result<PathBuf, CommandError> {
        if let Some(dir) = self.option("--state-dir") {
            return Ok(self.directory.join(dir));
        }
        let state = match self.environment.get("MUSTER_STATE").filter(|dir| !dir.is_empty()) {
            Some(dir) => self.directory.join(dir),
            None => dirs::state()?,
        };
        let (kind, name) = match self.words.first().map(String::as_str) {
            Some("master") => ("masters", "--project"),
            Some(_) | None => ("foremen", "--site"),
        };
        Ok(state.join(kind).join(self.option(name).unwrap_or_default()))
    }

    /// Returns the `muster` arguments that start the service. They include the services directory,
    /// because cron and systemd lack the variables that locate it.
    pub fn start_arguments(&self) -> [String; 5] {
        let dir = self.place.parent().unwrap_or(&self.place).to_string_lossy();
        ["service", "start", &self.name, "--dir", &dir].map(str::to_owned)
    }

    /// Returns the path of the service's log file.
    pub fn log(&self) -> PathBuf {
        self.place.join("log")
    }

    /// Writes the definition file.
    pub fn save(&self) -> Result<(), FileError> {
        let path = self.place.join(FILE);
        let mut stored =
            serde_json::to_value(self).map_err(|error| FileError::new(&path, error.into()))?;
        if self.build.is_some() {
            muster_migrate::settings::close_service(&mut stored);
        }
        private_file::write(&path, &stored)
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
                // Retry, because cron may be starting the service right now, which recreates the
                // log.
                Err(error)
                    if error.kind() == ErrorKind::DirectoryNotEmpty && attempts < LOCK_ATTEMPTS =>
                {
                    attempts += 1;
                    thread::sleep(LOCK_INTERVAL);
                }
                result => return result.map_err(|source| FileError::new(&self.place, source)),
            }
        }
    }

    /// Waits up to `EXIT_TIMEOUT` for the service's process `pid` to exit. Returns whether it did.
    pub fn wait_for_exit(&self, pid: u32) -> Result<bool, CommandError> {
        let mut waited = Duration::ZERO;
        while self.location()? == ServiceLocation::Process(pid) {
            if waited >= EXIT_TIMEOUT {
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
        (self.location().ok()? == ServiceLocation::Process(pid)).then_some(address)
    }

    /// Returns the address at which the service was last ready.
    pub fn last_address(&self) -> Option<String> {
        Some(service_dir::last_ready(&self.place)?.1)
    }

    /// Returns whether the service is running as `desired` describes, and its executable has not
    /// been replaced.
    pub fn runs_as(&self, desired: &ServiceDefinition) -> bool {
        let Ok(ServiceLocation::Process(pid)) = self.location() else {
            return false;
        };
        // If the executable was replaced, the link ends in "(deleted)" and the comparison fails.
        fs::read_link(format!("/proc/{pid}/exe"))
            .is_ok_and(|executable| executable == desired.program)
            && (&self.words, &self.directory) == (&desired.words, &desired.directory)
            && self.settings == desired.settings
            && environment::equal_ignoring_login(&self.environment, &desired.environment)
    }

    /// Returns whether the service's arguments or environment name a catalog.
    pub fn names_catalog(&self) -> bool {
        self.environment.get("MUSTER_CATALOG").is_some_and(|catalog| !catalog.is_empty())
            || self.words.iter().any(|word| word.starts_with("--catalog"))
    }

    /// Returns whether and where the service is running.
    pub fn location(&self) -> Result<ServiceLocation, CommandError> {
        if let Some(host) = self.other_host() {
            return Ok(ServiceLocation::Elsewhere(host.to_owned()));
        }
        // `by` is `None` if the lock file cannot be read. The holder's `host` is set only if it
        // differs from this host.
        match DirLock::acquire(&self.place) {
            Ok(_) | Err(LockError::Held { by: None }) => Ok(ServiceLocation::Stopped),
            Err(LockError::Held { by: Some(LockHolder { host: Some(host), .. }) }) => {
                Ok(ServiceLocation::Elsewhere(host))
            }
            Err(LockError::Held { by: Some(LockHolder { pid, .. }) })
                if self.is_service_process(pid) =>
            {
                Ok(ServiceLocation::Process(pid))
            }
            Err(LockError::Held { .. }) => {
                Ok(ServiceLocation::Elsewhere("another host or container of this name".to_owned()))
            }
            Err(source) => Err(self.lock_error(source)),
        }
    }

    fn other_host(&self) -> Option<&str> {
        self.host.as_deref().filter(|host| *host != this_host())
    }

    /// Returns whether the local process `pid` is the service, which may be starting or exiting. In
    /// a container, the PID in the lock file may belong to an unrelated process.
    fn is_service_process(&self, pid: u32) -> bool {
        let Ok(cmdline) = fs::read(format!("/proc/{pid}/cmdline")) else {
            return false;
        };
        let cmdline = String::from_utf8_lossy(&cmdline);
        // The process may have been started with the stored arguments before their conversion.
        let mut words = Vec::from_iter(cmdline.split_terminator('\0').skip(1).map(str::to_owned));
        muster_migrate::settings::convert_command(&mut words);
        // The command line is empty during exit, and is `muster service start` during startup.
        cmdline.is_empty() || words.ends_with(&self.words) || cmdline.contains("\0service\0")
    }

    /// Replaces this process with the service, or exits if the service is already running. Returns
    /// only on failure.
    pub fn start(&self) -> CommandError {
        if let Some(host) = self.other_host() {
            return OtherHost { name: self.name.clone(), host: host.to_owned() }.into();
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
                Err(source) => return self.lock_error(source),
            }
        };
        // The service may have been removed while this process waited for the lock.
        if !self.place.join(FILE).exists() {
            std::process::exit(0);
        }
        // Pass the lock to the service as standard input. On any other descriptor, the lock would
        // be inherited by the service's workers, and stay held after the service has exited.
        let input = match lock.duplicate() {
            Ok(file) => file,
            Err(error) => return DaemonError::System(error).into(),
        };
        // `setsid` fails if this process already leads a session, which is fine.
        let _ = rustix::process::setsid();
        // If the disk is full, the service still starts and logs to its inherited streams.
        if let Ok(log) = fs::File::options().create(true).append(true).open(self.log()) {
            rustix::stdio::dup2_stdout(&log).and_then(|()| rustix::stdio::dup2_stderr(&log)).ok();
        }
        self.settings.iter().for_each(ProcessSettings::apply);
        DaemonError::System(self.command().stdin(input).exec()).into()
    }

    /// Returns how many times to try to take the service's lock.
    ///
    /// If the service holds the lock, it is already running, so a few attempts are enough. Any
    /// other holder is a command that is checking the service's state. That can take seconds on a
    /// busy disk, so the limit is higher.
    fn lock_attempts(&self, holder: Option<&LockHolder>) -> u32 {
        let expected_suffix = format!("\0{}\0", self.words.join("\0"));
        let is_service = |holder: &LockHolder| {
            // `host` is set only if the holder runs on another host.
            holder.host.is_some()
                || fs::read(format!("/proc/{}/cmdline", holder.pid))
                    .is_ok_and(|cmdline| cmdline.ends_with(expected_suffix.as_bytes()))
        };
        if holder.is_some_and(is_service) { LOCK_ATTEMPTS } else { 20 * LOCK_ATTEMPTS }
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        // Inherit only the variables that are never stored, such as secrets. A service without
        // `settings` inherits all variables.
        if self.settings.is_some() {
            command.env_clear().envs(environment::unstored_variables());
        }
        command.args(&self.words).envs(&self.environment).current_dir(&self.directory);
        command.env(muster_study::startup_variables::SERVICE_MARK, "1");
        // Unset a `TMPDIR` that no longer exists. Some hosts create one per login and remove it at
        // reboot.
        if self.environment.get("TMPDIR").is_some_and(|dir| !self.directory.join(dir).is_dir()) {
            command.env_remove("TMPDIR");
        }
        command
    }

    fn lock_error(&self, source: LockError) -> CommandError {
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

/// Returns this host's name, in the form that systemd's `ConditionHost` matches.
pub fn this_host() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Reads the definition of a service in `dir`, or else in the state directory.
pub fn open(name: &str, dir: Option<&Path>) -> Result<ServiceDefinition, CommandError> {
    let definitions = all(dir)?;
    let found = definitions.into_iter().find(|definition| definition.name == name);
    Ok(found.ok_or_else(|| UnknownService(name.to_owned()))?)
}

/// Reads the definitions of all services, sorted by name.
pub fn all(dir: Option<&Path>) -> Result<Vec<ServiceDefinition>, CommandError> {
    let entries = fs::read_dir(dir.map_or_else(services_dir, |dir| Ok(dir.to_owned()))?);
    let mut service_paths: Vec<PathBuf> = entries
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .filter(|service_path| service_path.join(FILE).exists())
        .collect();
    service_paths.sort();
    let read = |service_path: PathBuf| {
        let path = service_path.join(FILE);
        let text = fs::read(&path);
        let definition =
            text.and_then(|text| Ok(serde_json::from_slice::<ServiceDefinition>(&text)?));
        let mut definition = definition.map_err(|source| FileError::new(&path, source))?;
        muster_migrate::settings::convert_command(&mut definition.words);
        Ok(ServiceDefinition { place: service_path, ..definition })
    };
    service_paths.into_iter().map(read).collect()
}

/// Reads the services that use the same keys as this process.
pub fn of_current_keys() -> Result<Vec<ServiceDefinition>, CommandError> {
    Ok(all(None)?.into_iter().filter(ServiceDefinition::has_current_keys).collect())
}

fn services_dir() -> Result<PathBuf, dirs::DirError> {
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

/// Number of failed attempts to take a service's lock after which the service is considered
/// running.
const LOCK_ATTEMPTS: u32 = 10;
const LOCK_INTERVAL: Duration = Duration::from_millis(50);
/// How long to wait for a daemon to exit. Daemons exit within ten seconds of SIGTERM.
const EXIT_TIMEOUT: Duration = Duration::from_secs(11);
