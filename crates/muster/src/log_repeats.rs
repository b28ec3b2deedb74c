//! Rate-limits repeated log lines: each line is written at most once a minute, with a repeat count.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Mutex;

use muster_host::clock::Clock;
use muster_host::runtime::log_queue::LogWriter;
use muster_proto::sync::Locked as _;
use muster_proto::{Span, Time};
use tracing_subscriber::fmt::MakeWriter;

/// A log writer for standard error that suppresses repeated lines.
#[derive(Debug)]
pub struct RepeatFilter {
    clock: Clock,
    lines: Mutex<RecentLines>,
}

/// Writes one line.
#[derive(Debug)]
pub struct LineWriter<'a>(&'a RepeatFilter);

/// Recently written lines, keyed by their text without the timestamp.
#[derive(Debug, Default)]
struct RecentLines(BTreeMap<String, RecentLine>);

#[derive(Clone, Copy, Debug)]
struct RecentLine {
    /// When the line was last written to the log.
    written: Time,
    /// Repetitions suppressed since the line was last written.
    skipped: u64,
}

impl RepeatFilter {
    pub fn new() -> RepeatFilter {
        RepeatFilter { clock: Clock::start(), lines: Mutex::default() }
    }
}

impl<'a> MakeWriter<'a> for RepeatFilter {
    type Writer = LineWriter<'a>;

    fn make_writer(&'a self) -> LineWriter<'a> {
        LineWriter(self)
    }
}

impl Write for LineWriter<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let now = self.0.clock.now();
        let text = String::from_utf8_lossy(line);
        if let Some(text) = self.0.lines.locked().filter(now, &text) {
            LogWriter.write_all(text.as_bytes())?;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        LogWriter.flush()
    }
}

impl RecentLines {
    /// Returns the text to write, or `None` if the line is a suppressed repetition.
    fn filter(&mut self, now: Time, line: &str) -> Option<String> {
        let message = without_time(line);
        let mut suppressed = 0;
        if let Some(recent) = self.0.get_mut(message) {
            if now.since(recent.written) < INTERVAL {
                recent.skipped += 1;
                return None;
            }
            suppressed = recent.skipped;
        }
        if self.0.len() >= LINES_MAX {
            self.0.retain(|_, recent| now.since(recent.written) < INTERVAL);
        }
        if self.0.len() < LINES_MAX {
            let written_at = now;
            self.0.insert(message.to_owned(), RecentLine { written: written_at, skipped: 0 });
        }
        Some(with_count(line, suppressed))
    }
}

/// Strips the leading timestamp from a text or JSON log line.
fn without_time(line: &str) -> &str {
    let end = if line.starts_with('{') { line.find(",\"level\"") } else { line.find(' ') };
    &line[end.unwrap_or(0)..]
}

/// Appends the number of suppressed repetitions to a line.
fn with_count(line: &str, suppressed: u64) -> String {
    if suppressed == 0 {
        return line.to_owned();
    }
    let text = line.trim_end();
    match text.strip_suffix('}').filter(|_| text.starts_with('{')) {
        Some(text) => format!("{text},\"repeated\":{suppressed}}}\n"),
        None => format!("{text} (and {suppressed} times before)\n"),
    }
}

/// Minimum time between two writes of the same line.
const INTERVAL: Span = Span::secs(60);
/// Maximum number of distinct lines that are tracked.
const LINES_MAX: usize = 1_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_lines_are_suppressed_and_counted() {
        let mut lines = RecentLines::default();
        let mut filter = |seconds: u64, line: &str| lines.filter(Time(seconds * 1_000_000), line);
        assert_eq!(filter(1, "1  WARN full\n").as_deref(), Some("1  WARN full\n"));
        assert_eq!(filter(2, "2  WARN full\n"), None);
        assert_eq!(filter(3, "3  INFO other\n").as_deref(), Some("3  INFO other\n"));
        assert_eq!(filter(4, "4  WARN full\n"), None);
        let later = filter(70, "70  WARN full\n");
        assert_eq!(later.as_deref(), Some("70  WARN full (and 2 times before)\n"));
        let json = |time| format!("{{\"timestamp\":\"{time}\",\"level\":\"WARN\"}}\n");
        assert_eq!(filter(71, &json(71)), Some(json(71)));
        assert_eq!(filter(72, &json(72)), None);
        let later = filter(140, &json(140)).expect("the line is written again after a minute");
        assert!(later.ends_with("\"WARN\",\"repeated\":1}\n"), "{later}");
    }
}
