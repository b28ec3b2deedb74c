//! Shows a progress line. On a terminal it is rewritten in place. Otherwise a new line is printed
//! every ten seconds.

use std::io::{self, Write};

use indicatif::{ProgressBar, ProgressStyle};
use muster_proto::{Span, Time};
use muster_workflow::replica_exchange::Exchange;

use super::record::Record;
use super::summary;

/// Writes the progress to standard error.
#[derive(Debug)]
pub struct Progress {
    /// Hidden unless standard error is a terminal, and erased when it is dropped.
    bar: ProgressBar,
    last_line_at: Time,
}

impl Progress {
    pub fn new(now: Time) -> Progress {
        let style = ProgressStyle::with_template("{msg}").expect("the template is valid");
        Progress { bar: ProgressBar::no_length().with_style(style), last_line_at: now }
    }

    /// Updates the display if it is due.
    pub fn show(&mut self, now: Time, exchange: &Exchange, record: &Record, rounds: u32) {
        if !self.bar.is_hidden() {
            self.bar.set_message(summary::progress(exchange, record, rounds));
        } else if now.since(self.last_line_at) >= LINE_INTERVAL {
            self.last_line_at = now;
            // Ignore errors, because progress is optional.
            let _ = writeln!(io::stderr(), "{}", summary::progress(exchange, record, rounds));
        }
    }
}

const LINE_INTERVAL: Span = Span::secs(10);
