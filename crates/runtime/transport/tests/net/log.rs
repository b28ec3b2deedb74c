//! Collects log lines for assertions.

use std::fmt::Write as _;

use tokio::sync::mpsc;
use tracing::field::{Field, Visit};
use tracing::span;
use tracing::subscriber::DefaultGuard;

/// The lines of level WARN and above that this thread has logged.
pub(super) struct Log {
    lines: mpsc::UnboundedReceiver<String>,
}

impl Log {
    pub(super) fn start() -> (Log, DefaultGuard) {
        let (sender, lines) = mpsc::unbounded_channel();
        (Log { lines }, tracing::subscriber::set_default(Collector { sender }))
    }

    pub(super) async fn next(&mut self) -> String {
        self.lines.recv().await.unwrap()
    }

    pub(super) fn drain(&mut self) -> Vec<String> {
        std::iter::from_fn(|| self.lines.try_recv().ok()).collect()
    }
}

struct Collector {
    sender: mpsc::UnboundedSender<String>,
}

impl tracing::Subscriber for Collector {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        *metadata.level() <= tracing::Level::WARN
    }

    fn event(&self, event: &tracing::Event<'_>) {
        let mut line = Line(event.metadata().level().to_string());
        event.record(&mut line);
        self.sender.send(line.0).ok();
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        write!(self.0, " {field}={value:?}").unwrap();
    }
}
