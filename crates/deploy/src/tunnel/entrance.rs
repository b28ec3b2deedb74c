//! The loopback port at which the processes of a host enter a tunnel.
//!
//! Other users of the host can connect too, but each daemon behind the port demands a certificate.

use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use muster_transport::route;
use muster_transport::tasks::Tasks;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::private_file;

pub struct Entrance {
    listener: TcpListener,
    pub port: u16,
    file: Option<PathBuf>,
}

impl Entrance {
    pub async fn bind() -> io::Result<Entrance> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        Ok(Entrance {
            port: listener.local_addr()?.port(),
            listener,
            file: None,
        })
    }

    /// Listens, and tells the processes that use these keys the port.
    pub async fn for_keys(keys: &Path) -> io::Result<Entrance> {
        let (mut entrance, file) = (Entrance::bind().await?, route::port_file(keys));
        private_file::write(&file, &entrance.port).map_err(io::Error::other)?;
        entrance.file = Some(file);
        Ok(entrance)
    }

    /// Runs `serve` for each connection. Never completes.
    pub async fn serve<F>(&self, serve: impl Fn(TcpStream) -> F)
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let (mut tasks, permits) = (Tasks::new(), Arc::new(Semaphore::new(CONNECTIONS_MAX)));
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
            let Ok((socket, _)) = self.listener.accept().await else {
                sleep(ERROR_PAUSE).await;
                continue;
            };
            socket.set_nodelay(true).ok();
            let served = serve(socket);
            // The process that has connected notices a failure, and connects again.
            tasks.spawn("tunnelled connection", async move {
                served.await.ok();
                drop(permit);
            });
        }
    }
}

impl Drop for Entrance {
    fn drop(&mut self) {
        // A newer tunnel may have overwritten the file with its own port.
        if let Some(file) = &self.file
            && private_file::read(file).is_ok_and(|port| port == Some(self.port))
        {
            private_file::remove(file).ok();
        }
    }
}

/// Each connection uses up to three file descriptors, and the usual limit is 1 024.
const CONNECTIONS_MAX: usize = 300;
const ERROR_PAUSE: Duration = Duration::from_millis(500);
