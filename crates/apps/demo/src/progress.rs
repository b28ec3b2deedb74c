//! Shows a progress line. On a terminal it is rewritten in place. Otherwise a new line is printed
//! every ten seconds.

use std::io::{self, IsTerminal, Write};

use muster_proto::{Span, Time};
use muster_workflow::replica_exchange::Exchange;

use super::record::Record;
use super::summary;

/// Writes the progress to standard error.
#[derive(Debug)]
pub struct Progress {
    style: Style,
}

#[derive(Debug)]
enum Style {
    Terminal,
    /// Prints separate lines. Holds the time of the last line.
    Lines(Time),
}

impl Progress {
    /// Creates a display whose style depends on whether standard error is a terminal.
    pub fn new(now: Time) -> Progress {
        let style = if io::stderr().is_terminal() { Style::Terminal } else { Style::Lines(now) };
        Progress { style }
    }

    /// Updates the display if it is due.
    pub fn show(&mut self, now: Time, exchange: &Exchange, record: &Record, rounds: u32) {
        let progress = || summary::progress(exchange, record, rounds);
        match &mut self.style {
            Style::Terminal => write(format_args!("\r\x1b[K{}", progress())),
            Style::Lines(last) if now.since(*last) >= LINE_INTERVAL => {
                *last = now;
                write(format_args!("{}\n", progress()));
            }
            Style::Lines(_) => {}
        }
    }

    /// Removes the line.
    pub fn clear(&self) {
        match self.style {
            Style::Terminal => write(format_args!("\r\x1b[K")),
            Style::Lines(_) => {}
        }
    }
}

/// Writes to standard error. Errors are ignored: progress is optional.
fn write(text: std::fmt::Arguments<'_>) {
    let mut stderr = io::stderr().lock();
    let _written = stderr.write_fmt(text).and_then(|()| stderr.flush());
}

const LINE_INTERVAL: Span = Span::secs(10);
