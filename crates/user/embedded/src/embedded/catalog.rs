//! A catalog whose replicas are child processes.

use std::path::Path;

use futures_util::future::join_all;
use muster_transport::identity::Authority;

use super::child_process::{ChildProcess, ProcessSpec};
use super::{EmbeddedError, create_private_dir};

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
    replicas: Vec<(String, ChildProcess)>,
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
        let mut catalog =
            EmbeddedCatalog { addresses: Vec::new(), authority, replicas: Vec::new() };
        for n in 1..=count {
            let name = format!("catalog-{n}");
            let mut args = vec!["catalog", "start", "--name", &name];
            match catalog.addresses.first() {
                Some(first) => args.extend(["--join", first]),
                // Without this option, the replica would join the user's own catalog.
                None => args.push("--new"),
            }
            let args = args.into_iter().map(str::to_owned).collect();
            let mut child =
                ChildProcess::start(ProcessSpec::new(dir, &name, args).with_listener())?;
            catalog.addresses.push(child.address().await?.to_string());
            catalog.replicas.push((name, child));
        }
        Ok(catalog)
    }

    /// Returns the process of the replica called `name`.
    pub fn replica(&mut self, name: &str) -> Option<&mut ChildProcess> {
        self.replicas.iter_mut().find(|(own_name, _)| own_name == name).map(|(_, child)| child)
    }

    /// Asks the replicas to exit, and waits until they have.
    pub async fn stop(mut self) {
        join_all(self.replicas.iter_mut().map(|(_, child)| child.stop())).await;
    }
}
