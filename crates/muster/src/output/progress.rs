//! Shows a run's progress: bars on a terminal, and otherwise a line every ten seconds.

use std::io::{self, Write};
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use muster_host::clock::Clock;
use muster_proto::{Span, Time};
use muster_report::amounts;
use muster_report::escape::escape_control;

use crate::output::Tally;

/// Writes the progress to standard error.
#[derive(Debug)]
pub struct ProgressPrinter {
    style: Style,
    clock: Clock,
    started: Time,
    last_line_at: Time,
    /// Total bytes uploaded as of the last update.
    sent_bytes: u64,
}

#[derive(Debug)]
enum Style {
    Silent,
    /// A line every ten seconds.
    Lines,
    Bars(Bars),
}

/// Lines on a terminal that are redrawn in place.
#[derive(Debug, Default)]
struct Bars {
    /// Hidden while the lines are not on the screen.
    screen: MultiProgress,
    lines: Vec<ProgressBar>,
}

/// The contents of one line: a bar between a name and a text, or only the text.
#[derive(Debug, Default)]
struct Line {
    name: String,
    done: u64,
    /// `None` for a line without a bar.
    total: Option<u64>,
    text: String,
}

impl ProgressPrinter {
    /// Creates a display that shows nothing.
    pub fn silent(clock: Clock) -> ProgressPrinter {
        ProgressPrinter::new(clock, Style::Silent)
    }

    /// Creates a display with bars if standard error is a terminal, and with plain lines otherwise.
    pub fn detect(clock: Clock) -> ProgressPrinter {
        let is_plain = ProgressDrawTarget::stderr().is_hidden();
        let style = if is_plain { Style::Lines } else { Style::Bars(Bars::default()) };
        ProgressPrinter::new(clock, style)
    }

    fn new(clock: Clock, style: Style) -> ProgressPrinter {
        let now = clock.now();
        ProgressPrinter { style, clock, started: now, last_line_at: now, sent_bytes: 0 }
    }

    /// Returns the time between updates.
    pub fn interval(&self) -> Duration {
        match self.style {
            Style::Bars(_) => Duration::from_millis(200),
            Style::Silent | Style::Lines => Duration::from_secs(1),
        }
    }

    /// Whether the display is disabled.
    pub fn is_silent(&self) -> bool {
        matches!(self.style, Style::Silent)
    }

    /// Returns whether the next update needs a fresh status from the master.
    pub fn needs_status(&self) -> bool {
        match self.style {
            Style::Bars(_) => true,
            Style::Lines => self.clock.now().since(self.last_line_at) >= LINE_INTERVAL,
            Style::Silent => false,
        }
    }

    /// Returns the time since the start.
    pub fn elapsed(&self) -> Span {
        self.clock.now().since(self.started)
    }

    /// Updates the display.
    pub fn show(&mut self, tally: &Tally, sent_bytes: u64) {
        let now = self.clock.now();
        let is_sending = std::mem::replace(&mut self.sent_bytes, sent_bytes) < sent_bytes;
        let upload_note = if is_sending && sent_bytes >= SENT_SHOWN_MIN {
            format!("  sending files: {}", amounts::bytes(sent_bytes as f64))
        } else {
            String::new()
        };
        let elapsed = now.since(self.started);
        match &mut self.style {
            // A redraw during an ssh login would erase the password prompt. Later bars start below
            // the prompt.
            Style::Bars(bars) if muster_session::connect::ssh_login::is_logging_in() => bars.hide(),
            Style::Bars(bars) => {
                let mut lines = build_lines(tally, elapsed);
                if !upload_note.is_empty() {
                    lines.push(Line { text: upload_note, ..Line::default() });
                }
                bars.update(lines);
            }
            Style::Lines if now.since(self.last_line_at) >= LINE_INTERVAL => {
                self.last_line_at = now;
                let waiting = tally.waiting_note().map(|note| format!(";{note}"));
                let waiting = waiting.unwrap_or_default();
                write_stderr(&format!("{}{upload_note}{waiting}\n", totals(tally, elapsed)));
            }
            Style::Lines | Style::Silent => {}
        }
    }

    /// Redraws the bars below other output. `is_line_ended` says whether that output ended in a
    /// newline.
    pub fn restore(&mut self, is_line_ended: bool) {
        if let Style::Bars(bars) = &self.style
            && bars.screen.is_hidden()
        {
            if !is_line_ended {
                write_stderr("\n");
            }
            bars.draw();
        }
    }

    /// Removes the bars, so that something else can be printed.
    pub fn clear(&mut self) {
        if let Style::Bars(bars) = &self.style {
            // Ignore errors, because progress is optional.
            let _ = bars.screen.clear();
            bars.hide();
        }
    }
}

impl Bars {
    fn update(&mut self, lines: Vec<Line>) {
        // The library formats a line only while it is visible.
        self.draw();
        for extra in self.lines.drain(lines.len().min(self.lines.len())..) {
            self.screen.remove(&extra);
        }
        self.lines.resize_with(lines.len(), || self.screen.add(ProgressBar::no_length()));
        for (bar, line) in self.lines.iter().zip(lines) {
            let template = line.total.map_or("{wide_msg}", |_| " {prefix}{bar:20}  {wide_msg}");
            let style = ProgressStyle::with_template(template).expect("the template is valid");
            bar.set_style(style.progress_chars("# "));
            bar.update(|state| {
                state.set_len(line.total.unwrap_or(0).max(1));
                state.set_pos(line.done);
            });
            bar.set_prefix(line.name);
            bar.set_message(line.text);
        }
        self.draw();
    }

    fn draw(&self) {
        if self.screen.is_hidden() {
            self.screen.set_draw_target(ProgressDrawTarget::stderr());
        }
        if let Some(last) = self.lines.last() {
            last.force_draw();
        }
    }

    /// Stops drawing, and leaves the screen as it is.
    fn hide(&self) {
        self.screen.set_draw_target(ProgressDrawTarget::hidden());
    }
}

impl Drop for Bars {
    /// Keeps the library from erasing lines, which may by now hold other output.
    fn drop(&mut self) {
        self.hide();
    }
}

/// Writes to standard error. Errors are ignored: progress is optional.
fn write_stderr(text: &str) {
    let _written = io::stderr().lock().write_all(text.as_bytes());
}

/// Returns the lines to draw: a bar per site if there are several sites, and a bar for the total.
fn build_lines(tally: &Tally, elapsed: Span) -> Vec<Line> {
    let mut lines = Vec::new();
    let name_width = tally.sites().map(|(name, _)| name.chars().count()).max();
    let name_width = name_width.unwrap_or(0).clamp(3, 20);
    let has_several_sites = tally.sites().count() > 1;
    for (name, site) in tally.sites().filter(|_| has_several_sites).take(SITES_SHOWN_MAX) {
        let assigned = site.done + site.running;
        lines.push(Line {
            name: format!("{:name_width$}  ", escape_control(name)),
            done: site.done,
            total: Some(assigned),
            text: format!("{}/{assigned}", site.done),
        });
    }
    let name = if has_several_sites { format!("{:name_width$}  ", "all") } else { String::new() };
    lines.push(Line {
        name,
        done: tally.done(),
        total: Some(tally.total),
        text: totals(tally, elapsed),
    });
    // Show why tasks wait only after three seconds, because workers take a moment to connect.
    if let Some(text) = tally.waiting_note().filter(|_| elapsed >= Span::secs(3)) {
        lines.push(Line { text, ..Line::default() });
    }
    lines
}

/// Formats the task counts, the time left and the rate, which has one decimal below 10 per second.
fn totals(tally: &Tally, elapsed: Span) -> String {
    let done = tally.done();
    let seconds = elapsed.as_secs_f64().max(0.001);
    let rate = done as f64 / seconds;
    let mut text = format!("{done}/{} tasks  {rate:.*}/s", tally.total, usize::from(rate < 10.0));
    if done > 0 && done < tally.total && !tally.is_stalled {
        let seconds_left = (tally.total - done) as f64 / rate;
        text += &format!("  {} left", format_remaining(seconds_left));
    }
    let running = tally.running;
    let scope = if tally.includes_other_commands { " in the project" } else { "" };
    text + &format!("  failed {}  {running} running{scope}", tally.failed)
}

fn format_remaining(seconds: f64) -> String {
    match seconds {
        s if s < 100.0 => format!("{s:.0} s"),
        s if s < 6_000.0 => format!("{:.0} min", s / 60.0),
        s => format!("{:.1} h", s / 3_600.0),
    }
}

/// Smallest upload that is shown. Smaller uploads finish between two updates.
const SENT_SHOWN_MIN: u64 = 10 << 20;
const LINE_INTERVAL: Span = Span::secs(10);
/// Maximum number of per-site bars, so that the summary stays on the screen.
const SITES_SHOWN_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_site_has_a_line_with_its_name_escaped() {
        let mut tally = Tally::new(100);
        tally.set_running("a\u{1b}[31m", 3);
        tally.set_running("b", 4);

        let lines = build_lines(&tally, Span::secs(2));

        assert_eq!(Vec::from_iter(lines.iter().map(|line| line.total)), [3, 4, 100].map(Some));
        assert!(!lines[0].name.contains('\u{1b}'), "{lines:?}");
    }
}
