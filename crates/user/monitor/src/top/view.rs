//! The state and key bindings of `muster top`.

use std::cmp::Reverse;

use muster_proto::logs::task_record::TaskRecord;
use muster_proto::wire::{LinkStatus, WorkerInfo, WorkerKey, WorkerPage, WorkerTask};
use muster_proto::{Span, TaskId};
use muster_report::live::LiveProject;
use muster_report::live::tables::{place_of, worker_matches};
use ratatui::crossterm::event::KeyCode;
use ratatui::widgets::TableState;

use crate::task_search::TaskDetails;

/// The state of the screen.
#[derive(Debug)]
pub(super) struct View {
    pub project: LiveProject,
    pub page: Page,
    /// The workers at all sites, or `None` if the master or the replayed log does not list them.
    pub workers: Option<WorkerPage>,
    /// The latest failed tasks.
    pub failed: Vec<TaskRecord>,
    /// Details of the selected task.
    pub task: TaskDetails,
    sort: Sort,
    /// Rows that do not contain this text are left out.
    pub filter: String,
    /// Whether key presses edit the filter.
    pub is_editing_filter: bool,
    /// The key hints in the footer.
    pub key_hints: &'static str,
    /// The most recently selected site and worker.
    pub selected: WorkerKey,
    pub row: TableState,
    /// The pages that Esc returns to, each with its selected row.
    back_stack: Vec<(Page, Option<usize>)>,
}

/// The page shown below the header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Page {
    /// Submits, why tasks wait, and sites.
    Overview,
    /// The workers at all sites.
    Workers,
    /// The tasks of the selected worker.
    Worker,
    /// The workers and foremen that are linked to the master.
    Links,
    /// The pools and foremen of one site.
    Site,
    /// Tasks that have failed.
    Failed,
    /// The history and the output of a task.
    Task(TaskId),
    /// The last lines that a failed task wrote.
    Log,
    /// The key bindings.
    Help,
}

/// The order of workers and links.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sort {
    Size,
    Used,
    Name,
}

impl View {
    /// Creates a view that starts on the overview page.
    pub fn new(project: LiveProject) -> View {
        View {
            project,
            page: Page::Overview,
            workers: None,
            failed: Vec::new(),
            task: TaskDetails::default(),
            sort: Sort::Size,
            filter: String::new(),
            is_editing_filter: false,
            key_hints: "q quit  o overview  w workers  f failed  Enter details  / filter  ? keys",
            selected: WorkerKey::default(),
            row: TableState::default().with_selected(0),
            back_stack: Vec::new(),
        }
    }

    /// Returns whether this key quits `muster top`. Esc first goes back a page or clears the
    /// filter, and quits only if neither is possible. Pass other keys to [`press`](Self::press).
    pub fn handle_quit_key(&mut self, key: KeyCode) -> bool {
        !self.is_editing_filter
            && (key == KeyCode::Char('q') || key == KeyCode::Esc && !self.go_back())
    }

    /// Returns to the previous page or clears the filter. Returns `false` if already at the top.
    fn go_back(&mut self) -> bool {
        if let Some((page, row)) = self.back_stack.pop() {
            self.page = page;
            self.row.select(row);
        } else if !self.filter.is_empty() {
            self.filter.clear();
        } else if self.page != Page::Overview {
            self.switch_to(Page::Overview);
        } else {
            return false;
        }
        true
    }

    pub fn press(&mut self, key: KeyCode) {
        if self.is_editing_filter {
            return self.type_filter(key);
        }
        let is_one_of =
            |letters: &str| matches!(key, KeyCode::Char(letter) if letters.contains(letter));
        if let Some((_, page)) = PAGE_KEYS.iter().find(|(letters, _)| is_one_of(letters)) {
            self.switch_to(*page);
        } else if is_one_of("s") {
            self.sort = match self.sort {
                Sort::Size => Sort::Used,
                Sort::Used => Sort::Name,
                Sort::Name => Sort::Size,
            };
        } else if is_one_of("l") && self.page == Page::Failed {
            let record = self.failed_tasks().nth(self.row.selected().unwrap_or(0)).cloned();
            self.task.record = record;
            self.open(Page::Log);
        } else if is_one_of("/") {
            self.is_editing_filter = true;
        } else if key == KeyCode::Down || is_one_of("j") {
            self.row.select_next();
        } else if key == KeyCode::Up || is_one_of("k") {
            self.row.select_previous();
        } else if key == KeyCode::PageDown {
            self.row.scroll_down_by(PAGE_ROWS);
        } else if key == KeyCode::PageUp {
            self.row.scroll_up_by(PAGE_ROWS);
        } else if key == KeyCode::Enter
            && let Some(page) = self.select_row()
        {
            self.task = TaskDetails::default();
            self.open(page);
        }
    }

    /// Remembers the site or worker in the selected row, and returns the row's detail page.
    fn select_row(&mut self) -> Option<Page> {
        let row = self.row.selected().unwrap_or(0);
        Some(match self.page {
            Page::Overview if !self.project.sites().is_empty() => {
                self.selected.site = self.project.sites().get(row)?.site.clone();
                Page::Site
            }
            Page::Workers if self.workers.is_some() => {
                self.selected = self.workers().get(row)?.key.clone();
                Page::Worker
            }
            Page::Overview | Page::Workers | Page::Links => {
                self.selected.site = self.links().get(row)?.peer.site.clone();
                Page::Site
            }
            Page::Worker => Page::Task(self.worker_tasks().get(row)?.task),
            Page::Failed => Page::Task(self.failed_tasks().nth(row)?.task),
            Page::Site | Page::Task(_) | Page::Log | Page::Help => return None,
        })
    }

    /// Shows a detail page, from which Esc returns to the current page.
    fn open(&mut self, page: Page) {
        self.back_stack.push((self.page, self.row.selected()));
        (self.page, self.row) = (page, TableState::default().with_selected(0));
    }

    /// Shows a top-level page, and forgets the pages that led to it.
    fn switch_to(&mut self, page: Page) {
        self.open(page);
        self.back_stack.clear();
    }

    fn type_filter(&mut self, key: KeyCode) {
        if let KeyCode::Char(letter) = key {
            self.filter.push(letter);
        } else if key == KeyCode::Backspace {
            self.filter.pop();
        } else if [KeyCode::Enter, KeyCode::Esc].contains(&key) {
            self.is_editing_filter = false;
        }
    }

    /// The failed tasks that pass the filter.
    pub fn failed_tasks(&self) -> impl Iterator<Item = &TaskRecord> {
        let matches_filter = |record: &&TaskRecord| place_of(record).contains(&self.filter);
        self.failed.iter().filter(matches_filter)
    }

    /// The workers that pass the filter, in the chosen order.
    pub fn workers(&self) -> Vec<&WorkerInfo> {
        let all = self.workers.iter().flat_map(|page| &page.workers);
        let mut workers: Vec<&WorkerInfo> =
            all.filter(|worker| worker_matches(worker, &self.filter)).collect();
        match self.sort {
            Sort::Size => workers.sort_by_key(|worker| Reverse(worker.shape.cores_milli)),
            Sort::Used => workers.sort_by_key(|worker| Reverse(worker.used.cores_milli)),
            Sort::Name => {}
        }
        workers
    }

    /// Returns the selected worker, or `None` if it has disconnected.
    pub fn worker(&self) -> Option<&WorkerInfo> {
        let workers = &self.workers.as_ref()?.workers;
        workers.iter().find(|worker| worker.key == self.selected)
    }

    /// Returns the selected worker's tasks, longest-running first.
    pub fn worker_tasks(&self) -> Vec<WorkerTask> {
        let mut tasks = self.worker().map(|worker| worker.tasks.clone()).unwrap_or_default();
        tasks.sort_by_key(|task| (Reverse(task.run_time.unwrap_or(Span::ZERO)), task.task));
        tasks
    }

    /// The master's links to workers and foremen (`is_below`) that pass the filter, in the chosen
    /// order.
    pub fn links(&self) -> Vec<&LinkStatus> {
        let matches_filter =
            |link: &&LinkStatus| link.is_below && name_of(link).contains(&self.filter);
        let mut links: Vec<&LinkStatus> =
            self.project.status.links.iter().filter(matches_filter).collect();
        match self.sort {
            Sort::Size => links.sort_by_key(|link| (Reverse(link.slots), &link.peer)),
            Sort::Used => links.sort_by_key(|link| (Reverse(link.leased), &link.peer)),
            Sort::Name => links.sort_by_key(|link| &link.peer),
        }
        links
    }
}

pub(super) fn name_of(link: &LinkStatus) -> String {
    format!("{}/{}", link.peer.site, link.peer.name)
}

/// The keys that switch to each page.
const PAGE_KEYS: [(&str, Page); 5] = [
    ("o", Page::Overview),
    ("w", Page::Workers),
    ("c", Page::Links),
    ("f", Page::Failed),
    ("?h", Page::Help),
];
/// Number of rows that Page Up and Page Down scroll.
const PAGE_ROWS: u16 = 10;

#[cfg(test)]
mod tests {
    use muster_proto::wire::StatusReply;
    use muster_proto::{Peer, Resources, Role};
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::*;

    fn screen(view: &mut View) -> String {
        let mut terminal =
            Terminal::new(TestBackend::new(80, 24)).expect("the test backend cannot fail");
        terminal.draw(|frame| view.draw(frame)).expect("the test backend cannot fail");
        terminal.backend().to_string()
    }

    #[test]
    fn screen_shows_workers_and_failures_without_control_characters() {
        let link = |name: &str, slots| LinkStatus {
            peer: Peer { role: Role::Worker, site: "campus".to_owned(), name: name.to_owned() },
            is_below: true,
            slots,
            leased: 1,
            sent_bytes: 5_000_000,
            received_bytes: 1,
            rtt_us: 400,
        };
        let mut status = StatusReply {
            links: vec![link("b", 4), link("a\u{1b}[2J", 8)],
            notes: vec![muster_proto::reason::Sentence::cut_text("campus/c: no answer for 2 s")],
            ..StatusReply::default()
        };
        let phases = &mut status.activity.get_or_insert_default().phases;
        phases.queued = 10;
        phases.failed = 3;
        let mut view = View::new(LiveProject::default());
        view.project.set_overview_and_status(0, status);
        let text = screen(&mut view);
        assert!(
            text.contains("10 queued") && text.contains("3 failed") && text.contains("5.00 MB"),
            "{text}"
        );
        assert!(text.contains("campus/c: no answer for 2 s"));
        assert!(!text.contains('\u{1b}'));
        let positions = ["campus/a", "campus/b"].map(|name| text.find(name));
        assert!(positions[0] < positions[1], "the largest worker is first");
        view.press(KeyCode::Char('?'));
        assert!(screen(&mut view).contains("Ctrl-C"));
        assert!(!view.handle_quit_key(KeyCode::Esc), "Esc leaves the help page");
        // The first `/` starts editing. After Backspace the filter is `s/b`, as in `campus/b`.
        for key in ['/', 's', '/', 'b', 'q'] {
            assert!(!view.handle_quit_key(KeyCode::Char(key)), "typing a filter does not quit");
            view.press(KeyCode::Char(key));
        }
        view.press(KeyCode::Backspace);
        view.press(KeyCode::Enter);
        let text = screen(&mut view);
        assert!(!text.contains("campus/a") && text.contains("campus/b"), "{text}");
        assert!(!view.handle_quit_key(KeyCode::Esc), "Esc clears the filter");
        assert!(view.handle_quit_key(KeyCode::Esc));
    }

    #[test]
    fn enter_opens_worker_then_longest_task_and_esc_returns() {
        let task =
            |task, seconds| WorkerTask { task: TaskId(task), run_time: Some(Span::secs(seconds)) };
        let worker = WorkerInfo {
            key: WorkerKey {
                site: "campus".to_owned(),
                name: "muster-gpu-00beef-1".to_owned(),
                foreman: "head".to_owned(),
            },
            batch_job: "4711".to_owned(),
            shape: Resources::cores(8),
            used: Resources::cores(5),
            time_left: Some(Span::secs(600)),
            tasks: vec![task(7, 2), task(9, 40)],
            ..WorkerInfo::default()
        };
        let mut view = View::new(LiveProject::default());
        view.workers = Some(WorkerPage::of([worker]));

        view.press(KeyCode::Char('w'));
        let text = screen(&mut view);
        for expected in ["campus/muster-gpu-00beef-1", "4711", "5 of 8", "10.0 min"] {
            assert!(text.contains(expected), "{expected} in {text}");
        }
        view.press(KeyCode::Enter);
        assert!(screen(&mut view).contains("40.0 s"));
        view.press(KeyCode::Enter);
        assert_eq!(view.page, Page::Task(TaskId(9)));
        assert!(!view.handle_quit_key(KeyCode::Esc) && !view.handle_quit_key(KeyCode::Esc));
        assert_eq!(view.page, Page::Workers);
    }
}
