//! Runs the embedded master behind a Work Queue manager, and manages its port, name, password and
//! blocked hosts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use muster_host::clock::wall_ms;
use muster_host::machine::non_empty_variable;
use muster_proto::limits::{HOST_BYTES_MAX, NAME_BYTES_MAX};
use muster_proto::wire::{DrainChange, DrainWindow};
use muster_session::queue::{CallError, QueueRequest, catalog_addresses};

use super::keys_of_password;
use crate::local_sites::StopMode;
use crate::queue::{MasterSettings, OwningQueue, PortRange};

/// A setting whose change restarts the master, on the same port.
#[derive(Debug)]
pub enum ListenerChange {
    /// The name by which workers find the master.
    Name(String),
    /// The password that workers must have.
    Password(Vec<u8>),
    /// Addresses of the catalog, separated by commas.
    Catalog(String),
}

/// The embedded master and its settings.
#[derive(Debug)]
pub struct QueueListener {
    pub queue: Arc<OwningQueue>,
    /// The name that the application has given the queue.
    pub name: Option<String>,
    pub settings: MasterSettings,
    catalog: Option<String>,
    /// The blocked hosts. A block is implemented as a drain, a period without new tasks.
    blocked: BTreeMap<String, DrainWindow>,
    /// How many times any host has been blocked, for the statistics.
    pub(super) block_count: u64,
}

impl QueueListener {
    /// Starts a master. If `ports` is `(0, 0)` or `name` is `None`, the value comes from the
    /// environment.
    pub(super) fn start(
        ports: PortRange,
        name: Option<String>,
    ) -> Result<QueueListener, CallError> {
        let ports = if ports == (0, 0) { ports_from_env()? } else { ports };
        let name = name.or_else(|| non_empty_variable("WORK_QUEUE_NAME"));
        let mut settings = MasterSettings::listening("work_queue", ports)?;
        if let Some(name) = &name {
            settings.register_as(project_name(name), catalog_addresses(None))?;
        }
        let queue = open_queue(&settings)?;
        // Keep the chosen port across restarts.
        settings.ports = (queue.address().port(), queue.address().port());
        Ok(QueueListener {
            queue,
            name,
            settings,
            catalog: None,
            blocked: BTreeMap::new(),
            block_count: 0,
        })
    }

    pub(super) fn restart(&mut self, change: ListenerChange) -> Result<(), CallError> {
        match change {
            ListenerChange::Name(name) => self.name = Some(name),
            ListenerChange::Catalog(addresses) => self.catalog = Some(addresses),
            ListenerChange::Password(password) => {
                let keys = keys_of_password(&password)
                    .map_err(|error| CallError::invalid(error.to_string()))?;
                self.settings.keys = Some(keys);
            }
        }
        if let Some(name) = &self.name {
            self.settings
                .register_as(project_name(name), catalog_addresses(self.catalog.clone()))?;
        }
        self.queue.close(StopMode::Kill);
        self.queue = open_queue(&self.settings)?;
        self.change_drains(DrainChange::Add, self.blocked.values().cloned().collect())
    }

    /// Blocks a host, worker or site for `seconds`, or indefinitely if `seconds` is below 1.
    pub fn block(&mut self, name: String, seconds: f64) -> Result<(), CallError> {
        if name.is_empty() || name.len() > HOST_BYTES_MAX || name.contains(char::is_control) {
            return Err(CallError::invalid(format!("{name:?} is not a host name")));
        }
        let begins_ms = wall_ms();
        let ends_ms = if seconds >= 1.0 {
            begins_ms.saturating_add((seconds * 1e3) as u64)
        } else {
            u64::MAX
        };
        let window = DrainWindow { name: name.clone(), begins_ms, ends_ms };
        self.change_drains(DrainChange::Add, vec![window.clone()])?;
        self.blocked.insert(name, window);
        self.block_count += 1;
        Ok(())
    }

    /// Unblocks a host, or all hosts if none is given.
    pub fn unblock(&mut self, name: Option<&str>) -> Result<(), CallError> {
        let Some(name) = name else {
            self.blocked.clear();
            // An empty list removes all drains.
            return self.change_drains(DrainChange::Remove, Vec::new());
        };
        let window = self.blocked.remove(name);
        window.map_or(Ok(()), |window| self.change_drains(DrainChange::Remove, vec![window]))
    }

    fn change_drains(
        &self,
        change: DrainChange,
        windows: Vec<DrainWindow>,
    ) -> Result<(), CallError> {
        self.queue.request(|reply| QueueRequest::Drain(change, windows, reply))
    }
}

/// Converts a Work Queue name, which may contain any characters, to a valid project name.
pub fn project_name(name: &str) -> String {
    let is_allowed =
        |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
    let mut name = name.replace(|character| !is_allowed(character), "_");
    name.truncate(NAME_BYTES_MAX);
    match name.trim_start_matches(['.', '-']) {
        "" => "queue".to_owned(),
        name => name.to_owned(),
    }
}

fn open_queue(settings: &MasterSettings) -> Result<Arc<OwningQueue>, CallError> {
    let queue = OwningQueue::open(settings, "work_queue")?;
    queue.state().accepts_exit_statuses.store(true, Ordering::Relaxed);
    Ok(Arc::new(queue))
}

fn ports_from_env() -> Result<(u16, u16), CallError> {
    let port = |bound: &str| {
        let names = [
            "WORK_QUEUE_PORT".to_owned(),
            format!("WORK_QUEUE_{bound}_PORT"),
            format!("TCP_{bound}_PORT"),
        ];
        let setting = names.iter().find_map(|name| Some((name, non_empty_variable(name)?)));
        let parsed = setting.map(|(name, text)| {
            text.parse()
                .map_err(|_| CallError::invalid(format!("{name}: a port must be from 0 to 65535")))
        });
        parsed.transpose()
    };
    Ok(match (port("LOW")?, port("HIGH")?) {
        (None, None) => (0, 0),
        (low, high) => (low.unwrap_or(1_024), high.unwrap_or(32_767)),
    })
}
