//! Serves the running executable over plain HTTP, to pods that have nothing but `wget`.
//!
//! The file is not secret, and a pod checks it against the SHA-256 in its specification.

use std::convert::Infallible;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http_body_util::channel::Channel;
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use muster_host::runtime::spawn_blocking;
use muster_host::tasks::Tasks;
use muster_pool::systems::PROGRAM_PATH;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use super::PoolDir;
use super::program::EXECUTABLE;

/// Answers the connections from `requests` while a pool in `pools` needs the executable, and
/// closes them otherwise.
pub(crate) async fn serve_for_pools(pools: PathBuf, mut requests: mpsc::Receiver<TcpStream>) {
    let mut downloads = Downloads::new();
    while let Some(stream) = requests.recv().await {
        let pools = pools.clone();
        if spawn_blocking(move || is_needed(&pools)).await.unwrap_or(false) {
            downloads.start(stream).await;
        }
    }
}

/// Answers every connection to `listener`. A factory needs this, because it has no foreman.
pub async fn serve_program(listener: tokio::net::TcpListener) {
    let mut downloads = Downloads::new();
    loop {
        match listener.accept().await {
            Ok((stream, _)) => downloads.start(stream).await,
            // For example, too many files are open.
            Err(_) => tokio::time::sleep(Duration::from_secs(1)).await,
        }
    }
}

fn is_needed(pools: &Path) -> bool {
    let mut definitions = PoolDir::all(pools).into_iter().filter_map(|dir| dir.definition().ok());
    definitions.any(|definition| definition.system.fetches_from_foreman())
}

struct Downloads {
    tasks: Tasks,
    permits: Arc<Semaphore>,
}

impl Downloads {
    fn new() -> Downloads {
        Downloads { tasks: Tasks::new(), permits: Arc::new(Semaphore::new(DOWNLOADS_MAX)) }
    }

    async fn start(&mut self, stream: TcpStream) {
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        self.tasks.spawn("download of the executable", async {
            answer(stream).await;
            drop(permit);
        });
    }
}

/// Answers one request. Gives up on a client that is silent for `STALL_TIMEOUT`.
async fn answer(stream: TcpStream) {
    let (start, started) = oneshot::channel();
    let start = Mutex::new(Some(start));
    let service = service_fn(|request: Request<Incoming>| {
        let (sender, body) = Channel::<Bytes>::new(1);
        let mut response = Response::new(body);
        let is_program = request.method() == Method::GET && request.uri() == PROGRAM_PATH;
        if let Some(start) = start.lock().ok().and_then(|mut start| start.take()) {
            start.send(is_program.then_some(sender)).ok();
        }
        if !is_program {
            *response.status_mut() = StatusCode::NOT_FOUND;
        }
        std::future::ready(Ok::<_, Infallible>(response))
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .keep_alive(false)
        .max_buf_size(CHUNK_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    let send = async {
        if let Ok(Ok(Some(sender))) = timeout(STALL_TIMEOUT, started).await {
            send_program(sender).await;
        }
        // The connection normally ends first, once it has written the rest.
        tokio::time::sleep(STALL_TIMEOUT).await;
    };
    tokio::select! {
        _ = connection => {}
        () = send => {}
    }
}

/// After an error the body ends early, which the client's hash reveals.
async fn send_program(mut body: http_body_util::channel::Sender<Bytes>) -> Option<()> {
    let mut file = spawn_blocking(|| File::open(EXECUTABLE)).await.ok()?.ok()?;
    loop {
        let read = spawn_blocking(move || {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            file.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk).map(|_| (file, chunk))
        });
        let chunk;
        (file, chunk) = read.await.ok()?.ok()?;
        if chunk.is_empty() {
            return Some(());
        }
        timeout(STALL_TIMEOUT, body.send_data(chunk.into())).await.ok()?.ok()?;
    }
}

const DOWNLOADS_MAX: usize = 128;
const CHUNK_BYTES: usize = 128 << 10;
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
