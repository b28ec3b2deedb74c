//! The near end of an ssh tunnel: an HTTP proxy that connects only to masters and replicas.
//!
//! One forwarded port thus serves all projects, and follows a take-over. Other users of the site's
//! login node can reach the port, but everything behind it demands a certificate.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use muster_frontend::connect::find_master::{MasterLocation, advertised_by_masters_here};
use muster_frontend::user_credentials;
use muster_node::catalog::CatalogClient;
use muster_node::catalog::addresses::resolve;
use muster_node::runtime::runtime;
use muster_proto::catalog::{Filter, Freshness, KeyKind, Pattern, Value};
use muster_transport::tasks::Tasks;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional_with_sizes};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{sleep, timeout};

use super::SiteRecord;
use crate::cluster::catalog_addresses::replicas_of;

/// The addresses to which the proxy connects.
#[derive(Default)]
struct Allowed {
    addresses: watch::Sender<BTreeSet<SocketAddr>>,
    /// Asks for a new look at the catalog.
    refresh: Notify,
}

/// Starts the proxy in a thread, and returns its loopback port.
pub fn start(master: MasterLocation, site: String) -> io::Result<u16> {
    let runtime = runtime().map_err(io::Error::other)?;
    let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))?;
    let (port, allowed) = (listener.local_addr()?.port(), Arc::new(Allowed::default()));
    thread::spawn(move || {
        runtime.block_on(async {
            tokio::join!(
                accept(listener, &allowed),
                keep_current(&allowed, &master, &site)
            )
        })
    });
    Ok(port)
}

async fn keep_current(allowed: &Allowed, master: &MasterLocation, site: &str) {
    loop {
        allowed.refresh.notified().await;
        let replicas = replicas_of(master);
        let mut texts = advertised_by_masters_here().unwrap_or_default();
        texts.extend(SiteRecord::read(site).unwrap_or_default().addresses);
        if let (Some(replicas), Ok(credentials)) = (replicas, user_credentials(master.keys.clone()))
        {
            texts.extend(replicas.clone());
            texts.extend(registered(CatalogClient::new(replicas, Arc::new(credentials))).await);
        }
        let mut addresses = BTreeSet::new();
        for text in texts {
            addresses.extend(resolve(&[text]).await);
        }
        allowed.addresses.send_replace(addresses);
        sleep(REFRESH_PAUSE).await;
    }
}

/// Returns the addresses of the masters and replicas that a catalog lists.
async fn registered(client: CatalogClient) -> Vec<String> {
    let mut addresses = Vec::new();
    for kind in [KeyKind::Member, KeyKind::Project] {
        let listed = client
            .list(
                &Filter {
                    kind,
                    names: Pattern::All,
                },
                Freshness::Stale,
                CATALOG_TIMEOUT,
            )
            .await;
        for named in listed.unwrap_or_default().0 {
            if let Value::Member(member) = named.item.value {
                addresses.extend(member.addresses);
            } else if let Value::Project(project) = named.item.value {
                addresses.extend(project.addresses);
            }
        }
    }
    client.close().await;
    addresses
}

async fn accept(listener: TcpListener, allowed: &Arc<Allowed>) {
    let (mut tasks, room) = (Tasks::new(), Arc::new(Semaphore::new(CONNECTIONS_MAX)));
    while let Ok(permit) = Arc::clone(&room).acquire_owned().await {
        let Ok((mut near, _)) = listener.accept().await else {
            sleep(REFRESH_PAUSE).await;
            continue;
        };
        let allowed = Arc::clone(allowed);
        tasks.spawn("tunnelled connection", async move {
            // Either end notices a failure, and connects again.
            if let Ok(Ok(mut far)) = timeout(CONNECT_TIMEOUT, connect(&mut near, &allowed)).await {
                copy_bidirectional_with_sizes(&mut near, &mut far, BUFFER_BYTES, BUFFER_BYTES)
                    .await
                    .ok();
            }
            drop(permit);
        });
    }
}

/// Reads a `CONNECT` request, and answers it. Names are refused; clients then send the address.
async fn connect(near: &mut TcpStream, allowed: &Allowed) -> io::Result<TcpStream> {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") && request.len() < REQUEST_BYTES_MAX {
        request.push(near.read_u8().await?);
    }
    let target: Option<SocketAddr> = String::from_utf8_lossy(&request)
        .strip_prefix("CONNECT ")
        .and_then(|rest| rest.split(' ').next()?.parse().ok());
    let mut known = allowed.addresses.subscribe();
    if target.is_some_and(|target| !known.borrow().contains(&target)) {
        allowed.refresh.notify_one();
        known.changed().await.map_err(io::Error::other)?;
    }
    let Some(target) = target.filter(|target| known.borrow().contains(target)) else {
        near.write_all(b"HTTP/1.1 403 No master or replica has this address\r\n\r\n")
            .await?;
        return Err(io::ErrorKind::PermissionDenied.into());
    };
    let far = TcpStream::connect(target).await?;
    far.set_nodelay(true)?;
    near.set_nodelay(true)?;
    near.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
    Ok(far)
}

/// Two descriptors each stay within the usual limit of 1 024.
const CONNECTIONS_MAX: usize = 400;
const REQUEST_BYTES_MAX: usize = 1_024;
const BUFFER_BYTES: usize = 128 << 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const CATALOG_TIMEOUT: Duration = Duration::from_secs(2);
const REFRESH_PAUSE: Duration = Duration::from_millis(500);
