//! What `muster top` shows, and what keys do.

use std::cmp::Reverse;

use muster_proto::TaskId;
use muster_proto::task_record::TaskRecord;
use muster_proto::wire::LinkStatus;
use muster_report::amounts::{bytes, count};
use muster_report::escape::escape_control;
use muster_report::live::{LiveProject, tables};
use muster_report::outcome::describe_failure;
use ratatui::Frame;
use ratatui::crossterm::event::KeyCode;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Modifier, Style};
use ratatui::text::{Line, Text};
use ratatui::widgets::{Paragraph, Row, Sparkline, Table, TableState, Wrap};

/// The state of the screen.
#[derive(Debug)]
pub struct View {
    /// The project.
    pub project: LiveProject,
    /// What is shown below the counts.
    pub page: Page,
    /// The latest failed tasks, if they are shown.
    pub failed: Vec<TaskRecord>,
    /// The history of the chosen task.
    pub explained: Vec<String>,
    /// The task whose history is to be asked for.
    pub wanted_task: Option<TaskId>,
    sort: Sort,
    /// Rows that do not contain this text are left out.
    filter: String,
    /// Whether keys are letters of the filter.
    pub is_typing: bool,
    /// The keys that the last line names.
    pub keys: &'static str,
    /// The site that was chosen last.
    site: String,
    row: TableState,
}

/// What is shown below the counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Page {
    /// Workers and sites.
    Links,
    /// The pools and foremen of one site.
    Site,
    /// Tasks that have failed.
    Failed,
    /// The history of one of them.
    Task,
    /// The last lines that one of them wrote.
    Log,
    /// The keys.
    Help,
}

/// The order of workers and sites.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sort {
    Slots,
    Used,
    Name,
}

impl View {
    /// Shows the workers and sites of a project.
    pub fn new(project: LiveProject) -> View {
        View {
            project,
            page: Page::Links,
            failed: Vec::new(),
            explained: Vec::new(),
            wanted_task: None,
            sort: Sort::Slots,
            filter: String::new(),
            is_typing: false,
            keys: "q leave  w workers  Enter site  f failed tasks  s sort  / filter  ? keys",
            site: String::new(),
            row: TableState::default().with_selected(0),
        }
    }

    /// Whether this key leaves the program. Otherwise it is to be [pressed](Self::press).
    pub fn is_end(&mut self, key: KeyCode) -> bool {
        !self.is_typing && (key == KeyCode::Char('q') || key == KeyCode::Esc && !self.go_back())
    }

    /// Leaves the filter or a page for the one before; returns whether there was one.
    fn go_back(&mut self) -> bool {
        if !self.filter.is_empty() {
            self.filter.clear();
            return true;
        }
        let before = self.page;
        self.page = match before {
            Page::Task | Page::Log => Page::Failed,
            Page::Links | Page::Site | Page::Failed | Page::Help => Page::Links,
        };
        before != self.page
    }

    /// Handles a key.
    pub fn press(&mut self, key: KeyCode) {
        if self.is_typing {
            return self.type_filter(key);
        }
        let is = |letters: &str| matches!(key, KeyCode::Char(letter) if letters.contains(letter));
        if is("s") {
            self.sort = match self.sort {
                Sort::Slots => Sort::Used,
                Sort::Used => Sort::Name,
                Sort::Name => Sort::Slots,
            };
        } else if is("f") {
            self.page = Page::Failed;
        } else if is("w") {
            self.page = Page::Links;
        } else if is("l") && self.page == Page::Failed {
            self.page = Page::Log;
        } else if is("/") {
            self.is_typing = true;
        } else if is("?h") {
            self.page = Page::Help;
        } else if key == KeyCode::Down || is("j") {
            self.row.select_next();
        } else if key == KeyCode::Up || is("k") {
            self.row.select_previous();
        } else if key == KeyCode::PageDown {
            self.row.scroll_down_by(PAGE_ROWS);
        } else if key == KeyCode::PageUp {
            self.row.scroll_up_by(PAGE_ROWS);
        } else if key == KeyCode::Enter && self.page == Page::Links {
            if let Some(link) = self.links().get(self.row.selected().unwrap_or(0)) {
                (self.site, self.page) = (link.peer.site.clone(), Page::Site);
            }
        } else if key == KeyCode::Enter && self.page == Page::Failed {
            self.wanted_task = self.chosen_task().map(|record| record.task);
            if self.wanted_task.is_some() {
                self.page = Page::Task;
            }
        }
    }

    fn type_filter(&mut self, key: KeyCode) {
        if let KeyCode::Char(letter) = key {
            self.filter.push(letter);
        } else if key == KeyCode::Backspace {
            self.filter.pop();
        } else if [KeyCode::Enter, KeyCode::Esc].contains(&key) {
            self.is_typing = false;
        }
    }

    /// The failed tasks that pass the filter.
    fn failed_tasks(&self) -> impl Iterator<Item = &TaskRecord> {
        let passes = |record: &&TaskRecord| place_of(record).contains(&self.filter);
        self.failed.iter().filter(passes)
    }

    fn chosen_task(&self) -> Option<&TaskRecord> {
        self.failed_tasks().nth(self.row.selected()?)
    }

    /// Draws the screen.
    pub fn draw(&mut self, frame: &mut Frame<'_>) {
        let counts = self.counts();
        let height = counts.lines.len().try_into().unwrap_or(u16::MAX);
        let rows = [
            Constraint::Length(height),
            Constraint::Length(3),
            Constraint::Min(3),
            Constraint::Length(1),
        ];
        let [head, trend, body, foot] = Layout::vertical(rows).areas(frame.area());
        frame.render_widget(Paragraph::new(counts), head);
        let running: Vec<u64> = self
            .project
            .samples
            .iter()
            .map(|sample| sample.running)
            .collect();
        let skipped = running.len().saturating_sub(trend.width.into());
        frame.render_widget(Sparkline::default().data(&running[skipped..]), trend);
        match self.page {
            Page::Links => self.draw_links(frame, body),
            Page::Site => {
                let tables = tables::site(&self.project.status, &self.site);
                let text: String = tables.iter().map(|table| table.plain()).collect();
                let rows = text.lines().map(|line| Row::new([escape_control(line)]));
                self.draw_table(
                    frame,
                    body,
                    Table::new(rows, [Constraint::Fill(1)]),
                    ["site"],
                );
            }
            Page::Failed => self.draw_failed(frame, body),
            Page::Task => draw_lines(frame, body, &self.explained),
            Page::Log => draw_lines(frame, body, &self.last_lines()),
            Page::Help => draw_lines(frame, body, &HELP.map(str::to_owned)),
        }
        let foot_text = match self.is_typing || !self.filter.is_empty() {
            true => format!("only what contains: {}", escape_control(&self.filter)),
            false => self.keys.to_owned(),
        };
        frame.render_widget(
            Paragraph::new(foot_text).style(Style::new().add_modifier(Modifier::REVERSED)),
            foot,
        );
    }

    /// The end of what the chosen task wrote.
    fn last_lines(&self) -> Vec<String> {
        let Some(task) = self.chosen_task() else {
            return Vec::new();
        };
        let mut lines = vec![format!("t{} wrote at last:", task.task.0)];
        lines.extend(task.stderr.lines().map(str::to_owned));
        lines
    }

    fn counts(&self) -> Text<'static> {
        let LiveProject {
            name,
            status,
            trouble,
            ..
        } = &self.project;
        let tasks = &status.tasks;
        let first = match trouble {
            Some(trouble) => format!(
                "{}: no answer: {}",
                escape_control(name),
                escape_control(trouble)
            ),
            None => format!("{}: {}", escape_control(name), self.project.progress()),
        };
        let second = format!(
            "{} waiting, {} running, {} ended, {} failed",
            count(self.project.latest().waiting),
            count(self.project.latest().running),
            count(tasks.accounted),
            count(status.failed)
        );
        let lost: Vec<String> = status
            .losses
            .iter()
            .filter(|(_, lost)| *lost > 0)
            .map(|(cause, lost)| format!("{lost} {cause}"))
            .collect();
        let third = match lost.is_empty() {
            true => String::new(),
            false => format!("attempts lost and repeated: {}", lost.join(", ")),
        };
        let bold = Style::new().add_modifier(Modifier::BOLD);
        let notes = status.notes.iter().take(NOTES_SHOWN);
        let mut lines = vec![Line::styled(first, bold), Line::raw(second)];
        lines.extend(notes.map(|note| Line::styled(escape_control(note), bold)));
        lines.extend([Line::raw(third), Line::raw("running tasks:")]);
        Text::from(lines)
    }

    /// The workers and sites that pass the filter, in the chosen order.
    fn links(&self) -> Vec<&LinkStatus> {
        let mut links: Vec<&LinkStatus> = self
            .project
            .status
            .links
            .iter()
            .filter(|link| link.is_below && name_of(link).contains(&self.filter))
            .collect();
        match self.sort {
            Sort::Slots => links.sort_by_key(|link| (Reverse(link.slots), &link.peer)),
            Sort::Used => links.sort_by_key(|link| (Reverse(link.leased), &link.peer)),
            Sort::Name => links.sort_by_key(|link| &link.peer),
        }
        links
    }

    fn draw_links(&mut self, frame: &mut Frame<'_>, area: Rect) {
        let rows = self.links().into_iter().map(|link| {
            Row::new([
                escape_control(&name_of(link)),
                link.peer.role.to_string(),
                count(link.slots.into()),
                count(link.leased.into()),
                bytes(link.sent_bytes as f64),
                bytes(link.received_bytes as f64),
                format!("{:.1} ms", link.rtt_us as f64 / 1e3),
            ])
        });
        let widths = [
            Constraint::Min(20),
            Constraint::Length(8),
            Constraint::Length(7),
            Constraint::Length(7),
            Constraint::Length(9),
            Constraint::Length(9),
            Constraint::Length(9),
        ];
        let head = [
            "site/name",
            "role",
            "slots",
            "held",
            "sent",
            "received",
            "delay",
        ];
        self.draw_table(frame, area, Table::new(rows, widths), head);
    }

    fn draw_failed(&mut self, frame: &mut Frame<'_>, area: Rect) {
        let rows: Vec<Row<'static>> = self
            .failed_tasks()
            .map(|record| {
                let why = record
                    .failure
                    .as_ref()
                    .map_or_else(String::new, describe_failure);
                let last = record.stderr.lines().next_back().unwrap_or_default();
                Row::new([
                    record.task.0.to_string(),
                    escape_control(&place_of(record)),
                    escape_control(&why),
                    escape_control(last),
                ])
            })
            .collect();
        let widths = [
            Constraint::Length(8),
            Constraint::Length(18),
            Constraint::Length(24),
            Constraint::Min(20),
        ];
        self.draw_table(
            frame,
            area,
            Table::new(rows, widths),
            ["task", "where", "why", "last line"],
        );
    }

    fn draw_table<const N: usize>(
        &mut self,
        frame: &mut Frame<'_>,
        area: Rect,
        table: Table<'_>,
        head: [&'static str; N],
    ) {
        let head = Row::new(head).style(Style::new().add_modifier(Modifier::UNDERLINED));
        let chosen = Style::new().add_modifier(Modifier::REVERSED);
        let table = table.header(head).row_highlight_style(chosen);
        frame.render_stateful_widget(table, area, &mut self.row);
    }
}

fn name_of(link: &LinkStatus) -> String {
    format!("{}/{}", link.peer.site, link.peer.name)
}

fn place_of(task: &TaskRecord) -> String {
    format!("{}/{}", task.site, task.host)
}

fn draw_lines(frame: &mut Frame<'_>, area: Rect, lines: &[String]) {
    let lines: Vec<Line<'_>> = lines
        .iter()
        .map(|line| Line::raw(escape_control(line)))
        .collect();
    frame.render_widget(Paragraph::new(lines).wrap(Wrap { trim: false }), area);
}

const HELP: [&str; 9] = [
    "w          workers and sites",
    "f          the latest failed tasks",
    "Enter      the pools of the chosen site, or the history of the chosen task",
    "l          what the chosen task wrote at last",
    "/          show only sites and hosts whose names contain a text; Esc shows all again",
    "s          sort workers by slots, by what is used, or by name",
    "Up, Down   choose; also k and j, PageUp and PageDown",
    "Esc        back",
    "q, Ctrl-C  leave",
];
/// The notes of a master for which there is room.
const NOTES_SHOWN: usize = 4;
/// Rows that a page key moves by.
const PAGE_ROWS: u16 = 10;

#[cfg(test)]
mod tests {
    use muster_proto::wire::StatusReply;
    use muster_proto::{Peer, Role};
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::*;

    fn screen(view: &mut View) -> String {
        let mut terminal = Terminal::new(TestBackend::new(80, 24)).expect("memory");
        terminal.draw(|frame| view.draw(frame)).expect("memory");
        terminal.backend().to_string()
    }

    #[test]
    fn eighty_columns_show_workers_and_what_failed_and_no_control_characters() {
        let link = |name: &str, slots| LinkStatus {
            peer: Peer {
                role: Role::Worker,
                site: "campus".to_owned(),
                name: name.to_owned(),
            },
            is_below: true,
            slots,
            leased: 1,
            sent_bytes: 5_000_000,
            received_bytes: 1,
            rtt_us: 400,
        };
        let mut status = StatusReply {
            links: vec![link("b", 4), link("a\u{1b}[2J", 8)],
            notes: vec!["campus/c: no answer for 2 s".to_owned()],
            ..StatusReply::default()
        };
        (status.tasks.waiting, status.failed) = (12, 3);
        let mut view = View::new(LiveProject::default());
        view.project.add(0.0, status);
        let shown = screen(&mut view);
        assert!(
            shown.contains("12 waiting") && shown.contains("3 failed") && shown.contains("5.00 MB"),
            "{shown}"
        );
        assert!(shown.contains("campus/c: no answer for 2 s"));
        assert!(!shown.contains('\u{1b}'));
        let places = ["campus/a", "campus/b"].map(|name| shown.find(name));
        assert!(places[0] < places[1], "the largest is first");
        view.press(KeyCode::Char('?'));
        assert!(screen(&mut view).contains("Ctrl-C"));
        assert!(!view.is_end(KeyCode::Esc), "back to the workers");
        for key in ['/', 's', '/', 'b', 'q'] {
            assert!(!view.is_end(KeyCode::Char(key)), "a letter of the filter");
            view.press(KeyCode::Char(key));
        }
        view.press(KeyCode::Backspace);
        view.press(KeyCode::Enter);
        let shown = screen(&mut view);
        assert!(
            !shown.contains("campus/a") && shown.contains("campus/b"),
            "{shown}"
        );
        assert!(!view.is_end(KeyCode::Esc), "all are shown again");
        assert!(view.is_end(KeyCode::Esc));
    }
}
