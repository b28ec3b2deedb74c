//! The entrance of an ssh tunnel: a loopback port to which local processes connect in order to
//! reach the daemons at the other end.
//!
//! Other users of the host can connect too, but each daemon behind the port demands a certificate.

use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use muster_host::tasks::Tasks;
use muster_transport::route;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::private_file;

pub struct Entrance {
    listener: TcpListener,
    port: u16,
    file: PathBuf,
}

impl Entrance {
    /// Binds a port and writes it to a file in the key directory `keys`, where local processes look
    /// for it.
    pub async fn for_keys(keys: &Path) -> io::Result<Entrance> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let port = listener.local_addr()?.port();
        let file = route::port_file(keys);
        private_file::write(&file, &port).map_err(io::Error::other)?;
        Ok(Entrance { listener, port, file })
    }

    /// Runs `serve` for each connection. Never completes.
    pub async fn serve<F>(&self, serve: impl Fn(TcpStream) -> F)
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let mut tasks = Tasks::new();
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
            let Ok((socket, _)) = self.listener.accept().await else {
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            socket.set_nodelay(true).ok();
            let connection = serve(socket);
            // Ignore errors, because the client sees the connection close and reconnects.
            tasks.spawn("tunnelled connection", async move {
                connection.await.ok();
                drop(permit);
            });
        }
    }
}

impl Drop for Entrance {
    fn drop(&mut self) {
        // Remove the file only if it still holds this port, because a newer tunnel may have
        // overwritten it.
        if private_file::read(&self.file).is_ok_and(|port| port == Some(self.port)) {
            private_file::remove(&self.file).ok();
        }
    }
}

/// Maximum number of concurrent connections. Each uses up to three file descriptors, and the usual
/// limit is 1024.
const CONNECTIONS_MAX: usize = 300;
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(500);
