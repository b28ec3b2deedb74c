//! Draws the pages of `muster top`.

use muster_proto::logs::task_record::TaskRecord;
use muster_proto::phase::Phase;
use muster_proto::wire::{SubmitProgress, pool_of_worker};
use muster_report::amounts::{bytes, count, seconds, share};
use muster_report::escape::escape_control;
use muster_report::live::site_state::Severity;
use muster_report::live::stream::Steps;
use muster_report::live::tables::{self, cores, place_of};
use muster_report::live::{LiveProject, describe_phases};
use muster_report::outcome::describe_failure;
use ratatui::Frame;
use ratatui::layout::Constraint::{self, Fill, Length, Min};
use ratatui::layout::{Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::Line;
use ratatui::widgets::{Paragraph, Row, Sparkline, Table, Wrap};

use super::view::{Page, View, name_of};

impl View {
    pub fn draw(&mut self, frame: &mut Frame<'_>) {
        let header = header_lines(&self.project, frame.area().width.into());
        let rows = [Length(height_of(&header)), Length(3), Min(3), Length(1)];
        let [header_area, sparkline_area, body, footer] =
            Layout::vertical(rows).areas(frame.area());
        frame.render_widget(Paragraph::new(header), header_area);
        // Divide the load history into one time step per column, and plot the mean number of
        // running tasks in each step.
        let steps = Steps::of(&self.project, None, sparkline_area.width.into());
        let running = steps.map(|steps| steps.all_running(self.project.history.samples()));
        let running = running
            .into_iter()
            .flatten()
            // The sparkline takes integers, so scale the means up to keep their fractions.
            .map(|tasks| (tasks * 100.0) as u64);
        frame.render_widget(Sparkline::default().data(running), sparkline_area);
        match self.page {
            Page::Overview => self.draw_overview(frame, body),
            Page::Workers if self.workers.is_some() => self.draw_workers(frame, body),
            Page::Workers | Page::Links => self.draw_links(frame, body),
            Page::Worker => self.draw_worker(frame, body),
            Page::Site => {
                let tables = tables::site(&self.project.status, &self.selected.site);
                let text: String = tables.iter().map(|table| table.plain()).collect();
                let reserves = self.project.reserve_lines(|reserve| {
                    reserve.site == self.selected.site && reserve.is_configured()
                });
                let reserves = reserves
                    .iter()
                    .flat_map(|line| wrap(&format!("reserve of {line}"), body.width.into()));
                let rows =
                    reserves.chain(text.lines().map(str::to_owned)).map(|line| [line]).collect();
                self.draw_table(frame, body, [("site", Fill(1))], rows);
            }
            Page::Failed => self.draw_failed(frame, body),
            Page::Task(_) => draw_lines(frame, body, &self.task_lines(body.height.into())),
            Page::Log => draw_lines(
                frame,
                body,
                &self.task.record.as_ref().map(stderr_lines).unwrap_or_default(),
            ),
            Page::Help => draw_lines(frame, body, &HELP.map(str::to_owned)),
        }
        let footer_text = if self.is_editing_filter || !self.filter.is_empty() {
            format!("filter: {}", escape_control(&self.filter))
        } else {
            self.key_hints.to_owned()
        };
        let reversed = Style::new().add_modifier(Modifier::REVERSED);
        frame.render_widget(Paragraph::new(footer_text).style(reversed), footer);
    }

    fn draw_overview(&mut self, frame: &mut Frame<'_>, area: Rect) {
        let project = &self.project;
        let mut submits: Vec<&SubmitProgress> = project.overview.submits.iter().rev().collect();
        // List submits with unfinished tasks first.
        submits.sort_by_key(|submit| submit.open == 0);
        let submits = submits.into_iter().take(usize::from(area.height / 4));
        let reasons = tables::wait_reasons(project).into_iter().take(REASONS_SHOWN);
        let reasons = reasons.map(|reason| {
            format!("{} {}: {}", count(reason.tasks), reason.phase.label(), reason.why)
        });
        let lines = submits.map(|submit| submit_line(project, submit)).chain(reasons);
        let lines: Vec<Line<'_>> = lines.map(|line| Line::raw(escape_control(&line))).collect();
        let [top, bottom] = Layout::vertical([Length(height_of(&lines)), Min(2)]).areas(area);
        frame.render_widget(Paragraph::new(lines), top);
        if project.sites().is_empty() {
            return self.draw_links(frame, bottom);
        }
        let rows = tables::sites(project).rows.into_iter();
        let rows = rows.filter_map(|row| row.try_into().ok()).collect();
        let columns = [
            ("site", Min(11)),
            ("workers", Length(7)),
            ("cores in use", Length(14)),
            ("running", Length(7)),
            ("staging", Length(7)),
            ("reserve", Length(10)),
            ("state", Min(18)),
        ];
        self.draw_table(frame, bottom, columns, rows);
    }

    fn draw_workers(&mut self, frame: &mut Frame<'_>, area: Rect) {
        let rows = self.workers().into_iter().map(|worker| {
            let used = worker.used;
            let shape = worker.shape;
            [
                format!("{}/{}", worker.key.site, worker.key.name),
                pool_of_worker(&worker.key.name).unwrap_or_default().to_owned(),
                worker.batch_job.clone(),
                format!(
                    "{} of {}",
                    cores(used.cores_milli.into()),
                    cores(shape.cores_milli.into())
                ),
                bytes(used.memory_bytes as f64),
                tables::time_left_of(worker),
                count(worker.running().count() as u64),
            ]
        });
        let notes = self.workers.iter().flat_map(|page| &page.notes).take(WARNINGS_SHOWN);
        let notes: Vec<Line<'_>> =
            notes.map(|note| Line::raw(escape_control(&note.to_string()))).collect();
        let [top, bottom] = Layout::vertical([Length(height_of(&notes)), Min(2)]).areas(area);
        frame.render_widget(Paragraph::new(notes), top);
        let columns = [
            ("site/worker", Min(26)),
            ("pool", Length(7)),
            ("batch job", Length(9)),
            ("cores", Length(9)),
            ("memory", Length(7)),
            ("time left", Length(9)),
            ("running", Length(7)),
        ];
        self.draw_table(frame, bottom, columns, rows.collect());
    }

    fn draw_worker(&mut self, frame: &mut Frame<'_>, area: Rect) {
        let Some(worker) = self.worker() else {
            return draw_lines(frame, area, &["The worker is no longer connected.".to_owned()]);
        };
        let table = tables::workers([worker]);
        let facts = table
            .columns
            .iter()
            .zip(&table.rows[0])
            .map(|(name, value)| format!("{name}: {value}"));
        let [top, bottom] = Layout::vertical([Length(4), Min(2)]).areas(area);
        draw_lines(frame, top, &[Vec::from_iter(facts).join("; ")]);
        let rows = self.worker_tasks().into_iter().map(|task| {
            let phase = task.run_time.map_or("staging", |_| "running");
            let time = task.run_time.map(|time| seconds(time.as_secs_f64()));
            [task.task.0.to_string(), phase.to_owned(), time.unwrap_or_default()]
        });
        let columns = [("task", Length(12)), ("phase", Length(9)), ("run time", Min(9))];
        self.draw_table(frame, bottom, columns, rows.collect());
    }

    fn draw_links(&mut self, frame: &mut Frame<'_>, area: Rect) {
        let rows = self.links().into_iter().map(|link| {
            [
                name_of(link),
                link.peer.role.to_string(),
                count(link.slots.into()),
                count(link.leased.into()),
                bytes(link.sent_bytes as f64),
                bytes(link.received_bytes as f64),
                format!("{:.1} ms", link.rtt_us as f64 / 1e3),
            ]
        });
        let columns = [
            ("site/name", Min(20)),
            ("role", Length(8)),
            ("slots", Length(7)),
            ("leased", Length(7)),
            ("sent", Length(9)),
            ("received", Length(9)),
            ("round trip", Length(10)),
        ];
        self.draw_table(frame, area, columns, rows.collect());
    }

    fn draw_failed(&mut self, frame: &mut Frame<'_>, area: Rect) {
        let rows = self.failed_tasks().map(|record| {
            let failure = record.failure.as_ref().map(describe_failure).unwrap_or_default();
            [
                record.task.0.to_string(),
                place_of(record),
                record.retried_as.map_or(failure, |retry| format!("retried as {retry}")),
                record.shown_command().join(" "),
                record.error_message(),
            ]
        });
        let columns = [
            ("task", Length(8)),
            ("where", Length(18)),
            ("why", Length(24)),
            ("command", Min(12)),
            ("error message", Min(20)),
        ];
        self.draw_table(frame, area, columns, rows.collect());
    }

    /// Returns the selected task's location, and the tails of its history and output.
    fn task_lines(&self, height: usize) -> Vec<String> {
        let task = &self.task;
        let mut lines = Vec::new();
        if let Some(record) = &task.record {
            let phase = record.shown_phase(Phase::label);
            let time = tables::run_time_of(record);
            lines.push(format!(
                "{} {phase} {} {time}: {}",
                record.task,
                place_of(record),
                record.shown_command().join(" ")
            ));
        }
        let streams =
            [&task.output.stdout, &task.output.stderr].map(|text| Vec::from_iter(text.lines()));
        // Divide the height equally between the history and each non-empty stream.
        let parts = 1 + streams.iter().filter(|lines| !lines.is_empty()).count();
        let lines_per_part = height.saturating_sub(2) / parts;
        lines.extend_from_slice(&task.history[task.history.len().saturating_sub(lines_per_part)..]);
        for (name, stream) in ["stdout", "stderr"].iter().zip(streams) {
            let last = &stream[stream.len().saturating_sub(lines_per_part)..];
            lines.extend(last.iter().map(|line| format!("{name}| {line}")));
        }
        lines
    }

    fn draw_table<const N: usize>(
        &mut self,
        frame: &mut Frame<'_>,
        area: Rect,
        columns: [(&'static str, Constraint); N],
        rows: Vec<[String; N]>,
    ) {
        let header = Row::new(columns.map(|(name, _)| name));
        let rows = rows.into_iter().map(|cells| Row::new(cells.map(|cell| escape_control(&cell))));
        let table = Table::new(rows, columns.map(|(_, width)| width))
            .header(header.style(Style::new().add_modifier(Modifier::UNDERLINED)))
            .row_highlight_style(Style::new().add_modifier(Modifier::REVERSED));
        frame.render_stateful_widget(table, area, &mut self.row);
    }
}

/// Returns the header lines: the project's name, progress, task counts and warnings.
fn header_lines(project: &LiveProject, width: usize) -> Vec<Line<'static>> {
    let bold =
        |text: &str| Line::styled(escape_control(text), Style::new().add_modifier(Modifier::BOLD));
    let state = project.last_error.as_ref().map(|error| format!("no answer: {error}"));
    let mut lines =
        vec![bold(&format!("{}: {}", project.name, state.unwrap_or_else(|| project.progress())))];
    let mut counts = describe_phases(&project.phases());
    // If the counts are too wide, break the line at the last comma that fits.
    if let Some(at) = counts.get(..width).and_then(|fitting| fitting.rfind(", ")) {
        lines.push(Line::raw(counts.drain(..at + 2).collect::<String>()));
    }
    lines.push(Line::raw(counts));
    for note in project.notices().iter().take(WARNINGS_SHOWN.max(project.problems().count())) {
        let style = match Severity::of(note) {
            Severity::Information => Style::new(),
            Severity::Caution => Style::new().add_modifier(Modifier::BOLD),
            Severity::Fault => Style::new().add_modifier(Modifier::BOLD).fg(Color::Red),
        };
        let wrapped = wrap(&note.with_remedy(), width).into_iter();
        lines.extend(wrapped.map(|line| Line::styled(escape_control(&line), style)));
    }
    let losses = project.overview.status.losses.iter().filter(|(_, lost)| *lost > 0);
    let lost: Vec<String> = losses.map(|(cause, lost)| format!("{lost} {cause}")).collect();
    lines.extend((!lost.is_empty()).then(|| {
        Line::raw(escape_control(&format!("attempts lost and repeated: {}", lost.join(", "))))
    }));
    // Get the length of the load history by asking for it as a single time step.
    let history_s = Steps::of(project, None, 1).map_or(0.0, |steps| steps.step_ms as f64 / 1e3);
    lines.push(Line::raw(format!("running tasks, over {}:", seconds(history_s))));
    lines
}

fn submit_line(project: &LiveProject, submit: &SubmitProgress) -> String {
    let total = tables::task_count_of(submit);
    let ended = total.saturating_sub(submit.open);
    let bar = "#".repeat((share(ended as f64, total as f64) * BAR_WIDTH as f64) as usize);
    let command = submit.ranges.first().and_then(|(first, _)| project.commands.get(first));
    let end = tables::describe_end(project, submit);
    let command = command.map_or("", String::as_str);
    format!("[{bar:BAR_WIDTH$}] {ended}/{total}, {end}; {}: {command}", submit.person)
}

/// Returns a title followed by the tail of the task's stderr.
fn stderr_lines(task: &TaskRecord) -> Vec<String> {
    let title = format!("the last lines of {}:", task.task);
    [title].into_iter().chain(task.stderr.lines().map(str::to_owned)).collect()
}

/// Wraps `text` at word boundaries, so that the advice at the end of a warning is not cut off.
fn wrap(text: &str, width: usize) -> Vec<String> {
    let options = textwrap::Options::new(width)
        .subsequent_indent("  ")
        .word_splitter(textwrap::WordSplitter::NoHyphenation);
    textwrap::wrap(text, options).into_iter().map(String::from).collect()
}

fn height_of(lines: &[Line<'_>]) -> u16 {
    lines.len().try_into().unwrap_or(u16::MAX)
}

fn draw_lines(frame: &mut Frame<'_>, area: Rect, lines: &[String]) {
    let lines: Vec<Line<'_>> = lines.iter().map(|line| Line::raw(escape_control(line))).collect();
    frame.render_widget(Paragraph::new(lines).wrap(Wrap { trim: false }), area);
}

const HELP: [&str; 11] = [
    "o          the overview: submits, why tasks wait, and sites",
    "w          the workers at all sites",
    "c          the connections of the master",
    "f          the latest failed tasks",
    "Enter      the details of the selected site, worker or task",
    "l          the last lines of the selected failed task",
    "/          show only rows whose site or worker contains a text",
    "s          sort workers by size, by usage, or by name",
    "Up, Down   select; also k and j, PageUp and PageDown",
    "Esc        back",
    "q, Ctrl-C  leave",
];
/// Maximum number of warnings on the screen. The header exceeds it if necessary to show all of a
/// project's `problems`.
const WARNINGS_SHOWN: usize = 4;
const REASONS_SHOWN: usize = 3;
const BAR_WIDTH: usize = 16;
