//! Answers requests for pages over HTTP, and sends their updates as server-sent events.

use std::cell::Cell;
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use hyper::body::{Bytes, Incoming};
use hyper::header::{ACCEPT, LOCATION};
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use muster_report::live::metrics::MetricsFormat;
use muster_report::live::pages::query_value;
use muster_report::page::{STYLES, live_page};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::ServedProjects;
use super::access::{Access, AccessRefusal, Admission};
use super::body::PageBody;
use super::views::root_of;

/// The HTTP server of the dashboard.
#[derive(Debug)]
pub struct Server {
    views: ServedProjects,
    access: Access,
    /// Number of open connections.
    connection_count: Cell<usize>,
}

/// A response without its headers.
struct Reply {
    status: StatusCode,
    content_type: &'static str,
    body: PageBody,
}

impl Server {
    pub fn new(views: ServedProjects, access: Access) -> Rc<Server> {
        Rc::new(Server { views, access, connection_count: Cell::new(0) })
    }

    /// Answers requests. Needs a `LocalSet`.
    pub async fn serve(self: Rc<Self>, listener: TcpListener) {
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                // Retry after a pause, because the error may be temporary (too many open files).
                sleep(ACCEPT_RETRY).await;
                continue;
            };
            if self.connection_count.get() >= CONNECTIONS_MAX {
                continue;
            }
            let server = Rc::clone(&self);
            spawn_local(async move {
                server.connection_count.set(server.connection_count.get() + 1);
                let service = service_fn(|request| Rc::clone(&server).respond(request));
                let connection = hyper::server::conn::http1::Builder::new()
                    .max_buf_size(REQUEST_BYTES_MAX)
                    .serve_connection(TokioIo::new(stream), service);
                // Ignore connection errors, because browsers may disconnect at any time.
                connection.await.ok();
                server.connection_count.set(server.connection_count.get() - 1);
            });
        }
    }

    async fn respond(
        self: Rc<Self>,
        request: Request<Incoming>,
    ) -> Result<Response<PageBody>, Infallible> {
        let response = Response::builder()
            .header("cache-control", "no-store")
            .header("content-security-policy", CONTENT_SECURITY_POLICY)
            // The URLs contain the token.
            .header("referrer-policy", "no-referrer")
            .header("x-content-type-options", "nosniff");
        let query = request.uri().query();
        let accept = request.headers().get(ACCEPT).and_then(|accept| accept.to_str().ok());
        let reply = match self.access.check(request.uri(), request.headers()) {
            Ok(Admission::Redirect(location)) => {
                let redirect = response.status(StatusCode::SEE_OTHER).header(LOCATION, location);
                return Ok(redirect.body(PageBody::Whole(None)).expect("the headers are valid"));
            }
            Err(AccessRefusal::Alien) => error_reply(
                StatusCode::FORBIDDEN,
                "the Host header does not name this server; open the link that `muster web` printed\n",
            ),
            Err(AccessRefusal::NoToken) => error_reply(
                StatusCode::UNAUTHORIZED,
                "open the link that `muster web` has printed\n",
            ),
            Ok(Admission::Page(_)) if !matches!(*request.method(), Method::GET | Method::HEAD) => {
                error_reply(StatusCode::METHOD_NOT_ALLOWED, "this server is read-only\n")
            }
            Ok(Admission::Page(path)) => {
                Rc::clone(&self)
                    .route_request(path, query.unwrap_or_default(), accept.unwrap_or_default())
                    .await
            }
        };
        let response = response.status(reply.status).header("content-type", reply.content_type);
        Ok(response.body(reply.body).expect("the headers are valid"))
    }

    async fn route_request(self: Rc<Self>, path: &str, query: &str, accept: &str) -> Reply {
        match path {
            "/page.css" => ok_reply("text/css; charset=utf-8", STYLES.to_owned()),
            "/live.js" => ok_reply("text/javascript; charset=utf-8", SCRIPT.to_owned()),
            "/live" => {
                let page_url = format!("/{}", query_value(query, "page").unwrap_or_default());
                let (sender, events) = mpsc::channel(EVENTS_WAITING_MAX);
                spawn_local(self.send_events(page_url, sender));
                Reply {
                    status: StatusCode::OK,
                    content_type: "text/event-stream",
                    body: PageBody::Events(events),
                }
            }
            _ => {
                let format = MetricsFormat::accepted(accept);
                if let Some(metrics) = self.views.metrics(path, format).await {
                    ok_reply(format.content_type(), metrics)
                } else if let Some(page) = self.views.page(path, query).await {
                    let page =
                        live_page(&page.title, root_of(path), page.navigation, page.sections);
                    ok_reply("text/html; charset=utf-8", page)
                } else {
                    error_reply(StatusCode::NOT_FOUND, "there is no such page\n")
                }
            }
        }
    }

    /// Sends a page's sections whenever they change. A browser that reads too slowly is
    /// disconnected, and then reconnects by itself.
    async fn send_events(self: Rc<Self>, page_url: String, events: mpsc::Sender<Bytes>) {
        let (path, query) = page_url.split_once('?').unwrap_or((&page_url, ""));
        let mut last_sent = String::new();
        while let Some(page) = self.views.page(path, query).await {
            let sections = page.sections.as_str();
            if sections != last_sent {
                let lines = sections.lines().map(|line| format!("data: {line}\n"));
                let event = lines.collect::<String>() + "\n";
                if events.try_send(event.into()).is_err() {
                    return;
                }
                sections.clone_into(&mut last_sent);
            }
            tokio::select! {
                () = sleep(page.interval) => {}
                () = events.closed() => return,
            }
        }
    }
}

fn ok_reply(content_type: &'static str, text: String) -> Reply {
    Reply { status: StatusCode::OK, content_type, body: PageBody::Whole(Some(text.into())) }
}

fn error_reply(status: StatusCode, message: &'static str) -> Reply {
    Reply {
        status,
        content_type: "text/plain; charset=utf-8",
        body: PageBody::Whole(Some(message.into())),
    }
}

const SCRIPT: &str = include_str!("live.js");
/// Allows pages to load only this server's styles, script and events.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'self' 'unsafe-inline'; script-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'";
/// The maximum number of concurrent connections.
const CONNECTIONS_MAX: usize = 100;
/// The maximum number of events buffered for one browser.
const EVENTS_WAITING_MAX: usize = 2;
const REQUEST_BYTES_MAX: usize = 16 << 10;
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
