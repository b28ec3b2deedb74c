//! Shows a run's progress: bars on a terminal, and otherwise a line every ten seconds.

use std::env;
use std::io::{self, IsTerminal, Write};
use std::time::Duration;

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
    /// Bars that are redrawn in place.
    Bars {
        /// Number of lines currently on the screen; 0 while the bars are erased.
        drawn: usize,
        /// The latest text of the bars, which `restore` draws again after they were erased.
        lines: Vec<String>,
    },
}

impl ProgressPrinter {
    /// Creates a display that shows nothing.
    pub fn silent(clock: Clock) -> ProgressPrinter {
        ProgressPrinter::new(clock, Style::Silent)
    }

    /// Creates a display with bars if standard error is a terminal, and with plain lines otherwise.
    pub fn detect(clock: Clock) -> ProgressPrinter {
        let dumb = env::var_os("TERM").is_some_and(|term| term == "dumb");
        let style = if io::stderr().is_terminal() && !dumb {
            Style::Bars { drawn: 0, lines: Vec::new() }
        } else {
            Style::Lines
        };
        ProgressPrinter::new(clock, style)
    }

    fn new(clock: Clock, style: Style) -> ProgressPrinter {
        let now = clock.now();
        ProgressPrinter { style, clock, started: now, last_line_at: now, sent_bytes: 0 }
    }

    /// Returns the time between updates.
    pub fn interval(&self) -> Duration {
        match self.style {
            Style::Bars { .. } => Duration::from_millis(200),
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
            Style::Bars { .. } => true,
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
        let text = match &mut self.style {
            Style::Silent => return,
            // Skip the redraw during an ssh login, because it would erase the password prompt.
            // Later bars start below the prompt.
            Style::Bars { drawn, .. } if muster_session::connect::ssh_login::is_logging_in() => {
                *drawn = 0;
                return;
            }
            Style::Lines => {
                if now.since(self.last_line_at) < LINE_INTERVAL {
                    return;
                }
                self.last_line_at = now;
                let waiting = tally.waiting_note().map(|note| format!(";{note}"));
                let waiting = waiting.unwrap_or_default();
                format!("{}{upload_note}{waiting}\n", totals(tally, now.since(self.started)))
            }
            Style::Bars { drawn, lines: last_lines } => {
                let mut lines = bars(tally, now.since(self.started), terminal_width());
                lines.extend(Some(upload_note).filter(|upload_note| !upload_note.is_empty()));
                let text = redraw(*drawn, &lines);
                *drawn = lines.len();
                *last_lines = lines;
                text
            }
        };
        write_stderr(&text);
    }

    /// Redraws the bars below other output. `is_line_ended` says whether that output ended in a
    /// newline.
    pub fn restore(&mut self, is_line_ended: bool) {
        if let Style::Bars { drawn, lines } = &mut self.style
            && *drawn == 0
        {
            let line_end = if is_line_ended { "" } else { "\n" };
            write_stderr(&format!("{line_end}{}", redraw(0, lines)));
            *drawn = lines.len();
        }
    }

    /// Removes the bars, so that something else can be printed.
    pub fn clear(&mut self) {
        if let Style::Bars { drawn, .. } = &mut self.style
            && *drawn > 0
        {
            write_stderr(&erase(*drawn));
            *drawn = 0;
        }
    }
}

/// Writes to standard error. Errors are ignored: progress is optional.
fn write_stderr(text: &str) {
    let _written = io::stderr().lock().write_all(text.as_bytes());
}

/// Returns the control sequence that moves up by `lines` and erases everything below.
fn erase(lines: usize) -> String {
    match lines {
        0 => String::new(),
        lines => format!("\r\x1b[{lines}A\x1b[J"),
    }
}

/// Returns the terminal output that replaces the last `drawn` lines. Overwrites them in place to
/// avoid flicker.
fn redraw(drawn: usize, lines: &[String]) -> String {
    let cursor_up = match drawn {
        0 => String::new(),
        lines => format!("\r\x1b[{lines}A"),
    };
    let lines: String = lines.iter().map(|line| format!("{line}\x1b[K\n")).collect();
    format!("{cursor_up}{lines}\x1b[J")
}

/// Returns the lines to draw: a bar per site if there are several sites, and a bar for the total.
fn bars(tally: &Tally, elapsed: Span, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    let name_width = tally.sites().map(|(name, _)| name.chars().count()).max();
    let name_width = name_width.unwrap_or(0).clamp(3, 20);
    let has_several_sites = tally.sites().count() > 1;
    for (name, site) in tally.sites().filter(|_| has_several_sites).take(SITES_SHOWN_MAX) {
        let assigned = site.done + site.running;
        let bar = bar(site.done, assigned);
        lines.push(format!(
            " {:name_width$}  {bar}  {}/{assigned}",
            escape_control(name),
            site.done
        ));
    }
    let name = if has_several_sites { format!("{:name_width$}  ", "all") } else { String::new() };
    lines.push(format!(" {name}{}  {}", bar(tally.done(), tally.total), totals(tally, elapsed)));
    // Show why tasks wait only after three seconds, because workers take a moment to connect.
    lines.extend(tally.waiting_note().filter(|_| elapsed >= Span::secs(3)));
    let truncate = |line: String| line.chars().take(width.saturating_sub(1)).collect();
    lines.into_iter().map(truncate).collect()
}

fn bar(done: u64, total: u64) -> String {
    let filled = (done * BAR_CHARS).checked_div(total).unwrap_or(0).min(BAR_CHARS);
    let filled = usize::try_from(filled).unwrap_or(0);
    format!("{:width$}", "#".repeat(filled), width = BAR_CHARS as usize)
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

/// Returns the number of columns of the terminal.
fn terminal_width() -> usize {
    let size = rustix::termios::tcgetwinsize(io::stderr());
    match size.map(|size| usize::from(size.ws_col)) {
        Ok(0) | Err(_) => 80,
        Ok(columns) => columns,
    }
}

/// Smallest upload that is shown. Smaller uploads finish between two updates.
const SENT_SHOWN_MIN: u64 = 10 << 20;
const BAR_CHARS: u64 = 20;
const LINE_INTERVAL: Span = Span::secs(10);
/// Maximum number of per-site bars, so that the summary stays on the screen.
const SITES_SHOWN_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_length_is_proportional_to_progress() {
        assert_eq!(bar(0, 0), " ".repeat(20));
        assert_eq!(bar(1, 2), format!("{}{}", "#".repeat(10), " ".repeat(10)));
        assert_eq!(bar(9, 3), "#".repeat(20));
    }

    #[test]
    fn lines_are_no_wider_than_the_terminal() {
        let mut tally = Tally::new(100);
        tally.set_running("a\u{1b}[31m-very-long-name-of-a-site", 3);
        for line in bars(&tally, Span::secs(2), 40) {
            assert!(line.chars().count() < 40 && !line.contains('\u{1b}'), "{line:?}");
        }
    }
}
