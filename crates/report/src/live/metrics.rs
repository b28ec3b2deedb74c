//! The status as metrics, in the text format of Prometheus or that of OpenMetrics.

use std::fmt::Write as _;

use muster_proto::wire::{LinkStatus, StatusReply};

/// The format of the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricsFormat {
    /// Prometheus, version 0.0.4.
    Prometheus,
    /// OpenMetrics, version 1.0.0.
    OpenMetrics,
}

impl MetricsFormat {
    /// Returns the format that a request accepts.
    pub fn accepted(accept: &str) -> MetricsFormat {
        match accept.contains("application/openmetrics-text") {
            true => MetricsFormat::OpenMetrics,
            false => MetricsFormat::Prometheus,
        }
    }

    /// The content type of the text.
    pub fn content_type(self) -> &'static str {
        match self {
            MetricsFormat::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            MetricsFormat::OpenMetrics => {
                "application/openmetrics-text; version=1.0.0; charset=utf-8"
            }
        }
    }
}

/// A metric under construction.
struct Writer {
    text: String,
    format: MetricsFormat,
}

impl Writer {
    /// Begins a counter, whose samples end in `_total`.
    fn counter(&mut self, name: &str, help: &str) {
        let family = match self.format {
            MetricsFormat::Prometheus => format!("{name}_total"),
            MetricsFormat::OpenMetrics => name.to_owned(),
        };
        self.begin(&family, "counter", help);
    }

    fn begin(&mut self, family: &str, kind: &str, help: &str) {
        // Writing to a string cannot fail.
        let _ = writeln!(self.text, "# HELP {family} {help}\n# TYPE {family} {kind}");
    }

    fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: u64) {
        let labels = labels
            .iter()
            .map(|(label, value)| format!("{label}=\"{}\"", escaped(value)));
        let labels: Vec<String> = labels.collect();
        let labels = match labels.is_empty() {
            true => String::new(),
            false => format!("{{{}}}", labels.join(",")),
        };
        let _ = writeln!(self.text, "{name}{labels} {value}");
    }
}

/// Returns the metrics of a master.
pub fn metrics(project: &str, status: &StatusReply, format: MetricsFormat) -> String {
    let mut writer = Writer {
        text: String::new(),
        format,
    };
    let project = ("project", project);
    let tasks = &status.tasks;
    writer.begin("muster_tasks", "gauge", "Tasks in each state.");
    let failed = status.failed;
    for (state, count) in [
        ("waiting", tasks.waiting),
        ("running", tasks.leased),
        ("ended", tasks.accounted),
        ("failed", failed),
    ] {
        writer.sample("muster_tasks", &[project, ("state", state)], count);
    }
    writer.counter("muster_tasks_submitted", "Tasks submitted.");
    writer.sample("muster_tasks_submitted_total", &[project], tasks.submitted);
    writer.counter(
        "muster_attempts",
        "Attempts assigned since the master started.",
    );
    writer.sample("muster_attempts_total", &[project], tasks.attempts);
    writer.counter(
        "muster_attempts_lost",
        "Attempts without a result since the master started.",
    );
    for (cause, count) in &status.losses {
        writer.sample(
            "muster_attempts_lost_total",
            &[project, ("cause", cause)],
            *count,
        );
    }
    for (name, kind, help, value) in LINK_METRICS {
        let name = match kind {
            "counter" => {
                writer.counter(name, help);
                format!("{name}_total")
            }
            _gauge => {
                writer.begin(name, kind, help);
                name.to_owned()
            }
        };
        for link in status.links.iter().filter(|link| link.is_below) {
            let (site, peer) = (("site", &*link.peer.site), ("name", &*link.peer.name));
            writer.sample(&name, &[project, site, peer], value(link));
        }
    }
    writer.begin(
        "muster_memory_bytes",
        "gauge",
        "Resident memory of the master.",
    );
    writer.sample("muster_memory_bytes", &[project], status.rss_bytes);
    if format == MetricsFormat::OpenMetrics {
        writer.text.push_str("# EOF\n");
    }
    writer.text
}

/// A metric of a link: its name, type, meaning and value.
type LinkMetric = (
    &'static str,
    &'static str,
    &'static str,
    fn(&LinkStatus) -> u64,
);

/// What is known of each worker and site.
const LINK_METRICS: [LinkMetric; 4] = [
    (
        "muster_slots",
        "gauge",
        "Tasks of one core that a worker or site can run at once.",
        |link| link.slots.into(),
    ),
    (
        "muster_slots_used",
        "gauge",
        "Tasks that a worker or site holds.",
        |link| link.leased.into(),
    ),
    (
        "muster_link_sent_bytes",
        "counter",
        "Bytes sent to a worker or site.",
        |link| link.sent_bytes,
    ),
    (
        "muster_link_received_bytes",
        "counter",
        "Bytes received from a worker or site.",
        |link| link.received_bytes,
    ),
];

/// Escapes the value of a label.
fn escaped(value: &str) -> String {
    value
        .replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}
