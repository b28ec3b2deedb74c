//! Benchmark baselines without any of Muster's file handling: a bare QUIC connection, and TCP with
//! TLS.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use muster_proto::Role;
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, ServerConnection, Stream};

use super::{BenchError, Measurement, NetworkConditions, Stopwatch, issue, measure_between};
use crate::STRIPE_BYTES;
use muster_host::tasks::Tasks;
use muster_transport::endpoint::{CloseReason, Link, LinkKind, tls};
use muster_transport::identity::{Authority, SERVER_NAME};

/// Sends `bytes` from memory to memory over one QUIC connection, split into stripes like a large
/// file.
///
/// # Errors
/// See [`BenchError`].
pub fn measure_quic(
    conditions: Option<NetworkConditions>,
    bytes: u64,
) -> Result<Measurement, BenchError> {
    let stripes = bytes.div_ceil(STRIPE_BYTES).max(1);
    let stripe_bytes = bytes / stripes;
    let serve_link = move |link: Link| async move {
        let mut streams = Tasks::new();
        while let Ok((mut sending, _)) = link.accept().await {
            let credit = link.window().reserve_send(stripe_bytes);
            streams.spawn("bare stream", async move {
                let chunk = vec![7; CHUNK_BYTES];
                let mut bytes_left = stripe_bytes;
                while bytes_left > 0 {
                    let length = bytes_left.min(chunk.len() as u64) as usize;
                    if sending.write_all(&chunk[..length]).await.is_err() {
                        return;
                    }
                    bytes_left -= length as u64;
                }
                sending.finish().ok();
                sending.stopped().await.ok();
                drop(credit);
            });
        }
    };
    measure_between(conditions, bytes, serve_link, async |link, _| {
        let (sender, mut finished_stripes) = tokio::sync::mpsc::channel(1);
        let mut streams = Tasks::new();
        let mut requested = 0;
        for received in 0..stripes {
            // Keep at least one stripe in flight, and more while the window has space.
            while requested < stripes && (requested == received || link.window().free_bytes() > 0) {
                let credit = link.window().reserve_receive(stripe_bytes);
                let link = link.clone();
                let sender = sender.clone();
                requested += 1;
                streams.spawn("bare stream", async move {
                    let bytes = receive_stripe(&link).await;
                    drop(credit);
                    sender.send(bytes).await.ok();
                });
            }
            if finished_stripes.recv().await.transpose()? != Some(stripe_bytes) {
                return Err(CloseReason::TimedOut.into());
            }
        }
        Ok(())
    })
}

async fn receive_stripe(link: &Link) -> Result<u64, BenchError> {
    let (mut sending, mut receiving) = link.open().await?;
    // Send one byte, because a QUIC peer does not see a new stream until data is written to it.
    sending.write_all(b"?").await.map_err(io::Error::from)?;
    sending.finish().ok();
    Ok(tokio::io::copy(&mut receiving, &mut tokio::io::sink()).await?)
}

/// Sends `bytes` from memory to memory over TCP and TLS 1.3 on this host.
///
/// # Errors
/// See [`BenchError`].
pub fn measure_tls(bytes: u64) -> Result<Measurement, BenchError> {
    let authority = Authority::ephemeral()?;
    let server = tls::server_config(&issue(&authority, Role::Master)?)?;
    let client = tls::client_config(&issue(&authority, Role::Worker)?, LinkKind::Bulk)?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    let server_thread = thread::spawn(move || -> Result<(), BenchError> {
        let (mut socket, _) = listener.accept()?;
        let mut session = ServerConnection::new(Arc::new(server))?;
        let mut stream = Stream::new(&mut session, &mut socket);
        let chunk = vec![7; CHUNK_BYTES];
        let mut bytes_left = bytes;
        while bytes_left > 0 {
            let length = bytes_left.min(chunk.len() as u64) as usize;
            stream.write_all(&chunk[..length])?;
            bytes_left -= length as u64;
        }
        stream.conn.send_close_notify();
        Ok(stream.flush()?)
    });
    let mut socket = TcpStream::connect(address)?;
    let name = ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?;
    let mut session = ClientConnection::new(Arc::new(client), name)?;
    let mut stream = Stream::new(&mut session, &mut socket);
    let stopwatch = Stopwatch::start();
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut bytes_left = bytes;
    while bytes_left > 0 {
        match stream.read(&mut chunk)? {
            0 => return Err(CloseReason::TimedOut.into()),
            length => bytes_left -= length as u64,
        }
    }
    let elapsed = stopwatch.elapsed();
    server_thread.join().unwrap_or(Ok(()))?;
    Ok(elapsed)
}

/// The size of one read or write.
const CHUNK_BYTES: usize = 256 << 10;
