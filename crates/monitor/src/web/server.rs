//! Answers requests for pages from the latest status of the master.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use hyper::body::{Bytes, Incoming};
use hyper::header::{ACCEPT, LOCATION, SET_COOKIE};
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use muster_client::Client;
use muster_proto::TaskId;
use muster_proto::task_record::{TaskRecord, TaskState};
use muster_proto::wire::ExplainSubject;
use muster_report::live::LiveProject;
use muster_report::live::metrics::{MetricsFormat, metrics};
use muster_report::live::pages::{self, TaskChoice};
use muster_report::markup::{Markup, tag};
use muster_report::page::{STYLES, live_page};
use muster_transport::clock::Clock;
use tokio::net::TcpListener;
use tokio::sync::{Notify, mpsc};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::access::{Access, Refusal};
use super::body::PageBody;

/// The server of one project's pages.
#[derive(Debug)]
pub struct Server {
    client: Client,
    access: Access,
    clock: Clock,
    project: RefCell<LiveProject>,
    /// Why the latest task waits.
    waiting: RefCell<Vec<String>>,
    /// Requests that are being answered, and pages that are open.
    readers: Cell<usize>,
    /// Told when somebody begins to read.
    has_reader: Notify,
    /// Told when the status is new.
    has_status: Notify,
}

/// A response without its headers.
struct Reply {
    status: StatusCode,
    kind: &'static str,
    body: PageBody,
}

impl Server {
    /// Makes the server.
    pub fn new(name: String, client: Client, access: Access) -> Rc<Server> {
        Rc::new(Server {
            client,
            access,
            clock: Clock::start(),
            project: RefCell::new(LiveProject {
                name,
                ..LiveProject::default()
            }),
            waiting: RefCell::default(),
            readers: Cell::new(0),
            has_reader: Notify::new(),
            has_status: Notify::new(),
        })
    }

    /// Answers requests, and asks the master for its status meanwhile. Needs a `LocalSet`.
    pub async fn serve(self: Rc<Self>, listener: TcpListener) {
        spawn_local(Rc::clone(&self).follow());
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                // Perhaps too many files are open; the next connection may succeed.
                sleep(ACCEPT_RETRY).await;
                continue;
            };
            if self.readers.get() >= READERS_MAX {
                continue;
            }
            let server = Rc::clone(&self);
            spawn_local(async move {
                server.readers.set(server.readers.get() + 1);
                server.has_reader.notify_one();
                let service = service_fn(|request| Rc::clone(&server).respond(request));
                let connection = hyper::server::conn::http1::Builder::new()
                    .max_buf_size(REQUEST_BYTES_MAX)
                    .serve_connection(TokioIo::new(stream), service);
                // Browsers that disconnect are ignored.
                connection.await.ok();
                server.readers.set(server.readers.get() - 1);
            });
        }
    }

    /// Returns the number of the last task; the number of tasks if the master does not answer.
    async fn last_task(&self) -> TaskId {
        match timeout(STATUS_TIMEOUT, self.client.numbering()).await {
            Ok(Ok(numbering)) => numbering.last_task().unwrap_or_default(),
            Ok(Err(_)) | Err(_) => TaskId(self.project.borrow().status.tasks.submitted),
        }
    }

    /// Keeps the status up to date: often while somebody reads, and seldom otherwise.
    async fn follow(self: Rc<Self>) {
        loop {
            let next_status = sleep(self.project.borrow().status_interval());
            match timeout(STATUS_TIMEOUT, self.client.status()).await {
                Ok(Ok(status)) => {
                    let at_s = self.clock.now().0 as f64 / 1e6;
                    let waits = status.tasks.waiting > 0;
                    self.project.borrow_mut().add(at_s, status);
                    let lines = match waits {
                        true => self
                            .client
                            .explain(ExplainSubject::Task(self.last_task().await))
                            .await
                            .unwrap_or_default(),
                        false => Vec::new(),
                    };
                    let why = lines.into_iter().next_back().filter(|line| says_why(line));
                    self.waiting.replace(why.into_iter().collect());
                }
                Ok(Err(error)) => self.project.borrow_mut().trouble = Some(error.to_string()),
                Err(_) => {
                    self.project.borrow_mut().trouble =
                        Some("no answer within some seconds".to_owned())
                }
            }
            self.has_status.notify_waiters();
            next_status.await;
            if self.readers.get() == 0 {
                timeout(IDLE_INTERVAL, self.has_reader.notified())
                    .await
                    .ok();
            }
        }
    }

    async fn respond(
        self: Rc<Self>,
        request: Request<Incoming>,
    ) -> Result<Response<PageBody>, Infallible> {
        let response = Response::builder()
            .header("cache-control", "no-store")
            .header("content-security-policy", POLICY)
            .header("referrer-policy", "no-referrer")
            .header("x-content-type-options", "nosniff");
        let (path, query) = (request.uri().path(), request.uri().query());
        let refusal = self.access.check(request.headers()).err();
        if self.access.is_in_query(query) && refusal != Some(Refusal::Alien) {
            // The link stays in no history and no log of another server.
            let moved = response
                .status(StatusCode::SEE_OTHER)
                .header(LOCATION, path)
                .header(SET_COOKIE, self.access.cookie())
                .body(PageBody::Whole(None));
            return Ok(moved.expect("the headers are valid"));
        }
        let accept = request
            .headers()
            .get(ACCEPT)
            .and_then(|accept| accept.to_str().ok());
        let reply = match refusal {
            Some(Refusal::Alien) => text(StatusCode::FORBIDDEN, "this server has another name\n"),
            Some(Refusal::NoToken) => text(
                StatusCode::UNAUTHORIZED,
                "open the link that `muster web` has printed\n",
            ),
            None if !matches!(*request.method(), Method::GET | Method::HEAD) => text(
                StatusCode::METHOD_NOT_ALLOWED,
                "the pages are for reading only\n",
            ),
            None => {
                Rc::clone(&self)
                    .read(path, query.unwrap_or_default(), accept.unwrap_or_default())
                    .await
            }
        };
        let response = response
            .status(reply.status)
            .header("content-type", reply.kind);
        Ok(response.body(reply.body).expect("the headers are valid"))
    }

    async fn read(self: Rc<Self>, path: &str, query: &str, accept: &str) -> Reply {
        match path {
            "/page.css" => whole("text/css; charset=utf-8", STYLES.to_owned()),
            "/live.js" => whole("text/javascript; charset=utf-8", SCRIPT.to_owned()),
            "/metrics" => {
                let format = MetricsFormat::accepted(accept);
                let project = self.project.borrow();
                whole(
                    format.content_type(),
                    metrics(&project.name, &project.status, format),
                )
            }
            "/live" => {
                let page = value_of(query, "page").unwrap_or_default();
                let (sender, events) = mpsc::channel(EVENTS_WAITING_MAX);
                spawn_local(self.send_events(format!("/{page}"), sender));
                Reply {
                    status: StatusCode::OK,
                    kind: "text/event-stream",
                    body: PageBody::Events(events),
                }
            }
            _ => match self.sections(path, query).await {
                Some(sections) => {
                    let title = self.project.borrow().name.clone();
                    whole(
                        "text/html; charset=utf-8",
                        live_page(&title, pages::navigation(path), sections),
                    )
                }
                None => text(StatusCode::NOT_FOUND, "nothing is here; try /\n"),
            },
        }
    }

    /// Sends the sections of a page whenever they have changed. A browser that reads too slowly is dropped; it connects again.
    async fn send_events(self: Rc<Self>, path: String, events: mpsc::Sender<Bytes>) {
        let mut before = String::new();
        loop {
            let Some(sections) = self.sections(&path, "").await else {
                return;
            };
            if sections.as_str() != before {
                let lines = sections
                    .as_str()
                    .lines()
                    .map(|line| format!("data: {line}\n"));
                let event = lines.collect::<String>() + "\n";
                if events.try_send(event.into()).is_err() {
                    return;
                }
                sections.as_str().clone_into(&mut before);
            }
            tokio::select! {
                () = self.has_status.notified() => {}
                () = events.closed() => return,
            }
        }
    }

    /// Returns what a page shows; none if there is no such page.
    async fn sections(&self, path: &str, query: &str) -> Option<Markup> {
        Some(match path {
            "/" => pages::overview(&self.project.borrow(), &self.waiting.borrow()),
            "/sites" => pages::sites(&self.project.borrow()),
            "/files" => pages::files(&self.project.borrow()),
            "/tasks" => self.tasks(query).await,
            "/task" => {
                let task = TaskId(value_of(query, "id")?.parse().ok()?);
                let records = self.client.list_tasks(task, task).await.ok().flatten();
                let history = self.client.explain(ExplainSubject::Task(task)).await;
                let record = records.as_ref().and_then(|records| records.first());
                pages::task(record, &history.unwrap_or_default())
            }
            _ => return None,
        })
    }

    /// Looks for as many tasks as a page shows, but not for longer than a reader waits.
    async fn tasks(&self, query: &str) -> Markup {
        let state = value_of(query, "state").and_then(|name| TaskState::named(&name));
        let from = value_of(query, "from")
            .and_then(|from| from.parse().ok())
            .unwrap_or(1);
        let words = value_of(query, "words").unwrap_or_default();
        let choice = TaskChoice { state, from, words };
        let last = self.last_task().await.0;
        let (mut found, mut next): (Vec<TaskRecord>, u64) = (Vec::new(), from);
        for _ in 0..LISTS_MAX {
            if next > last || found.len() >= TASKS_MAX {
                break;
            }
            let Ok(Some(records)) = self.client.list_tasks(TaskId(next), TaskId(last)).await else {
                return tag("p")
                    .with("class", "alert")
                    .text("The master lists no tasks at present.");
            };
            let Some(end) = records.last().map(|record| record.task.0) else {
                next = last + 1;
                break;
            };
            next = end + 1;
            for record in records {
                if choice.includes(&record) {
                    if found.len() == TASKS_MAX {
                        next = record.task.0;
                        break;
                    }
                    found.push(record);
                }
            }
        }
        pages::tasks(&choice, &found, (next <= last).then_some(next))
    }
}

/// Whether a task waits for something else than its turn.
fn says_why(line: &str) -> bool {
    line.contains(" waits") && !line.contains(" waits behind ")
}

/// Returns the value of a query's field.
fn value_of(query: &str, name: &str) -> Option<String> {
    let mut fields = form_urlencoded::parse(query.as_bytes());
    fields
        .find(|(field, _)| field == name)
        .map(|(_, value)| value.into_owned())
}

fn whole(kind: &'static str, text: String) -> Reply {
    Reply {
        status: StatusCode::OK,
        kind,
        body: PageBody::Whole(Some(text.into())),
    }
}

fn text(status: StatusCode, why: &'static str) -> Reply {
    Reply {
        status,
        kind: "text/plain; charset=utf-8",
        body: PageBody::Whole(Some(why.into())),
    }
}

const SCRIPT: &str = include_str!("live.js");
/// Pages load their own style, script and events, and nothing else.
const POLICY: &str = "default-src 'none'; style-src 'self' 'unsafe-inline'; script-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'";
/// Tasks on a page.
const TASKS_MAX: usize = 100;
/// Lists that are asked for to fill it.
const LISTS_MAX: usize = 20;
/// Connections at once.
const READERS_MAX: usize = 100;
/// Events that wait for a browser.
const EVENTS_WAITING_MAX: usize = 2;
const REQUEST_BYTES_MAX: usize = 16 << 10;
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
