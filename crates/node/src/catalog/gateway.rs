//! A read-only, unauthenticated HTTP gateway that lists projects for `curl` and for the status
//! tools of the Work Queue family.
//!
//! `/query.json` lists projects, foremen and replicas with the family's field names;
//! `/query/FILTER` lists the entries for which an expression in base64 is true; `/query.text` is
//! the format of older tools. The data are the local state of this replica, which may be slightly
//! stale.

mod expression;

use std::convert::Infallible;
use std::fmt::Write as _;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Method, Request, Response as HttpResponse, StatusCode};
use hyper_util::rt::TokioIo;
use muster_proto::Span;
use muster_proto::catalog::{
    Filter, Freshness, ItemPage, KeyKind, NamedItem, Pattern, Query, Response, Value,
};
use muster_proto::limits::PAGE_ITEMS_MAX;
use muster_proto::wire::CatalogOperation;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use self::expression::Expression;
use super::replica::LocalReplicaRequest;
use muster_transport::tasks::Tasks;

#[derive(Debug)]
pub struct Gateway {
    listener: TcpListener,
    address: SocketAddr,
}

/// Opens a gateway at `address`.
///
/// # Errors
/// Fails if the address cannot be used.
pub async fn open_gateway(address: SocketAddr) -> io::Result<Gateway> {
    let listener = TcpListener::bind(address).await?;
    let address = listener.local_addr()?;
    Ok(Gateway { listener, address })
}

impl Gateway {
    /// Returns the gateway's listening address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves requests until it is dropped, with data from the replica behind `local_requests`.
    pub async fn serve(self, local_requests: mpsc::Sender<LocalReplicaRequest>) {
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        let mut visits = Tasks::new();
        loop {
            let Ok(permit) = Arc::clone(&permits).acquire_owned().await else {
                return;
            };
            let Ok((stream, _)) = self.listener.accept().await else {
                // Perhaps too many files are open; the next connection may succeed.
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            };
            let local_requests = local_requests.clone();
            visits.spawn("gateway visit", async move {
                let service = service_fn(|request| respond(request, local_requests.clone()));
                let connection = hyper::server::conn::http1::Builder::new()
                    .keep_alive(false)
                    .max_buf_size(REQUEST_BYTES_MAX)
                    .serve_connection(TokioIo::new(stream), service);
                // Clients that disconnect or send nothing are ignored.
                timeout(REQUEST_TIMEOUT, connection).await.ok();
                drop(permit);
            });
        }
    }
}

async fn respond(
    request: Request<Incoming>,
    local_requests: mpsc::Sender<LocalReplicaRequest>,
) -> Result<HttpResponse<Full<Bytes>>, Infallible> {
    let (status, kind, text) = if matches!(*request.method(), Method::GET | Method::HEAD) {
        read(request.uri().path(), &local_requests).await
    } else {
        let why = "this server is read-only\n".to_owned();
        (StatusCode::METHOD_NOT_ALLOWED, TEXT, why)
    };
    let response = HttpResponse::builder()
        .status(status)
        .header("content-type", kind)
        .header("cache-control", "no-store")
        .header("x-content-type-options", "nosniff")
        .body(Full::from(text));
    Ok(response.expect("the headers are valid"))
}

/// Returns the status, the type and the text of the resource at `path`.
async fn read(
    path: &str,
    local_requests: &mpsc::Sender<LocalReplicaRequest>,
) -> (StatusCode, &'static str, String) {
    let mut filter = None;
    let (kind, format): (_, fn(&[Record]) -> String) = match path {
        "/" => (TEXT, format_page),
        "/query.text" | "/query.text/" => (TEXT, format_text),
        "/query.json" | "/query.json/" => (JSON, format_json),
        _ => {
            let Some(encoded) = path.strip_prefix("/query/") else {
                let why = "not found; try /query.json\n".to_owned();
                return (StatusCode::NOT_FOUND, TEXT, why);
            };
            match decode_filter(encoded) {
                Ok(expression) => filter = Some(expression),
                Err(why) => return (StatusCode::BAD_REQUEST, TEXT, why + "\n"),
            }
            (JSON, format_json)
        }
    };
    let Some(mut records) = list_records(local_requests).await else {
        let why = "the catalog does not answer\n".to_owned();
        return (StatusCode::SERVICE_UNAVAILABLE, TEXT, why);
    };
    if let Some(filter) = filter {
        records.retain(|record| filter.is_true_for(record));
    }
    (StatusCode::OK, kind, format(&records))
}

fn decode_filter(encoded: &str) -> Result<Expression, String> {
    let bytes = STANDARD_NO_PAD.decode(encoded.trim_end_matches('='));
    let text = bytes.ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let text = text.ok_or_else(|| "the filter is not base64-encoded text".to_owned())?;
    Expression::parse(&text)
}

fn format_json(records: &[Record]) -> String {
    serde_json::to_string_pretty(records).expect("plain data always serializes") + "\n"
}

fn format_text(records: &[Record]) -> String {
    let mut text = String::new();
    for record in records {
        for (name, value) in record {
            let _ = writeln!(text, "{name} {}", format_value(value));
        }
        text.push('\n');
    }
    text
}

fn format_page(records: &[Record]) -> String {
    let mut text = format!("{} registered; as JSON at /query.json\n\n", records.len());
    for record in records {
        let [kind, project, name] = ["type", "project", "name"]
            .map(|field| record.get(field).map_or_else(String::new, format_value));
        let _ = writeln!(text, "{kind:<14} {project:<40} {name}");
    }
    text
}

fn format_value(value: &serde_json::Value) -> String {
    let text = value.as_str().map(ToOwned::to_owned);
    text.unwrap_or_else(|| value.to_string())
}

type Record = serde_json::Map<String, serde_json::Value>;

/// Returns all listed items as known to this replica.
async fn list_records(local_requests: &mpsc::Sender<LocalReplicaRequest>) -> Option<Vec<Record>> {
    let mut records = Vec::new();
    for kind in [KeyKind::Project, KeyKind::Foreman, KeyKind::Member] {
        let mut after = None;
        loop {
            let found = fetch_page(local_requests, kind, after.take()).await?;
            let age = found.age;
            records.extend(found.items.iter().map(|named| make_record(named, age)));
            match found.next {
                Some(next) => after = Some(next),
                None => break,
            }
        }
    }
    Some(records)
}

async fn fetch_page(
    local_requests: &mpsc::Sender<LocalReplicaRequest>,
    kind: KeyKind,
    after: Option<String>,
) -> Option<ItemPage> {
    let query = Query::List {
        filter: Filter {
            kind,
            names: Pattern::All,
        },
        after,
        limit: u32::try_from(PAGE_ITEMS_MAX).unwrap_or(u32::MAX),
    };
    let (response, answered) = oneshot::channel();
    let local = LocalReplicaRequest {
        timeout: Span::secs(5),
        operation: CatalogOperation::Query(query, Freshness::Stale),
        response,
    };
    local_requests.send(local).await.ok()?;
    if let Response::Found(found) = answered.await.ok()? {
        Some(found)
    } else {
        None
    }
}

/// Makes a record with the family's field names.
fn make_record(named: &NamedItem, age: Span) -> Record {
    use serde_json::json;
    let owner = &named.item.owner;
    let value = match &named.item.value {
        Value::Project(project) => json!({
            "type": "wq_master",
            "project": named.key.name,
            "name": host_of(&project.addresses),
            "port": port_of(&project.addresses),
            "addresses": project.addresses,
            "owner": owner.to_string(),
            "version": project.version,
            "tasks_waiting": project.waiting,
            "tasks_running": project.running,
            "tasks_complete": project.done,
            "tasks_total_dispatched": project.running + project.done,
            // The family counts workers; single-core slots are the closest value.
            "workers": project.slots,
            "workers_wanted": project.wanted,
            "capacity": project.capacity,
            "epoch": project.epoch.0,
        }),
        Value::Foreman(place) | Value::Site(place) => json!({
            "type": "wq_foreman",
            "name": host_of(&place.addresses),
            "foreman": named.key.name,
            "site": owner.site,
            "port": port_of(&place.addresses),
            "addresses": place.addresses,
            "owner": owner.to_string(),
            "version": place.version,
            "workers": place.workers,
            "cores": place.cores / 1_000,
            "projects": place.projects,
        }),
        Value::Member(member) => json!({
            "type": "catalog",
            "name": host_of(&member.addresses),
            "port": port_of(&member.addresses),
            "addresses": member.addresses,
            "owner": member.peer.to_string(),
        }),
        Value::Token(_)
        | Value::Revocation(_)
        | Value::Weight(_)
        | Value::Setting(_)
        | Value::Primary(_)
        | Value::Claim(_) => json!({}),
    };
    let mut record = if let serde_json::Value::Object(record) = value {
        record
    } else {
        Record::new()
    };
    record.insert("age_ms".to_owned(), (age.0 / 1_000).into());
    record
}

fn host_of(addresses: &[String]) -> &str {
    let first = addresses.first().map_or("", String::as_str);
    first.rsplit_once(':').map_or(first, |(host, _)| host)
}

fn port_of(addresses: &[String]) -> Option<u16> {
    addresses.first()?.rsplit_once(':')?.1.parse().ok()
}

const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";
/// Concurrent connections.
const CONNECTIONS_MAX: usize = 64;
/// The size limit of a request with its headers.
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// The time limit of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a connection could not be accepted.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
