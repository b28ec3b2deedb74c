//! A catalog whose replicas are child processes.

use std::path::Path;

use muster_transport::identity::Authority;
use muster_transport::tasks::Tasks;
use tokio::sync::watch;

use super::child_process::{ChildProcess, ProcessSpec};
use super::{EmbeddedError, create_private_dir, loopback_address};

/// Catalog replicas that listen on loopback. Dropping this value kills them.
///
/// Use it on a current-thread runtime, and keep that thread alive, because the replicas exit with
/// the thread that started them.
#[derive(Debug)]
pub struct EmbeddedCatalog {
    /// The addresses of the replicas.
    pub addresses: Vec<String>,
    /// The authority whose certificates the replicas accept.
    pub authority: Authority,
    stop_sender: watch::Sender<bool>,
    supervisors: Tasks,
}

impl EmbeddedCatalog {
    /// Starts `count` replicas with all files in `dir`. The first replica creates the catalog, and
    /// the others join it.
    ///
    /// # Errors
    /// Fails if the directory cannot be used, or a child does not become ready.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub async fn start(dir: &Path, count: u32) -> Result<EmbeddedCatalog, EmbeddedError> {
        create_private_dir(dir)?;
        let authority = Authority::open_or_create(&dir.join("keys"))?;
        let (stop_sender, stop_receiver) = watch::channel(false);
        let mut replicas = EmbeddedCatalog {
            addresses: Vec::new(),
            authority,
            stop_sender,
            supervisors: Tasks::new(),
        };
        for n in 1..=count {
            let name = format!("catalog-{n}");
            let args = ["catalog", "start", "--name", &name];
            let mut args: Vec<String> = args.map(str::to_owned).into();
            if let Some(first) = replicas.addresses.first() {
                args.extend(["--join".to_owned(), first.clone()]);
            }
            let mut child =
                ChildProcess::start(ProcessSpec::new(dir, &name, args).with_listener())?;
            let address = loopback_address(child.port().await?);
            replicas.addresses.push(address.to_string());
            let supervisor = child.supervise(stop_receiver.clone());
            replicas.supervisors.spawn("embedded replica", supervisor);
        }
        Ok(replicas)
    }

    /// Asks the replicas to exit, and waits until they have.
    pub async fn stop(mut self) {
        self.stop_sender.send_replace(true);
        self.supervisors.join().await;
    }
}
