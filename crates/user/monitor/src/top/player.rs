//! Plays an event log on the screen of `muster top`.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_proto::TaskId;
use muster_report::amounts::seconds;
use muster_report::history::{Event, parse_event};
use muster_report::live::LiveProject;
use muster_report::live::replay::Replay;
use ratatui::crossterm::event::KeyCode;
use tokio::time::timeout;

use super::read_keys;
use super::view::{Page, View};

/// An event log, and the time that it covers.
#[derive(Debug)]
pub struct Player {
    path: PathBuf,
    begin_ms: u64,
    length_ms: u64,
}

impl Player {
    /// Scans a log to find its start time and duration.
    pub fn open(path: &Path) -> io::Result<Player> {
        let mut times = read_events(path)?.filter_map(|event| event.at_ms());
        let begin_ms = times.next().unwrap_or(0);
        Ok(Player {
            path: path.to_owned(),
            begin_ms,
            length_ms: times.max().unwrap_or(0).saturating_sub(begin_ms),
        })
    }

    /// Plays the log until the user quits. Playback is in real time, or faster if that would take
    /// more than a minute.
    pub async fn show(
        &self,
        terminal: &mut ratatui::DefaultTerminal,
        name: &str,
    ) -> io::Result<()> {
        let mut keys = read_keys();
        let mut events = read_events(&self.path)?.peekable();
        let mut replay = Replay::default();
        let mut view = View::new(LiveProject::default());
        view.key_hints = "q quit  Space pause  + - speed  w workers  f failed tasks  ? keys";
        let mut speed = self.length_ms.div_ceil(PLAYBACK_MS_MAX).max(1);
        let mut at_ms = 0;
        let mut shown_ms = None;
        let mut is_paused = false;
        loop {
            // If the playback time has advanced, apply all events up to the new time.
            if shown_ms.replace(at_ms) != Some(at_ms) {
                while let Some(event) =
                    events.next_if(|event| event.at_ms() <= Some(self.begin_ms + at_ms))
                {
                    replay.add(event);
                }
                view.project.set_overview_and_status(at_ms, replay.status());
                view.failed = replay.failed.iter().cloned().collect();
            }
            let [at, length] = [at_ms, self.length_ms].map(|ms| seconds(ms as f64 / 1e3));
            view.project.name = format!("{name} at {at} of {length} ({speed}x)");
            terminal.draw(|frame| view.draw(frame))?;
            match timeout(Duration::from_millis(FRAME_MS), keys.recv()).await {
                Err(_) if is_paused => {}
                Err(_) => {
                    at_ms = at_ms.saturating_add(FRAME_MS.saturating_mul(speed)).min(self.length_ms)
                }
                Ok(None) => return Ok(()),
                Ok(Some(key)) if view.handle_quit_key(key) => return Ok(()),
                Ok(Some(key)) if view.is_editing_filter => view.press(key),
                Ok(Some(KeyCode::Char(' '))) => is_paused = !is_paused,
                Ok(Some(KeyCode::Char('+'))) => speed = speed.saturating_mul(2),
                Ok(Some(KeyCode::Char('-'))) => speed = speed.div_ceil(2),
                Ok(Some(key)) => view.press(key),
            }
            // Load a task's history when its page has just been opened.
            if let (Page::Task(task), []) = (view.page, &view.task.history[..]) {
                view.task.history = self.history_of(task)?;
            }
        }
    }

    /// Returns a line for each event of a task.
    fn history_of(&self, task_id: TaskId) -> io::Result<Vec<String>> {
        let lines = read_events(&self.path)?.filter_map(|event| {
            let elapsed = seconds(event.at_ms()?.saturating_sub(self.begin_ms) as f64 / 1e3);
            let description = match event {
                Event::TasksStarted { site, name, ids, .. } => {
                    ids.contains(&task_id).then(|| format!("handed to {site}/{name}"))
                }
                Event::AttemptRepeated { task, cause, .. } => {
                    (task == task_id).then(|| format!("repeated: {cause}"))
                }
                Event::TaskEnded(record) => (record.task == task_id).then(|| {
                    format!("{}: {}", record.state.as_str(), record.shown_command().join(" "))
                }),
                Event::TasksSubmitted { .. }
                | Event::SlotsChanged { .. }
                | Event::PoolChanged { .. }
                | Event::TasksRetried { .. }
                | Event::LoadSampled(_)
                | Event::AttemptsOverlapped { .. }
                | Event::OutputLost { .. }
                | Event::ProblemLasted { .. }
                | Event::ProblemEnded { .. }
                | Event::CoreTimeUsed { .. }
                | Event::Other => None,
            };
            Some(format!("after {elapsed}: {}", description?))
        });
        Ok(lines.collect())
    }
}

fn read_events(path: &Path) -> io::Result<impl Iterator<Item = Event> + use<>> {
    let lines = BufReader::new(File::open(path)?).lines().map_while(Result::ok);
    Ok(lines.filter_map(|line| parse_event(&line)))
}

/// The time between two frames.
const FRAME_MS: u64 = 200;
/// Longer logs are sped up so that playback takes at most this long.
const PLAYBACK_MS_MAX: u64 = 60_000;
