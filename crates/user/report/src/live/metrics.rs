//! Exports project and catalog status as metrics in the Prometheus or OpenMetrics text format.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use muster_proto::certificates::life_cycle::WARNING_MS;
use muster_proto::outcome::Loss;
use muster_proto::phase::Phase;
use muster_proto::wire::{LinkStatus, PoolSummary, SiteActivity, StandbyState, StatusReply};

use super::LiveProject;
use super::federation::CatalogView;

/// The exposition format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricsFormat {
    /// Prometheus, version 0.0.4.
    Prometheus,
    /// OpenMetrics, version 1.0.0.
    OpenMetrics,
}

impl MetricsFormat {
    /// Chooses the format from an HTTP `Accept` header.
    pub fn accepted(accept: &str) -> MetricsFormat {
        if accept.contains("application/openmetrics-text") {
            MetricsFormat::OpenMetrics
        } else {
            MetricsFormat::Prometheus
        }
    }

    /// Returns the value of the `Content-Type` header.
    pub fn content_type(self) -> &'static str {
        match self {
            MetricsFormat::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            MetricsFormat::OpenMetrics => {
                "application/openmetrics-text; version=1.0.0; charset=utf-8"
            }
        }
    }
}

/// The name and the value of a sample's label.
type Label<'a> = (&'a str, &'a str);

/// Builds the text of a metrics response.
struct Writer {
    text: String,
    format: MetricsFormat,
}

impl Writer {
    /// Writes the header of a counter. The names of its samples must end in `_total`.
    fn counter(&mut self, name: &str, help: &str) {
        let family = match self.format {
            MetricsFormat::Prometheus => format!("{name}_total"),
            MetricsFormat::OpenMetrics => name.to_owned(),
        };
        self.write_header(&family, "counter", help);
    }

    fn write_header(&mut self, family: &str, kind: &str, help: &str) {
        // Writing to a string cannot fail.
        let _ = writeln!(self.text, "# HELP {family} {help}\n# TYPE {family} {kind}");
    }

    fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: u64) {
        let labels = labels
            .iter()
            .map(|(label, value)| format!("{label}=\"{}\"", escape_label_value(value)));
        let labels: Vec<String> = labels.collect();
        let labels =
            if labels.is_empty() { String::new() } else { format!("{{{}}}", labels.join(",")) };
        let _ = writeln!(self.text, "{name}{labels} {value}");
    }
}

/// Returns the metrics of a project, of a catalog, or of both.
pub fn metrics(
    live: Option<&LiveProject>,
    catalog: Option<&CatalogView>,
    format: MetricsFormat,
) -> String {
    let mut writer = Writer { text: String::new(), format };
    if let Some(live) = live {
        let project = ("project", live.name.as_str());
        writer.write_header("muster_up", "gauge", "1 if the master answers.");
        writer.sample("muster_up", &[project], live.last_error.is_none().into());
        if live.last_error.is_none() {
            write_phases(&mut writer, project, live);
            write_attempts(&mut writer, project, &live.overview.status);
            write_links(&mut writer, project, &live.status);
            write_certificates(&mut writer, project, &live.status);
            write_standby(&mut writer, project, &live.status);
            write_pools(&mut writer, project, live);
            write_problems(&mut writer, project, live);
        }
    }
    if let Some(catalog) = catalog {
        write_catalog(&mut writer, catalog);
    }
    if format == MetricsFormat::OpenMetrics {
        writer.text.push_str("# EOF\n");
    }
    writer.text
}

fn write_problems(writer: &mut Writer, project: Label<'_>, live: &LiveProject) {
    let mut counts = std::collections::BTreeMap::new();
    for problem in live.problems() {
        *counts.entry((problem.kind.name, problem.note.site().unwrap_or_default())).or_default() +=
            1;
    }
    writer.write_header(
        "muster_problems",
        "gauge",
        "Problems on which a person should act; `muster status` has the remedies.",
    );
    for ((kind, site), count) in counts {
        writer.sample("muster_problems", &[project, ("kind", kind), ("site", site)], count);
    }
}

fn write_phases(writer: &mut Writer, project: Label<'_>, live: &LiveProject) {
    let status = &live.overview.status;
    let phases = live.phases();
    writer.write_header("muster_tasks", "gauge", "Tasks in each state.");
    for (state, count) in [
        ("waiting", phases.open() - phases.running),
        ("running", phases.running),
        ("ended", status.tasks.accounted),
        ("failed", status.failed),
    ] {
        writer.sample("muster_tasks", &[project, ("state", state)], count);
    }
    let name = "muster_tasks_by_phase";
    writer.write_header(name, "gauge", "Tasks in each phase.");
    for phase in Phase::ALL {
        writer.sample(name, &[project, ("phase", phase.as_str())], phases.get(phase));
    }
    for (name, help, value) in SITE_METRICS {
        writer.write_header(name, "gauge", help);
        for site in live.sites() {
            writer.sample(name, &[project, ("site", &site.site)], value(site));
        }
    }
}

fn write_attempts(writer: &mut Writer, project: Label<'_>, status: &StatusReply) {
    let tasks = &status.tasks;
    writer.counter("muster_tasks_submitted", "Tasks submitted.");
    writer.sample("muster_tasks_submitted_total", &[project], tasks.submitted);
    writer.counter("muster_attempts", "Attempts assigned since the master started.");
    writer.sample("muster_attempts_total", &[project], tasks.attempts);
    writer.counter("muster_attempts_lost", "Attempts without a result since the master started.");
    // Export every cause from zero, or Prometheus would miss a counter's first increase.
    let mut losses: BTreeMap<&str, u64> = Loss::ALL.iter().map(|(_, cause)| (*cause, 0)).collect();
    losses.extend(status.losses.iter().map(|(cause, count)| (cause.as_str(), *count)));
    for (cause, count) in losses {
        writer.sample("muster_attempts_lost_total", &[project, ("cause", cause)], count);
    }
}

fn write_links(writer: &mut Writer, project: Label<'_>, status: &StatusReply) {
    for (name, kind, help, value) in LINK_METRICS {
        let name = match kind {
            "counter" => {
                writer.counter(name, help);
                format!("{name}_total")
            }
            _gauge => {
                writer.write_header(name, kind, help);
                name.to_owned()
            }
        };
        // `is_below` selects the master's links to workers and foremen.
        for link in status.links.iter().filter(|link| link.is_below) {
            let site = ("site", &*link.peer.site);
            let peer = ("name", &*link.peer.name);
            writer.sample(&name, &[project, site, peer], value(link));
        }
    }
    writer.write_header("muster_memory_bytes", "gauge", "Resident memory of the master.");
    writer.sample("muster_memory_bytes", &[project], status.rss_bytes);
}

fn write_certificates(writer: &mut Writer, project: Label<'_>, status: &StatusReply) {
    let Some(time_to_expiry) = status.certificates_left else {
        return;
    };
    let name = "muster_certificate_left_seconds";
    let help =
        "Time until the first certificate of the master, of a site or of their hosts expires.";
    writer.write_header(name, "gauge", help);
    // `time_to_expiry` is in microseconds.
    writer.sample(name, &[project], time_to_expiry.0 / 1_000_000);
    let name = "muster_certificate_warning";
    writer.write_header(name, "gauge", "1 if such a certificate expires within a week.");
    writer.sample(name, &[project], (time_to_expiry.0 / 1_000 <= WARNING_MS).into());
}

fn write_standby(writer: &mut Writer, project: Label<'_>, status: &StatusReply) {
    let standby = status.standby.as_ref();
    let name = "muster_standby_in_sync";
    writer.write_header(name, "gauge", "1 if a standby would take over.");
    let is_in_sync = standby.is_some_and(|standby| standby.state == StandbyState::InSync);
    writer.sample(name, &[project], is_in_sync.into());
    if let Some(standby) = standby {
        let name = "muster_standby_lag_records";
        writer.write_header(name, "gauge", "Records that the standby has not confirmed.");
        writer.sample(name, &[project], standby.lag_records);
    }
}

fn write_pools(writer: &mut Writer, project: Label<'_>, live: &LiveProject) {
    // Skip unnamed entries, which count the workers that belong to no pool.
    let pools = live.status.pools.iter().filter(|pool| !pool.name.is_empty());
    let is_paused = |pool: &PoolSummary| {
        let mut sites = live.sites().iter();
        sites.any(|site| site.site == pool.site && site.paused_pools.contains(&pool.name))
    };
    let is_blocked = |pool: &PoolSummary| {
        let mut notes = live.status.notes.iter();
        notes.any(|note| note.is_about_pool(&pool.site, &pool.name))
    };
    let mut write = |name, help, value: &dyn Fn(&PoolSummary) -> u64| {
        writer.write_header(name, "gauge", help);
        for pool in pools.clone() {
            writer.sample(
                name,
                &[project, ("site", &pool.site), ("pool", &pool.name)],
                value(pool),
            );
        }
    };
    write("muster_pool_workers", "Connected workers of a pool.", &|pool| pool.size.workers.into());
    write("muster_pool_queued_jobs", "Jobs of a pool that wait in the batch system.", &|pool| {
        pool.queued_jobs.into()
    });
    write("muster_pool_paused", "1 if an operator has paused a pool.", &|pool| {
        is_paused(pool).into()
    });
    write(
        "muster_pool_blocked",
        "1 if tasks wait and a pool starts no workers for them.",
        &|pool| is_blocked(pool).into(),
    );
}

fn write_catalog(writer: &mut Writer, catalog: &CatalogView) {
    let name = "muster_catalog_up";
    writer.write_header(name, "gauge", "1 if a majority of the catalog's replicas answers.");
    let reachable = catalog.replicas.iter().filter(|(_, role)| role.is_some()).count();
    writer.sample(name, &[], (2 * reachable > catalog.replicas.len()).into());
    let name = "muster_catalog_replica_up";
    writer.write_header(name, "gauge", "1 if a replica answers.");
    // Replicas at different sites may share a host name. Merge them into one sample, which is 1
    // only if all of them are up.
    let mut replicas = BTreeMap::new();
    for (replica, role) in &catalog.replicas {
        *replicas.entry(replica.as_str()).or_insert(true) &= role.is_some();
    }
    for (replica, is_up) in replicas {
        writer.sample(name, &[("replica", replica)], is_up.into());
    }
}

/// The name, help text and value getter of a per-site metric.
type SiteMetric = (&'static str, &'static str, fn(&SiteActivity) -> u64);

const SITE_METRICS: [SiteMetric; 3] = [
    ("muster_site_up", "1 if a site is linked; 0 until it returns or is forgotten.", |site| {
        (!site.is_silent).into()
    }),
    ("muster_site_running_tasks", "Tasks of the project that run at a site.", |site| {
        site.load().running
    }),
    ("muster_site_workers", "Connected workers of a site.", |site| site.workers),
];

/// The name, type, help text and value getter of a per-link metric.
type LinkMetric = (&'static str, &'static str, &'static str, fn(&LinkStatus) -> u64);

/// The metrics exported for each connected worker and site.
const LINK_METRICS: [LinkMetric; 4] = [
    ("muster_slots", "gauge", "Tasks of one core that a worker or site can run at once.", |link| {
        link.slots.into()
    }),
    ("muster_slots_used", "gauge", "Tasks that are leased to a worker or site.", |link| {
        link.leased.into()
    }),
    ("muster_link_sent_bytes", "counter", "Bytes sent to a worker or site.", |link| {
        link.sent_bytes
    }),
    ("muster_link_received_bytes", "counter", "Bytes received from a worker or site.", |link| {
        link.received_bytes
    }),
];

/// Escapes the value of a label.
fn escape_label_value(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use muster_proto::Span;

    use super::*;

    /// Checks guarantee P7 of `docs/reference/guarantees.md`.
    #[test]
    fn p7_certificate_warning_starts_a_week_before_expiry() {
        for (days, warning) in [(8, 0), (7, 1), (0, 1)] {
            let status = StatusReply {
                certificates_left: Some(Span::secs(days * 86_400)),
                ..StatusReply::default()
            };
            let text = metrics(
                Some(&crate::live::tests::project(status)),
                None,
                MetricsFormat::OpenMetrics,
            );
            let line = format!("muster_certificate_warning{{project=\"p\"}} {warning}\n");
            assert!(text.contains(&line), "{text}");
        }
    }
}
