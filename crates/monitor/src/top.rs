//! Shows a running project in a terminal of 80 columns, as `top` shows a host.

mod player;
mod view;

use std::io;
use std::path::Path;
use std::time::Duration;

use muster_client::{Client, FileError};
use muster_node::runtime::SystemError;
use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::task_record::{TaskRecord, TaskState};
use muster_proto::wire::ExplainSubject;
use muster_report::live::LiveProject;
use muster_transport::clock::Clock;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use player::Player;
use view::{Page, View};

/// Shows the project `name` until the user leaves.
///
/// # Errors
/// The terminal cannot be used.
pub async fn show_project(client: &Client, name: String) -> Result<(), SystemError> {
    with_terminal(async |terminal| show(terminal, client, name).await).await
}

/// Replays the event log of the project `name` until the user leaves.
///
/// # Errors
/// The log cannot be read, or the terminal cannot be used.
pub async fn replay(log: &Path, name: &str) -> Result<(), CommandError> {
    let player = Player::open(log).map_err(|source| FileError::new(log, source))?;
    Ok(with_terminal(async |terminal| player.show(terminal, name).await).await?)
}

/// Takes over the terminal while `show` runs.
async fn with_terminal(
    show: impl AsyncFnOnce(&mut ratatui::DefaultTerminal) -> io::Result<()>,
) -> Result<(), SystemError> {
    let mut terminal = ratatui::try_init().map_err(SystemError)?;
    let shown = show(&mut terminal).await;
    ratatui::restore();
    shown.map_err(SystemError)
}

async fn show(
    terminal: &mut ratatui::DefaultTerminal,
    client: &Client,
    name: String,
) -> io::Result<()> {
    let mut keys = read_keys();
    let clock = Clock::start();
    let mut view = View::new(LiveProject {
        name,
        ..LiveProject::default()
    });
    loop {
        let next_status = sleep(view.project.status_interval());
        match timeout(STATUS_TIMEOUT, client.status()).await {
            Ok(Ok(status)) => view.project.add(clock.now().0 as f64 / 1e6, status),
            Ok(Err(error)) => view.project.trouble = Some(error.to_string()),
            Err(_) => view.project.trouble = Some("no answer within some seconds".to_owned()),
        }
        if view.page == Page::Failed {
            view.failed = failed_tasks(client).await;
        }
        tokio::pin!(next_status);
        loop {
            terminal.draw(|frame| view.draw(frame))?;
            tokio::select! {
                () = &mut next_status => break,
                key = keys.recv() => {
                    let Some(key) = key else { return Ok(()) };
                    if view.is_end(key) {
                        return Ok(());
                    }
                    let page = view.page;
                    view.press(key);
                    if let Some(task) = view.wanted_task.take() {
                        view.explained = client.explain(ExplainSubject::Task(task)).await.unwrap_or_default();
                    } else if view.page != page {
                        // Its contents are asked for at once.
                        break;
                    }
                }
            }
        }
    }
}

/// Returns the latest tasks that have failed, as many as a screen shows.
async fn failed_tasks(client: &Client) -> Vec<TaskRecord> {
    let mut failed = Vec::new();
    let numbering = client.numbering().await.unwrap_or_default();
    let mut last = numbering.last_task().map_or(1, |task| task.0);
    for _ in 0..LISTS_MAX {
        let first = last.saturating_sub(TASKS_PER_LIST).max(1);
        let Ok(Some(records)) = client.list_tasks(TaskId(first), TaskId(last)).await else {
            break;
        };
        let found = records
            .into_iter()
            .rev()
            .filter(|record| record.state == TaskState::Failed);
        failed.extend(found);
        last = numbering
            .last_up_to(TaskId(first - 1))
            .map_or(0, |task| task.0);
        if last == 0 || failed.len() >= FAILED_MAX {
            break;
        }
    }
    failed.truncate(FAILED_MAX);
    failed
}

/// Reads keys on a thread of its own, because reading blocks. Ctrl-C closes the channel.
fn read_keys() -> mpsc::Receiver<KeyCode> {
    let (sender, keys) = mpsc::channel(KEYS_WAITING_MAX);
    std::thread::spawn(move || {
        while let Ok(event) = event::read() {
            let key = match event {
                Event::Key(key) if key.kind == KeyEventKind::Release => continue,
                Event::Key(key)
                    if key.modifiers.contains(KeyModifiers::CONTROL)
                        && key.code == KeyCode::Char('c') =>
                {
                    return;
                }
                Event::Key(key) => key.code,
                // Drawn anew in the new size.
                Event::Resize(..) => KeyCode::Null,
                Event::FocusGained | Event::FocusLost | Event::Mouse(_) | Event::Paste(_) => {
                    continue;
                }
            };
            if sender.blocking_send(key).is_err() {
                return;
            }
        }
    });
    keys
}

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const KEYS_WAITING_MAX: usize = 16;
/// Failed tasks that are shown.
const FAILED_MAX: usize = 100;
/// Tasks that are looked at in one list: fewer than a master sends at once.
const TASKS_PER_LIST: u64 = 200;
/// Lists that are asked for.
const LISTS_MAX: usize = 10;
