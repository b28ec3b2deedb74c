//! Tests of the live pages and metrics, with hostile names and large federations.

use muster_proto::wire::{LinkStatus, StatusReply};
use muster_proto::{Peer, Role};

use super::metrics::{MetricsFormat, metrics};
use super::*;

fn status(workers: u32, name: &str) -> StatusReply {
    let links = (0..workers).map(|number| LinkStatus {
        peer: Peer {
            role: Role::Worker,
            site: name.to_owned(),
            name: format!("w{number}"),
        },
        is_below: true,
        slots: 8,
        leased: 8,
        sent_bytes: 1 << 30,
        received_bytes: 1 << 20,
        rtt_us: 300,
    });
    let mut status = StatusReply {
        links: links.collect(),
        losses: vec![("evicted".to_owned(), 3)],
        ..StatusReply::default()
    };
    (
        status.tasks.submitted,
        status.tasks.waiting,
        status.tasks.leased,
    ) = (1_000_000, 500_000, 40_000);
    status
}

#[test]
fn the_rate_and_the_expected_end_follow_the_last_minute() {
    let mut project = LiveProject::default();
    for second in 0..100_u32 {
        let mut status = status(1, "a");
        status.tasks.accounted = u64::from(second) * 90;
        project.add(f64::from(second), status);
    }
    assert_eq!(project.rate(), Some(90.0));
    assert_eq!(project.expected_s(), Some(6_000.0));
}

#[test]
fn the_overview_of_five_thousand_workers_is_small_and_names_stay_text() {
    let mut project = LiveProject::default();
    for second in 0..1_000_u32 {
        project.add(
            f64::from(second),
            status(5_000, "<script>alert(1)</script>"),
        );
    }
    let page = pages::overview(&project, &["t1 waits: <b>".to_owned()]);
    let page = page.as_str();
    assert!(page.len() < 200_000, "{} bytes", page.len());
    assert!(!page.contains("<script") && !page.contains("NaN") && page.contains("and 4900 more"));
}

#[test]
fn metrics_have_a_type_each_and_escaped_labels() {
    let status = status(1, "a\"b\\c\nd");
    let text = metrics("p", &status, MetricsFormat::Prometheus);
    assert!(
        text.contains(r#"muster_slots{project="p",site="a\"b\\c\nd",name="w0"} 8"#),
        "{text}"
    );
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let name: String = line
            .chars()
            .take_while(|letter| *letter != '{' && *letter != ' ')
            .collect();
        assert!(text.contains(&format!("# TYPE {name} ")), "{name}");
    }
    let open = metrics("p", &status, MetricsFormat::OpenMetrics);
    assert!(open.ends_with("# EOF\n") && open.contains("# TYPE muster_attempts counter"));
}

#[test]
fn the_dashboard_asks_for_metrics_that_exist() {
    let dashboard = include_str!("../../../../examples/monitoring/grafana.json");
    let text = metrics("p", &status(1, "a"), MetricsFormat::Prometheus);
    let dashboard: serde_json::Value = serde_json::from_str(dashboard).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("a list");
    assert_eq!(panels.len(), 6);
    for panel in panels {
        let query = panel["targets"][0]["expr"].as_str().expect("a query");
        let at = query.find("muster_").expect("a metric");
        let name = query[at..].split('{').next().expect("a name");
        assert!(text.contains(&format!("\n{name}{{")), "{name}");
    }
}

#[test]
fn tasks_that_a_site_holds_beyond_its_slots_wait() {
    let (mut project, mut status) = (LiveProject::default(), status(1, "a"));
    (status.tasks.leased, status.links[0].leased) = (100, 100);
    project.add(0.0, status);
    assert_eq!(
        (project.latest().running, project.latest().waiting),
        (8, 500_092)
    );
}
