//! A read-only, unauthenticated HTTP gateway that lists projects for `curl` and for Work Queue's
//! status tools, such as `work_queue_status`.
//!
//! `/query.json` lists projects, foremen and replicas using Work Queue's field names.
//! `/query/FILTER` lists the entries that match a base64-encoded expression. `/query.text` serves
//! the format that older tools expect. The data come from this replica's local state and may be
//! slightly stale.

mod expression;

use std::convert::Infallible;
use std::fmt::Write as _;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use data_encoding::BASE64_NOPAD;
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
use muster_host::tasks::Tasks;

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
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves requests until it is dropped, with data from the replica behind `local_requests`.
    pub async fn serve(self, local_requests: mpsc::Sender<LocalReplicaRequest>) {
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        let mut connections = Tasks::new();
        loop {
            let Ok(permit) = Arc::clone(&permits).acquire_owned().await else {
                return;
            };
            let Ok((stream, _)) = self.listener.accept().await else {
                // Wait and retry, because the error may be temporary, for example too many open
                // files.
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            };
            let local_requests = local_requests.clone();
            connections.spawn("gateway visit", async move {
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

/// The parts of an HTTP response that depend on the request.
struct GatewayReply {
    status: StatusCode,
    content_type: &'static str,
    body: String,
}

impl GatewayReply {
    fn error(status: StatusCode, message: String) -> GatewayReply {
        GatewayReply { status, content_type: TEXT, body: message }
    }
}

async fn respond(
    request: Request<Incoming>,
    local_requests: mpsc::Sender<LocalReplicaRequest>,
) -> Result<HttpResponse<Full<Bytes>>, Infallible> {
    let reply = if matches!(*request.method(), Method::GET | Method::HEAD) {
        render_resource(request.uri().path(), &local_requests).await
    } else {
        let message = "this server is read-only\n".to_owned();
        GatewayReply::error(StatusCode::METHOD_NOT_ALLOWED, message)
    };
    let response = HttpResponse::builder()
        .status(reply.status)
        .header("content-type", reply.content_type)
        .header("cache-control", "no-store")
        .header("x-content-type-options", "nosniff")
        .body(Full::from(reply.body));
    Ok(response.expect("the headers are valid"))
}

/// Returns the reply to a request for `path`.
async fn render_resource(
    path: &str,
    local_requests: &mpsc::Sender<LocalReplicaRequest>,
) -> GatewayReply {
    let mut filter = None;
    let (content_type, format): (_, fn(&[Record]) -> String) = match path {
        "/" => (TEXT, format_index_page),
        "/query.text" | "/query.text/" => (TEXT, format_text),
        "/query.json" | "/query.json/" => (JSON, format_json),
        _ => {
            let Some(encoded) = path.strip_prefix("/query/") else {
                let message = "not found; try /query.json\n".to_owned();
                return GatewayReply::error(StatusCode::NOT_FOUND, message);
            };
            match decode_filter(encoded) {
                Ok(expression) => filter = Some(expression),
                Err(message) => {
                    return GatewayReply::error(StatusCode::BAD_REQUEST, message + "\n");
                }
            }
            (JSON, format_json)
        }
    };
    let Some(mut records) = list_records(local_requests).await else {
        let message = "the catalog does not answer\n".to_owned();
        return GatewayReply::error(StatusCode::SERVICE_UNAVAILABLE, message);
    };
    if let Some(filter) = filter {
        records.retain(|record| filter.is_true_for(record));
    }
    GatewayReply { status: StatusCode::OK, content_type, body: format(&records) }
}

fn decode_filter(encoded: &str) -> Result<Expression, String> {
    let bytes = BASE64_NOPAD.decode(encoded.trim_end_matches('=').as_bytes());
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

fn format_index_page(records: &[Record]) -> String {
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

/// One catalog entry as a JSON object with Work Queue's field names.
type Record = serde_json::Map<String, serde_json::Value>;

/// Returns a record for every project, foreman and replica that this replica knows.
async fn list_records(local_requests: &mpsc::Sender<LocalReplicaRequest>) -> Option<Vec<Record>> {
    let mut records = Vec::new();
    for kind in [KeyKind::Project, KeyKind::Foreman, KeyKind::Member] {
        let mut after = None;
        loop {
            let page = fetch_page(local_requests, kind, after.take()).await?;
            let age = page.age;
            records.extend(page.items.iter().map(|entry| make_record(entry, age)));
            match page.next {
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
        filter: Filter { kind, names: Pattern::All },
        after,
        limit: u32::try_from(PAGE_ITEMS_MAX).unwrap_or(u32::MAX),
    };
    let (response, response_receiver) = oneshot::channel();
    let local = LocalReplicaRequest {
        timeout: Span::secs(5),
        operation: CatalogOperation::Query(query, Freshness::Stale),
        response,
    };
    local_requests.send(local).await.ok()?;
    if let Response::Found(page) = response_receiver.await.ok()? { Some(page) } else { None }
}

/// Converts a catalog entry to a record with Work Queue's field names. `age` says how stale the
/// replica's data may be.
fn make_record(entry: &NamedItem, age: Span) -> Record {
    use serde_json::json;
    let owner = &entry.item.owner;
    let value = match &entry.item.value {
        Value::Project(project) => json!({
            "type": "wq_master",
            "project": entry.key.name,
            "name": host_of(&project.addresses),
            "port": port_of(&project.addresses),
            "addresses": project.addresses,
            "owner": owner.to_string(),
            "version": project.version,
            "tasks_waiting": project.waiting,
            "tasks_running": project.running,
            "tasks_complete": project.done,
            "tasks_total_dispatched": project.running + project.done,
            // Work Queue counts workers. The number of single-core slots is the closest equivalent.
            "workers": project.slots,
            "workers_wanted": project.wanted,
            "capacity": project.capacity,
            "epoch": project.epoch.0,
        }),
        Value::Foreman(registration) | Value::Site(registration) => json!({
            "type": "wq_foreman",
            "name": host_of(&registration.addresses),
            "foreman": entry.key.name,
            "site": owner.site,
            "port": port_of(&registration.addresses),
            "addresses": registration.addresses,
            "owner": owner.to_string(),
            "version": registration.version,
            "workers": registration.workers,
            // The registration counts thousandths of cores.
            "cores": registration.cores / 1_000,
            "projects": registration.projects,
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
    let mut record =
        if let serde_json::Value::Object(record) = value { record } else { Record::new() };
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
/// Maximum number of concurrent connections.
const CONNECTIONS_MAX: usize = 64;
/// Maximum size of a request, including its headers.
const REQUEST_BYTES_MAX: usize = 16 << 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a failed `accept`.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
