//! The event loop of `muster top`, which shows a running project in an 80-column terminal.

mod player;
mod screen;
mod view;

use std::cell::RefCell;
use std::io;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use muster_node::runtime::SystemError;
use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::phase::Phase;
use muster_report::live::LiveProject;
use muster_session::{Client, ClientError, FileError};
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::ProjectFollower;
use crate::project_follower::UPDATE_INTERVAL;
use crate::task_search::describe_task;
use player::Player;
use view::{Page, View};

/// Shows a project until the user quits.
///
/// # Errors
/// Fails if the terminal cannot be used.
pub async fn show_project(follower: &ProjectFollower) -> Result<(), SystemError> {
    tokio::select! {
        shown = with_terminal(async |terminal| show(terminal, follower).await) => shown,
        never = follower.run() => match never {},
    }
}

/// Replays the event log of the project `name` until the user quits.
///
/// # Errors
/// Fails if the log cannot be read, or the terminal cannot be used.
pub async fn replay(log: &Path, name: &str) -> Result<(), CommandError> {
    let player = Player::open(log).map_err(|source| FileError::new(log, source))?;
    Ok(with_terminal(async |terminal| player.show(terminal, name).await).await?)
}

/// Takes over the terminal while `show` runs.
async fn with_terminal(
    show: impl AsyncFnOnce(&mut ratatui::DefaultTerminal) -> io::Result<()>,
) -> Result<(), SystemError> {
    let mut terminal = ratatui::try_init().map_err(SystemError)?;
    let result = show(&mut terminal).await;
    ratatui::restore();
    result.map_err(SystemError)
}

async fn show(
    terminal: &mut ratatui::DefaultTerminal,
    follower: &ProjectFollower,
) -> io::Result<()> {
    let mut keys = read_keys();
    let view = RefCell::new(View::new(LiveProject::default()));
    view.borrow_mut().project.name.clone_from(&follower.project().name);
    let mut pause = Duration::ZERO;
    loop {
        // Run the update as a separate future, so that keys are handled while it waits for the
        // master.
        let delay = sleep(pause);
        let mut update = pin!(async {
            delay.await;
            update(&view, follower).await
        });
        pause = loop {
            terminal.draw(|frame| view.borrow_mut().draw(frame))?;
            let key = tokio::select! {
                pause = &mut update => break pause,
                key = keys.recv() => key,
            };
            let mut view = view.borrow_mut();
            let page = view.page;
            match key {
                Some(key) if !view.handle_quit_key(key) => view.press(key),
                Some(_) | None => return Ok(()),
            }
            if view.page != page {
                break Duration::ZERO;
            }
        };
    }
}

/// Fetches the data for the current page. Returns the time until the next update.
async fn update(view: &RefCell<View>, follower: &ProjectFollower) -> Duration {
    let page = view.borrow().page;
    if page == Page::Site {
        follower.refresh_status().await;
    } else {
        follower.refresh().await;
    }
    view.borrow_mut().project.clone_from(&follower.project());
    match page {
        Page::Workers | Page::Worker => {
            if let Some(workers) =
                follower.request_details(async |client| client.workers().await).await
            {
                view.borrow_mut().workers = Some(workers);
            }
        }
        Page::Failed => {
            if let Some(failed) = follower.request_details(failed_tasks).await {
                view.borrow_mut().failed = failed;
            }
        }
        Page::Task(task) => {
            if let Some(details) =
                follower.request_details(async |client| describe_task(client, task).await).await
            {
                view.borrow_mut().task = details;
            }
        }
        Page::Overview | Page::Links | Page::Site | Page::Log | Page::Help => {
            return UPDATE_INTERVAL;
        }
    }
    follower.workers_interval()
}

/// Returns the most recent failed tasks, at most `FAILED_MAX`. Searches backwards from the newest
/// task, one range of task numbers per request.
async fn failed_tasks(client: &Client) -> Result<Vec<TaskRecord>, ClientError> {
    let numbering = client.numbering().await?;
    let mut failed = Vec::new();
    let mut next_range_end = numbering.last_task();
    for _ in 0..LIST_REQUESTS_MAX {
        let Some(range_end) = next_range_end.filter(|_| failed.len() < FAILED_MAX) else {
            break;
        };
        let range_start = TaskId(range_end.0.saturating_sub(TASKS_PER_LIST).max(1));
        let records = client.list_phase((range_start, range_end), Phase::Failed).await?;
        let records = records.into_iter().rev();
        failed.extend(records.filter(|record| record.state == TaskState::Failed));
        next_range_end = numbering.last_up_to(TaskId(range_start.0 - 1));
    }
    if failed.is_empty() {
        // No recent task has failed, so search from the first task instead.
        let records = client.list_phase((TaskId(1), TaskId(u64::MAX)), Phase::Failed).await?;
        let records = records.into_iter().rev();
        failed.extend(records.filter(|record| record.state == TaskState::Failed));
    }
    failed.truncate(FAILED_MAX);
    Ok(failed)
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
                // A null key triggers a redraw.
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

const KEYS_WAITING_MAX: usize = 16;
/// Maximum number of failed tasks shown.
const FAILED_MAX: usize = 100;
/// Size of the task range in one list request. It is below the master's limit for one reply.
const TASKS_PER_LIST: u64 = 200;
/// The maximum number of list requests per search.
const LIST_REQUESTS_MAX: usize = 10;
